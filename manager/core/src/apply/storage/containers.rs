//! Handles plain containers. The stack takes over the containers that Compose started for the project, and the location
//! of their data. Other containers that write to the stack's storage are reported.

use std::collections::BTreeSet;

use skep_proto::model::container::Mount;
use skep_proto::model::mount_source::MountSource;
use skep_proto::model::service_storage::{RelativeMount, is_spread};
use skep_proto::model::stack::plan::{How, Prune};
use skep_proto::model::stack::storage::{MountPoint, Origin, SLOT, Storage, StorageKind, successor_volume};
use skep_proto::model::survey::FoundContainer;
use skep_proto::model::{NodeId, ServiceMode, TaskState};
use skep_proto::reference::Reference;

use super::{Member, Project, below, overlap};
use crate::apply::Beside;

impl<'a> Project<'a> {
    fn containers(&self) -> impl Iterator<Item = (NodeId, &'a FoundContainer)> + use<'a> {
        self.facts.surveys.iter().flat_map(|(node, survey)| survey.containers.iter().map(move |found| (*node, found)))
    }

    fn successor(&self, container: &FoundContainer) -> Option<usize> {
        let name = format!("{}_{}", self.stack, container.service.as_ref()?);
        self.members.binary_search_by(|member| member.name().cmp(&name)).ok()
    }

    /// Records the storage of Compose's containers as the stack's, so that the data stays on its node wherever the
    /// client runs.
    pub(super) fn adopt_storage(&mut self) {
        for (node, container) in self.containers() {
            self.adopt_folders(node, container);
            self.follow_copied_volumes(node, container);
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

    /// The named volume into which the node will copy the container's anonymous volume at `target`.
    fn copy_of(&self, node: NodeId, container: &FoundContainer, target: &str) -> Option<String> {
        let MountSource::Volume(volume, _) = container.written.get(target)? else { return None };
        let name = successor_volume(self.stack, container.service.as_ref()?, (target, volume))?;
        let spec = &self.members[self.successor(container)?].spec;
        let is_copied = spec.mode == (ServiceMode::Replicated { replicas: 1 })
            && spec.mounts().any(|mount| mount.source.replace(SLOT, "1") == name)
            && spec.task.placement.allows(&*self.state.node(node)?)
            && !self.copies.contains_key(&name)
            && self.containers().filter(|(_, other)| other.service == container.service).count() == 1;
        is_copied.then_some(name)
    }

    fn follow_copied_volumes(&mut self, node: NodeId, container: &FoundContainer) {
        for target in container.written.keys() {
            if let Some((name, member)) = self.copy_of(node, container, target).zip(self.successor(container)) {
                self.members[member].restrict(&[node].into());
                self.result.notes.push(format!(
                    "the volume {name} starts as a copy of {target} of the container {}",
                    container.name
                ));
            }
        }
    }

    /// Matches the container's folders by their paths in the project, because services and mount targets may have been
    /// renamed.
    fn adopt_folders(&mut self, node: NodeId, container: &FoundContainer) {
        if container.service.is_none() || container.directory.is_empty() {
            return;
        }
        for source in container.written.values() {
            let MountSource::Path(path) = source else { continue };
            let Some(name) = below(&container.directory, path).map(|rest| format!(".{rest}")) else { continue };
            let mut mounts = BTreeSet::new();
            for member in self.members.iter().filter(|member| member.present.is_none()) {
                let has_it = |mount: &&Mount| member.relative.get(&mount.target).is_some_and(|own| overlap(own, &name));
                mounts.extend(member.spec.mounts().filter(has_it).map(|mount| MountPoint::of(&member.spec, mount)));
            }
            if !mounts.is_empty() && self.known.entries.iter().all(|known| known.name != name) {
                let kind = StorageKind::NodePath { path: path.clone(), node: Some(node) };
                self.known.entries.push(Storage { name, kind, origin: Origin::External, mounts, is_replaced: false });
            }
        }
    }

    /// Decides which of Compose's containers the apply stops. The members must already have their final specs.
    pub(super) fn take_over_containers(&mut self, How { force, prune }: How, inactive: &BTreeSet<String>) {
        let prunes = prune == Prune::Labelled;
        // An apply that starts no new writer need not wait for every node.
        if !prunes && !self.members.iter().any(|member| self.is_starting(member)) {
            return;
        }
        let ports: BTreeSet<_> =
            self.members.iter().flat_map(|member| member.spec.ports()).filter_map(|port| port.published).collect();
        let written: BTreeSet<_> = self.members.iter().flat_map(|member| member.spec.task.written()).collect();
        for (node, container) in self.containers() {
            let successor = self.successor(container);
            let alike = self.members.iter().position(|member| is_alike(member, container));
            if let (Some(member), Some(_)) = (successor.or(alike), &container.service) {
                self.check_volumes_of(node, container, member);
            }
            if !container.is_active {
                continue;
            }
            let who = format!("the container {} on {}", container.name, self.node_names([&node]));
            let shared = container.written.values().find(|source| written.iter().any(|own| own.overlaps(source)));
            let is_in_the_way = shared.is_some() || container.published.keys().any(|port| ports.contains(port));
            match (&container.service, shared, alike) {
                (Some(_), ..) if self.checkout.is_for_run => self.refuse(successor.unwrap_or_default(), format!(
                    "{who} is Compose's: use `docker compose run`, or move the project in with `skep apply` first"
                )),
                (Some(key), ..) if successor.is_some() || is_in_the_way || (prunes && !inactive.contains(&format!("{}_{key}", self.stack))) => {
                    self.result.notes.push(format!("{who} is Compose's, and the apply stops it: remove it once the stack runs"));
                    self.result.takeover.0.entry(node).or_default().push(container.clone());
                    self.check_place(node, container);
                }
                (Some(key), ..) if !force && inactive.contains(&format!("{}_{key}", self.stack)) && self.members.iter().any(|member| member.present.is_none()) => self.refuse(0, format!(
                    "{who} is Compose's and is not selected, so the selected services could not reach it: apply all \
                     services; --force moves only the selected ones"
                )),
                (Some(_), ..) => self.result.warnings.push(format!("{who} is Compose's and keeps running, but cannot \
                 reach the stack's services by their names; --prune stops the containers whose services are not in \
                 the files")),
                (None, Some(source), Some(member)) => self.add_second_writer(member, &container.name, format!(
                    "{who} runs the same image on {source}, and both would write to it: stop it, or give its project's \
                     name with --stack"
                )),
                (None, Some(source), _) => self.result.warnings.push(format!("{who} writes to {source} too, and keeps running")),
                (None, None, _) => {}
            }
        }
        self.result.query.project = self.stack.to_owned();
        self.result.query.written = written;
    }

    /// Refuses a service that would take the container's volume to another node. A volume cannot move while a container
    /// mounts it, so the service would wait while the site is down.
    fn check_place(&mut self, node: NodeId, container: &FoundContainer) {
        for source in container.written.values().filter(|source| matches!(source, MountSource::Volume(..))) {
            let leaves = |member: &Member| {
                member.spec.task.writes_to(source) && member.storage.home.is_some_and(|home| home != node)
            };
            if let Some(member) = self.members.iter().position(leaves) {
                let name = &container.name;
                let node = self.node_names([&node]);
                self.refuse(
                    member,
                    format!(
                        "{source} cannot leave {node} while the container {name} has it: apply \
                 with its services on that node first, and move them afterwards"
                    ),
                );
            }
        }
    }

    /// Whether the service is new, gets other storage, or has a task that may be waiting for a container to stop.
    fn is_starting(&self, member: &Member) -> bool {
        member.present.as_ref().is_none_or(|present| {
            member.spec.task.written().any(|source| !present.spec.task.writes_to(&source))
                || self.state.tasks_of(present.id).iter().any(|task| task.status.state < TaskState::Running)
        })
    }

    /// Reports data that would stay behind in the container's volumes. Compose passes an anonymous volume to the next
    /// container, but a service gets its own volume, which is at best a copy.
    fn check_volumes_of(&mut self, node: NodeId, container: &FoundContainer, position: usize) {
        for (target, source) in &container.written {
            let member = &self.members[position];
            let (MountSource::Volume(volume, _), None) = (source, &member.present) else { continue };
            let mount = member.spec.mounts().find(|mount| mount.target == *target);
            let Some(new) = mount.and_then(|mount| Storage::of_mount(&member.spec, mount)) else { continue };
            let is_mounted = member.spec.mounts().any(|mount| mount.source == *volume);
            if is_mounted || self.copy_of(node, container, target).is_some() {
                continue;
            }
            let exists = self.copies.keys().any(|name| new.is_in(name));
            if exists && container.is_running && matches!(new.kind, StorageKind::Anonymous(_)) {
                let container = container.name.clone();
                let stack = self.stack.to_owned();
                self.starts_empty(position, &new.name, Beside::Container { container, stack });
            } else if !exists {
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

/// Whether a new service has the container's image, and storage at one of its targets.
fn is_alike(member: &Member, container: &FoundContainer) -> bool {
    let Ok(image) = container.image.parse::<Reference>() else { return false };
    let mut points =
        member.spec.mounts().filter(|mount| !mount.read_only).map(|mount| MountPoint::of(&member.spec, mount));
    member.present.is_none()
        && points.any(|at| at.image == image.familiar_name() && container.written.contains_key(&at.target))
}
