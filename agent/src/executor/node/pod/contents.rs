//! The variables and files of a pod's container, from the ConfigMaps, Secrets and the identity that the managers sent.
//! Pure.

use std::collections::BTreeMap;

use bytes::Bytes;
use skep_proto::model::kube::data::{self, Values};
use skep_proto::model::kube::details::{DataRef, Folder, PodDetails, PodField, Projection, ProjectionKind, Variable};
use skep_proto::model::kube::token::Claims;
use skep_proto::model::kube::variables::{Environment, is_variable};
use skep_proto::model::session::FileId;
use skep_proto::model::status::Reason;
use skep_proto::model::{ContainerSpec, TaskId, TaskSpec, Timestamp};

use crate::executor::ExecutorError;
use crate::executor::files::Sent;
use crate::executor::node::files;

/// Bytes that references may add to a container's variables and command: the usual limit of execve(2).
const MAX_BYTES: usize = 2 << 20;

/// The mode and content of each file, by its path in a folder.
pub type Tree = BTreeMap<String, (u32, Bytes)>;

/// What the managers sent for one task.
#[derive(Clone, Copy)]
pub struct Sources<'a> {
    pub task: TaskId,
    pub spec: &'a TaskSpec,
    pub sent: &'a Sent,
    pub now: Timestamp,
}

/// What must have arrived before the task starts.
pub fn ids(task: TaskId, spec: &TaskSpec) -> Vec<FileId> {
    let all = spec.containers.iter().filter_map(PodDetails::of);
    let identity = all.clone().any(PodDetails::needs_identity).then_some(FileId::Identity(task));
    let attached = all.clone().flat_map(PodDetails::data).filter(|data| data.is_attached);
    let attached = attached.flat_map(|data| files::attached(spec, data)).map(|(_, id)| id);
    all.flat_map(PodDetails::documents).map(|path| data::id(&path)).chain(attached).chain(identity).collect()
}

impl Sources<'_> {
    /// Sets the environment of a container whose templates are expanded, and expands the references to it.
    pub fn resolve_variables(&self, spec: &mut ContainerSpec) -> Result<(), ExecutorError> {
        let details = spec.pod.as_mut().and_then(|pod| pod.details.as_deref_mut());
        let Some(pod) = details.filter(|pod| !pod.variables.is_empty()) else { return Ok(()) };
        let mut environment = Environment::default();
        let mut spent = 0;
        let mut spend = |bytes: usize| {
            spent += bytes;
            spent <= MAX_BYTES
        };
        for Variable { name, value, from } in &pod.variables {
            let Some(from) = from else {
                environment.set(name, environment.expand(value, &mut spend));
                continue;
            };
            for (key, bytes) in self.values(pod, from, value)? {
                let text = std::str::from_utf8(&bytes).ok().filter(|text| !text.contains('\0')); // `envFrom` leaves out the `binaryData` of a ConfigMap.
                if text.is_none() && value.is_empty() && !from.is_secret {
                    continue;
                }

                let invalid = || ExecutorError::permanent(format!("the key {key} of {} is not text", from.describe()));
                let name = if value.is_empty() { format!("{name}{key}") } else { name.clone() };
                if is_variable(&name) && spend(bytes.len()) {
                    environment.set(&name, text.ok_or_else(invalid)?.to_owned());
                }
            }
        }
        let of_mounts = spec.mounts.iter_mut().map(|mount| match &mut mount.volume {
            Some(volume) => &mut volume.subpath,
            None => &mut mount.source,
        });
        let sub_paths = of_mounts.chain(pod.folders.iter_mut().map(|folder| &mut folder.sub_path));
        for text in spec.command.iter_mut().chain(&mut spec.args).chain(sub_paths) {
            *text = environment.expand(text, &mut spend);
        }
        if !spend(0) {
            return Err(ExecutorError::permanent(format!("the variables have more than {MAX_BYTES} bytes")));
        }
        // Those that were added through Docker's API come last, and win.
        spec.env.splice(..0, environment.lines());
        Ok(())
    }

    pub fn tree(&self, pod: &PodDetails, folder: &Folder) -> Result<Tree, ExecutorError> {
        let mut tree = Tree::new();
        for Projection { kind, path, mode, value, from, seconds, field } in &folder.files {
            let content = match (kind, from) {
                (ProjectionKind::Data, Some(from)) => {
                    let named = |key| if path.is_empty() { key } else { path.clone() };
                    tree.extend(
                        self.values(pod, from, value)?.into_iter().map(|(key, data)| (named(key), (*mode, data))),
                    );
                    continue;
                }
                (ProjectionKind::Text | ProjectionKind::Data, _) => {
                    let current = |field: &PodField| {
                        Some(
                            self.get(data::id(&field.document(&pod.namespace)))?
                                .remove(&field.path)
                                .unwrap_or_default(),
                        )
                    };
                    field.as_ref().and_then(current).unwrap_or_else(|| value.clone().into())
                }
                (ProjectionKind::Roots, _) => self.of_identity(data::ROOTS)?,
                (ProjectionKind::Token, _) => {
                    let claims = Claims::new(self.task, pod, value, (*seconds).into(), self.now);
                    claims.sign(&self.of_identity(data::TOKEN_KEY)?).into()
                }
            };
            tree.insert(path.clone(), (*mode, content));
        }
        // Names that begin with two dots are those of the folder's versions.
        let is_inside =
            |path: &&String| path.split('/').all(|part| !part.is_empty() && part != "..") && !path.starts_with("..");
        match tree.keys().find(|path| !is_inside(path)) {
            Some(path) => Err(ExecutorError::permanent(format!("a volume cannot have a file at {path:?}"))),
            None => Ok(tree),
        }
    }

    /// One key, or all for an empty one.
    fn values(&self, pod: &PodDetails, from: &DataRef, key: &str) -> Result<Values, ExecutorError> {
        let missing = |key: Option<&str>| {
            let reason =
                Reason::DataMissing { is_secret: from.is_secret, name: from.name.clone(), key: key.map(Into::into) };
            if from.optional { Ok(Values::new()) } else { Err(ExecutorError::Temporary(reason)) }
        };
        let content = |(key, id)| Some((key, self.sent.get(&id)?.as_ref()?.data.0.clone()));
        let found = match from.is_attached {
            true => files::attached(self.spec, from).into_iter().map(content).collect(),
            false => self.get(data::id(&from.path(&pod.namespace))),
        };
        match found {
            None => missing(None),
            Some(all) if key.is_empty() => Ok(all),
            Some(mut all) => match all.remove_entry(key) {
                Some(entry) => Ok([entry].into()),
                None => missing(Some(key)),
            },
        }
    }

    fn of_identity(&self, key: &str) -> Result<Bytes, ExecutorError> {
        let found = self.get(FileId::Identity(self.task)).and_then(|mut all| all.remove(key));
        found.ok_or_else(|| ExecutorError::temporary("the managers have sent no identity for the pod".into()))
    }

    fn get(&self, id: FileId) -> Option<Values> {
        skep_wire::convert::decode_values(self.sent.get(&id)?.as_ref()?)
    }
}
