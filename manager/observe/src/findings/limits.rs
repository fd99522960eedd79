//! Limits that a cluster can exceed without any request that could be refused.

use std::time::Duration;

use skep_proto::model::finding::{Advice, Code, Finding, Object};
use skep_proto::model::volume::MAX_REPORTED;

use crate::overview::{NodeOverview, Overview, ServiceOverview};

/// Smaller errors of a clock pass by themselves.
const AHEAD: Duration = Duration::from_hours(24);

pub fn find(overview: &Overview) -> Vec<Finding> {
    let schedules = overview.services.iter().filter_map(|service| schedule_ahead(overview, service));
    overview.nodes.iter().filter_map(unreported_volumes).chain(schedules).collect()
}

fn unreported_volumes(one: &NodeOverview) -> Option<Finding> {
    let (name, node) = (one.name(), &one.node.description);
    (node.volumes.len().max(node.local_volumes.len()) >= MAX_REPORTED).then(|| Finding {
        topic: format!("volumes-{name}"),
        problem: format!("Node {name} has {MAX_REPORTED} named volumes or more, and reports no further ones"),
        cause: "A task whose volume is not reported may start empty on another node.".into(),
        advice: vec![Advice::command("Remove or move those that it does not need", "skep volume ls --cluster")],
        since: one.node.meta.updated_at,
        ..Finding::new(Code::VolumesUnreported, Object::Node(name.to_owned()))
    })
}

fn schedule_ahead(overview: &Overview, one: &ServiceOverview) -> Option<Finding> {
    let (name, ahead) = (one.name(), one.service.runs?.decided_at.since(overview.now));
    (ahead > AHEAD).then(|| Finding {
        topic: format!("schedule-{name}"),
        problem: format!("{name} will not run for {} hours", ahead.as_secs() / 3600),
        cause: "It has run while a leader's clock was ahead, and no scheduled time runs twice.".into(),
        advice: vec![Advice::text("Check the managers' clocks. Then remove the service, and create it again")],
        since: overview.now,
        ..Finding::new(Code::ScheduleAhead, Object::Service(name.to_owned()))
    })
}

#[cfg(test)]
mod tests {
    use skep_proto::model::service::ScheduledRuns;

    use super::*;
    use crate::overview::testing::{Observed, World};

    #[test]
    fn too_many_volumes_and_a_schedule_in_the_future_are_findings() {
        let mut world = World::new(&["m1"]);
        world.add_service("nightly", 0);
        assert!(find(&world.overview()).is_empty());
        let decided_at = world.overview().now.after(2 * AHEAD);
        world.services[0].runs = Some(ScheduledRuns { decided_at, last_at: None, iteration: 0, succeeded_at: None });
        world.node("m1").description.local_volumes = (0..MAX_REPORTED).map(|number| number.to_string()).collect();
        let codes = Vec::from_iter(find(&world.overview()).into_iter().map(|finding| finding.code));
        assert_eq!(codes, [Code::VolumesUnreported, Code::ScheduleAhead]);
    }
}
