//! What the mounts of a Compose file have become in a cluster. `skep apply` decides it, and placement keeps to it.
//!
//! It is a part of the service's spec and not of its tasks', so recording it replaces no task. Docker's clients do not
//! know it; their updates keep it.

use serde::{Deserialize, Serialize};

use super::container::{Mount, MountKind};
use super::volume::{EMPTY, MOVE};
use super::{NodeId, ServiceMode, ServiceSpec};
use crate::labels::{PER_NODE_LABEL, VOLUME_POLICY_LABEL};
use crate::settings::{self, Value};

/// The storage of a service, with the meaning that it has on one host.
#[derive(Debug, Clone, PartialEq, Eq, Default, Serialize, Deserialize)]
#[serde(rename_all = "PascalCase", default)]
pub struct ServiceStorage {
    /// The sources of the mounts whose volumes exist once in the cluster. Of the others, each node has its own.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub volumes: Vec<String>,
    /// The targets of those that are anonymous in the file, or declared by the image. Each slot has its own.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub anonymous: Vec<String>,
    /// Volumes that it does not mount, but whose node it needs: it shares a network namespace with one of their users.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub beside: Vec<String>,
    /// The nodes that have the host paths of its group; empty if any node will do.
    #[serde(skip_serializing_if = "Vec::is_empty", with = "super::id::texts")]
    pub nodes: Vec<NodeId>,
    /// The node that had room for its whole group. New volumes are created there, and volumes that are on different
    /// nodes move there.
    #[serde(skip_serializing_if = "Option::is_none", with = "super::id::optional_text")]
    pub home: Option<NodeId>,
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub relative: Vec<RelativeMount>,
}

/// A mount whose source is relative to the Compose file. Its [`MountRole`] says what it has become.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord, Default, Serialize, Deserialize)]
#[serde(rename_all = "PascalCase", default)]
pub struct RelativeMount {
    pub target: String,
    /// From the project directory, without redundant parts: `.`, `./conf/site`, `../shared`; or `~/media`.
    pub path: String,
    /// The path on the node whose content a new volume takes over (`skep apply --import`).
    #[serde(skip_serializing_if = "String::is_empty")]
    pub import: String,
}

/// What a mount stands for in the file that it comes from.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum MountRole<'a> {
    /// A relative path that is this path of the node on which the first apply ran.
    ProjectPath(&'a RelativeMount, &'a str),
    /// A relative path that is storage of the stack. The mount's subpath leads to it in its volume.
    Folder(&'a RelativeMount),
    /// A relative path that nobody writes to. Each node gets a copy of the client's files.
    Copy(&'a RelativeMount),
    /// An absolute path of the node.
    NodePath(&'a str),
    /// A volume that has no name in the file, or that the image declares. Each slot has its own.
    Anonymous,
    /// A named volume or a tmpfs, or any other mount with Swarm's meaning.
    Plain,
}

impl<'a> MountRole<'a> {
    /// `record` is that of the mount's service.
    pub fn of(mount: &'a Mount, record: Option<&'a ServiceStorage>) -> Self {
        match (record.and_then(|record| record.relative_at(&mount.target)), mount.host_path()) {
            (Some(relative), Some(path)) => Self::ProjectPath(relative, path),
            (Some(relative), None) if mount.source.is_empty() => Self::Copy(relative),
            (Some(relative), None) => Self::Folder(relative),
            (None, Some(path)) => Self::NodePath(path),
            (None, None) if record.is_some_and(|record| record.anonymous.contains(&mount.target)) => Self::Anonymous,
            (None, None) => Self::Plain,
        }
    }
}

impl RelativeMount {
    /// Whether `source` is what its path means in some checkout.
    pub fn may_be(&self, source: &str) -> bool {
        source.ends_with(self.path.trim_start_matches(['.', '~']).trim_start_matches("/.."))
    }
}

impl ServiceStorage {
    pub fn relative_at(&self, target: &str) -> Option<&RelativeMount> {
        self.relative.iter().find(|mount| mount.target == target)
    }

    /// Whether its host paths allow the node.
    pub fn allows(&self, node: NodeId) -> bool {
        self.nodes.is_empty() || self.nodes.contains(&node)
    }
}

/// How a service gets a spec whose storage no apply has just decided.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Rewrite {
    /// From a client that may not know the record.
    Update,
    /// From a file without its checkout, or from a revision of the stack.
    Deploy,
    /// It is an earlier spec of the service.
    Rollback,
}

impl ServiceSpec {
    /// Whether its label says that its volumes hold nothing that it needs.
    pub fn may_start_empty(&self) -> bool {
        self.annotations.labels.get(VOLUME_POLICY_LABEL).is_some_and(|policy| [EMPTY, MOVE].contains(&policy.as_str()))
    }

    /// Whether it was made from a stored object of the Kubernetes API.
    pub fn is_of_kubectl(&self) -> bool {
        self.annotations.labels.contains_key(crate::labels::DOCUMENT_LABEL)
    }

    /// Leaves the data where `present` has it. Returns the relative paths that this spec had as binds, and that have
    /// become something else.
    pub fn inherit_storage(&mut self, present: &Self, rewrite: Rewrite) -> Vec<String> {
        if rewrite == Rewrite::Update && self.storage.is_some() {
            return Vec::new();
        }
        let paths = self.inherit_mounts(present, rewrite);
        if self.storage.is_none() || !paths.is_empty() || rewrite == Rewrite::Deploy {
            self.inherit_record(present);
        }
        if rewrite == Rewrite::Rollback {
            self.inherit_protection(present);
        }
        paths
    }

    /// Its own record remains for the mounts that `present` lacks.
    fn inherit_record(&mut self, present: &Self) {
        let Some(mut storage) = present.storage.clone() else { return };
        let own = self.storage.take().unwrap_or_default();
        let is_same =
            |mount: &Mount| present.mounts().any(|old| old.source == mount.source && old.target == mount.target);
        let has_target = |target: &str| self.mounts().any(|mount| mount.target == target && is_same(mount));
        storage.volumes.retain(|source| self.mounts().any(|mount| mount.source == *source));
        storage.anonymous.retain(|target| has_target(target));
        // One volume has all paths of a tree, and copies have no source at all.
        let has_other_name = |now: &RelativeMount| {
            own.relative_at(&now.target).is_some_and(|own| own.path != now.path)
                && !self.mounts().any(|mount| mount.target == now.target && present.mounts().any(|old| old == mount))
        };
        storage.relative.retain(|mount| has_target(&mount.target) && !has_other_name(mount));
        storage.relative.extend(own.relative);
        storage.relative.sort_by(|a, b| a.target.cmp(&b.target));
        storage.relative.dedup_by(|a, b| a.target == b.target);
        for (all, own) in [(&mut storage.volumes, own.volumes), (&mut storage.anonymous, own.anonymous)] {
            all.extend(own);
            all.sort();
            all.dedup();
        }
        let has_other_path = self.mounts().any(|mount| mount.host_path().is_some() && !is_same(mount));
        let has_lost_all = present.mounts().next().is_some() && self.mounts().next().is_none();
        if has_lost_all || (has_other_path && !own.nodes.is_empty()) {
            storage.nodes = own.nodes;
        }
        self.storage = Some(storage);
    }

    /// A rollback is about the program, so it changes no backup or standby of `present`, and brings back no retention.
    fn inherit_protection(&mut self, present: &Self) {
        let mut kept = self.clone();
        for own in kept.task.containers.iter_mut().flat_map(|container| &mut container.mounts) {
            let mut same = present.mounts().filter(|mount| (mount.kind, &mount.source) == (own.kind, &own.source));
            let Some(first) = same.next() else { continue };
            let volumes = std::iter::once(first).chain(same).flat_map(|mount| &mount.volume);
            let labels: Vec<_> = volumes.flat_map(|volume| &volume.labels).collect();
            if let Some(volume) = &mut own.volume {
                volume.labels.remove(crate::labels::BACKUP_KEEP_LABEL);
            }
            for (key, value) in labels.into_iter().filter(|(key, _)| super::protection::is_label(key)) {
                own.volume.get_or_insert_default().labels.insert(key.clone(), value.clone());
            }
        }
        if super::protection::check::faults(&kept).is_empty() {
            *self = kept;
        }
    }

    /// Replaces binds of relative paths, and anonymous volumes, by what they have become in `present`: a client that
    /// deploys the same file knows nothing of that. Returns the relative paths among them.
    fn inherit_mounts(&mut self, present: &Self, rewrite: Rewrite) -> Vec<String> {
        let mut paths = Vec::new();
        let Some(record) = &present.storage else { return paths };
        for own in self.task.containers.iter_mut().flat_map(|container| &mut container.mounts) {
            let Some(kept) = present.mounts().find(|kept| kept.target == own.target) else { continue };
            let files = kept.volume.as_ref().and_then(|options| options.files.as_ref());
            let original = kept.host_path().or(files.map(|files| files.original.as_str()));
            let source = own.host_path().filter(|source| Some(*source) != original);
            let relative = record.relative_at(&own.target).filter(|path| source.is_some_and(|s| path.may_be(s)));
            let is_unnamed = own.kind == MountKind::Volume && own.source.is_empty();
            if relative.is_some() || (is_unnamed && record.anonymous.contains(&own.target)) {
                paths.extend(relative.map(|relative| relative.path.clone()));
                own.clone_from(kept);
            }
            // The original of sent files has changed since, so its node gets a copy too.
            if let Some(earlier) = own.volume.as_mut().and_then(|options| options.files.as_mut())
                && rewrite == Rewrite::Rollback
                && files.is_some_and(|now| now.parts != earlier.parts)
            {
                earlier.node = None;
                earlier.original = String::new();
            }
        }
        // The volumes of images are in no file.
        if let (Rewrite::Deploy, Some(container)) = (rewrite, self.task.containers.first_mut()) {
            for declared in present.mounts().filter(|mount| record.anonymous.contains(&mount.target)) {
                if container.mounts.iter().all(|own| own.target != declared.target) {
                    container.mounts.push(declared.clone());
                }
            }
        }
        paths
    }

    pub fn mounts(&self) -> impl Iterator<Item = &Mount> {
        self.task.containers.iter().flat_map(|container| &container.mounts)
    }
}

impl Mount {
    /// The path of the node that it mounts: directly, or as a volume with the option `bind`.
    pub fn host_path(&self) -> Option<&str> {
        if self.kind == MountKind::Bind {
            return Some(&self.source);
        }
        let driver = self.volume.as_ref()?.driver.as_ref().filter(|driver| driver.name == "local")?;
        let is_bind = driver.options.get("o")?.split(',').any(|option| ["bind", "rbind"].contains(&option));
        if is_bind { driver.options.get("device").map(String::as_str) } else { None }
    }

    /// The source of a named volume whose content is on the disk of one node.
    pub fn local_volume(&self) -> Option<&str> {
        let is_plain = self.volume.as_ref().is_none_or(|options| {
            let driver = options.driver.as_ref();
            !options.scratch && driver.is_none_or(|d| d.options.is_empty() && ["", "local"].contains(&d.name.as_str()))
        });
        (self.kind == MountKind::Volume && !self.source.is_empty() && is_plain).then_some(&self.source)
    }

    /// Whether its volume's label asks for a copy on each node.
    pub fn is_per_node(&self) -> bool {
        let asks = |labels| matches!(settings::read(labels, PER_NODE_LABEL), Ok(Some(Value::Flag(true))));
        self.volume.as_ref().is_some_and(|options| asks(&options.labels))
    }
}

/// Whether a service's own settings demand several nodes.
pub fn is_spread(spec: &ServiceSpec) -> bool {
    let most = spec.task.placement.max_replicas;
    match spec.mode {
        ServiceMode::Global | ServiceMode::GlobalJob => true,
        ServiceMode::Replicated { replicas: tasks } | ServiceMode::ReplicatedJob { max_concurrent: tasks, .. } => {
            most > 0 && tasks > most
        }
    }
}

#[cfg(test)]
mod tests {
    use super::super::container::VolumeOptions;
    use super::super::sent_files::{SentFiles, SentPart};
    use super::super::{ContainerSpec, TaskSpec};
    use super::*;

    /// A service that mounts `./db`, as a bind without `files`.
    fn spec(source: &str, files: Option<SentFiles>) -> ServiceSpec {
        let kind = if files.is_some() { MountKind::Volume } else { MountKind::Bind };
        let volume = files.map(|files| VolumeOptions { files: Some(Box::new(files)), ..VolumeOptions::default() });
        let source = source.to_owned();
        let target = "/db".to_owned();
        let consistency = String::new();
        let relative = vec![RelativeMount { target: target.clone(), path: "./db".into(), import: String::new() }];
        let volumes: Vec<_> = volume.as_ref().map(|_| source.clone()).into_iter().collect();
        let mounts =
            vec![Mount { kind, source, target, read_only: false, consistency, bind: None, volume, tmpfs: None }];
        ServiceSpec {
            annotations: Default::default(),
            task: TaskSpec { containers: vec![ContainerSpec { mounts, ..Default::default() }], ..Default::default() },
            mode: ServiceMode::Global,
            update: None,
            rollback: None,
            endpoint: None,
            order: None,
            storage: Some(Box::new(ServiceStorage { volumes, relative, ..ServiceStorage::default() })),
        }
    }

    #[test]
    fn a_return_to_another_path_in_the_same_volume_is_recorded_as_that_path() {
        let at = |rest: &str| {
            let mut spec = spec("shop_db", Some(SentFiles::default()));
            spec.task.containers[0].mounts[0].volume.as_mut().unwrap().subpath = format!("content{rest}");
            spec.storage.as_mut().unwrap().relative[0].path = format!("./db{rest}");
            spec
        };
        let mut previous = at("");
        previous.inherit_storage(&at("/inner"), Rewrite::Deploy);
        assert_eq!(previous, at(""));
    }

    #[test]
    fn a_rollback_does_not_return_to_a_folder_that_was_imported() {
        let mut previous = spec("/srv/shop/db", None);
        let present = spec("shop_db", Some(SentFiles::default()));
        previous.inherit_storage(&present, Rewrite::Rollback);
        assert_eq!(previous, present);
    }

    #[test]
    fn a_rollback_does_not_bind_the_original_of_files_that_have_changed() {
        let copy = |listing: &str, node: Option<NodeId>| {
            let parts = vec![SentPart { listing: listing.into(), ..SentPart::default() }];
            let original = node.map(|_| "/srv/shop/db".to_owned()).unwrap_or_default();
            spec("", Some(SentFiles { parts, node, original, import: String::new() }))
        };
        for (present, node) in [("good", Some(NodeId(1))), ("bad", None)] {
            let mut previous = copy("good", Some(NodeId(1)));
            previous.inherit_storage(&copy(present, Some(NodeId(1))), Rewrite::Rollback);
            assert_eq!(previous, copy("good", node));
        }
    }
}
