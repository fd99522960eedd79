//! What a recovery point holds beside its parts. The format is stored in targets, so fields may only be added.

use std::collections::{BTreeMap, BTreeSet};

use serde::{Deserialize, Serialize};
use skep_core::apply::{Base64, FileContent};
use skep_core::exposure::data::{Copies, Place};
use skep_core::namespace_objects::SavedObjects;
use skep_core::release::with_network_names;
use skep_core::view::View;
use skep_core::volumes::parts::PointRun;
use skep_docker_json::as_json;
use skep_proto::labels::FILE_LABEL;
use skep_proto::model::container::Mount;
use skep_proto::model::credentials::Credentials;
use skep_proto::model::follow::Follow;
use skep_proto::model::stack::Stack;
use skep_proto::model::stack::plan::{How, Prune};
use skep_proto::model::stack::policy::Policy;
use skep_proto::model::stack::storage::Storage;
use skep_proto::model::stack::wanted::{FileWanted, Wanted, version_of};
use skep_proto::model::{FileKind, Labels, NetworkSpec, SecretSpec, ServiceSpec};

use super::{failed, services};
use crate::{Request, StackError};

const FORMAT: u32 = 1;
/// The format of a point that has [`Point::objects`].
const FORMAT_WITH_OBJECTS: u32 = 2;

/// It has secrets, and so no `Debug`.
#[derive(Clone, Default, Serialize, Deserialize)]
pub struct Point {
    format: u32,
    pub revision: u64,
    /// The services as they ran, with their networks and the names of their secrets and configs.
    #[serde(with = "skep_docker_json::stack::WantedForm")]
    pub wanted: Wanted,
    /// The one-offs that do not run again.
    pub completed: BTreeSet<String>,
    /// Of [`Wanted::files`], also of the external ones.
    pub contents: Vec<FileContent>,
    #[serde(with = "as_json")]
    pub external_networks: BTreeMap<String, NetworkSpec>,
    /// As [`Request::credentials`].
    pub credentials: BTreeMap<String, String>,
    /// With the policy that was in force.
    pub stack: Stack,
    /// The repository that it followed.
    pub followed: Option<String>,
    /// The host names of the nodes that its specs and parts name, by id.
    pub nodes: BTreeMap<String, String>,
    pub parts: Vec<Part>,
    /// Storage that is in no part.
    pub omitted: Vec<String>,
    /// The backup with the blobs of the images that no registry has.
    pub blobs: Option<String>,
    /// The digests of their manifests, by reference.
    pub images: BTreeMap<String, String>,
    /// What kubectl and Helm have stored in the namespace of the stack's name.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub objects: Option<SavedObjects>,
    /// The services that were made from those objects. They are not restored, but say where their pods can run.
    #[serde(default, with = "as_json")]
    pub pods: BTreeMap<String, ServiceSpec>,
}

#[derive(Debug, Clone, PartialEq, Eq, Default, Serialize, Deserialize)]
pub struct Part {
    /// As the file has it.
    pub name: String,
    /// The name of its record, and that of its repository. They differ in a copy of the stack.
    pub record: String,
    pub repository: String,
    /// The path of its node; `None` for a volume.
    pub folder: Option<String>,
    pub is_file: bool,
    /// Host name.
    pub node: String,
    pub backup: String,
    /// From `skep volume set`.
    pub settings: Labels,
}

impl Point {
    /// Without parts, images and objects. `secret` returns one with its content.
    pub fn of(state: &View, stack: &str, secret: impl Fn(&str) -> Option<SecretSpec>) -> Result<Self, StackError> {
        let history = crate::revisions::history(state, stack)?;
        let last = history.in_force().or(history.last()).cloned().unwrap_or_default();
        let mut wanted = Wanted { name: stack.to_owned(), ..last.wanted };
        let mut point = Self { format: FORMAT, revision: last.number, ..Self::default() };
        let own = Request { wanted: Wanted { name: stack.to_owned(), ..Wanted::default() }, ..Request::default() };
        let declared = std::mem::take(&mut wanted.services);
        for service in services(state, stack) {
            if service.spec.is_of_kubectl() {
                point.pods.insert(service.spec.annotations.name.clone(), with_network_names(&service.spec, state));
                continue;
            }
            let name = &service.spec.annotations.name;
            let mut credentials = Credentials::default();
            for image in service.spec.task.images() {
                crate::credentials::for_image(&own, name, image, state)
                    .iter()
                    .for_each(|auth| credentials.insert(image, auth));
            }
            if !credentials.is_empty() {
                point.credentials.insert(name.clone(), credentials.header());
            }
            let nodes = service
                .spec
                .storage
                .iter()
                .flat_map(|storage| storage.nodes.iter().chain(&storage.home))
                .filter_map(|node| state.node(*node));
            point.nodes.extend(nodes.map(|node| (node.id.to_string(), node.description.hostname.clone())));
            let mut spec = with_network_names(&service.spec, state);
            // The apply finds those of the image again. In its revision they would count as the file's.
            if let Some(declared) = declared.get(name) {
                spec.task.placement.platforms.clone_from(&declared.task.placement.platforms);
            }
            wanted.services.insert(name.clone(), spec);
        }
        let attached: BTreeSet<_> =
            wanted.services.values().flat_map(|spec| &spec.task.networks).map(|network| &network.target).collect();
        for network in state.networks().iter().filter(|network| {
            attached.contains(&network.spec.annotations.name)
                && !["host", "bridge", "none"].contains(&&*network.spec.annotations.name)
        }) {
            let all =
                if network.spec.annotations.is_of(stack) { &mut wanted.networks } else { &mut point.external_networks };
            all.entry(network.spec.annotations.name.clone()).or_insert_with(|| network.spec.clone());
        }
        wanted.external_networks = point.external_networks.keys().cloned().collect();
        point.completed = skep_core::apply::one_offs::completed_of(&wanted, state);
        point.add_files(wanted, state, secret);
        point.stack = Stack { protection: state.policy(stack)?, ..state.stack(stack)? };
        point.followed = state
            .document(&Follow::path(stack))
            .map(|stored| stored.read::<Follow>())
            .transpose()?
            .map(|follow| follow.source.url);
        Ok(point)
    }

    /// Adds the parts, still without their backups. Returns the run that saves them.
    pub fn add_parts(&mut self, state: &View, policy: &Policy, target: &str) -> PointRun {
        let stack = self.wanted.name.clone();
        let mut run = PointRun { stack, target: target.to_owned(), ..PointRun::default() };
        for data in Copies::of(state).data(&run.stack, self.specs()) {
            let (record, node, folder) = match (data.place, policy.exclude.contains(&data.name)) {
                (Place::Volume { name, node }, false) => {
                    run.volumes.push(name.clone());
                    (name, node, None)
                }
                (Place::Folder { name, path, node }, false) => {
                    run.folders.push((path.clone(), node));
                    (name, node, Some(path))
                }
                (Place::PerNode | Place::Elsewhere | Place::Unnamed, _) | (_, true) => {
                    self.omitted.push(data.name);
                    continue;
                }
            };
            if policy.live.contains(&data.name) {
                run.live.push(record.clone());
            }
            let node = state.node(node).map(|node| node.description.hostname.clone()).unwrap_or_default();
            self.parts.push(Part {
                name: data.name,
                repository: record.clone(),
                record,
                folder,
                node,
                ..Part::default()
            });
        }
        self.omitted.dedup();
        run
    }

    pub fn set_objects(&mut self, objects: Option<SavedObjects>) {
        self.format = if objects.is_some() { FORMAT_WITH_OBJECTS } else { FORMAT };
        self.objects = objects;
    }

    /// Of its services and of its pods.
    pub fn specs(&self) -> impl Iterator<Item = &ServiceSpec> + Clone {
        self.wanted.services.values().chain(self.pods.values())
    }

    /// Names lose their versions, as in a file: the restore finds or creates the version with that content.
    fn add_files(&mut self, wanted: Wanted, state: &View, secret: impl Fn(&str) -> Option<SecretSpec>) {
        let configs = state.configs();
        let mut names = BTreeMap::new();
        let mut files = Vec::<FileWanted>::new();
        for (kind, name) in wanted.references().collect::<BTreeSet<_>>() {
            let found = match kind {
                FileKind::Secret => secret(&name).map(|spec| (spec.annotations, spec.templating, spec.data.0)),
                FileKind::Config => configs.iter().find(|config| config.spec.annotations.name == name).map(|config| {
                    (config.spec.annotations.clone(), config.spec.templating.clone(), config.spec.data.clone())
                }),
            };
            // A route may name a secret that does not exist.
            let Some((annotations, templating, data)) = found else { continue };
            let has_content = annotations.is_of(&wanted.name);
            let declared = wanted.files.iter().find(|file| {
                has_content
                    && file.has_content
                    && file.kind == kind
                    && version_of(&name, &file.name).is_some()
                    && !files.contains(file)
            });
            let key = annotations.labels.get(FILE_LABEL).unwrap_or(&name).clone();
            let file = declared.cloned().unwrap_or_else(|| FileWanted {
                kind,
                key,
                name: name.clone(),
                is_named: true,
                has_content,
            });
            names.insert((kind, name), file.name.clone());
            files.push(file);
            let template_driver = templating.map(|driver| driver.name).filter(|name| !name.is_empty());
            self.contents.push(FileContent {
                labels: annotations.labels,
                template_driver,
                data: Base64(data.to_vec()),
            });
        }
        self.wanted = Wanted { files, ..wanted.resolved(&names) };
    }

    pub fn encode(&self) -> Vec<u8> {
        serde_json::to_vec(self).expect("all its keys are text")
    }

    pub fn decode(bytes: &[u8]) -> Result<Self, StackError> {
        #[derive(Deserialize)]
        struct Head {
            format: u32,
        }
        // serde's text may quote a secret.
        let damaged = |error: serde_json::Error| {
            failed(format!("the recovery point cannot be read at byte {}: choose another", error.column()))
        };
        match serde_json::from_slice::<Head>(bytes).map_err(damaged)?.format {
            FORMAT | FORMAT_WITH_OBJECTS => serde_json::from_slice(bytes).map_err(damaged),
            later => Err(failed(format!("the recovery point has format {later}: upgrade skep first"))),
        }
    }

    /// The apply that brings its release back.
    pub fn request(&self, id: &str) -> Request {
        let contents = self
            .wanted
            .files
            .iter()
            .zip(&self.contents)
            .map(|(file, content)| file.has_content.then(|| content.clone()));
        Request {
            wanted: Wanted {
                is_rollback: true,
                scope: self.wanted.origins.values().flatten().cloned().collect(),
                ..self.wanted.clone()
            },
            contents: contents.collect(),
            source: format!("recovery point {id:.8}"),
            how: How { force: true, prune: Prune::Labelled },
            completed: Some(self.completed.clone()),
            credentials: self.credentials.clone(),
            ..Request::default()
        }
    }
}

impl Part {
    pub fn is_mounted_by(&self, spec: &ServiceSpec) -> bool {
        self.mounts(spec).next().is_some()
    }

    pub fn is_written_by(&self, spec: &ServiceSpec) -> bool {
        self.mounts(spec).any(|mount| !mount.read_only)
    }

    fn mounts<'a>(&self, spec: &'a ServiceSpec) -> impl Iterator<Item = &'a Mount> {
        spec.mounts().filter(|mount| match &self.folder {
            Some(folder) => mount.host_path().is_some_and(|path| std::path::Path::new(path).starts_with(folder)),
            None => {
                mount.source == self.record
                    || Storage::of_mount(spec, mount).is_some_and(|storage| storage.is_in(&self.record))
            }
        })
    }
}
