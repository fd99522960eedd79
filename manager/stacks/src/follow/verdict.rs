//! The end of a deployment: the verdict on the release that its commit has begun.

use std::time::Duration;

use skep_backend::ControlPlane;
use skep_operations::Backend;
use skep_proto::model::follow::{Cause, Deployment};
use skep_proto::model::history::HistoryQuery;
use skep_proto::model::stack::release::{self, State};
use skep_proto::units::parse_lenient_duration;
use tokio::time::{Instant, sleep};

use super::Failure;
use crate::release::StoredRelease;
use crate::sealed::Vault;

const POLL: Duration = Duration::from_millis(200);
/// Lines shown of the log of a failed task.
const LOG_LINES: usize = 10;
const REMOVED: &str = "its release was removed";

/// Waits for the verdict, for no longer than the deployment's flags say. The leader ends a release that makes no progress.
pub async fn of(
    backend: &Backend,
    control: &dyn ControlPlane,
    stack: &str,
    current: &Deployment,
) -> Result<(), Failure> {
    // The release is found by its revision, because the stored number of a release may be missing or outdated.
    let own = StoredRelease::all(&*control.state(), stack).into_iter().map(|one| one.release);
    let own = own
        .rev()
        .find(|one| Some(one.revision) == current.revision && (current.apply.is_some() || one.state.is_open()));
    let number = match own {
        Some(own) => own.number,
        None if current.apply.is_none() => return Ok(()),
        None => return Err(Failure::new(Cause::Release, REMOVED.to_owned())),
    };
    let timeout = current.flags.as_ref().and_then(|flags| flags.timeout.as_deref());
    let limit = timeout.and_then(parse_lenient_duration).filter(|limit| !limit.is_zero());
    let start = Instant::now();
    let text = loop {
        match StoredRelease::numbered(&*control.state(), stack, number).map(|one| one.release.state) {
            Some(State::Succeeded) => return Ok(()),
            Some(State::Undone(failure) | State::Failed(failure)) => break explained(backend, stack, &failure).await,
            Some(State::Superseded { by_revision, .. }) => {
                break format!("another apply (revision {by_revision}) has replaced this release");
            }
            None => break REMOVED.to_owned(),
            Some(State::Running | State::Undoing(_)) => match limit.filter(|limit| start.elapsed() >= *limit) {
                Some(limit) => break format!("not done after {} s; the cluster continues", limit.as_secs()),
                None => sleep(POLL).await,
            },
        }
    };
    // A program may print the values of its variables.
    let text =
        Vault::of(&*control.state(), stack).map_or_else(|error| error.to_string(), |vault| vault.concealed(&text));
    Err(Failure::new(Cause::Release, text))
}

/// The failure with the last output of its service, which the nodes keep when an undo removes the tasks.
async fn explained(backend: &Backend, stack: &str, failure: &release::Failure) -> String {
    let mut lines = vec![failure.to_string()];
    if failure.task.is_some() {
        let stacks = vec![stack.to_owned()];
        let service = Some(failure.service.clone());
        let found = backend.failures(&HistoryQuery { stacks, service, ..HistoryQuery::default() }).await;
        let output = found.ok().and_then(|mut found| found.failures.pop()).map(|last| last.lines).unwrap_or_default();
        if !output.is_empty() {
            lines.push("  the last lines of its log:".to_owned());
        }
        lines.extend(
            output[output.len().saturating_sub(LOG_LINES)..].iter().map(|line| format!("    {}", line.trim_end())),
        );
    }
    [lines, failure.outcome(stack)].concat().join("\n")
}
