//! Previews (docs/deploy/previews.md): environments that sleep when idle, and end with their branch or their age.
//!
//! | file | job |
//! |---|---|
//! | `settings` | what an admin has set for a project |
//! | `places` | pure: which previews begin and end |
//! | `branches` | gives each matching branch of a followed repository a preview that follows it |
//! | `shape` | pure: what every release of a preview gets, and what it lacks |
//! | `ending` | the leader's duty: when a preview is removed |
//! | `removal` | one attempt to remove a preview |
//! | `listing` | what clients see |
//!
//! The data is copied by a job of the [keeper](crate::protection::Keeper).

pub(crate) mod branches;
mod ending;
mod listing;
mod places;
mod removal;
mod settings;
mod shape;
#[cfg(test)]
mod tests;

use std::collections::BTreeSet;
use std::time::Duration;

use futures_util::StreamExt;
use skep_control::state::Followed;
use skep_control::{ControlPlane, Documents};
use skep_core::view::View;
use skep_operations::documents;
use skep_proto::ControlError;
use skep_proto::model::follow::Follow;
use skep_proto::model::repository::Confidential;
use skep_proto::model::stack::points::{self, Job, Points, Stage, Work};
use skep_proto::model::stack::policy::Policy;
use skep_proto::model::stack::previews::{NAME, Preview, Previews, Settings, project_of};
use skep_proto::model::stack::variables::Variables;
use skep_proto::model::stack::{self, Stack};
use skep_proto::units::format_duration;

pub use self::ending::PreviewEnds;
pub use self::listing::{Listed, Listing, Phase, list};
pub use self::settings::{PreviewsChange, configure};
pub(crate) use self::shape::shape;

use crate::{StackError, is_stack_name};

/// Creates a preview with its variables and its data, or renews it. Each deployment begins with this. Returns notes for
/// the first one.
///
/// # Errors
/// When the preview has no place, and when its data cannot be copied. The call can be repeated.
pub async fn open(control: &dyn Documents, stack: &str) -> Result<Vec<String>, StackError> {
    let project = if is_stack_name(stack) { project_of(stack) } else { None };
    let Some(project) = project else {
        return Err(StackError::Invalid(format!("{stack:?} is not the name of a preview")));
    };
    let state = control.current_state().await?;
    let is_taken = is_taken(&state, stack);
    let now = state.now();
    let previews = change(control, project, |previews| {
        places::take(previews, stack, is_taken, now).map_err(|why| format!("{stack} cannot begin: {why}"))
    })
    .await?;
    if crate::revisions::history(&state, stack)?.last().is_some() {
        return Ok(Vec::new());
    }
    let Settings { from, copies_data, age, .. } = &previews.settings;
    let variables = inherited(&state, from)?;
    let prepare = |stored: Option<Stack>| {
        let own = stored.unwrap_or_else(|| Stack::new(stack));
        let variables = variables.clone().into_iter().chain(own.variables.clone()).collect();
        Ok(Stack { variables, protection: Some(Policy::default()), ..own })
    };
    documents::change(control, (stack, stack::NAME), prepare).await?;
    if *copies_data && previews.stacks.get(stack).is_some_and(|preview| !preview.is_prepared) {
        copy_data(control, stack, from).await?;
    }
    update(control, stack, |preview| preview.is_prepared = true).await?;
    let age = written(*age);
    let mut notes = control.current_state().await?.points(stack)?.job.map(|job| job.notes).unwrap_or_default();
    notes.push(format!(
        "{stack} is a preview: it is deleted with its data {age} after its last deployment, or when you remove it"
    ));
    Ok(notes)
}

/// Has the leader remove a preview with its data. Returns whether the stack is one.
///
/// # Errors
/// Those of the store.
pub async fn end(control: &dyn Documents, stack: &str) -> Result<bool, StackError> {
    let is_preview = control.current_state().await?.preview(stack)?.is_some();
    if is_preview {
        update(control, stack, |preview| preview.is_ending = true).await?;
    }
    Ok(is_preview)
}

/// Waits up to `wait` until a preview is gone. Otherwise returns what is known of the reason.
///
/// # Errors
/// When the project's document cannot be read.
pub async fn remains(control: &dyn ControlPlane, stack: &str, wait: Duration) -> Result<Option<String>, StackError> {
    let Followed { mut state, changes } = control.follow();
    let mut changes = std::pin::pin!(changes.take_until(tokio::time::sleep(wait)));
    while let Some(preview) = state.preview(stack)? {
        let Some(change) = changes.next().await else {
            return Ok(Some(preview.remains.unwrap_or_else(|| "the leader has not begun".to_owned())));
        };
        state = change.state;
    }
    Ok(None)
}

/// Seconds as users write them, like `15m` or `7d`.
pub fn written(seconds: u64) -> String {
    const DAY: u64 = 86_400;
    if seconds.is_multiple_of(DAY) {
        format!("{}d", seconds / DAY)
    } else {
        format_duration(Duration::from_secs(seconds))
    }
}

/// The stored variables of a stack, and those of the `.env` of its last release. `from` may be empty.
fn inherited(state: &View, from: &str) -> Result<Variables, StackError> {
    if from.is_empty() {
        return Ok(Variables::new());
    }
    let known = crate::settings::variables(state, from)?;
    Ok(known.into_iter().map(|(name, value)| (name, Confidential(value))).collect())
}

/// A copy that has failed earlier is made again.
async fn copy_data(control: &dyn Documents, stack: &str, from: &str) -> Result<(), StackError> {
    let begin = |stored: Option<Points>| {
        let mut points = stored.unwrap_or_default();
        if points.running().is_none() && points.job.as_ref().is_none_or(|job| job.error.is_some()) {
            points.begin(Work::Copy { from: from.to_owned() });
        }
        Ok(points)
    };
    documents::change(control, (stack, points::NAME), begin).await?;
    let Followed { mut state, mut changes } = control.follow();
    loop {
        match state.points(stack)?.job {
            Some(Job { stage: Stage::Ended, error: None, .. }) => return Ok(()),
            Some(Job { stage: Stage::Ended, error: Some(error), .. }) => {
                return Err(refused(format!("the data of {from} was not copied, so {stack} does not start: {error}")));
            }
            Some(_) => state = changes.next().await.ok_or(ControlError::NoLeader)?.state,
            None => return Err(refused(format!("{stack} was removed"))),
        }
    }
}

/// Whether a stack has something that the end of a preview would delete.
fn is_taken(state: &View, stack: &str) -> bool {
    let prefix = format!("{stack}_");
    state.services().iter().any(|service| service.spec.annotations.is_of(stack))
        || skep_core::apply::files(state).iter().any(|file| file.annotations.is_of(stack))
        || state.volumes().iter().any(|record| record.name().starts_with(&prefix))
        || state.stack(stack).map_or(true, |stored| !stored.storage.entries.is_empty())
        || state.document(&Follow::path(stack)).is_some()
}

/// The stacks of a project's previews.
pub(crate) fn stacks(state: &View, project: &str) -> BTreeSet<String> {
    // A document that cannot be read is a finding, and grants nothing.
    state.previews(project).map(|previews| previews.stacks.into_keys().collect()).unwrap_or_default()
}

/// Does nothing for a stack that is no preview.
pub(crate) async fn update(
    control: &dyn Documents,
    stack: &str,
    next: impl Fn(&mut Preview) + Sync,
) -> Result<(), StackError> {
    let Some(project) = project_of(stack) else { return Ok(()) };
    let next = |previews: &mut Previews| {
        previews.stacks.get_mut(stack).into_iter().for_each(&next);
        Ok(())
    };
    change(control, project, next).await.map(drop)
}

async fn change(
    control: &dyn Documents,
    project: &str,
    next: impl Fn(&mut Previews) -> Result<(), String> + Sync,
) -> Result<Previews, StackError> {
    let next = |stored: Option<Previews>| {
        let mut previews = stored.unwrap_or_default();
        next(&mut previews).map(|()| previews).map_err(ControlError::FailedPrecondition)
    };
    Ok(documents::change(control, (project, NAME), next).await?)
}

fn refused(why: String) -> StackError {
    ControlError::FailedPrecondition(why).into()
}
