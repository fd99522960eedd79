//! Slots: places of a service that have a task, or should have one.

use std::collections::HashMap;
use std::time::Duration;

use skep_proto::model::status::{ContainerRun, Reason};
use skep_proto::model::{NodeId, Task, TaskState, Timestamp, pre_deploy};

use super::{Condition, Tasks};
use crate::findings::is_stuck;

/// Failures in this time count against the present task of a slot.
const RECENT: Duration = Duration::from_secs(600);
/// A task in a slot with several recent failures must run this long to count as running.
const STABLE: Duration = Duration::from_secs(30);

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Slot {
    /// Its present or last task, in [`super::ServiceOverview::tasks`].
    pub task: usize,
    /// The task's node, in [`super::Overview::nodes`].
    pub node: Option<usize>,
    pub condition: Condition,
    /// Whether the task runs, or is to run.
    pub is_live: bool,
}

/// Tasks with the same value follow each other: the slot, and for global services the node.
pub fn place_of(task: &Task) -> (u32, Option<NodeId>) {
    (task.slot, if task.slot == 0 { task.node } else { None })
}

/// Whether the task runs, or is to run.
pub fn is_live(task: &Task) -> bool {
    task.desired <= TaskState::Running && !task.status.state.is_terminal()
}

/// Whether the container of a task that restarts in place has a fault, or has not run for long since several crashes.
fn fails_in_place(task: &Task, now: Timestamp, ahead: Duration) -> bool {
    let Some(status) = task.in_place() else { return false };
    let is_first_crash = status.ends() <= 1 && matches!(task.status.reason, Some(Reason::Exited { .. }));
    let is_recent = |run: ContainerRun| {
        now.since(run.finished_at.after(ahead)) < RECENT && now.since(task.meta.updated_at) < STABLE
    };
    let is_short = |run: &ContainerRun| run.finished_at.since(run.started_at) < RECENT;
    (task.status.reason.is_some() && !is_first_crash)
        || (status.ends() > 1 && status.last_crash().filter(is_short).is_some_and(is_recent))
}

/// Whether the slots of these tasks stay as they are at `now`.
pub fn is_settled(tasks: &Tasks, now: Timestamp, ahead: Duration) -> bool {
    tasks.last_failure.is_none_or(|at| now.since(at.after(ahead)) >= RECENT)
}

/// The slots of a service: one for each live task, and one for a place whose last task ended without a successor, if
/// tasks are `wanted`. Statuses have the time of day of their nodes, and `now` is `ahead` of that.
pub fn of_service(
    tasks: &Tasks,
    nodes: &HashMap<NodeId, usize>,
    wanted: bool,
    now: Timestamp,
    ahead: Duration,
) -> Vec<Slot> {
    let mut slots = Vec::new();
    let mut at = 0;
    let age = |task: &Task| now.since(task.status.at.after(ahead));
    for place in tasks.chunk_by(|a, b| place_of(a) == place_of(b)) {
        // Failures of another version of the service say nothing about this one.
        let failures = |version: u64| {
            let recent = place.iter().filter(|task| age(task) < RECENT && task.spec_version == version);
            recent.filter(|task| Condition::of(task.status.state) == Condition::Failing).count()
        };
        let slot = |i: usize, condition| Slot {
            task: at + i,
            node: place[i].node.and_then(|id| nodes.get(&id).copied()),
            condition,
            is_live: is_live(&place[i]),
        };
        let live: Vec<usize> = (0..place.len()).filter(|i| is_live(&place[*i])).collect();
        for i in &live {
            let condition = match Condition::of(place[*i].status.state) {
                _ if place[*i].is_stopped() => Condition::Off,
                _ if fails_in_place(&place[*i], now, ahead) => Condition::Failing,
                Condition::Running if place[*i].in_place().is_some() && !place[*i].is_ready() => Condition::Starting,
                Condition::Starting if is_stuck(&place[*i]) => Condition::Failing,
                condition => condition,
            };
            // Each replacement waits for a moment, until the scheduler has placed it or says why it cannot.
            let is_new = condition == Condition::Starting
                || (condition == Condition::Waiting && place[*i].status.reason.is_none())
                || (condition == Condition::Running && age(&place[*i]) < STABLE);
            let keeps_failing = is_new && failures(place[*i].spec_version) > 1;
            slots.push(slot(*i, if keeps_failing { Condition::Failing } else { condition }));
        }
        let last = place.len() - 1;
        let ended = Condition::of(place[last].status.state);
        if live.is_empty()
            && (ended == Condition::Completed || (wanted && ended == Condition::Failing))
            && place[last].desired != TaskState::Remove
            && !(ended == Condition::Completed && pre_deploy::is_step(place[last].spec_version))
        {
            slots.push(slot(last, ended));
        }
        at += place.len();
    }
    slots
}

#[cfg(test)]
mod tests {
    use super::super::testing::{Observed, Sample};
    use super::*;

    fn conditions(world: &Sample) -> Vec<Condition> {
        world.overview().services[0].slots.iter().map(|slot| slot.condition).collect()
    }

    #[test]
    fn a_task_that_follows_several_failures_is_failing_until_it_is_stable() {
        let mut world = Sample::new(&["m1"]);
        let service = world.add_service("mailer", 1).failed(1, "m1", 1, 40).failed(1, "m1", 1, 20);
        service.task(1, "m1", TaskState::Running);
        assert_eq!(conditions(&world), [Condition::Failing]);
        world.now.0 += 60_000;
        assert_eq!(conditions(&world), [Condition::Running]);
    }

    #[test]
    fn a_slot_keeps_failing_while_its_next_task_is_placed() {
        let refused = Reason::NoSuitableNode { rejections: Default::default() };
        for (reason, condition) in [(None, Condition::Failing), (Some(&refused), Condition::Waiting)] {
            let mut world = Sample::new(&["m1"]);
            world.add_service("mailer", 1).failed(1, "m1", 1, 90).failed(1, "m1", 1, 70).waiting(1, &refused);
            world.tasks.last_mut().unwrap().status.reason = reason.cloned();
            assert_eq!(conditions(&world), [condition]);
        }
    }

    #[test]
    fn a_task_after_a_rollback_is_not_blamed_for_the_version_before_it() {
        let mut world = Sample::new(&["m1"]);
        let service = world.add_service("web", 1).failed(1, "m1", 1, 40).failed(1, "m1", 1, 20);
        service.with(|service| service.spec_version = 2).task(1, "m1", TaskState::Running);
        assert_eq!(conditions(&world), [Condition::Running]);
    }

    #[test]
    fn a_node_does_not_count_tasks_that_have_ended() {
        let mut world = Sample::new(&["m1"]);
        let service = world.add_service("job", 3).failed(1, "m1", 1, 20).task(2, "m1", TaskState::Complete);
        service.task(3, "m1", TaskState::Running);
        assert_eq!(conditions(&world), [Condition::Failing, Condition::Completed, Condition::Running]);
        assert_eq!(world.overview().nodes[0].tasks, 1);
    }

    #[test]
    fn one_failure_is_not_a_problem_once_another_task_runs() {
        let mut world = Sample::new(&["m1"]);
        world.add_service("web", 1).failed(1, "m1", 1, 20).task(1, "m1", TaskState::Running);
        assert_eq!(conditions(&world), [Condition::Running]);
    }

    #[test]
    fn a_slot_whose_task_failed_without_a_successor_is_failing() {
        let mut world = Sample::new(&["m1"]);
        world.add_service("once", 1).failed(1, "m1", 1, 20);
        assert_eq!(conditions(&world), [Condition::Failing]);
    }
}
