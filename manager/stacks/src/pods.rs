//! The pods of a stack: what the reader of manifests must know of them, and whether their namespace has them.

use std::time::Duration;

use skep_core::view::View;
use skep_manifest::kube::known::{Model, PresentPods, StackContext};
use skep_proto::labels::{DOCUMENT_LABEL, IMAGE_LABEL};
use skep_proto::model::kube::applied::AppliedPods;
use skep_proto::model::kube::details::PodDetails;
use skep_proto::model::kube::namespace::{Namespace, POD_NETWORK};
use skep_proto::model::{ContainerSpec, Service};

/// How long the planner of the Kubernetes API may take to include applied pods. It needs a fraction of a second.
pub const INCLUSION_TIMEOUT: Duration = Duration::from_secs(30);
pub const NOT_INCLUDED: &str = "it is being deleted, or one of its documents cannot be read: see `skep doctor`";

pub fn context(state: &View, stack: &str) -> StackContext {
    let own = state.services().into_iter().filter(|service| service.spec.annotations.is_of(stack));
    let services = own.map(|one| (one.spec.annotations.name.clone(), present(state, &one))).collect();
    StackContext { subnet: skep_core::pod_network::subnet(state), has_host_relays: true, services }
}

fn present(state: &View, service: &Service) -> PresentPods {
    let task = &service.spec.task;
    let first = task.networks.first().and_then(|first| state.network(first.target.parse().ok()?));
    // An export describes a service of kubectl by its spec alone.
    let details =
        if service.spec.annotations.labels.contains_key(DOCUMENT_LABEL) { None } else { PodDetails::of_task(task) };
    let model = details.map_or(Model::Docker, |_| Model::Kubernetes {
        has_shared_address: first.is_none_or(|network| network.spec.annotations.name == POD_NETWORK),
        has_termination_messages: true,
        has_host_relay: task.has_host_relay() || task.networks.iter().all(|own| own.target != "host"),
    });
    let images =
        |container: &ContainerSpec| [Some(container.image.clone()), container.labels.get(IMAGE_LABEL).cloned()];
    PresentPods { model, images: task.containers.iter().flat_map(images).flatten().collect() }
}

/// Whether nodes are sent the policies of the pods that were last applied to a namespace.
pub fn is_included(state: &View, name: &str) -> bool {
    let record = state.document(&Namespace::path(name)).and_then(|record| record.read::<Namespace>().ok());
    let applied = state.document(&AppliedPods::path(name));
    record.zip(applied).is_some_and(|(record, applied)| record.applied == Some(applied.meta.version.0))
}
