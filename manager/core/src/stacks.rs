//! Settles a stack: plans, executes the steps, and plans again. The leader and the tests both use [`settle`], and
//! differ only in the [`Executor`].
//!
//! 1. The planner of the stack plans. A plan without steps ends the round.
//! 2. The steps are executed in their order. Neighbouring steps that are independent may run at the same time.
//! 3. If any step has succeeded, the stack is planned again.
//! 4. If none has, the refusals are reported, and the stack is tried again after a pause.
//!
//! Guarantees:
//! - A refusal is reported only when no other step succeeds, because another step may remove its cause. Transient
//!   errors, such as a change of the leader, are never reported.
//! - A round has a limited number of plans, so it ends even if the stack never settles.

mod planner;

use std::mem::discriminant;
use std::pin::pin;
use std::task::{Context, Poll, Waker};
use std::time::Duration;

use skep_proto::ControlError;
use skep_proto::model::Timestamp;

pub use self::planner::*;

/// Pause after a plan of which no step succeeded.
const RETRY: Duration = Duration::from_secs(2);
/// Consecutive plans in one round. Each may need objects that the previous one created.
const MAX_PLANS: usize = 8;

/// One stack with its planner, and the state in which its steps take effect. Only the leader's futures ever wait.
pub trait Executor {
    /// The index of the latest version of the state.
    fn index(&self) -> u64;

    fn now(&self) -> Timestamp;

    /// `None` if the planner has a defect.
    fn plan(&mut self) -> impl Future<Output = Option<StackPlan>>;

    /// The steps that show these failures to users.
    fn report(&mut self, failures: Vec<Failure>) -> impl Future<Output = Vec<Action>>;

    /// Executes steps that do not depend on each other, in any order. Returns the outcome of each.
    fn execute(&mut self, actions: Vec<Action>, resolve: Resolve) -> impl Future<Output = Vec<Result<(), Failure>>>;
}

/// Plans and executes as long as that makes progress. Returns when to plan again if the state does not change.
pub async fn settle(executor: &mut impl Executor) -> Option<Timestamp> {
    let mut may_be_outdated = true;
    for _ in 0..MAX_PLANS {
        let planned = executor.index();
        let plan = match executor.plan().await {
            Some(plan) if plan.actions.is_empty() => return plan.recheck_at,
            Some(plan) => plan,
            // The other stacks continue. This one is planned again when it changes.
            None => {
                let error = ControlError::FailedPrecondition("it cannot be planned: see the leader's log".into());
                report(executor, vec![Failure { concerns: None, error }]).await;
                return None;
            }
        };
        // A refusal is reported only when nothing else succeeds: another step may remove its cause.
        if let Err(failures) = execute(executor, plan).await {
            // The plan may be outdated, for example if another stack has taken a port in the meantime. Plan once more
            // before reporting.
            if std::mem::take(&mut may_be_outdated) && executor.index() != planned {
                continue;
            }
            report(executor, failures).await;
            return Some(executor.now().after(RETRY));
        }
    }
    Some(executor.now())
}

/// [`settle`] for a state in memory, without a pause for other stacks.
pub(crate) fn settle_at_once(executor: &mut impl Executor) -> Option<Timestamp> {
    loop {
        let Poll::Ready(next) = pin!(settle(executor)).poll(&mut Context::from_waker(Waker::noop())) else {
            unreachable!("a state in memory waits for nothing")
        };
        if next != Some(executor.now()) {
            return next;
        }
    }
}

async fn report(executor: &mut impl Executor, failures: Vec<Failure>) {
    let actions = executor.report(failures).await;
    // If this is refused, the next attempt reports it again.
    let _ = execute(executor, StackPlan { actions, ..StackPlan::default() }).await;
}

/// Executes a plan. If no step succeeds, it fails with the refusals that are not transient.
async fn execute(executor: &mut impl Executor, plan: StackPlan) -> Result<(), Vec<Failure>> {
    let StackPlan { actions, resolve, .. } = plan;
    let mut has_progress = false;
    let mut failures = Vec::new();
    let mut actions = actions.into_iter().peekable();
    while let Some(first) = actions.next() {
        let mut together = vec![first];
        while let Some(next) = actions.next_if(|next| are_independent(&together[0].step, &next.step)) {
            together.push(next);
        }
        for outcome in executor.execute(together, resolve).await {
            has_progress |= outcome.is_ok();
            failures.extend(outcome.err().filter(|failure| !is_transient(&failure.error)));
        }
    }
    if has_progress { Ok(()) } else { Err(failures) }
}

/// Whether two neighbouring steps may run at the same time. Networks are created one by one, because the subnets of
/// each are checked against the subnets of the earlier ones.
fn are_independent(a: &Step, b: &Step) -> bool {
    let is_service =
        |step: &Step| matches!(step, Step::CreateService(_) | Step::UpdateService(..) | Step::RestoreService { .. });
    (is_service(a) && is_service(b)) || (discriminant(a) == discriminant(b) && !matches!(a, Step::CreateNetwork(_)))
}

fn is_transient(error: &ControlError) -> bool {
    matches!(error, ControlError::NoLeader | ControlError::Timeout | ControlError::OutOfSequence)
}
