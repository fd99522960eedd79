//! What relative paths become. Nested paths are one *tree*, whose place is decided once.

use std::collections::{BTreeMap, BTreeSet};

use skep_proto::labels::STACK_LABEL;
use skep_proto::model::container::{Mount, MountKind, VolumeOptions};
use skep_proto::model::sent_files::CONTENT;
use skep_proto::model::service_storage::{RelativeMount, is_spread};
use skep_proto::model::stack::storage::{Origin, Storage, StorageKind};
use skep_proto::model::stack::wanted::checkout::{ClientPath, PathKind};
use skep_proto::model::{Availability, ServiceSpec};

use super::{Project, below, overlap, slug};
use crate::apply::NodePath;

#[derive(Debug, Clone, PartialEq, Eq)]
pub(super) enum Place {
    /// This path of a node.
    Folder(String),
    /// A volume, and the path of a node whose content it takes over, if any.
    Volume { name: String, import: String },
}

/// By the path of their roots.
pub(super) type Trees = BTreeMap<String, Place>;

/// The mounts of one path.
#[derive(Default)]
pub(super) struct Use {
    pub(super) users: BTreeSet<usize>,
    is_written: bool,
}

impl Project<'_> {
    /// With `is_one_project`, a path means the same folder in all of the stack's files.
    pub(super) fn place_relative_paths(&mut self, is_one_project: bool) {
        let mut trees = self.recorded_trees();
        self.leave_absolute_paths(&trees);
        let mut uses: BTreeMap<String, Use> = BTreeMap::new();
        for (position, member) in self.members.iter().enumerate() {
            for mount in member.spec.mounts() {
                let Some(path) = member.relative.get(&mount.target) else { continue };
                let one = uses.entry(path.clone()).or_default();
                one.users.insert(position);
                one.is_written |= !mount.read_only;
            }
        }
        self.add_earlier_folders(&uses, &mut trees);
        self.follow_moved_folders(&mut trees);
        self.add_left_volumes(&uses, &mut trees);
        let all = trees.clone();
        trees.retain(|root, _| is_apart(&all, root));
        self.folders = folders(&trees);
        // An import copies the node's files, so it does not deliver the client's edits either.
        let own = trees.clone();
        self.import(&uses, &mut trees);
        self.note_unsent(&uses, &trees);
        if !is_one_project {
            self.find_paths_of_other_projects(&uses);
        }
        (0..self.members.len()).for_each(|member| self.check_missing_paths(member, &trees));
        // In sorted order, a path comes before the paths below it.
        for path in uses.keys() {
            if find(&trees, path).is_none() {
                let place = self.new_tree(path, &uses, &trees);
                if matches!(place, Some(Place::Volume { .. })) && below(".", path).is_none() {
                    self.result.notes.push(format!(
                        "{path} becomes storage of this stack alone; to share data between stacks, use an absolute \
                         path or an external volume"
                    ));
                }
                trees.extend(place.map(|place| (path.clone(), place)));
            }
        }
        self.folders = folders(&trees);
        self.list_node_paths(&uses, &trees.clone().into_iter().chain(own).collect());
        (0..self.members.len()).for_each(|member| self.rewrite(member, &trees));
    }

    pub(super) fn client_path(&self, path: &str) -> ClientPath {
        self.checkout.paths.get(path).cloned().unwrap_or_default()
    }

    /// Whether the node's folder `source` differs from the folder that the client sees.
    fn is_elsewhere(&self, source: &str, found: &ClientPath) -> bool {
        self.checkout.node.is_none() || source != found.absolute
    }

    fn volume_name(&self, path: &str) -> String {
        format!("{}_{}", self.stack, slug(path))
    }

    fn recorded_trees(&self) -> Trees {
        let tree = |storage: Storage| {
            let place = match (storage.kind, storage.origin) {
                (StorageKind::NodePath { path, .. }, _) => Place::Folder(path),
                (StorageKind::Folder(name), Origin::Import(import)) => Place::Volume { name, import },
                (StorageKind::Folder(name), _) => Place::Volume { name, import: String::new() },
                (StorageKind::Volume(_) | StorageKind::Copy | StorageKind::Anonymous(_), _) => return None,
            };
            Some((storage.name, place))
        };
        // An import is finished once no service asks for it. The record of a deleted volume is ignored.
        let left =
            self.known.entries.iter().filter(|left| left.volume().is_none_or(|name| self.copies.contains_key(name)));
        let left = left.map(|left| Storage { origin: Origin::Containers, ..left.clone() });
        let mounted = self.existing.iter().flat_map(|service| Storage::of_service(&service.spec));
        left.chain(mounted).filter(Storage::is_relative).filter_map(tree).collect()
    }

    /// Stops treating two kinds of paths as relative: sockets and other special files, which cannot be sent, and paths
    /// that the file writes as absolute and that a node has.
    fn leave_absolute_paths(&mut self, trees: &Trees) {
        let checkout = self.checkout;
        for (path, found) in checkout.paths.iter().filter(|(path, _)| find(trees, path).is_none()) {
            let is_mounted = |spec: &ServiceSpec| spec.mounts().any(|mount| mount.host_path() == Some(&found.absolute));
            let is_on_node = checkout.node.is_some()
                || self.facts.surveys.values().any(|survey| survey.paths.contains_key(&found.absolute))
                || self.existing.iter().any(|service| is_mounted(&service.spec));
            if found.is_absolute {
                self.result.query.paths.insert(found.absolute.clone());
            }
            if found.kind == PathKind::Special || (found.is_absolute && is_on_node) {
                self.members.iter_mut().for_each(|member| member.relative.retain(|_, own| own != path));
            }
        }
    }

    /// Keeps bind mounts that have no record, such as those of `stack deploy`, as folders of their node. The exception
    /// is a read-only bind mount whose folder is empty on the node while the client has files for it.
    fn add_earlier_folders(&mut self, uses: &BTreeMap<String, Use>, trees: &mut Trees) {
        let mut asked = Vec::new();
        for member in &self.members {
            for (target, path) in &member.relative {
                let Some(present) = &member.present else { continue };
                let found = self.client_path(path);
                let Some(source) = member.present_mount(target).and_then(Mount::host_path) else { continue };
                let may_be = RelativeMount { path: path.clone(), ..RelativeMount::default() }.may_be(source);
                let is_recorded = member.record().is_some_and(|record| record.relative_at(target).is_some());
                if is_recorded || trees.contains_key(path) || !may_be {
                    continue;
                }
                let is_written = uses.iter().any(|(other, one)| one.is_written && overlap(path, other));
                let nodes = self.nodes_of(present);
                let lacks = |node| {
                    let survey = self.facts.surveys.get(node);
                    survey.is_some_and(|survey| survey.paths.get(source).is_none_or(|there| there.is_empty))
                };
                let is_unsent = !is_written && found.kind != PathKind::Missing && self.is_elsewhere(source, &found);
                asked.push(source.to_owned());
                if !(is_unsent && nodes.iter().all(lacks)) {
                    trees.insert(path.clone(), Place::Folder(source.to_owned()));
                }
            }
        }
        self.result.query.paths.extend(asked);
    }

    /// Updates the paths of folders whose project directory was moved on its node.
    fn follow_moved_folders(&mut self, trees: &mut Trees) {
        let Some((node, survey)) = self.checkout.node.and_then(|node| self.facts.surveys.get_key_value(&node)) else {
            return;
        };
        self.folders = folders(trees);
        for (path, place) in trees.iter_mut() {
            let Place::Folder(source) = &*place else { continue };
            let found = self.client_path(path);
            let is_gone = self.recorded_nodes(source, None) == [*node].into() && !survey.paths.contains_key(source);
            if is_gone && found.kind != PathKind::Missing && *source != found.absolute {
                self.result.notes.push(format!("{path} is {} from now on, because {source} is gone", found.absolute));
                *place = Place::Folder(found.absolute);
            }
        }
    }

    /// Finds volumes by their names, because services that were removed under 0.4.0 have left no record.
    fn add_left_volumes(&self, uses: &BTreeMap<String, Use>, trees: &mut Trees) {
        for path in uses.keys() {
            let ends = path.match_indices('/').map(|(at, _)| at).chain([path.len()]);
            for root in ends.map(|end| &path[..end]).filter(|root| below(root, path).is_some()) {
                let name = self.volume_name(root);
                if self.copies.contains_key(&name) && !trees.contains_key(root) {
                    trees.insert(root.to_owned(), Place::Volume { name, import: String::new() });
                }
            }
        }
    }

    fn import(&mut self, uses: &BTreeMap<String, Use>, trees: &mut Trees) {
        let checkout = self.checkout;
        for (path, one) in uses.iter().filter(|(path, _)| checkout.imports.contains(*path)) {
            let user = one.users.first().copied().unwrap_or_default();
            let (root, source) = match find(trees, path) {
                Some((root, Place::Folder(source))) => (root.to_owned(), source.clone()),
                Some((_, Place::Volume { .. })) => continue,
                None if checkout.import_sources.contains_key(path) => continue,
                None => {
                    self.refuse(
                        user,
                        format!(
                            "--import {path}: this path is no folder of a node yet: name the folder \
                     to import, as in --import {path}=NODE:/FOLDER"
                        ),
                    );
                    continue;
                }
            };
            let name = self.volume_name(&root);
            if self.recorded_nodes(&source, None).len() > 1 {
                self.refuse(user, format!("--import {path}: its services use {source} on several nodes"));
            } else if self.copies.contains_key(&name) {
                self.refuse(user, format!("--import {path}: the volume {name} exists already: remove it first"));
            }
            self.result.notes.push(format!(
                "{root}: the volume {name} takes over a copy of {source}, and the original \
             stays; a later `--send-files {root}` sends your changes to the volume"
            ));
            trees.insert(root, Place::Volume { name, import: source });
        }
    }

    fn note_unsent(&mut self, uses: &BTreeMap<String, Use>, trees: &Trees) {
        for path in uses.keys() {
            let found = self.client_path(path);
            let Some((root, Place::Folder(source))) = find(trees, path) else {
                continue;
            };
            let source = format!("{source}{}", below(root, path).unwrap_or_default());
            if found.kind != PathKind::Missing && self.is_elsewhere(&source, &found) {
                let nodes = self.node_names(&self.recorded_nodes(&source, None));
                self.result.notes.push(format!(
                    "{path} is {source} on {nodes} since the first apply, and the files here are not sent; \
                     `skep apply --import {path}` makes it storage of the stack"
                ));
            }
        }
    }

    fn list_node_paths(&mut self, uses: &BTreeMap<String, Use>, trees: &Trees) {
        for (path, one) in uses {
            let found = self.client_path(path);
            let (Some((root, Place::Folder(source))), Some(digests)) = (find(trees, path), found.digests.clone())
            else {
                continue;
            };
            let source = format!("{source}{}", below(root, path).unwrap_or_default());
            let nodes = if self.is_elsewhere(&source, &found) { self.recorded_nodes(&source, None) } else { [].into() };
            let service = self.members[one.users.first().copied().unwrap_or_default()].spec.annotations.name.clone();
            self.result.node_paths.push(NodePath { path: path.clone(), digests, service, source, nodes });
        }
    }

    /// Chooses the place of a new tree. Returns `None` for read-only files, which are copied to each node.
    fn new_tree(&self, path: &str, uses: &BTreeMap<String, Use>, trees: &Trees) -> Option<Place> {
        let found = self.client_path(path);
        let is_written = uses.iter().any(|(other, one)| one.is_written && overlap(path, other))
            || trees.keys().any(|root| below(path, root).is_some());
        let nested = uses.iter().filter(|(other, _)| below(path, other).is_some()).flat_map(|(_, one)| &one.users);
        let users: BTreeSet<usize> = nested.copied().collect();
        let is_here = self.checkout.node.and_then(|node| self.state.node(node)).is_some_and(|node| {
            node.spec.availability == Availability::Active
                && self.suits(&users, node.id)
                && (self.nodes.len() == 1 || users.iter().all(|user| !is_spread(&self.members[*user].spec)))
        });
        // The path stays a bind mount, so that files which the host creates there later appear in the container.
        if is_here && (is_written || found.is_large || found.kind == PathKind::Missing) {
            return Some(Place::Folder(found.absolute));
        }
        is_written.then(|| Place::Volume { name: self.volume_name(path), import: String::new() })
    }

    fn rewrite(&mut self, position: usize, trees: &Trees) {
        let stack = self.stack;
        let member = &mut self.members[position];
        let mut mounts = std::mem::take(member.mounts_mut());
        let targets: BTreeSet<String> = mounts.iter().map(|mount| mount.target.trim_end_matches('/').into()).collect();
        let mut further = Vec::new();
        for mount in &mut mounts {
            let Some(path) = member.relative.get(&mount.target) else { continue };
            // A tree that was placed before the tree that contains it stays where it is, and gets a nested mount.
            let inner =
                trees.keys().filter_map(|root| Some((root, below(path, root).filter(|rest| !rest.is_empty())?)));
            for (root, rest) in inner.filter(|(root, _)| is_apart(trees, root)) {
                let mut nested =
                    Mount { target: format!("{}{rest}", mount.target.trim_end_matches('/')), ..mount.clone() };
                if !targets.contains(&nested.target) {
                    member.storage.relative.push(place(&mut nested, root, trees, stack));
                    further.push(nested);
                }
            }
            member.storage.relative.push(place(mount, path, trees, stack));
            // Only some checkouts show whether the path is a file, which a node must not create. The others keep the
            // present setting.
            let source = mount.source.clone();
            let is_same = |present: &&Mount| present.kind == MountKind::Bind && present.source == source;
            if let (Some(before), Some(bind)) = (member.present_mount(&mount.target).filter(is_same), &mut mount.bind)
                && (self.checkout.node.is_none()
                    || self.checkout.paths.get(path).is_none_or(|own| own.absolute != before.source))
            {
                bind.create_mountpoint = before.bind.as_ref().is_some_and(|before| before.create_mountpoint);
            }
        }
        member.storage.relative.sort();
        mounts.extend(further);
        *member.mounts_mut() = mounts;
    }
}

fn folders(trees: &Trees) -> BTreeSet<String> {
    let folder = |place: &Place| match place {
        Place::Folder(folder) => Some(folder.clone()),
        Place::Volume { .. } => None,
    };
    trees.values().filter_map(folder).collect()
}

/// The innermost tree that contains the path, with its root.
pub(super) fn find<'t>(trees: &'t Trees, path: &str) -> Option<(&'t str, &'t Place)> {
    let containing = trees.iter().filter(|(root, _)| below(root, path).is_some());
    containing.max_by_key(|(root, _)| root.len()).map(|(root, place)| (root.as_str(), place))
}

/// Whether a tree is stored separately from the tree that contains its path.
fn is_apart(trees: &Trees, root: &str) -> bool {
    match (root.rsplit_once('/').and_then(|(parent, _)| find(trees, parent)), &trees[root]) {
        (Some((outer, Place::Folder(around))), Place::Folder(own)) => below(around, own) != below(outer, root),
        _ => true,
    }
}

/// Points a mount to the place of its path.
fn place(mount: &mut Mount, path: &str, trees: &Trees, stack: &str) -> RelativeMount {
    let mut record = RelativeMount { target: mount.target.clone(), path: path.to_owned(), import: String::new() };
    let (source, options) = match find(trees, path).map(|(root, place)| (below(root, path).unwrap_or_default(), place))
    {
        Some((rest, Place::Folder(folder))) => {
            let source = format!("{folder}{rest}");
            if mount.host_path() != Some(&source) {
                mount.kind = MountKind::Bind;
                mount.source = source;
                mount.volume = None;
            }
            return record;
        }
        Some((rest, Place::Volume { name, import })) => {
            record.import.clone_from(import);
            let subpath = format!("{CONTENT}{rest}");
            let labels = [(STACK_LABEL.to_owned(), stack.to_owned())].into();
            (name.clone(), VolumeOptions { subpath, labels, ..VolumeOptions::default() })
        }
        None => (String::new(), VolumeOptions::default()),
    };
    mount.kind = MountKind::Volume;
    mount.source = source;
    mount.bind = None;
    // A bind mount hides the image's files at its target, so the volume that replaces it must not copy them.
    mount.volume = Some(VolumeOptions { no_copy: true, ..options });
    record
}
