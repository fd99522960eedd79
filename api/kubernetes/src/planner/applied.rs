//! The service label that records which version of a manifest the service was built from.

use sha2::{Digest, Sha256};
use skep_docker_json::requests;
use skep_proto::labels::APPLIED_LABEL;
use skep_proto::model::kube::order;
use skep_proto::model::{Service, ServiceSpec};

/// The generation of the workload's document, and a digest of the resulting spec.
#[derive(Debug, Clone, PartialEq, Eq, Default)]
pub struct Applied {
    pub generation: u64,
    pub digest: String,
}

impl Applied {
    /// Reads a service's label; zeros for a Docker service.
    pub fn of(service: &Service) -> Self {
        Self::read(&service.spec)
    }

    pub fn read(spec: &ServiceSpec) -> Self {
        let text = spec.annotations.labels.get(APPLIED_LABEL).map(String::as_str).unwrap_or_default();
        let (generation, digest) = text.split_once('.').unwrap_or_default();
        Self { generation: generation.parse().unwrap_or_default(), digest: digest.to_owned() }
    }

    /// `spec` is the spec built from the manifests, without this label.
    pub fn new(generation: u64, spec: &ServiceSpec) -> Self {
        let mut hash = Sha256::new();
        // Services store this digest, so a change of how it is computed would update them all.
        let mut as_labels = spec.clone();
        order::move_to_labels(&mut as_labels);
        hash.update(requests::service_spec(&as_labels).to_string());
        for auth in spec.task.containers.iter().filter_map(|container| container.registry_auth.as_ref()) {
            hash.update(&auth.0);
        }
        Self { generation, digest: hex::encode(&hash.finalize()[..8]) }
    }

    pub fn write(&self, spec: &mut ServiceSpec) {
        spec.annotations.labels.insert(APPLIED_LABEL.to_owned(), format!("{}.{}", self.generation, self.digest));
    }
}
