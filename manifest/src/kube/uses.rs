//! The secrets and configs for the keys of Secrets and ConfigMaps, and what else is collected while a pod is read.

use std::collections::{BTreeMap, BTreeSet};

use skep_proto::digest::fnv1a;
use skep_proto::model::container::{ConfigReference, ContainerSpec, FileTarget, SecretReference};
use skep_proto::model::{ConfigId, FileKind, SecretId};

use super::build::cluster_name;
use super::pod::{self, Context};
use crate::problem::{Problems, SourceLocation};
use crate::stack::{Content, DeclaredFile, STACK_LABEL};

/// Maximum length of the name of a secret or config. Leaves room for the number that is added when its content changes.
const MAX_FILE_NAME_LENGTH: usize = 56;

/// Files and resources that pods use, collected while they are read.
#[derive(Debug, Default)]
pub struct Uses {
    pub files: BTreeMap<(FileKind, String), DeclaredFile>,
    /// Resource requests of the current pod's containers, in order.
    pub requests: Vec<pod::Amount>,
    /// Names of the current pod's containers.
    pub names: BTreeSet<String>,
    /// Paths of the current container's files.
    pub paths: BTreeSet<String>,
}

impl Uses {
    /// Mounts a file in a container, and declares its content once.
    pub fn file(
        &mut self,
        file: &pod::File,
        target: FileTarget,
        container: &mut ContainerSpec,
        context: &Context<'_>,
        problems: &mut Problems,
    ) {
        let pod::File { kind, object, key, location, .. } = file;
        let kind = *kind;
        let location = *location;
        if let Some(content) = &file.content
            && !check_size(kind, content, object, key, location, problems)
        {
            return;
        }
        let namespace = &context.owner.namespace;
        let declared = declared_file(kind, context.stack, namespace, object, key, file.name.clone(), location);
        let name = declared.name.clone();
        self.files.entry((kind, name.clone())).or_insert_with(|| DeclaredFile {
            template_driver: file.is_template.then(|| "golang".to_owned()),
            content: file.content.as_deref().cloned(),
            ..declared
        });
        let path = target.name.clone();
        if !self.paths.insert(path.clone()) {
            problems.add(location, format!("two files of the container are at {path}"));
            return;
        }
        match kind {
            FileKind::Secret => {
                container.secrets.push(SecretReference { id: SecretId(0), name, file: Some(target) });
            }
            FileKind::Config => {
                container.configs.push(ConfigReference { id: ConfigId(0), name, file: Some(target) });
            }
        }
    }
}

/// Checks that the content fits into a secret or config.
pub fn check_size(
    kind: FileKind,
    content: &Content,
    object: &str,
    key: &str,
    location: SourceLocation,
    problems: &mut Problems,
) -> bool {
    let length = content.0.len();
    let limit = kind.limit();
    if length >= limit {
        let text = format!("{object}/{key} has {length} bytes: a {} has fewer than {limit}", kind.word());
        problems.add(location, text);
    }
    length < limit
}

/// The secret or config for a key of an object, without content.
pub fn declared_file(
    kind: FileKind,
    stack: &str,
    namespace: &str,
    object: &str,
    key: &str,
    name: Option<String>,
    location: SourceLocation,
) -> DeclaredFile {
    DeclaredFile {
        kind,
        key: format!("{object}/{key}"),
        location,
        name: name.unwrap_or_else(|| name_of_file(stack, namespace, object, key)),
        is_named: false,
        labels: [(STACK_LABEL.to_owned(), stack.to_owned())].into(),
        template_driver: None,
        content: None,
    }
}

/// The default name in the cluster of the secret or config for a key of an object.
pub fn name_of_file(stack: &str, namespace: &str, object: &str, key: &str) -> String {
    file_name(&format!("{}.{key}", cluster_name(stack, namespace, object)))
}

/// Converts a name to a valid one for secrets and configs: not too long, with letters or digits at both ends. A
/// shortened name ends with a hash of the full name.
pub fn file_name(whole: &str) -> String {
    let is_edge = |c: char| c.is_ascii_alphanumeric();
    if whole.len() <= MAX_FILE_NAME_LENGTH && whole.ends_with(is_edge) {
        return whole.to_owned();
    }
    let hash = fnv1a(whole.as_bytes());
    let kept: String = whole.chars().take(MAX_FILE_NAME_LENGTH - 9).collect();
    format!("{}-{:08x}", kept.trim_end_matches(|c| !is_edge(c)), hash >> 32)
}
