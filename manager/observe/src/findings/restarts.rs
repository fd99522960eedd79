//! Servers that keep ending with exit code 0. No task fails then, but each end cuts their connections.

use std::time::Duration;

use skep_proto::model::doctor::Outcome;
use skep_proto::model::finding::{Advice, Code, Finding};
use skep_proto::model::{Task, TaskState, Timestamp};

use super::about_service;
use crate::overview::{Overview, ServiceOverview, is_live, place_of};

const RECENT: Duration = Duration::from_secs(600);
/// Ends of one slot.
const OFTEN: usize = 3;

pub fn find(overview: &Overview, service: &ServiceOverview) -> Option<Finding> {
    let spec = &service.service.spec;
    if spec.mode.is_job() || !spec.task.restart.clone().unwrap_or_default().keeps_running() {
        return None;
    }
    let since =
        service.tasks.chunk_by(|a, b| place_of(a) == place_of(b)).find_map(|slot| ends_since(slot, overview))?;
    Some(Finding {
        outcome: Outcome::Warning,
        problem: format!("{} keeps ending with exit code 0, and is restarted", service.name()),
        cause: "A server must stay in the foreground.".into(),
        advice: vec![Advice::logs(service.name()), Advice::text("If it is meant to end, restart it only on-failure")],
        since,
        ..about_service(Code::ServiceRestarting, service)
    })
}

fn ends_since(slot: &[Task], overview: &Overview) -> Option<Timestamp> {
    let is_recent = |at: Timestamp| overview.now.since(at.after(overview.ahead)) < RECENT;
    let live = slot.iter().rfind(|task| is_live(task) && !task.is_stopped())?;
    if let Some(pod) = &live.status.pod
        && pod.ends() >= OFTEN
        && pod.last_runs().any(|(_, run)| run.exit_code == 0 && is_recent(run.started_at))
    {
        return Some(live.meta.updated_at);
    }
    let ended =
        slot.iter().filter(|task| task.status.state == TaskState::Complete && task.spec_version == live.spec_version);
    ended.map(|task| task.status.at).filter(|at| is_recent(*at)).nth(OFTEN - 1)
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::overview::testing::{Observed, Sample};

    #[test]
    fn the_third_end_in_ten_minutes_is_a_finding() {
        let is_found = |(ends, later)| {
            let mut world = Sample::new(&["m1"]);
            let service =
                (0..ends).fold(world.add_service("web", 1), |service, _| service.task(1, "m1", TaskState::Complete));
            service.task(1, "m1", TaskState::Running);
            world.now.0 += later;
            let overview = world.overview();
            find(&overview, &overview.services[0]).is_some()
        };
        assert_eq!([(2, 0), (3, 0), (3, 600_000)].map(is_found), [false, true, false]);
    }

    #[test]
    fn ends_are_recent_also_while_the_clusters_time_is_ahead() {
        let mut world = Sample::new(&["m1"]);
        let service = (0..3).fold(world.add_service("web", 1), |service, _| service.task(1, "m1", TaskState::Complete));
        service.task(1, "m1", TaskState::Running);
        let mut overview = world.overview();
        overview.now = overview.now.after(2 * RECENT);
        overview.ahead = 2 * RECENT;
        assert!(find(&overview, &overview.services[0]).is_some());
    }
}
