//! Findings about data that has one copy, and about stacks with less protection than their policy asks for.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;

use skep_core::exposure::{Exposed, Exposure, IfNodeDies, OBJECTS, Obstacle, declines};
use skep_core::view::View;
use skep_proto::command_line::quote;
use skep_proto::labels::{BACKUP_LABEL, STANDBY_LABEL};
use skep_proto::model::doctor::Outcome;
use skep_proto::model::document::Kind;
use skep_proto::model::finding::{Advice, Code, Finding, Object};
use skep_proto::model::stack::points::{EarlierBackup, Points, Work, has_started_empty};
use skep_proto::model::stack::storage::Storage;
use skep_proto::model::{ClusterVolume, Document};

use super::about_volume;
use crate::overview::{FailedRestore, NodeOverview, Overview, ServiceOverview};

/// Names in a sentence.
const NAMED: usize = 8;
const FAILURE_SHOWN: Duration = Duration::from_secs(3600);

pub fn find(overview: &Overview) -> impl Iterator<Item = Finding> {
    let of_stacks = overview.exposures.iter().filter_map(|exposure| {
        let stack = &exposure.stack;
        let since = overview.services_of(stack).next()?.service.meta.created_at;
        let finding = if exposure.protection().is_some() {
            incomplete(exposure)
        } else {
            one_copy(exposure).or_else(|| unsaved_objects(overview, exposure))
        }?;
        Some(Finding { outcome: Outcome::Warning, topic: format!("stack-{stack}:copies"), since, ..finding })
    });
    let restores = overview.failed_restores.iter().filter(|failed| overview.now.since(failed.at) < FAILURE_SHOWN).map(
        |FailedRestore { stack, at, error }| Finding {
            outcome: Outcome::Warning,
            topic: format!("stack-{stack}:restore"),
            problem: format!("The restore of the stack {stack} has failed: {error}"),
            advice: vec![Advice::command("List the backups, which also tests the target", "skep stack backups")],
            since: *at,
            ..Finding::new(Code::StackRestoreFailed, Object::Stack(stack.clone()))
        },
    );
    let waiting = overview.exposures.iter().filter_map(|exposure| waiting_restore(overview, exposure));
    let empty_starts = overview.exposures.iter().filter_map(|exposure| empty_start(overview, exposure));
    of_stacks.chain(lone_volumes(overview).map(lone_volume)).chain(restores).chain(empty_starts).chain(waiting)
}

pub fn failed_restores(state: &View) -> Vec<FailedRestore> {
    let failed = |document: Arc<Document>| {
        let job = document.read::<Points>().ok()?.job.filter(|job| matches!(job.work, Work::Restore(_)))?;
        Some(FailedRestore { stack: document.namespace().to_owned(), at: document.meta.updated_at, error: job.error? })
    };
    state.documents(&Kind::Points.prefix()).into_iter().filter_map(failed).collect()
}

/// What the loss of a node would cost, in a few words; `None` for nothing.
pub fn cost_of_loss(overview: &Overview, node: &NodeOverview) -> Option<String> {
    let mut by_loss = BTreeMap::<_, Vec<_>>::new();
    for exposure in &overview.exposures {
        let own = exposure.data.iter().filter(|one| one.node == node.name() && one.if_node_dies != IfNodeDies::NoLoss);
        // The worst of each stack.
        if let Some(worst) = own.min_by_key(|one| (one.is_image, one.if_node_dies != IfNodeDies::NoStandby, one.backup))
        {
            by_loss.entry(worst.loss_with_node(overview.now)).or_default().push(exposure.stack.clone());
        }
    }
    for record in lone_volumes(overview).filter(|record| record.owner == node.node.id) {
        by_loss.entry(Exposed::default().loss_with_node(overview.now)).or_default().push(record.name().to_owned());
    }
    let managers: Vec<_> = overview.nodes.iter().filter(|other| other.is_manager()).collect();
    let others = managers
        .iter()
        .filter(|other| other.node.id != node.node.id && other.manager.is_some_and(|manager| manager.reachable));
    let leader =
        (node.is_manager() && others.count() <= managers.len() / 2).then(|| "the managers' majority".to_owned());
    let costs: Vec<_> =
        by_loss.into_iter().map(|(loss, all)| format!("data of {} ({loss})", names(all))).chain(leader).collect();
    (!costs.is_empty()).then(|| costs.join(", "))
}

fn one_copy(exposure: &Exposure) -> Option<Finding> {
    // A cluster of one node has no place for an image's second copy.
    let lone = exposure
        .data
        .iter()
        .filter(|one| one.has_one_copy() && !one.is_declined && !(one.is_image && one.obstacle.is_none()));
    let place =
        |one: &Exposed| if one.node.is_empty() { one.name.clone() } else { format!("{} on {}", one.name, one.node) };
    let stack = &exposure.stack;
    let lone: Vec<_> = lone.map(place).collect();
    (!lone.is_empty()).then(|| Finding {
        problem: format!("The stack {stack} has data with one copy: {}", names(lone)),
        cause: "It is lost with its server.".into(),
        advice: vec![
            Advice::command("Give it a standby and backups", format!("skep stack protect {}", quote(stack))),
            Advice::command("Or accept that for good", format!("skep stack protect {} --off", quote(stack))),
        ],
        ..Finding::new(Code::DataHasOneCopy, Object::Stack(stack.clone()))
    })
}

/// The data of a claim is of little use without the password in its Secret.
fn unsaved_objects(overview: &Overview, exposure: &Exposure) -> Option<Finding> {
    let objects = exposure.data.iter().find(|one| one.name == OBJECTS && one.backup.is_none() && !one.is_declined)?;
    let has_state = overview.state_backups.as_ref().is_some_and(|backups| backups.history.last.is_some());
    let stack = &exposure.stack;
    let has_claims = exposure.data.iter().any(|one| one.backup.is_some());
    (has_claims && !has_state && exposure.points.history.last.is_none()).then(|| Finding {
        problem: format!("The claims of the namespace {stack} have backups, but {} have none", objects.name),
        cause: "They are lost with the managers, and so are passwords that a chart has generated.".into(),
        advice: vec![
            Advice::command("Back up the whole namespace", format!("skep stack protect {}", quote(stack))),
            Advice::command("Or accept that for good", format!("skep stack protect {} --off", quote(stack))),
        ],
        ..Finding::new(Code::ProtectionIncomplete, Object::Stack(stack.clone()))
    })
}

fn waiting_restore(overview: &Overview, exposure: &Exposure) -> Option<Finding> {
    let stack = &exposure.stack;
    let job = exposure.points.running()?;
    let (Work::Restore(restore), Some(node)) = (&job.work, &job.lost_node) else { return None };
    let paths: String = restore.paths.iter().map(|path| format!(" --path {}", quote(path))).collect();
    let source = format!("--target {} --from {:.8}", quote(&restore.target), restore.point);
    let again = format!("skep stack restore {stack} {source}{paths} --node-is-off");
    Some(Finding {
        outcome: Outcome::Failed,
        topic: format!("stack-{stack}:restore"),
        problem: format!("The restore of the stack {stack} waits for node {node}, which is down"),
        cause: "The stack is stopped, and that node was replacing its data.".into(),
        advice: vec![
            Advice::text("Start the node, and the restore continues"),
            Advice::command("Or make sure that it is off, and restore without it", again),
        ],
        since: overview.nodes.iter().find(|one| one.name() == node)?.node.meta.updated_at,
        ..Finding::new(Code::StackRestoreWaits, Object::Stack(stack.clone()))
    })
}

fn empty_start(overview: &Overview, exposure: &Exposure) -> Option<Finding> {
    let Exposure { stack, points, .. } = exposure;
    let claim = |record: &ClusterVolume| {
        let mut mounted = overview.services_of(stack).flat_map(|service| Storage::of_service(&service.service.spec));
        mounted.find(|storage| storage.is_in(record.name())).map(|storage| storage.name_of(record.name()).to_owned())
    };
    let mut found =
        overview.volumes.iter().filter(|record| has_started_empty(record, overview.now)).filter_map(|record| {
            let backup = points.empty_starts.get(record.name())?;
            Some((claim(record)?, record, backup))
        });
    let (first, record, EarlierBackup { target, volume, id, is_part }) = found.next()?;
    let claims = names([first].into_iter().chain(found.map(|(name, ..)| name)).collect());
    let advice = if *is_part {
        vec![
            Advice::command("List the backups", format!("skep stack backups {stack} --target {}", quote(target))),
            Advice::text(&format!("Bring back one from before this start with `skep stack restore {stack} --from ID`")),
        ]
    } else {
        let into = if volume == record.name() { String::new() } else { format!(" --as {}", quote(record.name())) };
        let command = format!("skep volume restore {} --target {} --from {id:.8}{into}", quote(volume), quote(target));
        vec![Advice::command("Bring the data back", command)]
    };
    Some(Finding {
        outcome: Outcome::Warning,
        topic: format!("stack-{stack}:empty"),
        problem: format!("The namespace {stack} has started with empty storage beside earlier backups: {claims}"),
        cause: "If that is intended, nothing needs to be done: the backups stay, and this finding ends after a day."
            .into(),
        advice,
        since: record.meta.created_at,
        ..Finding::new(Code::EmptyBesideBackups, Object::Stack(stack.clone()))
    })
}

fn incomplete(exposure: &Exposure) -> Option<Finding> {
    // A failed standby has a finding of its own, and a path that is backed up has all that it can have.
    let lacks = |one: &&Exposed| match one.obstacle {
        Some(Obstacle::Copying | Obstacle::NodePath) => one.has_one_copy(),
        Some(Obstacle::Failed(_)) => one.is_image,
        Some(Obstacle::NoNode | Obstacle::PerNode | Obstacle::Elsewhere | Obstacle::Unnamed | Obstacle::Apart) => true,
        None => one.has_one_copy() && !one.is_declined && !one.is_image,
    };
    let explain = |one: &Exposed| one.explanation().unwrap_or_else(|| format!("{} has one copy", one.name));
    let stack = &exposure.stack;
    let mut gaps: Vec<_> = exposure.data.iter().filter(lacks).take(NAMED).map(explain).collect();
    let mut advice = vec![Advice::command("See what a loss would cost", format!("skep stack protection {stack}"))];
    if !gaps.is_empty() {
        advice.push(Advice::text(
            "To do without, run `skep stack protect` with --standbys 0, or with --exclude and the storage",
        ));
    }
    if !exposure.has_target && !exposure.protection()?.schedule.is_empty() {
        gaps.push("it has no backups, because the cluster has no target".into());
        advice.push(Advice::command("Add a target, which begins them", "skep backup-target add"));
        advice.push(Advice::command("Or do without", format!("skep stack protect {stack} --backup never")));
    }
    let (first, others) = gaps.split_first()?;
    Some(Finding {
        problem: format!("The stack {stack} is only partly protected: {first}"),
        output: others.to_vec(),
        advice,
        ..Finding::new(Code::ProtectionIncomplete, Object::Stack(stack.clone()))
    })
}

/// The volumes with one copy whose services are of no stack.
fn lone_volumes(overview: &Overview) -> impl Iterator<Item = &ClusterVolume> {
    let is_apart = |service: &&ServiceOverview| !service.service.spec.may_start_empty() && service.stack().is_empty();
    let services: BTreeSet<_> = overview.services.iter().filter(is_apart).map(ServiceOverview::name).collect();
    overview.volumes.iter().map(|record| &**record).filter(move |record| {
        let has_data = |node: &NodeOverview| {
            node.is_ready()
                && node.node.description.has_volume(record.name())
                && !node.node.description.is_volume_empty(record.name())
        };
        record.users.iter().any(|user| services.contains(&*user.service))
            && overview.node_of(record.owner).is_some_and(has_data)
            && record.protection().standbys == 0
            && record.protection().schedule.is_empty()
            && record.backups.as_ref().is_none_or(|history| history.last.is_none())
            && !declines(record)
    })
}

fn lone_volume(record: &ClusterVolume) -> Finding {
    let name = record.name();
    let node = &record.owner_name;
    let set = |label: &str, value: &str| format!("skep volume set {} {label}={value}", quote(name));
    Finding {
        outcome: Outcome::Warning,
        problem: format!("The volume {name} has one copy, on {node}"),
        cause: "It is lost with its server.".into(),
        advice: vec![
            Advice::command("Back it up daily", set(BACKUP_LABEL, "@daily")),
            Advice::command("Give it a standby", set(STANDBY_LABEL, "1")),
            Advice::command("Or accept that for good", set(BACKUP_LABEL, "never")),
        ],
        since: record.meta.created_at,
        ..about_volume(Code::DataHasOneCopy, name, &format!("copies-{node}"))
    }
}

fn names(mut all: Vec<String>) -> String {
    if all.len() > NAMED {
        let more = all.split_off(NAMED).len();
        all.push(format!("and {more} more"));
    }
    all.join(", ")
}
