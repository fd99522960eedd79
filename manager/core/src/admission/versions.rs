//! Guards against settings that managers and nodes of earlier versions of skep would drop or misread.

use skep_cluster::ControlError;
use skep_proto::model::feature::Feature;
use skep_proto::model::kube::order;
use skep_proto::model::{ContainerSpec, ServiceSpec};

use crate::store::State;

pub fn check(spec: &ServiceSpec, old: Option<&ServiceSpec>, state: &State) -> Result<(), ControlError> {
    check_nodes(spec, old, state).and_then(|()| check_stored_by_all(spec, state))
}

/// Stores the spec's `order` in a form that all managers keep. A manager of an earlier version would drop the field.
pub fn store_order_for_all(spec: &mut ServiceSpec, state: &State) {
    if let Some(order) = &mut spec.order
        && !state.supports(Feature::Rollouts)
    {
        (order.pace, order.is_in_mesh) = (None, false);
    }
    if !state.supports(Feature::TaskOrder) {
        order::move_to_labels(spec);
    }
}

/// Refuses fields that a manager of an earlier version would drop.
fn check_stored_by_all(spec: &ServiceSpec, state: &State) -> Result<(), ControlError> {
    let is_new = |container: &ContainerSpec| {
        container.oom_score_adj != 0
            || container.swap.is_some()
            || container.swappiness.is_some()
            || container.privileges.as_ref().is_some_and(|privileges| !privileges.selinux.is_empty())
    };
    if !state.supports(Feature::Volumes) && spec.task.containers.iter().any(is_new) {
        let text = "a manager runs a release that cannot store OOM scores, swap or SELinux options of services: \
                    upgrade all managers first";
        return Err(ControlError::FailedPrecondition(text.into()));
    }
    if spec.storage.is_some() && !state.supports(Feature::Compose) {
        let text = "a manager runs a release that cannot record the storage of services: upgrade all managers first";
        return Err(ControlError::FailedPrecondition(text.into()));
    }
    if spec.task.restarts_in_place && !state.supports(Feature::RestartsInPlace) {
        let text = "a manager runs a release without restarts in place: upgrade all managers first";
        return Err(ControlError::FailedPrecondition(text.into()));
    }
    if !state.supports(Feature::Compose) && !spec.task.pre_deploy.is_empty() {
        let text = "a manager runs a release without pre-deploy steps: upgrade all managers first";
        return Err(ControlError::FailedPrecondition(text.into()));
    }
    Ok(())
}

fn check_nodes(spec: &ServiceSpec, old: Option<&ServiceSpec>, state: &State) -> Result<(), ControlError> {
    let Some(feature) = spec.compose_feature() else { return Ok(()) };
    // An older worker that has joined since the service got the feature must not prevent updates. It publishes no port
    // that has an address.
    let is_new = old.and_then(ServiceSpec::compose_feature) != Some(feature);
    let mut nodes = state.nodes().values().filter(|node| is_new || node.manager.is_some());
    match nodes.find(|node| !node.supports(Feature::Compose) && !node.description.hostname.is_empty()) {
        Some(node) => Err(ControlError::FailedPrecondition(format!(
            "the service has {feature}, and the node {} runs a release without that feature: upgrade all nodes first",
            node.description.hostname
        ))),
        None => Ok(()),
    }
}
