//! The next step of a task. Pure.
//!
//! | goal | containers | reported | step |
//! |---|---|---|---|
//! | gone | any | any | remove, then forget |
//! | any | running | ended | stop |
//! | any | absent, created, ended | ended | release once, then idle |
//! | shutdown | running | live | stop |
//! | shutdown | absent, created, ended | live | report shutdown |
//! | ready, running | ended | live | report complete or failed; shutdown if it was interrupted |
//! | ready, running | running, unhealthy | live | stop |
//! | ready, running | running, more to start | live | prepare, wait |
//! | ready, running | running, health not known yet | below running | wait |
//! | ready, running | running, healthy or without a check, a port is awaited | below running | probe |
//! | ready, running | running without data, the time for a port is over | below running | stop |
//! | ready, running | running | below running | report running |
//! | ready, running | running | running | wait |
//! | ready, running | absent | starting, running | report failed: they are gone |
//! | ready, running | created | running | report failed: they are not the ones that ran |
//! | ready, running | absent | below starting | accepted, preparing, prepare, create |
//! | ready | absent, connects at its start | below starting | accepted, preparing, prepare, ready, then idle |
//! | ready | created | below starting | ready, then idle |
//! | running | created | below starting | ready, starting, start |
//!
//! For a live task that restarts in place, these rows come first:
//!
//! | container | step |
//! |---|---|
//! | ended, and a client, a reboot or the policy asks for a start; or stopped by a client | restart, when that is due |
//! | unhealthy after it was ready, while another replica serves | recycle |
//! | not healthy | wait |
//! | a port is awaited, also beyond its time; or a page fails | probe; with data, a failing page does not delay `running` |
//! | absent after its start | report shutdown, so that it is replaced |

use skep_proto::model::status::Reason;
use skep_proto::model::task::{RestartCondition, RestartPolicy};
use skep_proto::model::{HealthStatus, TaskState};

use crate::executor::{Cause, Containers, Exit};

/// The managers' goal for a task.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Goal {
    /// Created, so that it can start at once.
    Ready,
    Running,
    Shutdown,
    /// Removed and forgotten.
    Gone,
}

impl Goal {
    pub fn of(desired: TaskState) -> Self {
        match desired {
            TaskState::New
            | TaskState::Pending
            | TaskState::Assigned
            | TaskState::Accepted
            | TaskState::Preparing
            | TaskState::Ready => Self::Ready,
            TaskState::Starting | TaskState::Running | TaskState::Complete => Self::Running,
            // A task is stopped first; it is removed when the managers no longer assign it.
            TaskState::Shutdown | TaskState::Failed | TaskState::Rejected | TaskState::Remove | TaskState::Orphaned => {
                Self::Shutdown
            }
        }
    }
}

/// Everything that the next step depends on.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Situation {
    pub goal: Goal,
    /// The latest reported state, also by an earlier process.
    pub reached: TaskState,
    /// The observed state.
    pub containers: Containers,
    /// This process has prepared the task, and no operation has failed since.
    pub prepared: bool,
    /// This process has released what only a running task needs.
    pub released: bool,
    /// Its containers cannot be created before it is to run.
    pub connects_at_start: bool,
    pub ports: Ports,
    /// The policy of a task that restarts in place.
    pub in_place: Option<RestartPolicy>,
    /// It may be converting its data before it listens, so it is not stopped for being late.
    pub holds_data: bool,
    /// Its present run has been ready, and another task of its service serves.
    pub is_dispensable: bool,
}

/// What is known of the ports that the task's routes lead to.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Ports {
    /// They accept connections, or there are none.
    Open,
    /// This one is the first that is not known to.
    Awaited(u16),
    /// Their time is over. The task fails for this reason, unless it restarts in place or holds data.
    Closed(Reason),
    /// They are open, but a page is not answered as before the update. The managers judge that.
    Failing(Reason),
}

impl Situation {
    /// The task before one with data has stopped, so keeping requests from this one would serve nobody.
    pub fn may_serve(&self) -> bool {
        self.ports == Ports::Open || (self.holds_data && matches!(self.ports, Ports::Failing(_)))
    }
}

/// The next step.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum TaskStep {
    /// Move the reported state forward.
    Report(Outcome),
    /// [`crate::executor::Executor::prepare`].
    Prepare,
    /// [`crate::executor::Executor::create`].
    Create,
    /// [`crate::executor::Executor::start`].
    Start,
    /// Wait until a start is due or a client changes the cause; [`crate::executor::Executor::restart`].
    Restart(Cause),
    /// Stop the container and restart it.
    Recycle,
    /// [`crate::executor::Executor::wait`].
    Wait,
    /// Wait until the ports are open, their time is over, or the containers change.
    Probe,
    /// [`crate::executor::Executor::stop`].
    Stop,
    /// [`crate::executor::Executor::release`].
    Release,
    /// [`crate::executor::Executor::remove`], then forget the task.
    Remove,
    /// Wait until the goal changes.
    Idle,
}

/// A state to report.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Outcome {
    pub state: TaskState,
    /// `None` unless containers have ended.
    pub exit_code: Option<i32>,
    /// `None` unless the task has failed.
    pub reason: Option<Reason>,
}

impl Outcome {
    fn of(state: TaskState) -> TaskStep {
        TaskStep::Report(Self { state, exit_code: None, reason: None })
    }
}

/// The next step of a task.
pub fn step(situation: &Situation) -> TaskStep {
    match situation.goal {
        Goal::Gone => TaskStep::Remove,
        _ if situation.reached.is_terminal() => clean_up(situation),
        Goal::Shutdown => shut_down(situation),
        Goal::Ready | Goal::Running => keep_up(situation).unwrap_or_else(|| bring_up(situation)),
    }
}

/// `None` where a task that restarts in place is like any other.
fn keep_up(situation: &Situation) -> Option<TaskStep> {
    let policy = situation.in_place.as_ref()?;
    if situation.reached < TaskState::Starting {
        return None;
    }
    match &situation.containers {
        Containers::Ended(exit) => {
            exit.cause.filter(|cause| *cause != Cause::Exited || is_restarted(policy, exit)).map(TaskStep::Restart)
        }
        Containers::Running(running) => match running.health {
            // Its hook after the start has failed.
            Some(HealthStatus::Unhealthy) if running.unready => None,
            Some(HealthStatus::Unhealthy) if situation.is_dispensable && policy.condition != RestartCondition::None => {
                Some(TaskStep::Recycle)
            }
            Some(HealthStatus::Starting | HealthStatus::Unhealthy) => Some(TaskStep::Wait),
            _ if situation.may_serve() && situation.reached < TaskState::Running => None,
            Some(HealthStatus::Healthy) | None => (situation.ports != Ports::Open).then_some(TaskStep::Probe),
        },
        Containers::Absent => Some(Outcome::of(TaskState::Shutdown)),
        Containers::Created => None,
    }
}

fn is_restarted(policy: &RestartPolicy, exit: &Exit) -> bool {
    let restarts = exit.pod.iter().flat_map(|pod| &pod.containers).map(|one| u64::from(one.restarts)).sum::<u64>();
    match policy.condition {
        RestartCondition::None => false,
        RestartCondition::OnFailure => {
            failure(exit).is_some() && policy.max_attempts.is_none_or(|most| most == 0 || restarts < most)
        }
        RestartCondition::Any => true,
    }
}

fn clean_up(situation: &Situation) -> TaskStep {
    match situation.containers {
        Containers::Running(_) => TaskStep::Stop,
        Containers::Absent | Containers::Created | Containers::Ended(_) if situation.released => TaskStep::Idle,
        Containers::Absent | Containers::Created | Containers::Ended(_) => TaskStep::Release,
    }
}

fn shut_down(situation: &Situation) -> TaskStep {
    match &situation.containers {
        Containers::Running(_) => TaskStep::Stop,
        Containers::Absent | Containers::Created => Outcome::of(TaskState::Shutdown),
        Containers::Ended(exit) => {
            TaskStep::Report(Outcome { state: TaskState::Shutdown, exit_code: Some(exit.code), reason: None })
        }
    }
}

fn bring_up(situation: &Situation) -> TaskStep {
    let Situation { goal, reached, ref containers, prepared, .. } = *situation;
    let is_early = situation.connects_at_start && goal == Goal::Ready;
    match containers {
        Containers::Ended(exit) if exit.is_interrupted => shut_down(situation),
        Containers::Ended(exit) => {
            let reason = reason_of_end(situation, exit);
            let state = if reason.is_none() { TaskState::Complete } else { TaskState::Failed };
            TaskStep::Report(Outcome { state, exit_code: Some(exit.code), reason })
        }
        // The exit is reported as a failure, see `failure`.
        Containers::Running(running) if running.health == Some(HealthStatus::Unhealthy) => TaskStep::Stop,
        // An earlier process prepared the task. This one must prepare it again for the containers that start later.
        Containers::Running(running) if running.unfinished && !prepared => TaskStep::Prepare,
        Containers::Running(running) if reached < TaskState::Running => match running.health {
            Some(HealthStatus::Starting) if reached < TaskState::Starting => Outcome::of(TaskState::Starting),
            Some(HealthStatus::Starting) => TaskStep::Wait,
            // It is reported as failed after its end, so that no replacement shares its volumes.
            _ if matches!(situation.ports, Ports::Closed(_)) && !situation.holds_data => TaskStep::Stop,
            _ if !situation.may_serve() && reached < TaskState::Starting => Outcome::of(TaskState::Starting),
            _ if !situation.may_serve() => TaskStep::Probe,
            Some(HealthStatus::Healthy | HealthStatus::Unhealthy) | None => Outcome::of(TaskState::Running),
        },
        Containers::Running(_) => TaskStep::Wait,
        Containers::Absent | Containers::Created if was_started(containers, reached) => {
            let reason = Some(Reason::other("the task's containers are gone from its node"));
            TaskStep::Report(Outcome { state: TaskState::Failed, exit_code: None, reason })
        }
        _ if reached < TaskState::Accepted => Outcome::of(TaskState::Accepted),
        _ if reached < TaskState::Preparing => Outcome::of(TaskState::Preparing),
        _ if !prepared => TaskStep::Prepare,
        Containers::Absent if is_early && reached < TaskState::Ready => Outcome::of(TaskState::Ready),
        Containers::Absent if is_early => TaskStep::Idle,
        Containers::Absent => TaskStep::Create,
        Containers::Created if reached < TaskState::Ready => Outcome::of(TaskState::Ready),
        Containers::Created if goal == Goal::Ready => TaskStep::Idle,
        Containers::Created if reached < TaskState::Starting => Outcome::of(TaskState::Starting),
        Containers::Created => TaskStep::Start,
    }
}

/// Whether the task was started before: a task is one attempt, so that missing or replaced containers are not started.
fn was_started(containers: &Containers, reached: TaskState) -> bool {
    match containers {
        Containers::Absent => reached >= TaskState::Starting,
        Containers::Created => reached > TaskState::Starting,
        Containers::Running(_) | Containers::Ended(_) => true,
    }
}

/// `None` for a success.
pub(super) fn reason_of_end(situation: &Situation, exit: &Exit) -> Option<Reason> {
    match situation.ports {
        Ports::Closed(ref reason) => Some(reason.clone()),
        // A server that exits with 0 before it listens has not done its work.
        Ports::Awaited(port) if situation.reached < TaskState::Running => {
            failure(exit).or(Some(Reason::NotListening { port, seconds: 0, has_ended: true }))
        }
        Ports::Awaited(_) | Ports::Open | Ports::Failing(_) => failure(exit),
    }
}

fn failure(exit: &Exit) -> Option<Reason> {
    let exit_code = exit.code;
    let is_out_of_memory = exit.is_out_of_memory;
    let detail = exit.error.clone();
    if exit.unhealthy {
        return Some(Reason::Unhealthy { is_out_of_memory, detail });
    }
    (exit_code != 0 || !detail.is_empty()).then_some(Reason::Exited { exit_code, is_out_of_memory, detail })
}

/// The final state after a permanent failure: `rejected` for a task that was never started.
pub fn refusal(reached: TaskState) -> TaskState {
    if reached < TaskState::Starting { TaskState::Rejected } else { TaskState::Failed }
}

#[cfg(test)]
mod tests {
    use TaskState::*;
    use proptest::prelude::*;

    use super::*;

    fn running() -> Containers {
        Containers::Running(Default::default())
    }

    fn unfinished() -> Containers {
        let health = Some(HealthStatus::Starting);
        Containers::Running(crate::executor::Running { health, unfinished: true, ..Default::default() })
    }

    fn with_health(health: HealthStatus) -> Containers {
        Containers::Running(crate::executor::Running { health: Some(health), ..Default::default() })
    }

    fn ended(code: i32) -> Containers {
        Containers::Ended(Exit { code, ..Exit::default() })
    }

    fn at(goal: Goal, containers: Containers, reached: TaskState) -> Situation {
        Situation {
            in_place: None,
            holds_data: false,
            is_dispensable: false,
            goal,
            reached,
            containers,
            prepared: true,
            released: false,
            ports: Ports::Open,
            connects_at_start: false,
        }
    }

    fn report(state: TaskState) -> TaskStep {
        Outcome::of(state)
    }

    fn report_exit(state: TaskState, code: i32, reason: Option<Reason>) -> TaskStep {
        TaskStep::Report(Outcome { state, exit_code: Some(code), reason })
    }

    fn exited(exit_code: i32) -> Option<Reason> {
        Some(Reason::Exited { exit_code, is_out_of_memory: false, detail: String::new() })
    }

    #[test]
    fn a_task_that_connects_at_its_start_is_ready_without_containers() {
        let late =
            |goal, reached| step(&Situation { connects_at_start: true, ..at(goal, Containers::Absent, reached) });
        assert_eq!(late(Goal::Ready, Preparing), report(Ready));
        assert_eq!((late(Goal::Ready, Ready), late(Goal::Running, Ready)), (TaskStep::Idle, TaskStep::Create));
    }

    #[test]
    fn an_interrupted_task_has_neither_completed_nor_failed() {
        for code in [0, 143] {
            let ended = Containers::Ended(Exit { code, is_interrupted: true, ..Exit::default() });
            assert_eq!(step(&at(Goal::Running, ended, Running)), report_exit(Shutdown, code, None));
        }
    }

    #[test]
    fn the_table() {
        use Containers::{Absent, Created};
        let rows = [
            (at(Goal::Gone, running(), Running), TaskStep::Remove),
            (at(Goal::Gone, Absent, Assigned), TaskStep::Remove),
            (at(Goal::Running, running(), Failed), TaskStep::Stop),
            (at(Goal::Shutdown, ended(0), Shutdown), TaskStep::Release),
            (at(Goal::Shutdown, Created, Shutdown), TaskStep::Release),
            (at(Goal::Shutdown, running(), Running), TaskStep::Stop),
            (at(Goal::Shutdown, running(), Starting), TaskStep::Stop),
            (at(Goal::Shutdown, Absent, Preparing), report(Shutdown)),
            (at(Goal::Shutdown, Created, Ready), report(Shutdown)),
            (at(Goal::Shutdown, ended(137), Running), report_exit(Shutdown, 137, None)),
            (at(Goal::Running, ended(0), Running), report_exit(Complete, 0, None)),
            (at(Goal::Running, ended(3), Running), report_exit(Failed, 3, exited(3))),
            (at(Goal::Ready, ended(3), Starting), report_exit(Failed, 3, exited(3))),
            (at(Goal::Running, running(), Starting), report(Running)),
            (at(Goal::Running, running(), Accepted), report(Running)),
            (at(Goal::Running, running(), Running), TaskStep::Wait),
            (at(Goal::Running, Absent, Assigned), report(Accepted)),
            (at(Goal::Running, Absent, Accepted), report(Preparing)),
            (Situation { prepared: false, ..at(Goal::Running, Absent, Preparing) }, TaskStep::Prepare),
            (at(Goal::Running, Absent, Preparing), TaskStep::Create),
            (at(Goal::Ready, Created, Preparing), report(Ready)),
            (at(Goal::Ready, Created, Ready), TaskStep::Idle),
            (at(Goal::Running, Created, Ready), report(Starting)),
            (at(Goal::Running, Created, Starting), TaskStep::Start),
            (Situation { prepared: false, ..at(Goal::Running, Created, Starting) }, TaskStep::Prepare),
            (Situation { released: true, ..at(Goal::Shutdown, Absent, Shutdown) }, TaskStep::Idle),
        ];
        for (situation, expected) in rows {
            assert_eq!(step(&situation), expected, "{situation:?}");
        }
    }

    #[test]
    fn a_started_task_without_containers_has_failed_and_is_not_started_again() {
        for reached in [Starting, Running] {
            let TaskStep::Report(outcome) = step(&at(Goal::Running, Containers::Absent, reached)) else { panic!() };
            assert_eq!(outcome.state, Failed);
        }
    }

    #[test]
    fn a_task_is_running_once_it_is_healthy_and_is_stopped_when_unhealthy() {
        use HealthStatus::{Healthy, Starting as Unknown, Unhealthy};
        let next = |health, reached| step(&at(Goal::Running, with_health(health), reached));
        assert_eq!(next(Unknown, Starting), TaskStep::Wait);
        assert_eq!(next(Unknown, Ready), report(Starting));
        assert_eq!(next(Healthy, Starting), report(Running));
        // After a restart of the daemon the health is unknown at first; a running task stays running.
        assert_eq!((next(Unknown, Running), next(Healthy, Running)), (TaskStep::Wait, TaskStep::Wait));
        for reached in [Starting, Running] {
            assert_eq!(next(Unhealthy, reached), TaskStep::Stop);
            for code in [0, 137] {
                let exit = Exit { code, unhealthy: true, ..Exit::default() };
                let step = step(&at(Goal::Running, Containers::Ended(exit), reached));
                let reason = Reason::Unhealthy { is_out_of_memory: false, detail: String::new() };
                assert_eq!(step, report_exit(Failed, code, Some(reason)));
            }
        }
        let exit = Exit { unhealthy: true, ..Exit::default() };
        assert_eq!(step(&at(Goal::Shutdown, Containers::Ended(exit), Running)), report_exit(Shutdown, 0, None));
    }

    #[test]
    fn a_routed_task_without_a_health_check_is_running_once_it_listens() {
        let next = |ports, containers, reached| step(&Situation { ports, ..at(Goal::Running, containers, reached) });
        assert_eq!(next(Ports::Awaited(80), running(), Starting), TaskStep::Probe);
        assert_eq!(next(Ports::Open, running(), Starting), report(Running));
        assert_eq!(next(Ports::Awaited(80), with_health(HealthStatus::Healthy), Starting), TaskStep::Probe);
        // After a restart of the daemon.
        assert_eq!(next(Ports::Awaited(80), running(), Running), TaskStep::Wait);
        assert_eq!(next(Ports::Awaited(80), ended(0), Running), report_exit(Complete, 0, None));
        let late = Reason::NotListening { port: 80, seconds: 180, has_ended: false };
        assert_eq!(next(Ports::Closed(late.clone()), running(), Starting), TaskStep::Stop);
        assert_eq!(next(Ports::Closed(late.clone()), ended(0), Starting), report_exit(Failed, 0, Some(late)));
        let early = Reason::NotListening { port: 80, seconds: 0, has_ended: true };
        assert_eq!(next(Ports::Awaited(80), ended(0), Starting), report_exit(Failed, 0, Some(early)));
        assert_eq!(next(Ports::Awaited(80), ended(3), Starting), report_exit(Failed, 3, exited(3)));
    }

    #[test]
    fn after_a_restart_of_the_agent_containers_that_start_later_are_prepared_again() {
        let running =
            crate::executor::Running { health: Some(HealthStatus::Starting), unfinished: true, ..Default::default() };
        let at = |prepared| Situation { prepared, ..at(Goal::Running, Containers::Running(running.clone()), Starting) };
        assert_eq!((step(&at(false)), step(&at(true))), (TaskStep::Prepare, TaskStep::Wait));
    }

    #[test]
    fn an_exit_with_an_error_is_a_failure_with_any_code() {
        let exit = Exit { error: "shim died".into(), ..Exit::default() };
        let TaskStep::Report(outcome) = step(&at(Goal::Running, Containers::Ended(exit), Running)) else { panic!() };
        assert_eq!(outcome.state, Failed);
    }

    fn situations() -> impl Strategy<Value = Situation> {
        let goal = prop::sample::select(vec![Goal::Ready, Goal::Running, Goal::Shutdown, Goal::Gone]);
        let containers = prop::sample::select(vec![
            Containers::Absent,
            Containers::Created,
            running(),
            unfinished(),
            ended(0),
            ended(1),
        ]);
        (goal, prop::sample::select(&TaskState::ALL[..]), containers, any::<[bool; 3]>()).prop_map(
            |(goal, reached, containers, [prepared, released, in_place])| Situation {
                goal,
                reached,
                containers,
                prepared,
                released,
                ports: Ports::Open,
                connects_at_start: false,
                in_place: in_place.then(RestartPolicy::default),
                holds_data: false,
                is_dispensable: false,
            },
        )
    }

    proptest! {
        #[test]
        fn a_reported_state_never_goes_backwards(situation in situations()) {
            if let TaskStep::Report(outcome) = step(&situation) {
                prop_assert!(outcome.state > situation.reached);
            }
        }

        #[test]
        fn containers_start_only_for_the_goal_running_after_starting_was_reported(situation in situations()) {
            if step(&situation) == TaskStep::Start {
                prop_assert_eq!(situation.goal, Goal::Running);
                prop_assert_eq!(situation.reached, Starting);
                prop_assert_eq!(situation.containers, Containers::Created);
            }
        }

        /// On an ideal node the steps end after a few, and no situation occurs twice.
        #[test]
        fn every_situation_settles(situation in situations()) {
            let mut now = situation;
            for _ in 0..12 {
                match step(&now) {
                    TaskStep::Report(outcome) => now.reached = outcome.state,
                    TaskStep::Prepare => now.prepared = true,
                    TaskStep::Create => now.containers = Containers::Created,
                    TaskStep::Start | TaskStep::Restart(_) | TaskStep::Recycle => now.containers = running(),
                    TaskStep::Probe => now.ports = Ports::Open,
                    TaskStep::Stop => now.containers = ended(137),
                    TaskStep::Release => now.released = true,
                    TaskStep::Wait | TaskStep::Idle | TaskStep::Remove => return Ok(()),
                }
            }
            prop_assert!(false, "does not settle: {:?}", now);
        }
    }
}
