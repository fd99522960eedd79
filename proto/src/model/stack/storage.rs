//! Where a stack's data is. An entry outlives the services that mount it, until somebody deletes it by its name.

use std::collections::{BTreeMap, BTreeSet};

use serde::{Deserialize, Serialize};

use crate::labels::{RUN_OF_LABEL, STACK_LABEL};
use crate::model::container::Mount;
use crate::model::mount_source::is_system_path;
use crate::model::sent_files::CONTENT;
use crate::model::service_storage::MountRole;
use crate::model::{NodeId, ServiceSpec};
use crate::path::clean_absolute;
use crate::reference::Reference;
use crate::template::task::{TaskContext, expand_text};

/// In the name of a volume of which each replica has its own.
pub const SLOT: &str = "{{.Task.Slot}}";
/// The same for the members of a StatefulSet. The generations of their claims may follow it, as conditions.
pub const ORDINAL: &str = "{{.Task.Ordinal}}";
/// Entries, and mounts of each, that are recorded, so that they fit into a document.
const MAX_ENTRIES: usize = 1000;
const MAX_MOUNTS: usize = 4;

#[derive(Debug, Clone, PartialEq, Eq, Default, Serialize, Deserialize)]
#[serde(default)]
pub struct StackStorage {
    pub entries: Vec<Storage>,
}

#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Storage {
    /// As the file has it: `db`, `./data`, `/srv/media`; or `SERVICE:TARGET`.
    pub name: String,
    pub kind: StorageKind,
    pub origin: Origin,
    /// Where it is mounted, or was last.
    pub mounts: BTreeSet<MountPoint>,
    /// Other storage has been mounted there since, so its data may be out of date.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub is_replaced: bool,
}

/// The node of a volume is in the volume's own record, which follows moves and failovers.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum StorageKind {
    Volume(String),
    /// A relative path with all below it, in this volume.
    Folder(String),
    /// Sent files that nobody writes to.
    Copy,
    /// Without a node, each has its own.
    NodePath {
        path: String,
        #[serde(with = "crate::model::id::optional_text", default, skip_serializing_if = "Option::is_none")]
        node: Option<NodeId>,
    },
    Anonymous(String),
}

/// Where the first content came from.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum Origin {
    Containers,
    SentFiles,
    /// A copy of this path of a node.
    Import(String),
    /// It is in this project directory on its node.
    Project(String),
    /// It is not the stack's to delete.
    External,
}

#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub struct MountPoint {
    pub service: String,
    pub target: String,
    /// Without tag and digest. With the target, it identifies a service that has been renamed.
    pub image: String,
}

impl StackStorage {
    /// Adds what these services of the stack mount, in place of what was known under the same names.
    pub fn record<'a>(&mut self, services: impl IntoIterator<Item = &'a ServiceSpec>) {
        let mut all = BTreeMap::<String, Storage>::new();
        for new in services.into_iter().flat_map(Storage::of_service) {
            all.entry(new.key().to_owned()).and_modify(|known| known.add(&new)).or_insert(new);
        }
        let place = |at: &MountPoint| (at.service.clone(), at.target.clone());
        let taken: BTreeSet<_> = all.values().flat_map(|new| &new.mounts).map(place).collect();
        // A service may return under another name. Storage that a similar one has had all along replaces nothing.
        let is_new = |new: &&Storage| self.entries.iter().all(|old| old.key() != new.key() || old.is_replaced);
        let arrived: Vec<_> = all.values().filter(is_new).flat_map(|new| new.mounts.clone()).collect();
        let is_taken = |at: &MountPoint| taken.contains(&place(at)) || arrived.iter().any(|new| new.is_like(at));
        for mut old in self.entries.drain(..) {
            old.is_replaced |= old.mounts.iter().any(is_taken);
            match all.get_mut(old.key()) {
                Some(new)
                    if new.kind == old.kind
                        && old.origin != Origin::Containers
                        && !matches!(new.kind, StorageKind::Volume(_)) =>
                {
                    new.origin = old.origin;
                }
                None if old.kind != StorageKind::Copy => drop(all.insert(old.key().to_owned(), old)),
                Some(_) | None => {}
            }
        }
        // Paths come first. A volume is found by its name also without an entry.
        self.entries = all.into_values().collect();
        self.entries.sort_by_key(|entry| !matches!(entry.kind, StorageKind::Folder(_) | StorageKind::NodePath { .. }));
        self.entries.truncate(MAX_ENTRIES);
    }
}

impl Storage {
    pub fn of_service(spec: &ServiceSpec) -> impl Iterator<Item = Self> {
        spec.mounts().filter_map(|mount| Self::of_mount(spec, mount))
    }

    /// `None` for what holds no data of a stack.
    pub fn of_mount(spec: &ServiceSpec, mount: &Mount) -> Option<Self> {
        let labels = &spec.annotations.labels;
        let record = spec.storage.as_deref();
        let (Some(stack), None) = (labels.get(STACK_LABEL), labels.get(RUN_OF_LABEL)) else { return None };
        let in_file = |name: &str| name.strip_prefix(&format!("{stack}_")).unwrap_or(name).to_owned();
        let on_node = |path: &str| {
            let node = record.filter(|record| record.nodes.len() == 1).map(|record| record.nodes[0]);
            StorageKind::NodePath { path: clean_absolute(path), node }
        };
        let (name, kind, origin) = match MountRole::of(mount, record) {
            MountRole::ProjectPath(relative, path) => (relative.path.clone(), on_node(path), Origin::External),
            MountRole::Copy(relative) => (relative.path.clone(), StorageKind::Copy, Origin::SentFiles),
            MountRole::Folder(relative) => {
                let root = relative.path.strip_suffix(mount.subpath().strip_prefix(CONTENT)?)?;
                let origin = match mount.sent_files().and_then(|files| files.images().next()) {
                    _ if !relative.import.is_empty() => Origin::Import(relative.import.clone()),
                    Some(_) => Origin::SentFiles,
                    None => Origin::Containers,
                };
                (root.to_owned(), StorageKind::Folder(mount.source.clone()), origin)
            }
            MountRole::NodePath(path) if mount.read_only || is_system_path(path, false) => return None,
            MountRole::NodePath(path) => (clean_absolute(path), on_node(path), Origin::External),
            MountRole::Anonymous => {
                let name = format!("{}:{}", in_file(&spec.annotations.name), mount.target);
                (name, StorageKind::Anonymous(mount.source.clone()), Origin::Containers)
            }
            MountRole::Plain => {
                let volume = mount.local_volume()?;
                let is_own =
                    mount.volume.as_ref().is_some_and(|options| options.labels.get(STACK_LABEL) == Some(stack));
                let origin = if is_own { Origin::Containers } else { Origin::External };
                let is_claim = spec.is_of_kubectl() && !volume.contains(ORDINAL);
                (
                    in_file(if is_claim { without_generation(volume) } else { volume }),
                    StorageKind::Volume(volume.to_owned()),
                    origin,
                )
            }
        };
        Some(Self { name, kind, origin, mounts: [MountPoint::of(spec, mount)].into(), is_replaced: false })
    }

    /// Unique in a stack. The name is not: an external volume may be called like one of the stack.
    pub fn key(&self) -> &str {
        if let StorageKind::Volume(volume) = &self.kind { volume } else { &self.name }
    }

    /// It may have [`SLOT`].
    pub fn volume(&self) -> Option<&str> {
        match &self.kind {
            StorageKind::Volume(name) | StorageKind::Folder(name) | StorageKind::Anonymous(name) => Some(name),
            StorageKind::Copy | StorageKind::NodePath { .. } => None,
        }
    }

    /// Whether this is its volume, or that of one of its slots.
    pub fn is_in(&self, volume: &str) -> bool {
        self.volume().is_some_and(|own| is_name_of(own, volume))
    }

    /// Whether both are the same volume, or the same path of nodes.
    pub fn has_data_of(&self, other: &Self) -> bool {
        match (&self.kind, &other.kind) {
            (StorageKind::NodePath { path, .. }, StorageKind::NodePath { path: its, .. }) => path == its,
            _ => self.volume().is_some() && self.volume() == other.volume(),
        }
    }

    /// Its name for one of its volumes. Each member of a StatefulSet has a claim with a name of its own.
    pub fn name_of<'a>(&'a self, volume: &'a str) -> &'a str {
        let of_members = self.volume().filter(|own| own.contains(ORDINAL));
        let prefix = of_members.and_then(|own| own.strip_suffix(&self.name));
        prefix.and_then(|prefix| volume.strip_prefix(prefix)).map_or(&self.name, without_generation)
    }

    pub fn is_relative(&self) -> bool {
        self.name.starts_with(['.', '~'])
    }

    /// Another mount of the same.
    fn add(&mut self, other: &Self) {
        self.mounts.extend(other.mounts.iter().cloned());
        if self.mounts.len() > MAX_MOUNTS {
            self.mounts.pop_last();
        }
        if self.origin == Origin::Containers {
            self.origin = other.origin.clone();
        }
        if self.kind != other.kind {
            match &mut self.kind {
                StorageKind::Copy => {
                    self.kind = other.kind.clone();
                    self.origin = other.origin.clone();
                }
                StorageKind::NodePath { node, .. } if other.kind != StorageKind::Copy => *node = None,
                StorageKind::NodePath { .. }
                | StorageKind::Volume(_)
                | StorageKind::Folder(_)
                | StorageKind::Anonymous(_) => {}
            }
        }
    }
}

impl MountPoint {
    pub fn of(spec: &ServiceSpec, mount: &Mount) -> Self {
        let image = spec.task.containers.first().and_then(|container| container.image.parse::<Reference>().ok());
        let image = image.map(|image| image.familiar_name()).unwrap_or_default();
        Self { service: spec.annotations.name.clone(), target: clean_absolute(&mount.target), image }
    }

    pub fn is_like(&self, other: &Self) -> bool {
        (&self.target, &self.image) == (&other.target, &other.image)
    }
}

/// `shop_data` for `shop_data.2`, the volume of the second claim `data`. A dash replaces each dot of a claim's own name.
pub fn without_generation(volume: &str) -> &str {
    volume.split_once('.').map_or(volume, |(first, _)| first)
}

/// Whether the source of a mount is the volume, in any slot.
pub fn is_name_of(source: &str, volume: &str) -> bool {
    let slot = source.split_once(SLOT).and_then(|(before, after)| volume.strip_circumfix(before, after));
    let of_member = || {
        let ordinal: u32 = volume.strip_prefix(source.split_once(ORDINAL)?.0)?.split('.').next()?.parse().ok()?;
        expand_text(source, &TaskContext::of_slot("", ordinal.checked_add(1)?)).ok()
    };
    source == volume
        || slot.is_some_and(|slot| slot.parse::<u32>().is_ok())
        || of_member().is_some_and(|own| own == volume)
}

/// A part of a volume's name that shows a path, and differs for each path.
pub fn slug(path: &str) -> String {
    let words = path.split(|c: char| !c.is_ascii_alphanumeric()).filter(|word| !word.is_empty());
    let words = words.into_iter().collect::<Vec<_>>().join("-");
    let words = if words.is_empty() { "project" } else { &words[words.len().saturating_sub(32)..] };
    format!("{}-{}", words.trim_start_matches('-'), &crate::digest::Digest::of(path.as_bytes()).hex()[..8])
}

/// The name, with [`SLOT`], that a service's anonymous volume gets.
pub fn anonymous_volume(service: &str, target: &str) -> String {
    format!("{service}-{SLOT}-{}", slug(&clean_absolute(target)))
}

/// The volume that starts as a copy of this one of Compose's container, if it does not exist yet.
pub fn successor_volume(stack: &str, key: &str, (target, volume): (&str, &str)) -> Option<String> {
    is_anonymous(volume).then(|| anonymous_volume(&format!("{stack}_{key}"), target).replace(SLOT, "1"))
}

/// Docker's names of anonymous volumes, which no service can name.
pub fn is_anonymous(name: &str) -> bool {
    name.len() == 64 && name.bytes().all(|b| b.is_ascii_hexdigit())
}

/// The readable part of a name like that of a [`StorageKind::Folder`]: `data-db` of `shop_data-db-1f0c42aa`. Stacks
/// that were removed under release 0.4.0 have left nothing else.
pub fn folder_words<'a>(volume: &'a str, stack: &str) -> Option<&'a str> {
    let (words, sum) = volume.strip_prefix(stack)?.strip_prefix('_')?.rsplit_once('-')?;
    (sum.len() == 8 && sum.bytes().all(|byte| byte.is_ascii_hexdigit())).then_some(words)
}
