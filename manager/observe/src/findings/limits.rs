//! Limits that a cluster can exceed without any request that could be refused.

use std::time::Duration;

use skep_proto::model::finding::{Advice, Code, Finding, Object};
use skep_proto::model::volume::MAX_REPORTED;

use crate::overview::{NodeOverview, Overview};

/// Smaller errors of a clock pass by themselves.
const AHEAD: Duration = Duration::from_hours(1);

pub fn find(overview: &Overview) -> Vec<Finding> {
    overview.nodes.iter().filter_map(unreported_volumes).chain(schedule_ahead(overview)).collect()
}

fn unreported_volumes(one: &NodeOverview) -> Option<Finding> {
    let name = one.name();
    let node = &one.node.description;
    (node.volumes.len().max(node.local_volumes.len()) >= MAX_REPORTED).then(|| Finding {
        topic: format!("volumes-{name}"),
        problem: format!("Node {name} has {MAX_REPORTED} named volumes or more, and reports no further ones"),
        cause: "A task whose volume is not reported may start empty on another node.".into(),
        advice: vec![Advice::command("Remove or move those that it does not need", "skep volume ls --cluster")],
        since: one.node.meta.updated_at,
        ..Finding::new(Code::VolumesUnreported, Object::Node(name.to_owned()))
    })
}

fn schedule_ahead(overview: &Overview) -> Option<Finding> {
    let hours = overview.ahead.as_secs().div_ceil(3600);
    (overview.ahead > AHEAD).then(|| Finding {
        topic: "schedules".into(),
        problem: format!("The cluster's time is {hours} hours ahead, so scheduled jobs may not run for that long"),
        cause: "A leader's clock was ahead of this manager's. The cluster's time never goes back, but loses two hours \
                a day until it is right. Backups continue, at other times of day."
            .into(),
        advice: vec![Advice::text("Check the managers' clocks. Until then, start jobs by hand")],
        since: overview.now,
        ..Finding::new(Code::ScheduleAhead, Object::Cluster)
    })
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::overview::testing::{Observed, Sample};

    #[test]
    fn too_many_volumes_and_a_schedule_in_the_future_are_findings() {
        let mut world = Sample::new(&["m1"]);
        assert!(find(&world.overview()).is_empty());
        world.node("m1").description.local_volumes = (0..MAX_REPORTED).map(|number| number.to_string()).collect();
        let mut overview = world.overview();
        overview.ahead = 2 * AHEAD;
        let codes: Vec<_> = find(&overview).into_iter().map(|finding| finding.code).collect();
        assert_eq!(codes, [Code::VolumesUnreported, Code::ScheduleAhead]);
    }
}
