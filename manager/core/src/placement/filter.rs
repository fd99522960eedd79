//! Filters: which nodes can take a task.
//!
//! [`Filter`] lists the filters; `columns` applies them to all nodes at once. A node is
//! counted at the first filter that refuses it, so the counts in an explanation add up to the number of nodes.

use skep_proto::labels::POOL_LABEL;
use skep_proto::model::constraint;
use skep_proto::model::container::MountKind;
use skep_proto::model::kube::details::PodDetails;
use skep_proto::model::kube::selector::Selector;
use skep_proto::model::node::Allowance;
use skep_proto::model::task::Placement;
use skep_proto::model::{Availability, Node, NodeState, TaskSpec};
use skep_proto::platform::is_same_architecture;

pub use skep_proto::model::status::Filter;

/// Whether the state and availability of a node allow new tasks.
pub(crate) fn takes_tasks(node: &Node) -> bool {
    node.state == NodeState::Ready && node.spec.availability == Availability::Active
}

/// Whether a node satisfies constraints and platform, which do not depend on its tasks.
pub(super) fn satisfies_placement(node: &Node, placement: &Placement) -> bool {
    // Invalid constraints are refused when a service is created. If an earlier version of skep accepted one, it matches
    // no node.
    let holds = |text: &String| constraint::parse(text).is_ok_and(|c| c.matches(node));
    placement.constraints.iter().all(holds) && runs_platform(node, placement)
}

/// Whether a node may get a new task of `spec`, as far as that depends on the node alone.
pub fn suits(node: &Node, spec: &TaskSpec) -> bool {
    satisfies_placement(node, &spec.placement)
        && PodDetails::of_task(spec).is_none_or(|pod| pod.fits(node))
        && (!is_in_pool(node) || asks_for_pool(spec))
}

pub(super) fn is_in_pool(node: &Node) -> bool {
    node.spec.annotations.labels.contains_key(POOL_LABEL)
}

/// Whether the nodes of pools may take the task. Its constraints or its affinity then say which of them.
pub(super) fn asks_for_pool(spec: &TaskSpec) -> bool {
    let names_pool = |term: &Selector| term.requirements.iter().any(|one| one.key == POOL_LABEL);
    spec.placement.constraints.iter().any(|text| constraint::parse(text).is_ok_and(|one| one.asks_for_pool()))
        || PodDetails::of_task(spec).is_some_and(|pod| pod.affinity.iter().any(names_pool))
}

/// Whether a task of `spec` that is on the node already may stay there, as far as that depends on the node alone.
pub fn allows_staying(node: &Node, spec: &TaskSpec) -> bool {
    satisfies_placement(node, &spec.placement) && PodDetails::of_task(spec).is_none_or(|pod| !pod.is_evicted_from(node))
}

pub(crate) fn runs_platform(node: &Node, placement: &Placement) -> bool {
    let own = &node.description.platform;
    let same = |wanted: &str, own: &str| wanted.is_empty() || is_same_architecture(wanted, own);
    // Nodes of arm64 run 32-bit ARM images.
    let runs = |wanted: &str| same(wanted, &own.architecture) || (wanted == "arm" && same("arm64", &own.architecture));
    placement.platforms.is_empty() || placement.platforms.iter().any(|p| runs(&p.architecture) && same(&p.os, &own.os))
}

/// What the operator of a node must allow for a task.
pub(crate) fn allowances(spec: &TaskSpec) -> Vec<Allowance> {
    spec.allowances()
}

/// The plug-ins that a task needs on its node, as (type, name), without the built-in ones.
pub(crate) fn plugins(spec: &TaskSpec) -> Vec<(String, String)> {
    let log = spec.log_driver.iter().filter(|d| d.name != "none").map(|d| ("Log".to_owned(), d.name.clone()));
    let mounts = spec.containers.iter().flat_map(|c| &c.mounts).filter(|m| m.kind == MountKind::Volume);
    let volumes = mounts.filter_map(|m| m.volume.as_ref()?.driver.as_ref());
    let volumes = volumes.filter(|d| d.name != "local").map(|d| ("Volume".to_owned(), d.name.clone()));
    log.chain(volumes).filter(|(_, name)| !name.is_empty()).collect()
}
