//! Turns a recovery point into that of a copy under another name. Pure.
//!
//! A copy takes nothing from the original: no route, port, schedule or name on a shared network, and it writes to no
//! storage but its own.

use std::collections::{BTreeMap, BTreeSet};

use skep_core::exposure::data::is_elsewhere;
use skep_manifest::stack::STACK_LABEL;
use skep_proto::labels::{
    AUTOSCALE_LABEL, CANARY_LABEL, CONTAINER_NAME_LABEL, REACHABLE_LABEL, ROUTE_LABEL, SCHEDULE_LABEL, SUSPENDED_LABEL,
};
use skep_proto::model::compose::PROJECT_LABEL;
use skep_proto::model::container::{Mount, MountKind, VolumeOptions};
use skep_proto::model::mount_source::is_system_path;
use skep_proto::model::service_storage::ServiceStorage;
use skep_proto::model::stack::Stack;
use skep_proto::model::stack::points::SINGLE_FILE;
use skep_proto::model::stack::policy::Policy;
use skep_proto::model::stack::storage::slug;
use skep_proto::model::stack::wanted::{Wanted, origin_key};
use skep_proto::model::task_network::{IPV4_OPTION, IPV6_OPTION, SHARED_NETWORK};
use skep_proto::model::{Labels, NetworkSpec, ServiceSpec, protection};
use skep_proto::path::clean_absolute;

use super::point::{Part, Point};

/// The labels that bring a service requests, from skep's gateway or from a proxy, or that need such requests.
const DROPPED: [&str; 7] =
    [ROUTE_LABEL, AUTOSCALE_LABEL, CANARY_LABEL, CONTAINER_NAME_LABEL, REACHABLE_LABEL, "traefik.", "caddy"];

struct Renamer<'a> {
    from: String,
    to: &'a str,
    original: &'a Point,
    notes: BTreeSet<String>,
}

/// Returns notes for the user.
pub fn rename(point: &mut Point, to: &str) -> Result<Vec<String>, String> {
    if !point.wanted.objects.is_empty() || point.wanted.services.is_empty() {
        return Err(
            "a stack of Kubernetes manifests cannot be copied, because its namespaces can exist only once: copy its \
             volumes with `skep volume restore --as`"
                .into(),
        );
    }
    let Point { parts, wanted, .. } = point;
    parts.retain(|part| wanted.services.values().any(|spec| part.is_mounted_by(spec)));
    let had_pods = !std::mem::take(&mut point.pods).is_empty();
    point.set_objects(None);
    let original = point.clone();
    let mut renamer = Renamer { from: original.wanted.name.clone(), to, original: &original, notes: BTreeSet::new() };
    let mut wanted = Wanted { name: to.to_owned(), files: original.wanted.files.clone(), ..Wanted::default() };
    for (name, spec) in &original.wanted.services {
        let new = renamer.name(name);
        wanted.origins.extend(
            original
                .wanted
                .origins
                .get(&origin_key("service", name))
                .map(|files| (origin_key("service", &new), files.clone())),
        );
        wanted
            .directives
            .life_cycles
            .extend(original.wanted.directives.life_cycles.get(name).map(|own| (new.clone(), *own)));
        wanted.services.insert(new, renamer.service(spec.clone())?);
    }
    for spec in original.wanted.networks.values().chain(original.external_networks.values()) {
        let mut spec = NetworkSpec { ipam: Vec::new(), ..spec.clone() };
        renamer.annotations(&mut spec.annotations.name, &mut spec.annotations.labels);
        wanted.networks.insert(spec.annotations.name.clone(), spec);
    }
    for (file, content) in wanted.files.iter_mut().zip(&mut point.contents).filter(|(file, _)| file.has_content) {
        file.name = renamer.name(&file.name);
        renamer.labels(&mut content.labels);
    }
    for part in &mut point.parts {
        let record = part.folder.as_ref().map_or_else(|| renamer.name(&part.record), |path| renamer.volume_for(path));
        *part = Part { record, folder: None, settings: Labels::new(), ..part.clone() };
    }
    point.credentials =
        original.credentials.iter().map(|(service, header)| (renamer.name(service), header.clone())).collect();
    point.completed = original.completed.iter().map(|service| renamer.name(service)).collect();
    point.stack = Stack { protection: Some(Policy::default()), has_foreign_images: true, ..Stack::new(to) };
    point.wanted = wanted;
    point.external_networks = BTreeMap::new();
    point.followed = None;
    let apart =
        original.external_networks.keys().map(|name| format!("the copy has a network of its own in place of {name}"));
    let pods = had_pods.then(|| "the copy lacks the pods and claims of kubectl".to_owned());
    Ok(renamer.notes.into_iter().chain(apart).chain(pods).collect())
}

/// Takes the way out from a copy. It has the original's passwords, and would send its mail or charge its customers.
pub fn close(copy: &mut Point) {
    for network in copy.wanted.networks.values_mut() {
        network.internal = true;
    }
    for network in copy.wanted.services.values_mut().flat_map(|spec| &mut spec.task.networks) {
        if network.target == "bridge" {
            "none".clone_into(&mut network.target);
        }
    }
}

impl Renamer<'_> {
    /// A name from outside the stack cannot meet one of its own.
    fn name(&self, name: &str) -> String {
        let own = name.strip_prefix(&self.from).and_then(|rest| rest.strip_prefix('_'));
        own.map_or_else(|| format!("{}_-{name}", self.to), |rest| format!("{}_{rest}", self.to))
    }

    fn volume_for(&self, path: &str) -> String {
        format!("{}_{}", self.to, slug(path))
    }

    fn labels(&self, labels: &mut Labels) {
        labels.retain(|key, _| !protection::is_label(key) && !DROPPED.iter().any(|start| key.starts_with(start)));
        for key in [STACK_LABEL, PROJECT_LABEL] {
            labels.entry(key.to_owned()).and_modify(|stack| self.to.clone_into(stack));
        }
    }

    fn annotations(&self, name: &mut String, labels: &mut Labels) {
        *name = self.name(name);
        labels.insert(STACK_LABEL.to_owned(), String::new());
        self.labels(labels);
    }

    fn service(&mut self, mut spec: ServiceSpec) -> Result<ServiceSpec, String> {
        let original = spec.annotations.name.clone();
        self.annotations(&mut spec.annotations.name, &mut spec.annotations.labels);
        let mut dependencies = spec.checked_dependencies().map_err(ToString::to_string)?.to_vec();
        dependencies.iter_mut().for_each(|one| one.service = self.name(&one.service));
        spec.set_dependencies(&dependencies);
        let labels = &mut spec.annotations.labels;
        if labels.contains_key(SCHEDULE_LABEL) {
            labels.insert(SUSPENDED_LABEL.to_owned(), "true".to_owned());
        }
        spec.endpoint.iter_mut().for_each(|endpoint| endpoint.ports.clear());
        for network in &mut spec.task.networks {
            network.driver_options.retain(|key, _| ![IPV4_OPTION, IPV6_OPTION].contains(&&**key));
            network.target = match (network.target.strip_prefix(SHARED_NETWORK), &*network.target) {
                (Some(service), _) => format!("{SHARED_NETWORK}{}", self.name(service)),
                (None, "host") => {
                    return Err(format!(
                        "{original} uses the host's network, where a copy would take its ports: copy its volumes with `skep volume restore --as`"
                    ));
                }
                (None, "bridge" | "none") => continue,
                (None, name) => {
                    network.aliases.push(original.clone());
                    self.name(name)
                }
            };
        }
        let is_own = |kind, name: &str| {
            self.original.wanted.files.iter().any(|file| file.has_content && file.kind == kind && file.name == name)
        };
        spec.rename_files(|kind, name| is_own(kind, name).then(|| self.name(name)));
        let mut storage = spec.storage.take().unwrap_or_default();
        storage.volumes.iter_mut().chain(&mut storage.beside).for_each(|name| *name = self.name(name));
        storage.relative.iter_mut().for_each(|relative| relative.import.clear());
        for container in &mut spec.task.containers {
            self.labels(&mut container.labels);
            container.mounts.iter_mut().for_each(|mount| self.mount(mount, &mut storage));
        }
        storage.volumes = storage.volumes.into_iter().collect::<BTreeSet<_>>().into_iter().collect::<Vec<_>>();
        spec.storage = (*storage != ServiceStorage::default()).then_some(storage);
        Ok(spec)
    }

    fn mount(&mut self, mount: &mut Mount, storage: &mut ServiceStorage) {
        let (source, subpath) = match mount.host_path().map(clean_absolute) {
            Some(path) => match self.saved_path(&path) {
                Some(found) => found,
                None if mount.read_only || is_system_path(&path, false) => return,
                None => (self.start_empty(&path), String::new()),
            },
            None if is_elsewhere(mount) => (self.start_empty(&mount.source), String::new()),
            None => {
                if mount.kind == MountKind::Volume && !mount.source.is_empty() {
                    mount.source = self.name(&mount.source);
                    let options = mount.volume.get_or_insert_default();
                    options.labels.insert(STACK_LABEL.to_owned(), String::new());
                    options.files.iter_mut().for_each(|files| files.import.clear());
                    self.labels(&mut options.labels);
                }
                return;
            }
        };
        storage.relative.retain(|relative| relative.target != mount.target);
        storage.volumes.push(source.clone());
        let labels = [(STACK_LABEL.to_owned(), self.to.to_owned())].into();
        mount.kind = MountKind::Volume;
        mount.source = source;
        mount.bind = None;
        mount.volume = Some(VolumeOptions { no_copy: true, subpath, labels, ..VolumeOptions::default() });
    }

    /// The volume that gets the backup of a path, and the path in it.
    fn saved_path(&self, path: &str) -> Option<(String, String)> {
        self.original.parts.iter().find_map(|part| {
            let root = part.folder.as_ref()?;
            let rest = skep_proto::path::below(root, path)?.trim_start_matches('/');
            Some((self.volume_for(root), if part.is_file { SINGLE_FILE } else { rest }.to_owned()))
        })
    }

    fn start_empty(&mut self, source: &str) -> String {
        self.notes.insert(format!("the copy has an empty volume in place of {source}"));
        self.volume_for(source)
    }
}
