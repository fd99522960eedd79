//! Decides whether and when a task that has terminated is replaced.

use std::time::Duration;

use skep_proto::model::task::{RestartCondition, RestartPolicy};
use skep_proto::model::{TaskState, Timestamp};

/// The number of consecutive failures that are followed by the policy's plain delay. With each further failure, the
/// pause doubles.
const CONSTANT_PAUSES: usize = 3;
/// The pause grows from this value, if the policy's delay is shorter.
const MIN_GROWN_PAUSE: Duration = Duration::from_secs(1);
/// The pause grows up to this value (the kubelet's), unless the policy's delay is longer.
const MAX_GROWN_PAUSE: Duration = Duration::from_secs(5 * 60);
/// A task that ran for this long resets the pause.
const STABLE_AFTER: Duration = Duration::from_secs(60);
/// Restarts that are remembered if the policy sets no limit. With this many, the pause no longer grows.
const MAX_REMEMBERED: usize = 12;

/// What happens to a slot whose task has terminated.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Decision {
    /// The task is replaced now.
    Replace {
        /// When the replacement may start.
        at: Timestamp,
        /// Times of the restarts that count, including this one: against the policy's limit or, without a limit, as
        /// consecutive failures.
        restarts: Vec<u64>,
    },
    /// The task is replaced later, and no replacement is created until then. Preparing the task has failed, and an
    /// immediate attempt would put load on other systems, above all registries.
    Wait {
        /// When to decide again.
        until: Timestamp,
    },
    /// The policy allows no further attempt.
    Leave,
}

/// Decides by the policy alone. `ended` is the state in which the task terminated at `ended_at`. `earlier` are the
/// earlier restarts of its slot that still count.
///
/// Without a limit, attempts that keep failing become less frequent. With a limit, the policy's delay stays constant: a
/// longer one would move attempts out of the policy's window.
pub fn decide(
    policy: &RestartPolicy,
    ended: TaskState,
    ended_at: Timestamp,
    earlier: &[u64],
    now: Timestamp,
) -> Decision {
    let wanted = match policy.condition {
        RestartCondition::None => false,
        RestartCondition::OnFailure => ended != TaskState::Complete,
        RestartCondition::Any => true,
    };
    if !wanted {
        return Decision::Leave;
    }
    let delay = policy.delay.unwrap_or(RestartPolicy::DEFAULT_DELAY);
    // The clock of another leader may have been ahead; the pause must not be longer than the delay.
    let ended_at = ended_at.min(now);
    let mut restarts: Vec<u64>;
    let pause;
    // Zero, like absence, means no limit.
    if let Some(limit) = policy.max_attempts.filter(|n| *n > 0) {
        let window = policy.window.filter(|w| *w > Duration::ZERO);
        let counts = |at: &u64| window.is_none_or(|w| now.since(Timestamp(*at)) <= w);
        restarts = earlier.iter().copied().filter(counts).collect();
        if restarts.len() as u64 >= limit {
            return Decision::Leave;
        }
        pause = delay;
    } else {
        restarts = earlier[earlier.len().saturating_sub(MAX_REMEMBERED - 1)..].to_vec();
        let ran_for = restarts.last().map(|last| ended_at.since(Timestamp(*last)));
        if ran_for.is_some_and(|ran_for| ran_for >= grown(delay, restarts.len() - 1) + STABLE_AFTER) {
            restarts.clear();
        }
        pause = grown(delay, restarts.len());
    }
    let at = ended_at.after(pause);
    if ended == TaskState::Rejected && at > now {
        return Decision::Wait { until: at };
    }
    restarts.push(now.0);
    Decision::Replace { at, restarts }
}

/// The pause after a failure that follows `earlier` consecutive ones.
fn grown(delay: Duration, earlier: usize) -> Duration {
    let doublings = u32::try_from((earlier + 1).saturating_sub(CONSTANT_PAUSES)).unwrap_or(u32::MAX);
    if doublings == 0 {
        return delay;
    }
    delay.max(MIN_GROWN_PAUSE).saturating_mul(2u32.saturating_pow(doublings)).min(MAX_GROWN_PAUSE.max(delay))
}

#[cfg(test)]
mod tests {
    use super::*;

    const NOW: Timestamp = Timestamp(100_000);

    fn policy(condition: RestartCondition) -> RestartPolicy {
        RestartPolicy { condition, delay: Some(Duration::from_secs(2)), ..RestartPolicy::default() }
    }

    #[test]
    fn the_condition_decides_which_tasks_are_replaced() {
        let is_replaced = |condition, state| decide(&policy(condition), state, NOW, &[], NOW) != Decision::Leave;
        assert!(is_replaced(RestartCondition::Any, TaskState::Complete));
        assert!(is_replaced(RestartCondition::OnFailure, TaskState::Rejected));
        assert!(!is_replaced(RestartCondition::OnFailure, TaskState::Complete));
        assert!(!is_replaced(RestartCondition::None, TaskState::Failed));
    }

    #[test]
    fn the_delay_begins_at_the_end_of_the_task_but_never_in_the_future() {
        let at = |ended| match decide(&policy(RestartCondition::Any), TaskState::Failed, Timestamp(ended), &[], NOW) {
            Decision::Replace { at, .. } => at.0,
            Decision::Wait { .. } | Decision::Leave => 0,
        };
        assert_eq!((at(99_000), at(500_000)), (101_000, 102_000));
    }

    #[test]
    fn attempts_are_counted_within_the_window() {
        let limited = RestartPolicy {
            max_attempts: Some(2),
            window: Some(Duration::from_secs(10)),
            ..policy(RestartCondition::Any)
        };
        let decide = |earlier: &[u64]| decide(&limited, TaskState::Failed, NOW, earlier, NOW);
        assert_eq!(decide(&[95_000, 96_000]), Decision::Leave);
        let Decision::Replace { restarts, .. } = decide(&[10_000, 95_000]) else { panic!("one is outside the window") };
        assert_eq!(restarts, [95_000, 100_000]);
    }

    /// The pauses of a task that ends in `state` as soon as it starts.
    fn pauses(policy: &RestartPolicy, state: TaskState, count: usize) -> Vec<u64> {
        let mut ended = NOW;
        let mut earlier = Vec::new();
        let mut pauses = Vec::new();
        let mut now = NOW;
        while pauses.len() < count {
            match decide(policy, state, ended, &earlier, now) {
                Decision::Wait { until } => now = until,
                Decision::Replace { at, restarts } => {
                    pauses.push(at.since(ended).as_secs());
                    earlier = restarts;
                    now = at.max(now);
                    ended = now;
                }
                Decision::Leave => panic!("it is always tried again"),
            }
        }
        pauses
    }

    #[test]
    fn a_task_that_keeps_failing_is_restarted_less_often_in_any_end_state() {
        let five = RestartPolicy::default();
        for state in [TaskState::Failed, TaskState::Rejected] {
            assert_eq!(pauses(&five, state, 11), [5, 5, 5, 10, 20, 40, 80, 160, 300, 300, 300]);
        }
        let none = RestartPolicy { delay: Some(Duration::ZERO), ..five.clone() };
        assert_eq!(pauses(&none, TaskState::Failed, 6), [0, 0, 0, 2, 4, 8]);
        let hour = RestartPolicy { delay: Some(Duration::from_secs(3600)), ..five.clone() };
        assert_eq!(pauses(&hour, TaskState::Failed, 5), [3600; 5]);
        let limited = RestartPolicy { max_attempts: Some(100), ..five };
        assert_eq!(pauses(&limited, TaskState::Failed, 20), [5; 20]);
    }

    #[test]
    fn a_task_that_ran_for_a_while_resets_the_pause() {
        let failed_after = |seconds: u64| {
            let earlier = [10_000, 11_000, 12_000, 13_000];
            let now = Timestamp(13_000 + seconds * 1000);
            match decide(&RestartPolicy::default(), TaskState::Failed, now, &earlier, now) {
                Decision::Replace { at, restarts } => (at.since(now).as_secs(), restarts.len()),
                other => panic!("{other:?}"),
            }
        };
        assert_eq!((failed_after(30), failed_after(90)), ((20, 5), (5, 1)));
    }

    #[test]
    fn no_replacement_is_created_before_its_time_if_preparing_failed() {
        let until = Timestamp(102_000);
        let decide = |now| decide(&policy(RestartCondition::Any), TaskState::Rejected, NOW, &[], now);
        assert_eq!(decide(NOW), Decision::Wait { until });
        assert_eq!(decide(until), Decision::Replace { at: until, restarts: vec![until.0] });
    }
}
