//! Reads a stack's history from its releases.

use std::collections::{BTreeMap, BTreeSet};

use skep_core::apply::History;
use skep_core::release::Field;
use skep_core::release::as_configs::ShownConfig;
use skep_core::view::View;
use skep_docker_json::stack::RevisionJson;
use skep_proto::labels::FAILED_LABEL;
use skep_proto::model::stack::release::{Cause, Release};
use skep_proto::model::stack::revision::Revision;
use skep_proto::model::stack::wanted::{DECLARATION, Wanted, origin_key};

use crate::StackError;
use crate::release::{StoredRelease, packing};
use crate::unsettled::{self, blend};

/// The empty path in a spec.
const ALL_FIELDS: Vec<String> = Vec::new();

/// The revisions of a stack by their packed bytes, so that one request unpacks each of them once.
///
/// It holds no verdicts and nothing of the services, which change while a request runs. So a history that is read with
/// it equals one that is read without it, on any state.
#[derive(Default)]
pub struct Unpacked(BTreeMap<Vec<u8>, Revision>);

impl Unpacked {
    /// Leaves out what cannot be read. [`Self::history`] reports that.
    pub fn of(state: &View, stack: &str) -> Self {
        let mut revisions = BTreeMap::new();
        for bytes in StoredRelease::each(state, stack).flatten().filter_map(|one| one.unpack(Field::Specs)) {
            if let Ok(revision) = unpack(&bytes) {
                revisions.insert(bytes, revision);
            }
        }
        Self(revisions)
    }

    /// # Errors
    /// Those of [`history`].
    pub fn history(&self, state: &View, stack: &str) -> Result<History, StackError> {
        read_history(state, stack, self)
    }
}

/// # Errors
/// For a damaged release. A plan without it would take its changes for manual ones.
pub fn history(state: &View, stack: &str) -> Result<History, StackError> {
    read_history(state, stack, &Unpacked::default())
}

fn read_history(state: &View, stack: &str, unpacked: &Unpacked) -> Result<History, StackError> {
    let stored: Vec<StoredRelease> = StoredRelease::each(state, stack).collect::<Result<_, _>>()?;
    let mut history = History::default();
    for one in &stored {
        let Some(specs) = &one.release.specs else { continue };
        history.numbers.insert(one.release.number);
        // A part is missing after an interrupted apply.
        let Some(bytes) = one.unpack(Field::Specs) else { continue };
        let revision = match unpacked.0.get(&bytes) {
            Some(known) => known.clone(),
            None => unpack(&bytes).map_err(|why| unreadable(one, &why))?,
        };
        let failed = specs.config.labels.get(FAILED_LABEL).is_some_and(|value| value == "true");
        history.revisions.push(Revision { failed, ..revision });
    }
    let judged: Vec<Release> = stored.into_iter().map(|one| one.release).filter(|one| !one.is_unjudged).collect();
    add_verdicts(&mut history, &judged);
    history.unsettled = history.last_wanted().map(|last| unsettled::specs(last, state)).unwrap_or_default();
    Ok(history)
}

/// The revisions that can be read, without their verdicts.
pub fn readable(state: &View, stack: &str) -> Vec<Revision> {
    let packed = StoredRelease::each(state, stack).flatten().filter_map(|one| one.unpack(Field::Specs));
    packed.filter_map(|bytes| unpack(&bytes).ok()).collect()
}

fn unreadable(one: &StoredRelease, why: &serde_json::Error) -> StackError {
    let number = one.release.number;
    let command = format!("skep config rm {}", ShownConfig::names(one).join(" "));
    StackError::Invalid(format!("revision {number} of the stack cannot be read ({why}); `{command}` removes it"))
}

fn add_verdicts(history: &mut History, releases: &[Release]) {
    for revision in &mut history.revisions {
        let Some(release) = releases.iter().rfind(|one| one.revision == revision.number) else { continue };
        revision.failed = release.state.is_bad() || (revision.failed && release.state.is_open());
        revision.state = Some(release.state.clone());
        // A retry may have completed it.
        revision.is_partly_replaced &= is_partly_written(release);
    }
    if releases.iter().rfind(|one| one.revision == history.last_number()).is_some_and(is_partly_written) {
        history.left = partly_written(history);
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
    let mut wanted = last.wanted.clone();
    let good = earlier.iter().rposition(|one| !one.failed);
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
            let directives = &before.wanted.directives;
            wanted.directives.life_cycles.extend(directives.life_cycles.get(name).map(|own| (name.clone(), *own)));
            wanted.directives.default_restart.extend(directives.default_restart.get(name).cloned());
        }
        wanted.origins.remove(&origin_key(DECLARATION, name));
        wanted.origins.extend(before.wanted.origin("service", name));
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

pub fn pack(revision: Revision) -> Vec<u8> {
    packing::pack(&RevisionJson(revision))
}

pub fn unpack(bytes: &[u8]) -> Result<Revision, serde_json::Error> {
    packing::unpack(bytes).map(|RevisionJson(revision)| revision)
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeMap;

    use serde_json::{Value, json};
    use skep_docker_json::as_json::AsJson;
    use skep_proto::model::FileKind;
    use skep_proto::model::stack::revision::{are_same, config_name};
    use skep_proto::model::stack::wanted::FileWanted;

    use super::*;
    use crate::testing::{Cluster, STACK};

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
    fn revisions_that_were_unpacked_earlier_give_the_present_history() {
        let mut cluster = Cluster::new();
        cluster.apply("services: {web: {image: 'x:1'}}");
        cluster.store(&cluster.request("services: {web: {image: 'x:2'}}"));
        let unpacked = Unpacked::of(&cluster.state(), STACK);
        assert_eq!(unpacked.0.len(), 2);
        cluster.settle();
        cluster.apply("services: {web: {image: 'x:3'}}");
        let history = unpacked.history(&cluster.state(), STACK).unwrap();
        assert_eq!(format!("{history:?}"), format!("{:?}", cluster.history()));
    }

    #[test]
    fn names_of_configs_are_short_enough_and_differ() {
        let long = "a".repeat(63);
        let other = format!("{}b", "a".repeat(62));
        let names = [config_name(&long, 1_000_000, 99), config_name(&other, 1_000_000, 99)];
        assert!(names[0].len() <= 64 && names[0] != names[1], "{names:?}");
    }
}
