//! Expanded templates of a task, and the files of its secrets and configs. Pure.

use skep_engine::containers::ContainerFile;
use skep_proto::model::TaskSpec;
use skep_proto::model::container::{ContainerSpec, FileTarget};
use skep_proto::model::kube::details::{DataRef, PodDetails};
use skep_proto::model::session::{FileContent, FileId};
use skep_proto::template::task::{ExpandError, TaskContext, expand_all};
use skep_proto::template::{self, FunctionError, Functions, TemplateError};

use crate::executor::files::Contents;
use crate::executor::{ExecutorError, TaskUnit};

/// The folder of secrets whose target is a relative path.
const SECRETS: &str = "/run/secrets";
/// Limit of an expanded secret or config in bytes: that of one without a template.
const MOST_BYTES: usize = 1000 * 1024;

/// Why a task cannot get a secret or config.
#[derive(Debug, thiserror::Error)]
pub enum FileError {
    /// `kind` is `secret` or `config`.
    #[error("{kind} {name} does not exist any more")]
    Missing { kind: &'static str, name: String },
    #[error("expanding {kind} {name} failed: {source}")]
    Template { kind: &'static str, name: String, source: TemplateError },
    #[error("expanding {kind} {name} failed: it is not text in UTF-8")]
    NotText { kind: &'static str, name: String },
}

impl From<FileError> for ExecutorError {
    fn from(error: FileError) -> Self {
        Self::permanent(error.to_string())
    }
}

impl From<ExpandError> for ExecutorError {
    fn from(error: ExpandError) -> Self {
        Self::permanent(error.to_string())
    }
}

/// A container's reference to a secret or config.
struct Referenced<'a> {
    kind: &'static str,
    id: FileId,
    name: &'a str,
    file: FileTarget,
}

fn references(spec: &ContainerSpec) -> impl Iterator<Item = Referenced<'_>> {
    let target = |file: &Option<FileTarget>, name: &str| {
        file.clone().unwrap_or_else(|| FileTarget { name: name.to_owned(), mode: 0o444, ..FileTarget::default() })
    };
    let secrets = spec.secrets.iter().map(move |secret| Referenced {
        kind: "secret",
        id: FileId::Secret(secret.id),
        name: &secret.name,
        file: target(&secret.file, &secret.name),
    });
    let configs = spec.configs.iter().map(move |config| Referenced {
        kind: "config",
        id: FileId::Config(config.id),
        name: &config.name,
        file: target(&config.file, &config.name),
    });
    secrets.chain(configs)
}

/// The secrets or configs that hold the keys of an attached Secret or ConfigMap.
pub(super) fn attached(task: &TaskSpec, data: &DataRef) -> Vec<(String, FileId)> {
    let all = task.containers.iter().flat_map(references);
    let prefix = data.target("");
    let of_kind = all.filter(|reference| matches!(reference.id, FileId::Secret(_)) == data.is_secret);
    of_kind
        .filter_map(|reference| Some((reference.file.name.strip_prefix(&prefix)?.to_owned(), reference.id)))
        .collect()
}

/// The secrets and configs that the task's containers use.
pub(super) fn ids(unit: &TaskUnit) -> Vec<FileId> {
    unit.spec.task.containers.iter().flat_map(references).map(|reference| reference.id).collect()
}

/// The error for a secret or config that the managers no longer have.
pub(super) fn missing(unit: &TaskUnit, id: FileId) -> FileError {
    let found = unit.spec.task.containers.iter().flat_map(references).find(|reference| reference.id == id);
    found.map_or(FileError::Missing { kind: "secret", name: String::new() }, |reference| FileError::Missing {
        kind: reference.kind,
        name: reference.name.to_owned(),
    })
}

/// The containers of a task with their templates expanded.
pub(super) fn containers(unit: &TaskUnit, context: &TaskContext) -> Result<Vec<ContainerSpec>, ExpandError> {
    expand_all(&unit.spec.task.containers, context)
}

/// The files of a container. The templates of `spec` are expanded.
pub(super) fn of_container(
    spec: &ContainerSpec,
    context: &TaskContext,
    contents: &Contents,
) -> Result<Vec<ContainerFile>, FileError> {
    let functions = InFiles { spec, contents };
    references(spec)
        .filter(|reference| PodDetails::of(spec).is_none() || !DataRef::is_target(&reference.file.name))
        .map(|reference| {
            let Referenced { kind, id, name, file } = &reference;
            let FileContent { data, template } =
                contents.get(id).ok_or_else(|| FileError::Missing { kind, name: (*name).to_owned() })?;
            let data = if *template {
                let text =
                    std::str::from_utf8(&data.0).map_err(|_| FileError::NotText { kind, name: (*name).to_owned() })?;
                let expanded = template::parse(text)
                    .and_then(|template| template.expand(&context.root(), &functions, MOST_BYTES))
                    .map_err(|source| FileError::Template { kind, name: (*name).to_owned(), source })?;
                expanded.into()
            } else {
                data.0.clone()
            };
            Ok(ContainerFile {
                target: target(id, file),
                uid: file.uid.parse().unwrap_or(0),
                gid: file.gid.parse().unwrap_or(0),
                mode: file.mode,
                data,
            })
        })
        .collect()
}

fn target(id: &FileId, file: &FileTarget) -> String {
    match (file.name.starts_with('/'), id) {
        (true, _) => file.name.clone(),
        (false, FileId::Secret(_)) => format!("{SECRETS}/{}", file.name),
        (false, FileId::Config(_) | FileId::Data(_) | FileId::Identity(_)) => format!("/{}", file.name),
    }
}

/// The functions of templates in secrets and configs (swarmkit `template/context.go`, `PayloadContext`).
struct InFiles<'a> {
    spec: &'a ContainerSpec,
    contents: &'a Contents,
}

impl InFiles<'_> {
    fn by_target(&self, kind: &'static str, target: &str) -> Result<String, FunctionError> {
        let missing = || FunctionError::NotFound { kind, target: target.to_owned() };
        let found = references(self.spec).find(|w| w.kind == kind && w.file.name == target).ok_or_else(missing)?;
        let content = self.contents.get(&found.id).ok_or_else(missing)?;
        String::from_utf8(content.data.0.to_vec())
            .map_err(|_| FunctionError::NotText { kind, target: target.to_owned() })
    }
}

impl Functions for InFiles<'_> {
    fn env(&self, name: &str) -> Result<String, FunctionError> {
        let value = self.spec.env.iter().rev().find_map(|line| line.strip_prefix(name)?.strip_prefix('='));
        Ok(value.unwrap_or_default().to_owned())
    }
    fn secret(&self, target: &str) -> Result<String, FunctionError> {
        self.by_target("secret", target)
    }
    fn config(&self, target: &str) -> Result<String, FunctionError> {
        self.by_target("config", target)
    }
}
