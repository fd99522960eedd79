//! Plain containers. Those that Compose has started for the project are taken over, with the place of their data.
//! Others that write to the stack's storage are named.

use std::collections::BTreeSet;

use skep_proto::model::container::Mount;
use skep_proto::model::mount_source::MountSource;
use skep_proto::model::service_storage::{RelativeMount, is_spread};
use skep_proto::model::stack::storage::{MountPoint, Origin, Storage, StorageKind};
use skep_proto::model::survey::FoundContainer;
use skep_proto::model::{NodeId, TaskState};

use super::empty_start::Beside;
use super::{Member, Project};

impl<'a> Project<'a> {
    fn containers(&self) -> impl Iterator<Item = (NodeId, &'a FoundContainer)> + use<'a> {
        self.facts.surveys.iter().flat_map(|(node, survey)| survey.containers.iter().map(move |found| (*node, found)))
    }

    fn successor(&self, container: &FoundContainer) -> Option<usize> {
        let name = format!("{}_{}", self.stack, container.service.as_ref()?);
        self.members.binary_search_by(|member| member.name().cmp(&name)).ok()
    }

    /// What those containers write to stays where it is, wherever the client is.
    pub(super) fn adopt_storage(&mut self) {
        for (node, container) in self.containers() {
            let successor = self.successor(container).map(|position| &mut self.members[position]);
            let Some(member) = successor.filter(|member| member.present.is_none()) else { continue };
            // Placement finds a volume by itself only once its node has reported it.
            let is_unreported = |mount: &Mount| {
                mount.local_volume().is_some_and(|name| !self.copies.contains_key(name))
                    && mount.written().is_some_and(|own| container.written.values().any(|its| own.overlaps(its)))
            };
            if !is_spread(&member.spec) && member.spec.mounts().any(is_unreported) {
                member.restrict(&[node].into());
            }
            for mount in member.spec.mounts() {
                let Some(MountSource::Path(path)) = container.written.get(&mount.target) else { continue };
                let may_be =
                    |name: &&String| RelativeMount { path: (*name).clone(), ..RelativeMount::default() }.may_be(path);
                let name = member.relative.get(&mount.target).filter(may_be).unwrap_or(path).clone();
                if self.known.entries.iter().all(|known| known.name != name) {
                    let kind = StorageKind::NodePath { path: path.clone(), node: Some(node) };
                    let mounts = [MountPoint::of(&member.spec, mount)].into();
                    self.known.entries.push(Storage {
                        name,
                        kind,
                        origin: Origin::External,
                        mounts,
                        is_replaced: false,
                    });
                }
            }
        }
    }

    /// The members have their final specs.
    pub(super) fn take_over_containers(&mut self) {
        // An apply that starts no new writer need not wait for every node.
        if !self.members.iter().any(|member| self.is_starting(member)) {
            return;
        }
        let written = BTreeSet::from_iter(self.members.iter().flat_map(|member| member.spec.task.written()));
        for (node, container) in self.containers() {
            let successor = self.successor(container);
            successor.into_iter().for_each(|member| self.check_volumes_of(container, member));
            if !container.is_active {
                continue;
            }
            let who = format!("the container {} on {}", container.name, self.node_names([&node]));
            let shared = container.written.values().find(|source| written.iter().any(|own| own.overlaps(source)));
            if successor.is_some() || (container.service.is_some() && shared.is_some()) {
                self.result.notes.push(format!("{who} is Compose's, and is stopped: remove it once the stack runs"));
                self.result.takeover.0.entry(node).or_default().push(container.clone());
            } else if let Some(source) = shared {
                self.result.warnings.push(format!("{who} writes to {source} too, and keeps running"));
            }
        }
        (self.result.query.project, self.result.query.written) = (self.stack.to_owned(), written);
    }

    /// Whether it is new, gets other storage, or has a task that may be waiting for a container.
    fn is_starting(&self, member: &Member) -> bool {
        member.present.as_ref().is_none_or(|present| {
            member.spec.task.written().any(|source| !present.spec.task.writes_to(&source))
                || self.state.tasks_of(present.id).iter().any(|task| task.status.state < TaskState::Running)
        })
    }

    /// Compose hands an anonymous volume to the next container. A service has its own.
    fn check_volumes_of(&mut self, container: &FoundContainer, position: usize) {
        for (target, source) in &container.written {
            let member = &self.members[position];
            let (MountSource::Volume(volume, _), None) = (source, &member.present) else { continue };
            let mount = member.spec.mounts().find(|mount| mount.target == *target);
            let Some(new) = mount.and_then(|mount| Storage::of_mount(&member.spec, mount)) else { continue };
            let is_mounted = member.spec.mounts().any(|mount| mount.source == *volume);
            if !is_mounted && !self.copies.keys().any(|name| new.is_in(name)) {
                let old = format!("a volume of the container {}", container.name);
                self.starts_empty(
                    position,
                    &new.name,
                    Beside::Renamed { target: target.clone(), old, place: source.to_string() },
                );
            }
        }
    }
}
