//! How `skep apply` updates a service whose file has no `update_config`.

use std::collections::BTreeSet;
use std::path::Path;

use skep_proto::model::ServiceSpec;
use skep_proto::model::container::Mount;
use skep_proto::model::service::{PublishMode, UpdateConfig, UpdateOrder};
use skep_proto::model::task::RestartCondition;

use crate::stack::{Condition, StackService};

/// One-offs get none: their rollback would run the earlier one again.
pub fn add(services: &mut [StackService]) {
    let all = services.iter().flat_map(|service| &service.depends_on);
    let awaited = all.filter(|dependency| dependency.condition == Condition::CompletedSuccessfully);
    let awaited: BTreeSet<_> = awaited.map(|dependency| dependency.service.clone()).collect();
    for StackService { spec, .. } in services {
        let is_routed = spec.forwarded_routes().next().is_some();
        let runs_once = spec.task.restart.as_ref().is_some_and(|policy| policy.condition == RestartCondition::None);
        let is_one_off = spec.mode.is_job() || awaited.contains(&spec.annotations.name) || (runs_once && !is_routed);
        if spec.update.is_some() || is_one_off {
            continue;
        }
        let is_in_mesh = spec.ports().next().is_some() && spec.ports().all(|port| port.mode == PublishMode::Ingress);
        let order = if (is_routed || is_in_mesh) && can_run_twice(spec) {
            UpdateOrder::StartFirst
        } else {
            UpdateOrder::StopFirst
        };
        let usual = UpdateConfig { order, ..UpdateConfig::default() };
        spec.update = Some(UpdateConfig::of_apply(order));
        if order == UpdateOrder::StartFirst {
            spec.rollback.get_or_insert(usual);
        }
    }
}

/// Whether a new task can run beside the old one, which keeps its data and its devices until it stops.
fn can_run_twice(spec: &ServiceSpec) -> bool {
    let is_device = |mount: &Mount| !mount.read_only && Path::new(&mount.source).starts_with("/dev");
    !spec.task.holds_data()
        && !spec.mounts().any(is_device)
        && spec.task.containers.iter().flat_map(|container| &container.privileges).all(|own| own.devices.is_empty())
        && spec.task.resources.reservations.iter().all(|reserved| reserved.generic.is_empty())
}
