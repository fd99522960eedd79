//! What nodes are sent of a namespace's workloads and Services.

use skep_proto::model::kube::namespace::{self, KubeService};

use super::pod::{Context, Pod};
use super::service::Service;
use super::workload::{Kind, Workload};

/// `service` is the workload's in the cluster.
pub fn workload(workload: &Workload, service: &str, pod: &Pod, context: &Context<'_>) -> namespace::Workload {
    let has_members = workload.kind == Kind::StatefulSet || workload.is_indexed;
    let is_same_for_all = |(_, value): &(String, String)| !value.contains("{{");
    let added = context.added_labels.clone().into_iter().filter(is_same_for_all);
    namespace::Workload {
        relabelled: std::collections::BTreeMap::new(),
        service: service.to_owned(),
        labels: workload.template.meta.labels.clone().into_iter().chain(added).collect(),
        ports: pod.ports.iter().filter(|port| !port.name.is_empty()).cloned().collect(),
        hostname: if has_members { workload.meta.name.clone() } else { pod.hostname.clone() },
        subdomain: pod.subdomain.clone(),
        has_members,
    }
}

pub fn service(service: &Service) -> KubeService {
    let port = |port: &super::service::ServicePort| namespace::ServicePort {
        name: port.name.clone(),
        protocol: port.protocol,
        port: port.port,
        target: port.target.clone(),
    };
    KubeService {
        name: service.meta.name.clone(),
        address: service.address,
        external_name: service.external_name.clone(),
        selector: service.selector.clone(),
        ports: service.ports.iter().map(port).collect(),
        publishes_unready: service.publishes_unready,
        is_sticky: service.is_sticky,
    }
}
