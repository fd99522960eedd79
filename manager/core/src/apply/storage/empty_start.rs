//! Finds storage that would start empty or outdated although its data exists elsewhere.

use std::collections::BTreeSet;

use skep_proto::labels::RESTORE_FROM_LABEL;
use skep_proto::model::container::Mount;
use skep_proto::model::stack::storage::{MountPoint, Origin, SLOT, Storage, StorageKind, folder_words};
use skep_proto::model::stack::wanted::Wanted;
use skep_proto::model::stack::wanted::checkout::PathKind;
use skep_proto::model::{Task, TaskState};

use super::{Member, Project, below, overlap, slug};
use crate::apply::plan::{Ownership, ownership};
use crate::apply::{Beside, EmptyStart};

impl Project<'_> {
    pub(super) fn starts_empty(&mut self, member: usize, name: &str, beside: Beside) {
        let service = self.members[member].name().to_owned();
        self.result.empty_starts.push(EmptyStart { service, name: name.to_owned(), beside });
    }

    /// Looks for existing data that the user may expect in new storage. The members must already have their final
    /// specs.
    pub(super) fn find_data_left_behind(&mut self, wanted: &Wanted) {
        let all: Vec<_> = self.members.iter().flat_map(|member| Storage::of_service(&member.spec)).collect();
        let writes = |member: &Member| {
            let written = member.spec.mounts().filter(|mount| !mount.read_only);
            written.filter_map(|mount| Storage::of_mount(&member.spec, mount)).collect::<Vec<_>>()
        };
        let written: Vec<_> = self.members.iter().flat_map(writes).collect();
        let left = self.known.entries.iter().filter(|old| !is_among(old, &written));
        let left: Vec<_> = left.filter_map(|old| Some((old, self.place_of_data(old)?))).collect();
        let in_use = self.existing.iter().flat_map(|service| Storage::of_service(&service.spec));
        let in_use: BTreeSet<_> = in_use.map(|storage| storage.key().to_owned()).collect();
        let has_left = |service: &String| {
            let last = self.last;
            !wanted.services.contains_key(service)
                && !wanted.directives.inactive.contains(service)
                && (self.state.service_named(service).is_none()
                    // The service exists only because an undo has restored it.
                    || last.is_none_or(|last| !last.services.contains_key(service))
                    || ownership("service", service, wanted, last) != Ownership::Foreign)
        };
        let mut found = Vec::new();
        let mut paths = BTreeSet::new();
        let mut notes = BTreeSet::new();
        for member in self.members.iter().filter(|member| !member.spec.may_start_empty()) {
            let mounted: Vec<_> = Storage::of_service(&member.spec).collect();
            for mount in member.spec.mounts() {
                let Some(new) = Storage::of_mount(&member.spec, mount) else { continue };
                let own = MountPoint::of(&member.spec, mount);
                // One apply may change name, image and volume, as from MySQL to MariaDB.
                let is_replaced =
                    |was: &MountPoint| was.target == own.target && self.state.service_named(&was.service).is_some();
                let is_own = |was: &MountPoint| {
                    (was.service == own.service && was.target == own.target)
                        || (member.present.is_none()
                            && (was.is_like(&own) || is_replaced(was))
                            && has_left(&was.service))
                };
                // A user who applies on the node can see the content of both folders.
                let is_seen = |old: &Storage| self.checkout.node.is_some() && old.volume().or(new.volume()).is_none();
                // A writer loses the old storage even if another service, such as a backup service, still mounts it.
                let is_left = |old: &Storage| !is_among(old, if mount.read_only { &all } else { &mounted });
                let present = member.present.as_ref().zip(member.present_mount(&mount.target));
                let present = present.and_then(|(service, mount)| Storage::of_mount(&service.spec, mount));
                let is_changed = !is_among(&new, present.as_slice());
                let earlier = left
                    .iter()
                    .filter(|(old, _)| is_changed && old.mounts.iter().any(is_own) && is_left(old) && !is_seen(old));
                let last = earlier.min_by_key(|(old, _)| old.is_replaced);
                let renamed = last.map(|(old, place)| Beside::Renamed {
                    target: own.target.clone(),
                    old: old.name.clone(),
                    place: place.clone(),
                });
                let beside = if self.is_new(member, mount, &new) {
                    renamed.or_else(|| self.similar_volume(&new, &all)).or_else(|| self.same_folder(&new, &mut paths))
                } else if last.is_some_and(|(old, _)| self.is_older(&new, old, &in_use)) {
                    renamed
                } else {
                    None
                };
                if beside.is_none() && self.existing.is_empty() && self.is_new(member, mount, &new) {
                    notes.extend(self.moving_in_note(&new));
                }
                found.extend(beside.map(|beside| EmptyStart { service: own.service, name: new.name, beside }));
            }
        }
        self.result.empty_starts.extend(found);
        self.result.query.paths.extend(paths);
        self.result.notes.extend(notes);
    }

    /// Returns a hint that Compose may have left data for this storage. It is only a note, because without the
    /// project's containers nothing proves that the data is this stack's. It names no other project's volume, because a
    /// limited token may read the plan.
    fn moving_in_note(&self, new: &Storage) -> Option<String> {
        let name = &new.name;
        match &new.kind {
            StorageKind::Folder(_) if self.checkout.paths.get(name)?.kind == PathKind::Missing => Some(format!(
                "{name} starts empty; if Compose has left its data on a node, add --import {name}=NODE:/FOLDER"
            )),
            StorageKind::Volume(_) => {
                let own = format!("{}_", self.stack);
                let end = format!("_{name}");
                let mut unused = self.copies.keys().filter(|other| !self.recorded_volumes.contains(*other));
                unused.any(|other| other.ends_with(&end) && !other.starts_with(&own)).then(|| {
                    format!(
                        "{name} starts empty, and a node has a volume {name} of another project; if that volume \
                         belongs to this project, give the project's earlier name with --stack"
                    )
                })
            }
            StorageKind::Folder(_) | StorageKind::Anonymous(_) | StorageKind::NodePath { .. } | StorageKind::Copy => {
                None
            }
        }
    }

    /// Whether this apply is the first to mount the storage `new`, and no import, restore or sent file fills it.
    fn is_new(&self, member: &Member, mount: &Mount, new: &Storage) -> bool {
        let is_filled = matches!(new.origin, Origin::Import(_))
            || mount.volume.as_ref().is_some_and(|options| options.labels.contains_key(RESTORE_FROM_LABEL))
            || self.client_path(&new.name).kind == PathKind::File;
        let exists = match &new.kind {
            StorageKind::Volume(_) if new.origin == Origin::External => true,
            StorageKind::Volume(name) | StorageKind::Folder(name) | StorageKind::Anonymous(name) => {
                self.copies.contains_key(&name.replace(SLOT, "1"))
            }
            StorageKind::NodePath { path, .. } => {
                self.facts.surveys.values().any(|survey| survey.paths.get(path).is_some_and(|found| !found.is_empty))
            }
            StorageKind::Copy => false,
        };
        !is_filled && !exists && member.present_mount(&mount.target).is_none_or(|before| before.source != mount.source)
    }

    /// Whether `new` is outdated: the stack used it earlier, and has mounted `old` at the target since then.
    fn is_older(&self, new: &Storage, old: &Storage, in_use: &BTreeSet<String>) -> bool {
        let known = self.known.entries.iter().find(|known| known.key() == new.key());
        self.client_path(&new.name).kind != PathKind::File
            && known.is_some_and(|known| {
                known.is_replaced
                    || in_use.contains(old.key())
                    || !known.mounts.iter().any(|at| old.mounts.iter().any(|its| its.target == at.target))
            })
    }

    /// Describes where the data of `old` is, for a message. Returns `None` if `old` holds no data.
    fn place_of_data(&self, old: &Storage) -> Option<String> {
        if let StorageKind::NodePath { path, node } = &old.kind {
            return Some(format!("{path} on {}", self.node_names([node.as_ref()?])));
        }
        let name = &old.volume()?.replace(SLOT, "1");
        let Some(nodes) = self.copies.get(name) else {
            // The volume may exist although its node has reported neither the volume nor the start of its task yet.
            let mut users = self.existing.iter().filter(|one| one.spec.mounts().any(|mount| mount.source == *name));
            let may_have_started = |task: &Task| {
                task.desired == TaskState::Running
                    && (TaskState::Assigned..TaskState::Starting).contains(&task.status.state)
            };
            return users
                .any(|user| {
                    !self.nodes_of(user).is_empty() || self.state.tasks_of(user.id).iter().any(may_have_started)
                })
                .then(|| format!("the volume {name}"));
        };
        // Many images declare a volume that they never write to.
        let is_unused = matches!(old.kind, StorageKind::Anonymous(_))
            && nodes
                .iter()
                .all(|node| self.state.node(*node).is_some_and(|node| node.description.is_volume_empty(name)));
        (!is_unused).then(|| format!("the volume {name}"))
    }

    /// Looks for data under the client's absolute path on the nodes, where Compose with a remote daemon writes it. Adds
    /// that path to `asked`.
    fn same_folder(&self, new: &Storage, asked: &mut BTreeSet<String>) -> Option<Beside> {
        let own = self.checkout.paths.get(&new.name).filter(|own| own.kind == PathKind::Missing)?;
        let StorageKind::Folder(_) = new.kind else { return None };
        asked.insert(own.absolute.clone());
        let (node, _) = self
            .facts
            .surveys
            .iter()
            .find(|(_, survey)| survey.paths.get(&own.absolute).is_some_and(|found| !found.is_empty))?;
        Some(Beside::Folder(format!("{} on {}", own.absolute, self.node_names([node]))))
    }

    /// A volume that is in no record of this stack, but whose name fits a new folder.
    fn similar_volume(&self, new: &Storage, all: &[Storage]) -> Option<Beside> {
        let StorageKind::Folder(own) = &new.kind else { return None };
        let inside = format!("{}-", folder_words(own, self.stack)?);
        let same = format!("_{}", slug(&new.name));
        if below(".", &new.name).is_none() && self.copies.keys().any(|name| name.ends_with(&same)) {
            return Some(Beside::OtherStack);
        }
        let is_inside = |name: &&String| {
            folder_words(name, self.stack).is_some_and(|words| new.name == "." || words.starts_with(&inside))
        };
        let is_unknown = |name: &&String| !all.iter().chain(&self.known.entries).any(|known| known.is_in(name));
        self.copies.keys().filter(is_inside).find(is_unknown).cloned().map(Beside::Unrecorded)
    }
}

fn is_among(one: &Storage, all: &[Storage]) -> bool {
    all.iter().any(|other| overlap(one.key(), other.key()))
}
