//! Warnings about objects that are valid, but together do less than their author would expect.

use std::collections::BTreeSet;

use skep_proto::model::kube::details::PodDetails;
use skep_proto::model::kube::namespace::{self, Policy};
use skep_proto::model::{ContainerSpec, ServiceSpec};

use super::meta::Meta;
use super::object::Objects;
use super::workload::Workload;
use crate::problem::{Problems, SourceLocation};
use crate::stack::StackService;

/// A workload, and what it has become.
struct Built<'a> {
    objects: &'a Objects,
    workload: &'a Workload,
    spec: &'a ServiceSpec,
    pods: &'a namespace::Workload,
}

/// `services` and `pods` follow the workloads.
pub fn warn(objects: &Objects, (services, pods): (&[StackService], &[namespace::Workload]), problems: &mut Problems) {
    // A workload with the name of another one has no service.
    if services.len() != objects.workloads.len() {
        return;
    }
    let all = objects.workloads.iter().zip(services).zip(pods);
    let all = Vec::from_iter(all.map(|((workload, one), pods)| Built { objects, workload, spec: &one.spec, pods }));
    for built in &all {
        // The API warns of each egress policy.
        if !objects.known.is_api {
            built.warn_of_raw_sockets(problems);
        }
    }
}

/// Warns once in each file, since any of them may be the one that is written last. A stored object is a file.
fn warn_at(locations: &[SourceLocation], text: &str, problems: &mut Problems) {
    let mut files = BTreeSet::new();
    for location in locations {
        if files.insert(location.file) {
            problems.warn(*location, text);
        }
    }
}

/// The user of an image is unknown here, and may be root.
fn may_have_raw_sockets(container: &ContainerSpec) -> bool {
    let is_in = |names: &[String]| names.iter().any(|name| matches!(name.as_str(), "ALL" | "CAP_NET_RAW"));
    let is_non_root = PodDetails::of(container).is_some_and(|details| details.non_root)
        || !matches!(container.user.split(':').next(), Some("" | "0"));
    let is_privileged = container.privileges.as_ref().is_some_and(|privileges| privileges.privileged);
    is_privileged || is_in(&container.cap_add) || !(is_non_root || is_in(&container.cap_drop))
}

impl Built<'_> {
    /// Those that select its pods.
    fn policies(&self) -> impl Iterator<Item = &(Meta, Policy)> {
        self.objects.policies.iter().filter(|(meta, policy)| {
            meta.namespace == self.workload.meta.namespace && policy.pods.matches(&self.pods.labels)
        })
    }

    fn warn_of_raw_sockets(&self, problems: &mut Problems) {
        let own = &self.workload.meta;
        if let Some((meta, _)) = self.policies().find(|(_, policy)| policy.egress.is_some())
            && self.spec.task.containers.iter().any(may_have_raw_sockets)
        {
            let text = format!(
                "with NET_RAW, which root has by default, {} can send past its egress rules: drop that capability",
                own.name
            );
            warn_at(&[own.location, meta.location], &text, problems);
        }
    }
}
