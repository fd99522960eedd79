//! A revision: the specs of a release, as its files wanted them. Plans compare with the last one, and a rollback returns to
//! an earlier one.

use std::collections::{BTreeMap, BTreeSet};

use serde_json::Value;

use super::release::State;
use super::wanted::directives::LifeCycle;
use super::wanted::{Wanted, origin_key, version_of};
use crate::digest::fnv1a;
use crate::model::{FileKind, ServiceSpec};
use crate::reference::full_image;

/// What one apply wanted.
#[derive(Debug, Clone, Default)]
pub struct Revision {
    /// Counts from 1.
    pub number: u64,
    /// Time of the apply (RFC 3339).
    pub at: String,
    /// Names of the files, or the revision that a rollback returned to.
    pub source: String,
    /// Who applied it, if that is known.
    pub author: Option<String>,
    /// The changes in words.
    pub summary: String,
    /// The services that it has changed, and how.
    pub changes: String,
    /// It has only added a service without replicas, for `skep service run`. A rollback does not count it.
    pub is_for_run: bool,
    /// It has only changed variables, and kept the files of the revision before it.
    pub is_amendment: bool,
    /// A rollback skips it. Without a verdict, a label of its config says so.
    pub failed: bool,
    /// The state of its last release; not stored here. `None` if no leader has judged it.
    pub state: Option<State>,
    /// It only describes what an incomplete apply may have left, so a rollback does not compare others with it.
    pub is_partly_replaced: bool,
    /// The desired stack, with secrets and configs by their names in the cluster.
    pub wanted: Wanted,
    /// By service: its images with the digests that the cluster has added.
    pub images: BTreeMap<String, Vec<String>>,
    /// The one-offs of the revision before it that had completed by then; `None` if that is not known.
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

    /// Its stack with the digests that the tags of its images stood for.
    pub fn pinned(&self) -> Wanted {
        let mut wanted = self.wanted.clone();
        for (name, spec) in &mut wanted.services {
            for image in spec.task.containers.iter_mut().map(|container| &mut container.image) {
                let tag = full_image(image);
                let is_it = |pinned: &&String| pinned.split_once('@').is_some_and(|(own, _)| full_image(own) == tag);
                if let Some(pinned) = self.images.get(name).into_iter().flatten().find(is_it) {
                    image.clone_from(pinned);
                }
            }
        }
        wanted
    }
}

/// Gives the services of `wanted` the secrets that the stack's services have now. `present` are their specs.
pub fn keep_secrets(wanted: &mut Wanted, present: &[ServiceSpec]) {
    let mut by_service = BTreeMap::new();
    for spec in present {
        if let Some(old) = wanted.services.get(&spec.annotations.name) {
            by_service.insert(&spec.annotations.name, newer_secrets(old, spec));
        }
    }
    // For the services that are created again.
    let all: BTreeMap<_, _> = by_service.values().flat_map(BTreeMap::clone).collect();
    for (name, spec) in &mut wanted.services {
        let newer = by_service.get(name).unwrap_or(&all);
        spec.rename_files(|kind, old| match kind {
            FileKind::Secret => newer.get(old).cloned(),
            FileKind::Config => None,
        });
    }
}

/// The specs, and the services with Compose's life cycle, which the specs do not show.
fn essence(wanted: &Wanted) -> (BTreeMap<&String, ServiceSpec>, Vec<&String>) {
    let of_compose = wanted.directives.life_cycles.iter().filter(|(_, own)| **own != LifeCycle::Swarm);
    (canonical_services(wanted), of_compose.map(|(name, _)| name).collect())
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
    a.networks == b.networks
        && a.namespaces.iter().flatten().eq(b.namespaces.iter().flatten())
        && a.unsettled == b.unsettled
        // A stored revision may lack its files, which alone is no reason for a new one.
        && a.sources.as_ref().zip(b.sources.as_ref()).is_none_or(|(a, b)| a == b)
        && a.directives.has_inputs_of(&b.directives)
        && origins(a) == origins(b)
        && objects(a) == objects(b)
        && canonical_services(a) == canonical_services(b)
}

/// Stored revisions may have the numbers and booleans of objects as text.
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

/// Today's secret for each one of `old` that `present` has replaced: by its file in the container, or else by its name.
pub fn newer_secrets(old: &ServiceSpec, present: &ServiceSpec) -> BTreeMap<String, String> {
    let by_file = |spec: &ServiceSpec| -> BTreeMap<String, String> {
        let all = spec.task.containers.iter().take(1).flat_map(|container| &container.secrets);
        all.filter_map(|one| Some((one.file.as_ref()?.name.clone(), one.name.clone()))).collect()
    };
    let files = by_file(present);
    let names = secrets(present);
    let same_name =
        |old: String| Some((old.clone(), names.iter().find(|n| first_version(n) == first_version(&old))?.clone()));
    let gone = secrets(old).into_iter().filter(|name| !names.contains(name));
    let mut all: BTreeMap<_, _> = gone.filter_map(same_name).collect();
    all.extend(by_file(old).into_iter().filter_map(|(file, name)| Some((name, files.get(&file)?.clone()))));
    all.retain(|old, today| old != today);
    all
}

fn secrets(spec: &ServiceSpec) -> BTreeSet<String> {
    spec.files().filter(|(kind, _)| *kind == FileKind::Secret).map(|(_, name)| name.to_owned()).collect()
}

/// `NAME` of `NAME-2`.
fn first_version(name: &str) -> &str {
    name.rsplit_once('-').map(|(first, _)| first).filter(|first| version_of(name, first).is_some()).unwrap_or(name)
}

pub fn config_name(stack: &str, number: u64, part: usize) -> String {
    format!("{}{number}.{part}", config_prefix(stack))
}

/// Names of configs have at most 64 characters: a long name of a stack is truncated and gets a checksum (FNV-1a).
pub fn config_prefix(stack: &str) -> String {
    if stack.len() <= 32 {
        return format!("{stack}.revision.");
    }
    let sum = fnv1a(stack.as_bytes());
    format!("{}-{:08x}.revision.", &stack[..stack.floor_char_boundary(23)], sum >> 32)
}
