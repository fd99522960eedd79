//! Gives a rollback or a restore today's stored variables and secrets, so that no replaced key returns. Pure.
//!
//! The exception is the rollback of a release that has changed nothing but such values. With today's values it would do
//! nothing. So it returns to the earlier ones, and stores the earlier variables too.

use std::collections::BTreeSet;

use skep_core::apply::History;
use skep_core::view::View;
use skep_proto::model::stack::plan::{Loss, LossKind};
use skep_proto::model::stack::revision::keep_secrets;
use skep_proto::model::stack::wanted::sources::Variables;
use skep_proto::model::stack::wanted::{FileWanted, Wanted, references};
use skep_proto::model::{FileKind, ServiceSpec};
use skep_proto::text::listed;

use super::interpolation::{self, Interpolated, differing, without_version};
use super::undo;
use crate::{Request, Revision, StackError, settings};

/// What the user must know about the values of a request.
#[derive(Clone, Default)]
pub(crate) struct ValueRemarks {
    pub notes: Vec<String>,
    pub warnings: Vec<String>,
    /// The variables that are no longer stored, or whose stored values only an apply can bring in.
    pub losses: Vec<Loss>,
}

pub(crate) fn apply(request: &mut Request, history: &History, state: &View) -> Result<ValueRemarks, StackError> {
    let stored = settings::values(state, &request.wanted.name)?.variables;
    let mut current = request.clone();
    with_secrets(&mut current, history, state);
    let mut remarks = ValueRemarks::default();
    let Interpolated { used, files, warnings, .. } = match with_variables(&mut current, &stored, history, state) {
        Ok(interpolated) => interpolated,
        Err(why) => {
            remarks.losses = outdated(&request.wanted, &stored, &why);
            Interpolated::default()
        }
    };
    if let Some(in_force) = history.in_force()
        && !request.is_restore()
        && is_undo(&request.wanted, history)
        && has_same_specs(&current.wanted, in_force, &files)
    {
        let changes = undo::changes(&in_force.wanted, &request.wanted, &stored);
        let names: Vec<_> = changes.keys().cloned().collect();
        if !names.is_empty() {
            remarks.notes.push(format!("the stored variables are as before: {}", listed(&names, "and")));
        }
        request.earlier_values = Some(changes);
        return Ok(remarks);
    }
    if !request.is_restore() {
        remarks.losses.extend(removed(&used, &current.wanted, history));
    }
    if !used.is_empty() {
        let names: Vec<_> = used.into_iter().collect();
        remarks.notes.push(format!("the services keep today's value of {}", listed(&names, "and")));
    }
    *request = current;
    Ok(ValueRemarks { warnings, ..remarks })
}

/// A restore has removed the services by now, so their secrets are those of the last release.
fn with_secrets(request: &mut Request, history: &History, state: &View) {
    let mut present = crate::rollback::present_specs(state, &request.wanted.name);
    if present.is_empty() {
        present = history.in_force().iter().flat_map(|last| last.wanted.services.values()).cloned().collect();
    }
    let existing = skep_core::apply::files(state).into_iter().map(|file| (file.kind, file.annotations.name.clone()));
    let existing: BTreeSet<_> = existing.collect();
    present.retain(|spec| references(spec).all(|file| existing.contains(&file)));
    keep_secrets(&mut request.wanted, &present);

    let used: BTreeSet<_> = request.wanted.references().collect();
    let mut todays: BTreeSet<_> = present.iter().flat_map(references).collect();
    todays.retain(|file| file.0 == FileKind::Secret && used.contains(file));
    request.retain_files(|file| {
        let key = (file.kind, file.name.clone());
        file.kind != FileKind::Secret || (used.contains(&key) && !todays.contains(&key))
    });
    request.wanted.files.extend(todays.iter().map(|(kind, name)| FileWanted::existing(*kind, name)));
}

/// Leaves the request as it is if that fails.
fn with_variables(
    request: &mut Request,
    stored: &Variables,
    history: &History,
    state: &View,
) -> Result<Interpolated, StackError> {
    let Some(earlier) = request.wanted.sources.as_ref().map(|sources| sources.stored.clone()) else {
        return Ok(Interpolated::default());
    };
    // A restore stores the variables of its backup that the stack lacks.
    let mut wanted = if request.is_restore() { earlier.clone() } else { Variables::new() };
    wanted.extend(stored.clone());
    if wanted == earlier {
        return Ok(Interpolated::default());
    }
    let mut changed = request.clone();
    let interpolated = interpolation::update(&mut changed, &[&earlier], &wanted, &history.revisions, state)?;
    *request = changed;
    Ok(interpolated)
}

fn outdated(wanted: &Wanted, stored: &Variables, why: &StackError) -> Vec<Loss> {
    let Some(sources) = &wanted.sources else { return Vec::new() };
    let used = interpolation::used_by(sources);
    let changed: BTreeSet<_> = differing(&sources.stored, stored).filter(|name| used.contains(name)).collect();
    let why = why.to_string();
    // Further lines quote the files.
    let why = why.lines().next().unwrap_or_default();
    let loss = |name: String| {
        let text = format!("{name} would have its earlier value, and not the stored one: {why}");
        Loss::new(LossKind::Value, &name, &wanted.name, text)
    };
    changed.into_iter().map(loss).collect()
}

/// Variables that only the earlier release needs, and that were removed from the store since, as after a rename.
fn removed(used: &BTreeSet<String>, wanted: &Wanted, history: &History) -> Vec<Loss> {
    let Some(variables) = &wanted.directives.variables else { return Vec::new() };
    let mut names: BTreeSet<_> = used.iter().filter(|name| variables.unset.contains_key(*name)).cloned().collect();
    if !names.is_empty()
        && let Some(present) = history.in_force().and_then(|last| last.wanted.sources.as_deref())
    {
        names = &names - &interpolation::used_by(present);
    }
    let loss = |name: String| {
        let text = format!("that release had a stored value of {name}, which is gone: set it with `skep env set`");
        Loss::new(LossKind::Value, &name, &wanted.name, text)
    };
    names.into_iter().map(loss).collect()
}

/// Whether the request returns to the release before the present one, or across nothing but changes of variables.
fn is_undo(wanted: &Wanted, history: &History) -> bool {
    let revisions = &history.revisions;
    let amendments = revisions.iter().rev().take_while(|revision| revision.is_amendment).count();
    let before_amendments = revisions.iter().rev().skip(1).take(amendments);
    let is_target =
        |revision: &Revision| revision.wanted.sources == wanted.sources && has_same_specs(wanted, revision, &[]);
    Revision::previous(revisions).into_iter().chain(before_amendments).any(is_target)
}

/// The versions of `files` do not count, and neither do digests that the cluster has added.
fn has_same_specs(wanted: &Wanted, revision: &Revision, files: &[FileWanted]) -> bool {
    let comparable = |spec: &ServiceSpec| {
        let mut spec = spec.clone();
        for file in files {
            without_version(&mut spec, file);
        }
        spec.canonical()
    };
    let pinned = revision.pinned();
    let is_same = |(name, spec): (&String, &ServiceSpec)| {
        let spec = comparable(spec);
        [&revision.wanted, &pinned].iter().any(|other| comparable(&other.services[name]) == spec)
    };
    wanted.services.keys().eq(revision.wanted.services.keys()) && wanted.services.iter().all(is_same)
}
