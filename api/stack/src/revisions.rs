//! Revisions: what each apply wanted, for pruning, history, rollback and finding manual changes.
//!
//! A revision is the desired stack as compressed JSON, in as many configs as it needs. They have the stack's label, so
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
use serde::{Deserialize, Serialize};
use serde_json::Value;
use skep_backend::state::ClusterState;
use skep_docker_json::as_json::AsJson;
use skep_docker_json::visible::REVISION_LABEL;
use skep_manifest::stack::{STACK_LABEL, origin_key};
use skep_plan::Wanted;
use skep_plan::directives::LifeCycle;
use skep_proto::labels::{FAILED_LABEL, PART_LABEL};
use skep_proto::model::stack::release::{Cause, Release, State};
use skep_proto::model::{Config, ServiceSpec};

use crate::StackError;
use crate::messages::{Base64, FileContent};
use crate::release::StoredRelease;
use crate::unsettled::{self, blend};

/// Older revisions are deleted.
const MAX_REVISIONS: usize = 10;
/// Bytes per part: below the limit of a config's content.
const PART_BYTES: usize = 900 * 1024;
/// Limit for an unpacked revision.
const MAX_BYTES: u64 = 256 << 20;

/// What one apply wanted. The format is stored: fields may only be added.
#[derive(Debug, Clone, Default, Serialize, Deserialize)]
pub struct Revision {
    /// Counts from 1.
    pub number: u64,
    /// Time of the apply (RFC 3339).
    pub at: String,
    /// Names of the files, or the revision that a rollback returned to.
    #[serde(default)]
    pub source: String,
    /// Who applied it; earlier releases did not record that.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub author: Option<String>,
    /// The changes in words.
    #[serde(default)]
    pub summary: String,
    /// The services that it has changed, and how.
    #[serde(default, skip_serializing_if = "String::is_empty")]
    pub changes: String,
    /// It has only added a service without replicas, for `skep service run`. A rollback does not count it.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub is_for_run: bool,
    /// It has only changed variables, and kept the files of the revision before it.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub is_amendment: bool,
    /// A rollback skips it. Without a verdict, a label of its config says so.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub failed: bool,
    /// The state of its last release; not stored here. Revisions of 0.4.0 have none.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub state: Option<State>,
    /// An attempt follows it. Not stored; only the last revision can have it.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub is_partly_replaced: bool,
    /// The desired stack, with secrets and configs by their names in the cluster.
    pub wanted: Wanted,
    /// By service: its images with the digests that the cluster has added.
    #[serde(default, skip_serializing_if = "BTreeMap::is_empty")]
    pub images: BTreeMap<String, Vec<String>>,
    /// The one-offs of the revision before it that had completed by then; `None` if that is not known.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub completed_before: Option<BTreeSet<String>>,
}

impl Revision {
    /// For people.
    pub fn status(&self) -> &'static str {
        self.state.as_ref().map_or(if self.failed { "failed" } else { "applied" }, State::word)
    }

    /// Where a rollback without a number goes: to the newest revision that did not fail and that the stack has left.
    pub fn previous(revisions: &[Self]) -> Option<&Self> {
        let releases = revisions.iter().rev().filter(|revision| !revision.is_for_run);
        let current = releases.clone().next().filter(|last| !last.is_partly_replaced);
        let mut sound = releases.skip(usize::from(current.is_some())).filter(|revision| !revision.failed);
        sound.clone().find(|revision| !current.is_some_and(|own| own.repeats(revision))).or_else(|| sound.next())
    }

    /// An apply from another checkout may have changed nothing but the paths of the files. One through another manager
    /// may lack the digests that the first found for local images.
    fn repeats(&self, earlier: &Self) -> bool {
        essence(&self.wanted) == essence(&earlier.wanted) || essence(&self.pinned()) == essence(&earlier.pinned())
    }
}

/// The specs, and the services with Compose's life cycle, which the specs do not show.
fn essence(wanted: &Wanted) -> (BTreeMap<&String, ServiceSpec>, Vec<&String>) {
    let of_compose = wanted.directives.life_cycles.iter().filter(|(_, own)| **own != LifeCycle::Swarm);
    (canonical_services(wanted), of_compose.map(|(name, _)| name).collect())
}

/// The revisions of a stack.
#[derive(Debug, Default)]
pub struct History {
    /// Complete revisions, oldest first.
    pub revisions: Vec<Revision>,
    /// Configs by revision, including those of incomplete ones.
    configs: BTreeMap<u64, Vec<Arc<Config>>>,
    /// The stack as it may be after an incomplete apply or an undo.
    attempt: Option<Wanted>,
    /// Configs of all attempts, by the revision that they follow (0 for none) and their count.
    attempts: BTreeMap<(u64, u64), Vec<Arc<Config>>>,
}

impl History {
    pub fn of(state: &dyn ClusterState, stack: &str) -> Result<Self, StackError> {
        let mut history =
            Self::read(state.configs().into_iter().filter(|config| config.spec.annotations.is_of(stack)))?;
        let releases = StoredRelease::all(state, stack).into_iter().map(|one| one.release);
        history.add_verdicts(&Vec::from_iter(releases.filter(|one| one.written.is_some() || one.state.is_open())));
        Ok(history)
    }

    fn add_verdicts(&mut self, releases: &[Release]) {
        for revision in &mut self.revisions {
            let Some(Release { state, .. }) = releases.iter().rfind(|one| one.revision == revision.number) else {
                continue;
            };
            revision.failed = state.is_bad() || (revision.failed && state.is_open());
            revision.state = Some(state.clone());
        }
        if releases.iter().rfind(|one| one.revision == self.last_number()).is_some_and(is_partly_written) {
            self.attempt = self.attempt.take().or_else(|| self.partly_written());
        }
        // A later release was planned with the undo in mind, and its revision says so.
        let newest = releases.last().map(|last| last.number);
        for release in releases {
            let undo = release.state.failure().map(|failure| &failure.undo);
            if let Some(undo) = undo.filter(|undo| undo.is_being_written() || undo.apply > newest) {
                self.attempt = self.undone(release.revision, &undo.restored);
            }
        }
    }

    /// The last revision, of which any part may still be as in those before it, back to one that did not fail.
    fn partly_written(&self) -> Option<Wanted> {
        let (last, earlier) = self.revisions.split_last()?;
        let (mut wanted, good) = (last.wanted.clone(), earlier.iter().rposition(|one| !one.failed));
        earlier[good.unwrap_or(0)..].iter().rev().for_each(|before| blend(&mut wanted, &before.wanted));
        Some(wanted)
    }

    /// Whether it had a value only in releases that have been undone as a whole.
    pub(crate) fn is_variable_undone(&self, name: &str) -> bool {
        let is_undone = |one: &Revision| {
            !one.is_partly_replaced
                && matches!(&one.state, Some(State::Undone(failure)) if failure.undo.kept.is_empty())
        };
        let has_value = |one: Option<&Revision>| Some(one?.wanted.directives.variables.as_ref()?.set.contains(name));
        has_value(self.revisions.last()) == Some(true)
            && has_value(self.revisions.iter().rfind(|one| !is_undone(one))) == Some(false)
    }

    /// The last apply's stack, with `restored` as they were before the revision `failed`. That is no manual change.
    fn undone(&self, failed: u64, restored: &BTreeSet<String>) -> Option<Wanted> {
        let mut wanted = self.last_wanted()?.clone();
        for name in restored {
            let earlier =
                self.revisions.iter().filter(|one| one.number < failed && one.wanted.services.contains_key(name));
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

    fn read(configs: impl Iterator<Item = Arc<Config>>) -> Result<Self, StackError> {
        let mut history = Self::default();
        for config in configs {
            let Some(label) = config.spec.annotations.labels.get(REVISION_LABEL) else { continue };
            let attempt = label.split_once('-').and_then(|(after, count)| after.parse().ok().zip(count.parse().ok()));
            if let Ok(number) = label.parse() {
                history.configs.entry(number).or_default().push(config);
            } else if let Some(key) = attempt {
                history.attempts.entry(key).or_default().push(config);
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
        let mut attempts = history.attempts.range((after, 0)..=(after, u64::MAX)).rev();
        // One that cannot be read must not block the stack. The next apply removes it.
        history.attempt = attempts.find_map(|(_, configs)| unpack(configs).ok().flatten()).map(|found| found.wanted);
        if let Some(last) = history.revisions.last_mut() {
            last.is_partly_replaced = history.attempt.is_some();
        }
        Ok(history)
    }

    /// The stack at the last apply, complete or not.
    pub fn last_wanted(&self) -> Option<&Wanted> {
        self.attempt.as_ref().or(self.last().map(|last| &last.wanted))
    }

    /// 0 without a revision.
    pub fn last_number(&self) -> u64 {
        self.last().map_or(0, |last| last.number)
    }

    pub fn attempt_configs(&self) -> impl Iterator<Item = &Arc<Config>> {
        self.attempts.values().flatten()
    }

    pub fn last(&self) -> Option<&Revision> {
        self.revisions.last()
    }

    pub fn next_number(&self) -> u64 {
        self.configs.keys().next_back().map_or(1, |last| last.saturating_add(1))
    }

    /// Adds a revision. Returns the configs of the oldest ones, which make room for it. Failures never displace the last
    /// good one.
    pub fn push(&mut self, revision: Revision) -> Vec<Arc<Config>> {
        let good =
            self.revisions.iter().rfind(|one| !one.failed && one.state != Some(State::Running)).map(|one| one.number);
        let excess = (self.configs.len() + 1).saturating_sub(MAX_REVISIONS);
        let oldest = Vec::from_iter(self.configs.keys().copied().filter(|number| Some(*number) != good).take(excess));
        let dropped = oldest.iter().filter_map(|number| self.configs.remove(number)).flatten().collect();
        self.revisions.retain(|kept| self.configs.contains_key(&kept.number));
        self.revisions.push(revision);
        dropped
    }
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
    Ok(Some(Revision { failed, ..serde_json::from_slice(&plain)? }))
}

/// The configs that store a revision, with their names.
pub fn pack(revision: &Revision) -> Vec<(String, FileContent)> {
    let mut encoder = GzEncoder::new(Vec::new(), Compression::default());
    let plain = serde_json::to_vec(revision).expect("a revision has no key that is not text");
    let packed = std::io::Write::write_all(&mut encoder, &plain).and_then(|()| encoder.finish());
    let packed = packed.expect("writing to memory cannot fail");
    let (stack, total) = (&revision.wanted.name, packed.len().div_ceil(PART_BYTES));
    let config = |(part, index): (&[u8], usize)| {
        let labels = [
            (STACK_LABEL, stack.clone()),
            (REVISION_LABEL, revision.number.to_string()),
            (PART_LABEL, format!("{index}/{total}")),
        ];
        let labels = labels.map(|(key, value)| (key.to_owned(), value)).into();
        (
            config_name(stack, revision.number, index),
            FileContent { labels, template_driver: None, data: Base64(part.to_vec()) },
        )
    };
    packed.chunks(PART_BYTES).zip(1..).map(config).collect()
}

pub fn config_name(stack: &str, number: u64, part: usize) -> String {
    format!("{}{number}.{part}", config_prefix(stack))
}

/// Names of configs have at most 64 characters: a long name of a stack is truncated and gets a checksum (FNV-1a).
pub fn config_prefix(stack: &str) -> String {
    if stack.len() <= 32 {
        return format!("{stack}.revision.");
    }
    let sum = stack.bytes().fold(0xcbf2_9ce4_8422_2325_u64, |h, b| (h ^ u64::from(b)).wrapping_mul(0x0100_0000_01b3));
    format!("{}-{:08x}.revision.", &stack[..stack.floor_char_boundary(23)], sum >> 32)
}

/// Whether two desired stacks are the same, whichever of the stack's files was applied last.
pub fn are_same(a: &Wanted, b: &Wanted) -> bool {
    let objects = |wanted: &Wanted| -> BTreeMap<String, String> {
        wanted.objects.iter().map(|object| (as_text(&object.document).to_string(), object.file.clone())).collect()
    };
    // The origins of networks do not count: a network that several files use belongs to the last one, and is never
    // removed while a service uses it.
    let origins = |wanted: &Wanted| -> BTreeMap<String, Vec<String>> {
        let of_services = wanted.services.keys().map(|name| origin_key("service", name));
        of_services.filter_map(|key| wanted.origins.get(&key).map(|files| (key, files.clone()))).collect()
    };
    a.networks.to_json() == b.networks.to_json()
        && a.namespaces.iter().flatten().eq(b.namespaces.iter().flatten())
        && a.unsettled == b.unsettled
        // Release 0.5.0 keeps no files. An upgrade alone must not add a revision.
        && a.sources.as_ref().zip(b.sources.as_ref()).is_none_or(|(a, b)| a == b)
        && a.directives.has_inputs_of(&b.directives)
        && origins(a) == origins(b)
        && objects(a) == objects(b)
        && canonical_services(a) == canonical_services(b)
}

/// Earlier releases stored the numbers and booleans of objects as text.
fn as_text(value: &Value) -> Value {
    match value {
        Value::Object(map) => Value::Object(map.iter().map(|(key, value)| (key.clone(), as_text(value))).collect()),
        Value::Array(list) => list.iter().map(as_text).collect(),
        Value::Bool(_) | Value::Number(_) => value.to_string().into(),
        Value::Null | Value::String(_) => value.clone(),
    }
}

fn canonical_services(wanted: &Wanted) -> BTreeMap<&String, ServiceSpec> {
    wanted.services.iter().map(|(name, spec)| (name, spec.canonical())).collect()
}

#[cfg(test)]
mod tests {
    use serde_json::json;
    use skep_plan::FileWanted;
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
        pack(revision).into_iter().map(config).collect()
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
        let read = History::read(configs.iter().cloned()).unwrap();
        assert_eq!(read.revisions.iter().map(|r| r.number).collect::<Vec<_>>(), [2, 3]);
        assert_eq!(read.last().unwrap().wanted, large.wanted);
        configs.remove(0);
        let cut = History::read(configs.iter().cloned()).unwrap();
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
        let mut history = History::read((1..=12).flat_map(|n| stored(&revision(n, 1)))).unwrap();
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
