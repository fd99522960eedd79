//! Reads and writes the stored form of revisions.
//!
//! A revision is stored as compressed JSON, in as many configs as it needs. They have the stack's label, so
//! that `docker stack rm` removes them. Clients of earlier releases read and write them too.
//!
//! An incomplete apply of an [earlier manager](crate::earlier) has left no revision, but an *attempt*: the stack as it
//! may be now, in the same format and with the label `REVISION-COUNT`. The next apply removes it.

use std::collections::{BTreeMap, BTreeSet};
use std::io::Read;
use std::sync::Arc;

use flate2::Compression;
use flate2::read::GzDecoder;
use flate2::write::GzEncoder;
use skep_backend::apply::{Base64, FileContent, History};
use skep_backend::state::ClusterState;
use skep_docker_json::stack::RevisionJson;
use skep_docker_json::visible::REVISION_LABEL;
use skep_manifest::stack::STACK_LABEL;
use skep_proto::labels::{FAILED_LABEL, PART_LABEL};
use skep_proto::model::Config;
use skep_proto::model::stack::release::{Cause, Release};
use skep_proto::model::stack::revision::{Revision, config_name};
use skep_proto::model::stack::wanted::Wanted;

use crate::StackError;
use crate::release::StoredRelease;
use crate::unsettled::{self, blend};

/// Bytes per part: below the limit of a config's content.
const PART_BYTES: usize = 900 * 1024;
/// Limit for an unpacked revision.
const MAX_BYTES: u64 = 256 << 20;

pub fn history(state: &dyn ClusterState, stack: &str) -> Result<History, StackError> {
    let mut history = read(state.configs().into_iter().filter(|config| config.spec.annotations.is_of(stack)))?;
    let releases = StoredRelease::all(state, stack).into_iter().map(|one| one.release);
    add_verdicts(&mut history, &Vec::from_iter(releases.filter(|one| one.written.is_some() || one.state.is_open())));
    history.unsettled = history.last_wanted().map(|last| unsettled::specs(last, state)).unwrap_or_default();
    Ok(history)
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
        history.attempt = history.attempt.take().or_else(|| partly_written(history));
    }
    // A later release was planned with the undo in mind, and its revision says so.
    let newest = releases.last().map(|last| last.number);
    for release in releases {
        let undo = release.state.failure().map(|failure| &failure.undo);
        if let Some(undo) = undo.filter(|undo| undo.is_being_written() || undo.apply > newest) {
            history.attempt = undone(history, release.revision, &undo.restored);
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
            // The empty path stands for all fields.
            wanted.unsettled.entry(name.clone()).or_default().insert(Vec::new());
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
    }
    Some(wanted)
}

fn read(configs: impl Iterator<Item = Arc<Config>>) -> Result<History, StackError> {
    let (mut history, mut attempts) = (History::default(), BTreeMap::<(u64, u64), Vec<_>>::new());
    for config in configs {
        let Some(label) = config.spec.annotations.labels.get(REVISION_LABEL) else { continue };
        let attempt = label.split_once('-').and_then(|(after, count)| after.parse().ok().zip(count.parse().ok()));
        if let Ok(number) = label.parse() {
            history.configs.entry(number).or_default().push(config);
        } else if let Some(key) = attempt {
            attempts.entry(key).or_default().push(config);
        }
    }
    for (number, configs) in &history.configs {
        let unreadable = |why| {
            let names: Vec<&str> = configs.iter().map(|config| config.spec.annotations.name.as_str()).collect();
            let command = format!("skep config rm {}", names.join(" "));
            StackError::Invalid(format!(
                "revision {number} of the stack cannot be read ({why}); `{command}` removes it"
            ))
        };
        history.revisions.extend(unpack(configs).map_err(unreadable)?);
    }
    let after = history.last_number();
    let mut newest = attempts.range((after, 0)..=(after, u64::MAX)).rev();
    // One that cannot be read must not block the stack. The next apply removes it.
    history.attempt = newest.find_map(|(_, configs)| unpack(configs).ok().flatten()).map(|found| found.wanted);
    history.obsolete = attempts.into_values().flatten().collect();
    if let Some(last) = history.revisions.last_mut() {
        last.is_partly_replaced = history.attempt.is_some();
    }
    Ok(history)
}

fn is_partly_written(release: &Release) -> bool {
    release.pending > 0 || release.state.failure().is_some_and(|failure| failure.cause == Cause::Incomplete)
}

/// `None` if a part is missing, as after an interrupted apply.
fn unpack(configs: &[Arc<Config>]) -> Result<Option<Revision>, serde_json::Error> {
    let (mut parts, mut total, mut failed) = (BTreeMap::new(), None, false);
    for config in configs {
        let labels = &config.spec.annotations.labels;
        let Some((index, of)) = labels.get(PART_LABEL).and_then(|part| part.split_once('/')) else { continue };
        if let (Ok(index), Ok(of)) = (index.parse::<usize>(), of.parse::<usize>()) {
            parts.insert(index, &config.spec.data[..]);
            total = Some(of);
            failed |= labels.get(FAILED_LABEL).is_some_and(|value| value == "true");
        }
    }
    if total != Some(parts.len()) {
        return Ok(None);
    }
    let (packed, mut plain) = (parts.into_values().collect::<Vec<_>>().concat(), Vec::new());
    GzDecoder::new(packed.as_slice()).take(MAX_BYTES).read_to_end(&mut plain).map_err(serde_json::Error::io)?;
    let RevisionJson(revision) = serde_json::from_slice(&plain)?;
    Ok(Some(Revision { failed, ..revision }))
}

/// The configs that store a revision, with their names.
pub fn pack(revision: Revision) -> Vec<(String, FileContent)> {
    let mut encoder = GzEncoder::new(Vec::new(), Compression::default());
    let (stack, number) = (revision.wanted.name.clone(), revision.number);
    let plain = serde_json::to_vec(&RevisionJson(revision)).expect("a revision has no key that is not text");
    let packed = std::io::Write::write_all(&mut encoder, &plain).and_then(|()| encoder.finish());
    let packed = packed.expect("writing to memory cannot fail");
    let total = packed.len().div_ceil(PART_BYTES);
    let config = |(part, index): (&[u8], usize)| {
        let labels = [
            (STACK_LABEL, stack.clone()),
            (REVISION_LABEL, number.to_string()),
            (PART_LABEL, format!("{index}/{total}")),
        ];
        let labels = labels.map(|(key, value)| (key.to_owned(), value)).into();
        (config_name(&stack, number, index), FileContent { labels, template_driver: None, data: Base64(part.to_vec()) })
    };
    packed.chunks(PART_BYTES).zip(1..).map(config).collect()
}

#[cfg(test)]
mod tests {
    use serde_json::{Value, json};
    use skep_docker_json::as_json::AsJson;
    use skep_proto::model::stack::revision::are_same;
    use skep_proto::model::stack::wanted::{FileWanted, origin_key};
    use skep_proto::model::{Annotations, ConfigId, ConfigSpec, FileKind, Meta};

    use super::*;

    fn revision(number: u64, noise: usize) -> Revision {
        // Incompressible text, so that several parts are needed.
        let mut seed = 1_u64;
        let mut next = || {
            seed = seed.wrapping_mul(6_364_136_223_846_793_005).wrapping_add(1);
            char::from(b'!' + u8::try_from(seed >> 33 & 63).unwrap())
        };
        let text: String = (0..noise).map(|_| next()).collect();
        let task = json!({"ContainerSpec": {"Image": "x"}});
        let spec = AsJson::from_json(json!({"Name": "demo_web", "Labels": {"x": text}, "TaskTemplate": task})).unwrap();
        let services = BTreeMap::from([("demo_web".to_owned(), spec)]);
        let wanted = Wanted { name: "demo".into(), services, ..Wanted::default() };
        Revision { number, at: "2026-01-01T00:00:00Z".into(), wanted, ..Revision::default() }
    }

    fn stored(revision: &Revision) -> Vec<Arc<Config>> {
        let config = |(name, content): (String, FileContent)| {
            let annotations = Annotations { name, labels: content.labels };
            let spec = ConfigSpec { annotations, data: content.data.0.into(), templating: None };
            Arc::new(Config { id: ConfigId(0), meta: Meta::default(), spec })
        };
        pack(revision.clone()).into_iter().map(config).collect()
    }

    #[test]
    fn a_rollback_skips_a_revision_that_differs_only_in_who_found_the_digest() {
        let pinned = format!("x@sha256:{}", "0".repeat(64));
        let [first, mut second, mut third] = [(1, 1), (2, 2), (3, 2)].map(|(number, noise)| revision(number, noise));
        second.wanted.services.values_mut().for_each(|spec| spec.task.containers[0].image.clone_from(&pinned));
        third.images.insert("demo_web".into(), vec![pinned]);
        assert_eq!(Revision::previous(&[first, second, third]).map(|found| found.number), Some(1));
    }

    #[test]
    fn a_large_revision_is_stored_in_several_configs() {
        let large = revision(3, 3 << 20);
        let mut configs = stored(&large);
        assert!(configs.len() > 1);
        assert!(configs.iter().all(|c| c.spec.data.len() < FileKind::Config.limit()));
        configs.reverse();
        configs.extend(stored(&revision(2, 10)));
        let whole = read(configs.iter().cloned()).unwrap();
        assert_eq!(whole.revisions.iter().map(|r| r.number).collect::<Vec<_>>(), [2, 3]);
        assert_eq!(whole.last().unwrap().wanted, large.wanted);
        configs.remove(0);
        let cut = read(configs.iter().cloned()).unwrap();
        assert_eq!(
            (cut.last().unwrap().number, cut.next_number()),
            (2, 4),
            "a revision without all its parts does not count"
        );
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
    fn the_oldest_revisions_are_deleted() {
        let mut history = read((1..=12).flat_map(|n| stored(&revision(n, 1)))).unwrap();
        let dropped: Vec<_> = history.push(revision(13, 1)).iter().map(|c| c.spec.annotations.name.clone()).collect();
        assert_eq!(dropped, ["demo.revision.1.1", "demo.revision.2.1", "demo.revision.3.1"]);
        assert_eq!(history.revisions.iter().map(|r| r.number).collect::<Vec<_>>(), Vec::from_iter(4..=13));
    }

    #[test]
    fn names_of_configs_are_short_enough_and_differ() {
        let long = "a".repeat(63);
        let other = format!("{}b", "a".repeat(62));
        let names = [config_name(&long, 1_000_000, 99), config_name(&other, 1_000_000, 99)];
        assert!(names[0].len() <= 64 && names[0] != names[1], "{names:?}");
    }
}
