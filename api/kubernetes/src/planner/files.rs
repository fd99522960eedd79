//! Secrets and configs of the cluster with the content of Secrets and ConfigMaps. Their content cannot change, so each
//! change makes another one: `NAME`, `NAME-2`.

use std::collections::BTreeMap;

use skep_manifest::stack::{Content, DeclaredFile};
pub use skep_proto::labels::CONTENT_LABEL;
use skep_proto::model::container::Driver;
use skep_proto::model::secret::{EMPTY_LABEL, SecretData};
use skep_proto::model::stack::wanted::version_of;
use skep_proto::model::{
    Annotations, ConfigId, ConfigSpec, FileKind, Labels, SecretId, SecretSpec, ServiceSpec, route,
};

use super::Step;
use super::inputs::Inputs;

/// Name and id in the cluster, by kind and declared name; and the declared names of those that are being created.
#[derive(Default)]
pub struct Files(BTreeMap<(FileKind, String), (String, u128)>, Vec<String>);

impl Files {
    /// Finds the files, and adds a step for each that does not exist.
    pub fn find<'a>(
        inputs: &Inputs<'_>,
        declared: impl Iterator<Item = &'a DeclaredFile>,
        steps: &mut Vec<Step>,
    ) -> Self {
        let mut files = Self::default();
        let present = Present::all(inputs);
        for file in declared {
            let tag = source(inputs, file);
            let of_file = |known: &&Present| known.kind == file.kind && known.number(&file.name).is_some();
            let versions: Vec<&Present> = present.iter().filter(of_file).collect();
            let is_same = |known: &&&Present| match (&known.data, &file.content) {
                (_, None) => known.annotations.name == file.name,
                (Some(data), Some(Content(content))) => data[..] == content[..],
                (None, Some(_)) => known.annotations.labels.get(CONTENT_LABEL) == Some(&tag),
            };
            if let Some(same) = versions.iter().filter(is_same).max_by_key(|known| known.number(&file.name)) {
                files.0.insert((file.kind, file.name.clone()), (same.annotations.name.clone(), same.id));
                continue;
            }
            let Some(Content(content)) = &file.content else { continue };
            files.1.push(file.name.clone());
            let last = versions.iter().filter_map(|known| known.number(&file.name)).max();
            let name = last.map_or_else(|| file.name.clone(), |last| format!("{}-{}", file.name, last + 1));
            let mut labels = file.labels.clone();
            labels.insert(CONTENT_LABEL.to_owned(), tag);
            if content.is_empty() {
                labels.insert(EMPTY_LABEL.to_owned(), "true".to_owned());
            }
            let annotations = Annotations { name, labels };
            let templating =
                file.template_driver.as_ref().map(|name| Driver { name: name.clone(), ..Driver::default() });
            steps.push(match file.kind {
                FileKind::Secret => Step::CreateSecret(SecretSpec {
                    annotations,
                    data: SecretData(content.clone().into()),
                    driver: None,
                    templating,
                }),
                FileKind::Config => {
                    Step::CreateConfig(ConfigSpec { annotations, data: content.clone().into(), templating })
                }
            });
        }
        files
    }

    /// As [`Self::resolve`], for the secrets of routes.
    pub fn resolve_routes(&self, labels: &mut Labels) -> bool {
        let mut is_complete = true;
        for (_, secret) in labels.iter_mut().filter(|(key, value)| route::secret_in(key, value).is_some()) {
            match self.0.get(&(FileKind::Secret, secret.clone())) {
                Some((name, _)) => secret.clone_from(name),
                // An annotation may name a secret of the cluster.
                None => is_complete &= !self.1.contains(secret),
            }
        }
        is_complete
    }

    /// Replaces the declared names by those in the cluster; false when one does not exist yet.
    pub fn resolve(&self, spec: &mut ServiceSpec) -> bool {
        let mut is_complete = self.resolve_routes(&mut spec.annotations.labels);
        for container in &mut spec.task.containers {
            for secret in &mut container.secrets {
                match self.0.get(&(FileKind::Secret, secret.name.clone())) {
                    Some((name, id)) => {
                        secret.name = name.clone();
                        secret.id = SecretId(*id);
                    }
                    None => is_complete = false,
                }
            }
            for config in &mut container.configs {
                match self.0.get(&(FileKind::Config, config.name.clone())) {
                    Some((name, id)) => {
                        config.name = name.clone();
                        config.id = ConfigId(*id);
                    }
                    None => is_complete = false,
                }
            }
        }
        is_complete
    }
}

/// Steps that remove the selected files that no service uses, neither now nor after a rollback.
pub fn unused(inputs: &Inputs<'_>, selects: impl Fn(&Labels) -> bool) -> Vec<Step> {
    let services = inputs.world.0.services();
    let specs =
        services.iter().flat_map(|s| [Some(&s.spec), s.previous.as_ref().map(|previous| &previous.spec)]).flatten();
    let of_routes: Vec<&str> = specs.clone().flat_map(|spec| route::secrets(&spec.annotations.labels)).collect();
    let containers: Vec<_> = specs.flat_map(|spec| &spec.task.containers).collect();
    let state = &inputs.world.0;
    let secrets = state.secrets().into_iter().filter(|secret| {
        selects(&secret.spec.annotations.labels)
            && !of_routes.contains(&secret.spec.annotations.name.as_str())
            && !containers.iter().any(|c| c.secrets.iter().any(|used| used.id == secret.id))
    });
    let configs = state.configs().into_iter().filter(|config| {
        selects(&config.spec.annotations.labels)
            && !containers.iter().any(|c| c.configs.iter().any(|used| used.id == config.id))
    });
    let secrets = secrets.map(|secret| Step::RemoveSecret(secret.id));
    secrets.chain(configs.map(|config| Step::RemoveConfig(config.id))).collect()
}

/// Document and generation of the object that a file is a key of (`OBJECT/KEY`).
fn source(inputs: &Inputs<'_>, file: &DeclaredFile) -> String {
    let object = file.key.split('/').next().unwrap_or_default();
    let resource = if file.kind == FileKind::Secret { "secrets" } else { "configmaps" };
    let mut of =
        inputs.manifests.iter().filter(|(document, _)| document.resource() == resource && document.name() == object);
    of.next().map_or_else(String::new, |(document, manifest)| {
        format!("{}.{}", document.id, serde_json::json!(manifest.generation))
    })
}

/// A secret or config of the cluster.
struct Present {
    kind: FileKind,
    id: u128,
    annotations: Annotations,
    /// `None` for a secret.
    data: Option<bytes::Bytes>,
}

impl Present {
    fn all(inputs: &Inputs<'_>) -> Vec<Self> {
        let state = &inputs.world.0;
        let secrets = state.secrets().into_iter().map(|secret| Self {
            kind: FileKind::Secret,
            id: secret.id.0,
            annotations: secret.spec.annotations.clone(),
            data: None,
        });
        let configs = state.configs().into_iter().map(|config| Self {
            kind: FileKind::Config,
            id: config.id.0,
            annotations: config.spec.annotations.clone(),
            data: Some(config.spec.data.clone()),
        });
        secrets.chain(configs).collect()
    }

    fn number(&self, declared: &str) -> Option<u64> {
        version_of(&self.annotations.name, declared)
    }
}
