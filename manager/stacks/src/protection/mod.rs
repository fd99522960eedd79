//! The protection of stacks (docs/operate/backups.md): what clients ask for, and the leader's [`Keeper`], which does it.
//!
//! | file | job |
//! |---|---|
//! | `schedule` | the leader's duty that stores a backup's job when it is due |
//! | `jobs/` | the leader's duty that runs the stored jobs |
//! | `point` | what a recovery point holds |
//! | `restoration` | pure: what a restore does with a point |
//! | `empty_starts` | looks in the targets for earlier data of new claims |
//! | `copy`, `placement`, `guards` | pure: a point under another name, on other nodes, and behind today's guards |
//! | `images` | second copies of the images that no registry has |
//!
//! Standbys are the managers' planner's: it passes the policy on to the stack's volumes.

mod copy;
mod empty_starts;
mod guards;
pub(crate) mod images;
mod jobs;
mod placement;
mod point;
mod restoration;
mod schedule;
#[cfg(test)]
mod tests;

pub use self::empty_starts::EmptyStarts;
pub(crate) use self::empty_starts::with_predecessor;
pub use self::images::ImageKeeper;
pub use self::jobs::{Keeper, clear_scratch};
pub use self::schedule::Schedules;

use std::sync::Arc;

use skep_control::Documents;
use skep_control::protection::PointWork;
use skep_core::exposure::{Exposure, data, is_namespace};
use skep_core::view::View;
use skep_core::volumes::protection::schedule::calendar;
use skep_operations::documents;
use skep_proto::ControlError;
use skep_proto::labels::{BACKUP_LABEL, RUN_OF_LABEL, STANDBY_LABEL};
use skep_proto::model::backup::BackupList;
use skep_proto::model::stack::points::{self, Job, Points, Stage, Work};
use skep_proto::model::stack::policy::Policy;
use skep_proto::model::stack::wanted::Wanted;
use skep_proto::model::stack::{self, Stack, StackChange, policy};
use skep_proto::model::{Service, ServiceSpec};
use skep_proto::text::listed;

use crate::{StackError, is_stack_name};

/// The error of a job that a client has ended.
pub const CANCELLED: &str = "it was cancelled";

/// Replaces the policy of a stack, or without a name the cluster's default.
///
/// # Errors
/// For an invalid policy, and for an unknown stack.
pub async fn set_policy(control: &dyn PointWork, stack: Option<&str>, policy: Policy) -> Result<(), StackError> {
    let state = control.current_state().await?;
    policy.check().map_err(|error| StackError::Invalid(error.to_string()))?;
    let protection = policy.protection();
    calendar(&protection.schedule, &protection.time_zone).map_err(|error| StackError::Invalid(error.to_string()))?;
    if policy.is_on && !protection.target.is_empty() {
        control.access(&protection.target, points::REPOSITORY)?;
    }
    let policy = Policy { covers_namespaces: stack.is_none(), ..policy };
    let Some(stack) = stack else {
        return Ok(documents::change(control, ("", policy::DEFAULT), |_| Ok(policy.clone())).await.map(drop)?);
    };
    if !is_stack_name(stack) || !(has_content(&state, stack) || state.document(&Stack::path(stack)).is_some()) {
        return Err(no_stack(stack));
    }
    if policy.is_on && state.preview(stack)?.is_some() {
        return Err(StackError::Invalid(format!(
            "{stack} is a preview, which has no standbys and no schedule of backups"
        )));
    }
    let known = self::policy(&state, Some(stack))?.unwrap_or_default();
    let storage: Vec<_> = Exposure::of(&state, stack).data.into_iter().map(|one| one.name).collect();
    if let Some(name) = policy
        .exclude
        .difference(&known.exclude)
        .chain(policy.live.difference(&known.live))
        .find(|name| !storage.contains(name))
    {
        return Err(StackError::Invalid(format!(
            "the stack {stack} has no storage {name}: `skep stack protection {stack}` lists its storage"
        )));
    }
    let next = |stored: Option<Stack>| {
        Ok(Stack { protection: Some(policy.clone()), ..stored.unwrap_or_else(|| Stack::new(stack)) })
    };
    Ok(documents::change(control, (stack, stack::NAME), next).await.map(drop)?)
}

/// What [`set_policy`] has stored.
///
/// # Errors
/// When the document cannot be read.
pub fn policy(state: &View, stack: Option<&str>) -> Result<Option<Policy>, StackError> {
    Ok(match stack {
        Some(stack) => state.stack(stack)?.protection,
        None => state.document(&Policy::default_path()).map(|stored| stored.read()).transpose()?,
    })
}

/// # Errors
/// For a stack of which the cluster knows nothing.
pub fn exposure(state: &View, stack: &str) -> Result<Exposure, StackError> {
    let is_known = [Stack::path(stack), Points::path(stack)].iter().any(|path| state.document(path).is_some());
    if is_known || has_content(state, stack) { Ok(Exposure::of(state, stack)) } else { Err(no_stack(stack)) }
}

/// The recovery points of all stacks in a target. Without its name, that is the one of `stack`, or the only one.
///
/// # Errors
/// When the target cannot be read.
pub async fn list(control: &dyn PointWork, stack: &str, target: &str) -> Result<BackupList, StackError> {
    let state = control.current_state().await?;
    let access = control.access(&target_of(&state, stack, target)?, points::REPOSITORY)?;
    let latest = state.points(stack)?.history.last.unwrap_or_default().id;
    Ok(access.list(control.repositories().list(&access, &latest).await.map_err(failed)?))
}

/// Stores a job for the leader, and returns its number.
///
/// # Errors
/// While the stack has another, and for what cannot succeed.
pub async fn begin(control: &dyn PointWork, stack: &str, mut work: Work) -> Result<u64, StackError> {
    let state = control.current_state().await?;
    if !is_stack_name(stack) {
        return Err(StackError::Invalid(format!("{stack:?} is not a valid name of a stack")));
    }
    if matches!(work, Work::Backup { .. }) && !has_content(&state, stack) {
        return Err(no_stack(stack));
    }
    if !matches!(work, Work::Restore(_)) && state.document(&skep_proto::model::backup::restored_path()).is_some() {
        return Err(failed(
            "the cluster was restored from a backup, and writes to no target until `skep backup-target resume`",
        ));
    }
    match &mut work {
        Work::Copy { .. } => return Err(StackError::Invalid("data is copied only for a new preview".into())),
        Work::Restore(points::Restore { snapshots: Some(snapshots), target, .. }) => {
            if snapshots.stack == stack {
                return Err(StackError::Invalid("snapshots are restored only as a copy of their stack".into()));
            }
            target.clear();
        }
        Work::Backup { target, .. } | Work::Remove { target, .. } | Work::Restore(points::Restore { target, .. }) => {
            *target = control.access(&target_of(&state, stack, target)?, points::REPOSITORY)?.target;
        }
    }
    let begun = change(control, stack, |points| {
        if let Some(obstacle) = points.running().and_then(Job::obstacle) {
            if !matches!(work, Work::Restore(points::Restore { node_is_off: true, .. })) {
                return Err(obstacle);
            }
            let end = (Stage::Ended, Some("another restore has taken its place".to_owned()));
            points.job.iter_mut().for_each(|job| (job.stage, job.error) = end.clone());
        }
        if points.running().is_some() {
            let command = if points.is_restoring() { "restore" } else { "backup" };
            return Err(format!(
                "a {command} of the stack {stack} is in progress: wait for it, or end it with `skep stack {command} {stack} --cancel`"
            ));
        }
        if points.is_stopped() && matches!(work, Work::Backup { .. }) {
            return Err(format!(
                "a failed restore has stopped the namespace {stack}: repeat it, or end it with `skep stack restore {stack} --cancel`"
            ));
        }
        points.begin(work.clone());
        Ok(())
    });
    Ok(begun.await?.job.map_or(0, |job| job.number))
}

/// After a restore that has left a namespace stopped, it starts the pods.
///
/// # Errors
/// Without a job, and once a restore has begun to replace data.
pub async fn cancel(control: &dyn Documents, stack: &str) -> Result<(), StackError> {
    let cancel = |points: &mut Points| match &mut points.job {
        Some(job) if job.stage <= Stage::Fetching => {
            job.stage = Stage::Ending;
            job.error = Some(CANCELLED.into());
            Ok(())
        }
        Some(job) if job.stage != Stage::Ended => {
            Err(job.obstacle().unwrap_or_else(|| "it is about to end, so it is too late to cancel".to_owned()))
        }
        Some(_) | None => match &mut points.interruption {
            Some(interruption) if interruption.is_stopped => {
                interruption.is_stopped = false;
                Ok(())
            }
            Some(_) | None => Err(format!("the stack {stack} has no backup or restore in progress")),
        },
    };
    change(control, stack, cancel).await.map(drop)
}

/// What a plan says about the protection that the stack has afterwards.
pub(crate) fn note(wanted: &Wanted, state: &View) -> Result<Option<String>, StackError> {
    let name = &wanted.name;
    let before = state.stack(&wanted.name)?;
    let change = StackChange { protection: wanted.directives.protection.clone(), ..StackChange::default() };
    let after = before.clone().with(change).protection;
    if after != before.protection {
        let is_on = after.is_some_and(|policy| policy.is_on);
        return Ok(Some(match is_on {
            true => {
                format!("x-protect sets the stack's protection: `skep stack protection {name}` shows the progress")
            }
            false => "x-protect declines the stack's protection".to_owned(),
        }));
    }
    if after.is_some() || wanted.checkout.is_none() || state.document(&Policy::default_path()).is_some() {
        return Ok(None);
    }
    // Data that the stack has already is a finding, and a label of a volume is a decision.
    let mounts: Vec<_> = wanted.services.values().flat_map(ServiceSpec::mounts).collect();
    let has_labels = |volume: &str| {
        mounts
            .iter()
            .filter(|mount| mount.source == volume)
            .flat_map(|mount| &mount.volume)
            .any(|options| options.labels.contains_key(BACKUP_LABEL) || options.labels.contains_key(STANDBY_LABEL))
    };
    let present = data::storage(services(state, name).iter().map(|service| &service.spec));
    let mut new = data::storage(wanted.services.values());
    new.retain(|one| !one.volume().is_some_and(has_labels) && present.iter().all(|old| old.key() != one.key()));
    let names: Vec<_> = new.into_iter().map(|one| one.name).collect();
    Ok((!names.is_empty()).then(|| {
        format!("{} will have one copy: `skep stack protect {name}` adds a standby and backups", listed(&names, "and"))
    }))
}

/// What a plan says about a stack that a failed restore has left without services.
pub(crate) fn failed_restore(stack: &str, state: &View) -> Option<String> {
    let job = state.points(stack).ok()?.job.filter(|job| matches!(job.work, Work::Restore(_)))?;
    let error = job.error.filter(|error| error != CANCELLED)?;
    services(state, stack).is_empty().then(|| {
        format!(
            "the last restore has failed, so the data may be only partly restored: {error}; see `skep stack restore`"
        )
    })
}

/// A token of the stack must not end its protection, or have its backups expire. A repository may change what a file has
/// set, but no command or default. The error names what is forbidden.
pub(crate) fn check_limited(
    state: &View,
    stack: &str,
    change: &StackChange,
    is_repository: bool,
) -> Result<(), String> {
    let before = state.stack(stack).map_err(|error| error.to_string())?;
    let after = before.clone().with(change.clone()).protection;
    let present = before.protection.clone().or(policy(state, None).map_err(|error| error.to_string())?);
    let adds_nothing = before.protection.is_none() && after == Some(Policy { is_on: true, ..Policy::default() });
    match after == before.protection
        || adds_nothing
        || present.is_none_or(|policy| !policy.is_on)
        || (is_repository && is_set_by_file(state, stack))
    {
        true => Ok(()),
        false => Err("an x-protect that changes the protection".to_owned()),
    }
}

/// Whether the stack's policy is that of its `x-protect`, and no command has changed it since.
pub(crate) fn is_set_by_file(state: &View, stack: &str) -> bool {
    state.stack(stack).is_ok_and(|own| own.protection.is_some() && own.protection == own.protection_in_file)
}

/// Without those of `skep service run`.
fn services(state: &View, stack: &str) -> Vec<Arc<Service>> {
    let mut all = state.services();
    all.retain(|one| one.spec.annotations.is_of(stack) && !one.spec.annotations.labels.contains_key(RUN_OF_LABEL));
    all
}

/// Whether there is anything to back up.
fn has_content(state: &View, stack: &str) -> bool {
    is_namespace(state, stack) || !services(state, stack).is_empty()
}

/// Empty for the only one. A second target does not end the backups to the first.
fn target_of(state: &View, stack: &str, asked: &str) -> Result<String, StackError> {
    let named = state.policy(stack)?.unwrap_or_default().protection().target;
    let exists = |used: &String| {
        state.cluster().is_some_and(|cluster| cluster.backup_targets.iter().any(|target| target.name == *used))
    };
    let used = Some(state.points(stack)?.history.target).filter(exists);
    Ok([asked.to_owned(), named].into_iter().chain(used).find(|name| !name.is_empty()).unwrap_or_default())
}

async fn change(
    control: &dyn Documents,
    stack: &str,
    change: impl Fn(&mut Points) -> Result<(), String>,
) -> Result<Points, StackError> {
    let next = |stored: Option<Points>| {
        let mut points = stored.unwrap_or_default();
        change(&mut points).map(|()| points).map_err(ControlError::FailedPrecondition)
    };
    Ok(documents::change(control, (stack, points::NAME), next).await?)
}

fn no_stack(stack: &str) -> StackError {
    StackError::NotFound(format!("nothing found in stack: {stack}"))
}

fn failed(why: impl ToString) -> StackError {
    ControlError::FailedPrecondition(why.to_string()).into()
}
