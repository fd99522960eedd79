//! What a restore does with a recovery point: which parts go to which nodes, and what the user has to know. Pure.

use std::collections::BTreeSet;

use skep_core::view::View;
use skep_proto::command_line::quote;
use skep_proto::model::follow::Follow;
use skep_proto::model::stack::Stack;
use skep_proto::model::stack::plan::{Loss, LossKind};
use skep_proto::model::stack::points::{Job, Restore, Stage};
use skep_proto::model::stack::revision::newer_secrets;

use super::point::{Part, Point};
use super::{copy, failed, guards, placement, services};
use crate::{Request, StackError};

/// It has secrets, and so no `Debug`.
pub struct Restoration {
    pub request: Restore,
    /// With only the parts to restore, and adapted to the stack's name, its nodes and today's guards.
    pub point: Point,
    /// The job with its decisions, in the stage that this leader begins.
    pub job: Job,
    /// The point is that of another stack.
    is_copy: bool,
    pub notes: Vec<String>,
}

impl Restoration {
    /// A job that is past its preparation keeps its decisions.
    pub fn plan(mut point: Point, request: &Restore, job: &Job, state: &View, stack: &str) -> Result<Self, StackError> {
        let mut notes = Vec::new();
        let is_whole = request.paths.is_empty();
        let is_copy = point.wanted.name != stack;
        if !is_whole {
            select(&mut point, &request.paths, state, stack)?;
            point.set_objects(None);
        } else if is_copy {
            notes = copy::rename(&mut point, stack).map_err(failed)?;
            if !request.has_way_out {
                copy::close(&mut point);
            }
        }
        let job = match job.stage {
            Stage::Preparing => decide(job, request, &point, state).map_err(failed)?,
            _ => job.clone(),
        };
        if is_whole {
            notes.extend(guards::keep(&mut point, &job.routes));
        }
        placement::adapt(&mut point, &job.nodes, state);
        for Part { name, .. } in point.parts.extract_if(.., |part| job.shared.contains(&part.record)) {
            notes.push(format!(
                "{name} stays as it is, because a service outside the stack writes to it: --path restores it"
            ));
        }
        Ok(Self { request: request.clone(), point, job, is_copy, notes })
    }

    /// The apply that brings the point's release back.
    pub fn apply(&self) -> Request {
        Request { is_copy: self.is_copy, ..self.point.request(&self.request.point) }
    }

    /// The user has agreed to replace the data, or with a copy the whole stack of that name.
    pub fn accepts(&self, loss: &Loss) -> bool {
        loss.kind == LossKind::Data || self.is_copy || self.request.accepted_losses.contains(&loss.name)
    }

    /// Whether the release is restored too, and not only some storage.
    pub fn is_whole(&self) -> bool {
        self.request.paths.is_empty()
    }
}

/// Adds to the job what depends on the present services, which the restore removes.
fn decide(job: &Job, restore: &Restore, point: &Point, state: &View) -> Result<Job, String> {
    let nodes = placement::choose(point, state, restore.node_is_off)?;
    let mut shared = BTreeSet::new();
    for part in &point.parts {
        let tasks = placement::node_of(part, &nodes).into_iter().flat_map(|node| state.tasks_on(node));
        let running = tasks
            .filter(|task| !task.status.state.is_terminal() && !task.is_stopped())
            .filter_map(|task| state.service(task.service?));
        let mut users = running.filter(|service| part.is_mounted_by(&service.spec));
        if restore.paths.is_empty() {
            if users.any(|user| !user.spec.annotations.is_of(&point.wanted.name) && part.is_written_by(&user.spec)) {
                shared.insert(part.record.clone());
            }
        } else if let (Some(user), Some(_)) = (users.next(), &part.folder) {
            return Err(format!(
                "{} is a path of a node, and {} uses it: stop that first",
                part.name, user.spec.annotations.name
            ));
        }
    }
    Ok(Job { stage: Stage::Fetching, nodes, routes: guards::present(point, state)?, shared, ..job.clone() })
}

/// Leaves only the parts with these names.
fn select(point: &mut Point, paths: &BTreeSet<String>, state: &View, stack: &str) -> Result<(), StackError> {
    if point.wanted.name != stack {
        return Err(failed("a copy of a stack always has all its storage, so single paths cannot be chosen"));
    }
    if let Some(path) = paths.iter().find(|path| point.parts.iter().all(|part| part.name != **path)) {
        let names = point.parts.iter().map(|part| part.name.clone()).collect::<Vec<_>>().join(", ");
        return Err(failed(format!(
            "the backup has no storage {path}; it has: {names}. For single files, restore with --as, and use `skep \
             stack files get`"
        )));
    }
    point.parts.retain(|part| paths.contains(&part.name));
    let services = services(state, stack);
    match point
        .parts
        .iter()
        .find(|part| !services.is_empty() && !services.iter().any(|service| part.is_mounted_by(&service.spec)))
    {
        Some(part) => Err(failed(format!(
            "no service mounts {} where it was mounted at the time of the backup: restore the whole stack{}",
            part.name,
            if point.wanted.services.is_empty() { "" } else { ", or a copy with --as" }
        ))),
        None => Ok(()),
    }
}

/// What the user has to do beside the restore.
pub fn remarks(restoration: &Restoration, state: &View) -> Vec<String> {
    let Restoration { point, is_copy, .. } = restoration;
    let stack = &point.wanted.name;
    let mut notes: Vec<_> = point.omitted.iter().map(|name| format!("{name} is not in the backup")).collect();
    let later = services(state, stack).into_iter().filter(|service| {
        !service.spec.is_of_kubectl() && !point.wanted.services.contains_key(&service.spec.annotations.name)
    });
    notes.extend(later.map(|service| {
        format!("{} is not in the backup, and is removed; its storage stays", service.spec.annotations.name)
    }));
    if let Ok(present) = state.stack(stack) {
        notes.extend(returning_settings(&present, &point.stack, *is_copy));
    }
    if !is_copy {
        notes.extend(newer_secrets_note(point, state));
    }
    if let (Some(url), None) = (&point.followed, state.document(&Follow::path(stack))) {
        notes.push(format!(
            "the stack followed a repository: `skep stack follow {stack} {}` follows it again",
            quote(url)
        ));
    }
    notes
}

fn newer_secrets_note(point: &Point, state: &View) -> Option<String> {
    let mut names = BTreeSet::new();
    for (name, saved) in &point.wanted.services {
        let Some(present) = state.service_named(name) else { continue };
        names.extend(newer_secrets(saved, &present.spec).into_values());
    }
    let names: Vec<_> = names.into_iter().collect();
    (!names.is_empty()).then(|| todays_value(&names))
}

fn todays_value(names: &[String]) -> String {
    format!(
        "the services get today's value of {}, and not the backup's: a restored database may still have the earlier \
         password",
        skep_proto::text::listed(names, "and")
    )
}

fn returning_settings(present: &Stack, saved: &Stack, is_copy: bool) -> Vec<String> {
    let restored = present.clone().restored_from(saved);
    let rights: Vec<_> = (&restored.rights - &present.rights).iter().map(ToString::to_string).collect();
    let variables: Vec<_> =
        restored.variables.into_keys().filter(|name| !present.variables.contains_key(name)).collect();
    let named = [("rights", rights), ("variables", variables)].into_iter().filter(|(_, names)| !names.is_empty());
    let mut notes: Vec<_> =
        named.map(|(what, names)| format!("the backup's {what} are restored: {}", names.join(", "))).collect();
    let is_newer = |name: &&String| present.variables.get(*name).is_some_and(|own| saved.variables[*name] != *own);
    let newer: Vec<_> = saved.variables.keys().filter(is_newer).cloned().collect();
    if !newer.is_empty() {
        notes.push(todays_value(&newer));
    }
    // A copy is never protected, whatever the backup has.
    if !is_copy && restored.protection != present.protection {
        notes.push(format!(
            "the backup's protection settings are restored: `skep stack protection {}` shows them",
            present.name
        ));
    }
    notes
}
