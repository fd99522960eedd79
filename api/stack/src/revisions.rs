//! Reads a stack's history from its releases.

use std::collections::{BTreeMap, BTreeSet};

use skep_backend::apply::History;
use skep_backend::release::Field;
use skep_backend::release::as_configs::ShownConfig;
use skep_backend::state::ClusterState;
use skep_docker_json::stack::RevisionJson;
use skep_proto::labels::FAILED_LABEL;
use skep_proto::model::Labels;
use skep_proto::model::stack::release::{Cause, Release};
use skep_proto::model::stack::revision::Revision;
use skep_proto::model::stack::wanted::Wanted;

use crate::StackError;
use crate::earlier::configs::{self, Configs};
use crate::release::{StoredRelease, packing};
use crate::unsettled::{self, blend};

/// The empty path in a spec.
const ALL_FIELDS: Vec<String> = Vec::new();

pub struct PackedRevision {
    /// `None` if a part is missing, as after an interrupted apply.
    pub bytes: Option<Vec<u8>>,
    pub is_marked_failed: bool,
    /// The names under which clients can remove it.
    pub configs: Vec<String>,
}

impl PackedRevision {
    fn of(one: &StoredRelease) -> Option<Self> {
        let is_marked_failed = is_marked_failed(&one.release.specs.as_ref()?.config.labels);
        Some(Self { bytes: one.unpack(Field::Specs), is_marked_failed, configs: ShownConfig::names(one) })
    }
}

/// # Errors
/// For a damaged release. A plan without it would take its changes for manual ones.
pub fn history(state: &dyn ClusterState, stack: &str) -> Result<History, StackError> {
    let (stored, earlier) =
        (StoredRelease::each(state, stack).collect::<Result<Vec<_>, _>>()?, Configs::of(state, stack));
    let all = packed(&stored, &earlier);
    let mut history = History { numbers: all.keys().copied().collect(), ..History::default() };
    for (number, PackedRevision { bytes, is_marked_failed, configs }) in all {
        let unreadable = |why| {
            let command = format!("skep config rm {}", configs.join(" "));
            StackError::Invalid(format!(
                "revision {number} of the stack cannot be read ({why}); `{command}` removes it"
            ))
        };
        let revision = bytes.map(|bytes| unpack(&bytes)).transpose().map_err(unreadable)?;
        history.revisions.extend(revision.map(|revision| Revision { failed: is_marked_failed, ..revision }));
    }
    history.left = earlier.attempt(history.last_number()).map(|attempt| attempt.wanted);
    history.obsolete = earlier.attempts.into_values().flatten().collect();
    if let Some(last) = history.revisions.last_mut() {
        last.is_partly_replaced = history.left.is_some();
    }
    add_verdicts(&mut history, &Vec::from_iter(stored.into_iter().map(|one| one.release).filter(Release::has_begun)));
    history.unsettled = history.last_wanted().map(|last| unsettled::specs(last, state)).unwrap_or_default();
    Ok(history)
}

/// The revisions that can be read, without their verdicts.
pub fn readable(state: &dyn ClusterState, stack: &str) -> Vec<Revision> {
    let all = packed(&Vec::from_iter(StoredRelease::each(state, stack).flatten()), &Configs::of(state, stack));
    all.into_values().filter_map(|one| unpack(&one.bytes?).ok()).collect()
}

fn packed(stored: &[StoredRelease], earlier: &Configs) -> BTreeMap<u64, PackedRevision> {
    let in_configs = earlier.revisions.iter().map(|(number, own)| (*number, configs::join(own)));
    in_configs.chain(stored.iter().filter_map(|one| Some((one.release.number, PackedRevision::of(one)?)))).collect()
}

fn add_verdicts(history: &mut History, releases: &[Release]) {
    for revision in &mut history.revisions {
        let Some(Release { state, .. }) = releases.iter().rfind(|one| one.revision == revision.number) else {
            continue;
        };
        revision.failed = state.is_bad() || (revision.failed && state.is_open());
        revision.state = Some(state.clone());
    }
    if releases.iter().rfind(|one| one.revision == history.last_number()).is_some_and(is_partly_written) {
        history.left = history.left.take().or_else(|| partly_written(history));
    }
    // A later release was planned with the undo in mind, and its revision says so.
    let newest = releases.last().map(|last| last.number);
    for release in releases {
        let undo = release.state.failure().map(|failure| &failure.undo);
        if let Some(undo) = undo.filter(|undo| undo.is_being_written() || undo.apply > newest) {
            history.left = undone(history, release.revision, &undo.restored);
        }
    }
}

/// The last revision, of which any part may still be as in those before it, back to one that did not fail.
fn partly_written(history: &History) -> Option<Wanted> {
    let (last, earlier) = history.revisions.split_last()?;
    let (mut wanted, good) = (last.wanted.clone(), earlier.iter().rposition(|one| !one.failed));
    earlier[good.unwrap_or(0)..].iter().rev().for_each(|before| blend(&mut wanted, &before.wanted));
    Some(wanted)
}

/// The last apply's stack, with `restored` as they were before the revision `failed`. That is no manual change.
fn undone(history: &History, failed: u64, restored: &BTreeSet<String>) -> Option<Wanted> {
    let mut wanted = history.last_wanted()?.clone();
    for name in restored {
        let earlier =
            history.revisions.iter().filter(|one| one.number < failed && one.wanted.services.contains_key(name));
        let Some(before) = earlier.clone().max_by_key(|one| (!one.failed, one.number)) else {
            wanted.unsettled.entry(name.clone()).or_default().insert(ALL_FIELDS);
            continue;
        };
        let spec = &before.wanted.services[name];
        let undone = wanted.services.insert(name.clone(), spec.clone());
        if undone.is_none() {
            wanted.origins.extend(before.wanted.origin("service", name));
        }
        // The service may have kept the spec of another failed release, and returned to that.
        let others = earlier.filter(|one| one.number > before.number || before.failed);
        for other in others.map(|one| &one.wanted.services[name]).chain(&undone) {
            wanted.unsettled.entry(name.clone()).or_default().extend(unsettled::paths(other, spec));
        }
        if before.failed && has_dropped_failures(history) {
            wanted.unsettled.entry(name.clone()).or_default().insert(ALL_FIELDS);
        }
    }
    Some(wanted)
}

/// Whether so many releases have failed in a row that the first of them are gone. A service may still have their spec.
fn has_dropped_failures(history: &History) -> bool {
    // The oldest revision may be the last good one, which is never dropped.
    (history.numbers.len() as u64) < history.last_number() && history.revisions.iter().skip(1).all(|one| one.failed)
}

fn is_partly_written(release: &Release) -> bool {
    release.pending > 0 || release.state.failure().is_some_and(|failure| failure.cause == Cause::Incomplete)
}

/// Clients up to 0.4.0 judge a revision themselves, and label its config.
pub fn is_marked_failed(labels: &Labels) -> bool {
    labels.get(FAILED_LABEL).is_some_and(|value| value == "true")
}

pub fn pack(revision: Revision) -> Vec<u8> {
    packing::pack(&RevisionJson(revision))
}

pub fn unpack(bytes: &[u8]) -> Result<Revision, serde_json::Error> {
    packing::unpack(bytes).map(|RevisionJson(revision)| revision)
}

#[cfg(test)]
mod tests {
    use serde_json::{Value, json};
    use skep_docker_json::as_json::AsJson;
    use skep_proto::model::FileKind;
    use skep_proto::model::stack::revision::{are_same, config_name};
    use skep_proto::model::stack::wanted::{FileWanted, origin_key};

    use super::*;

    fn revision(number: u64, label: &str) -> Revision {
        let task = json!({"ContainerSpec": {"Image": "x"}});
        let spec =
            AsJson::from_json(json!({"Name": "demo_web", "Labels": {"x": label}, "TaskTemplate": task})).unwrap();
        let services = BTreeMap::from([("demo_web".to_owned(), spec)]);
        let wanted = Wanted { name: "demo".into(), services, ..Wanted::default() };
        Revision { number, at: "2026-01-01T00:00:00Z".into(), wanted, ..Revision::default() }
    }

    #[test]
    fn a_rollback_skips_a_revision_that_differs_only_in_who_found_the_digest() {
        let pinned = format!("x@sha256:{}", "0".repeat(64));
        let [first, mut second, mut third] =
            [(1, "a"), (2, "b"), (3, "b")].map(|(number, label)| revision(number, label));
        second.wanted.services.values_mut().for_each(|spec| spec.task.containers[0].image.clone_from(&pinned));
        third.images.insert("demo_web".into(), vec![pinned]);
        assert_eq!(Revision::previous(&[first, second, third]).map(|found| found.number), Some(1));
    }

    #[test]
    fn applying_the_files_of_a_stack_in_turn_creates_no_new_revision() {
        let wanted = |files: Vec<FileWanted>, spec: Value| Wanted {
            files,
            services: BTreeMap::from([("demo_web".to_owned(), AsJson::from_json(spec).unwrap())]),
            ..Wanted::default()
        };
        let file = FileWanted {
            kind: FileKind::Config,
            key: "k".into(),
            name: "n".into(),
            is_named: false,
            has_content: true,
        };
        let spec = json!({"Name": "demo_web", "TaskTemplate": {"ContainerSpec": {"Image": "x"}}});
        let longer =
            json!({"Name": "demo_web", "TaskTemplate": {"ContainerSpec": {"Image": "x:latest", "TTY": false}}});
        assert!(are_same(&wanted(vec![file], spec.clone()), &wanted(Vec::new(), longer)));
        let from = |kind: &str, file: &str| Wanted {
            origins: [(origin_key(kind, "demo_web"), vec![file.to_owned()])].into(),
            ..wanted(Vec::new(), spec.clone())
        };
        assert!(are_same(&from("network", "a.yml"), &from("network", "b.yml")), "both files have the network");
        assert!(!are_same(&from("service", "a.yml"), &from("service", "b.yml")), "the service has another origin");
        let other = json!({"Name": "demo_web", "TaskTemplate": {"ContainerSpec": {"Image": "y"}}});
        assert!(!are_same(&wanted(Vec::new(), spec), &wanted(Vec::new(), other)));
    }

    #[test]
    fn names_of_configs_are_short_enough_and_differ() {
        let long = "a".repeat(63);
        let other = format!("{}b", "a".repeat(62));
        let names = [config_name(&long, 1_000_000, 99), config_name(&other, 1_000_000, 99)];
        assert!(names[0].len() <= 64 && names[0] != names[1], "{names:?}");
    }
}
