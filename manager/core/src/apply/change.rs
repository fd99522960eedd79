//! One change of an apply, and the step that makes it in a given state.

use serde::{Deserialize, Serialize};
use sha2::{Digest, Sha256};
use skep_proto::model::container::Driver;
use skep_proto::model::document::{Stored, Unreadable};
use skep_proto::model::kube::applied::AppliedPods;
use skep_proto::model::secret::SecretData;
use skep_proto::model::service::{FailureAction, UpdateState};
use skep_proto::model::service_storage::Rewrite;
use skep_proto::model::stack::{Stack, StackChange};
use skep_proto::model::{
    Annotations, ConfigSpec, FileKind, NetworkSpec, SecretSpec, Service, ServiceMode, ServiceSpec, autoscale,
};
use skep_wire::convert::encode;

use super::{Base64, FileContent};
use crate::stacks::{Draft, Step};
use crate::view::View;

/// Marks a service that a rollback writes.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub struct Restore {
    /// It is a one-off that had completed with this spec.
    pub has_completed: bool,
}

/// The wanted state of one object.
#[derive(Clone)]
pub struct ApplyChange {
    pub name: String,
    pub wanted: Object,
    pub restore: Option<Restore>,
}

#[derive(Clone)]
pub enum Object {
    Stack(Box<StackChange>),
    Network(NetworkSpec),
    File(FileKind, FileContent),
    /// Secrets and configs are referred to by name. `replaces` is the [`digest`] of the spec that the user saw.
    Service {
        spec: Box<ServiceSpec>,
        replaces: Option<Base64>,
        /// See [`successors`].
        successors: Vec<Base64>,
    },
    Namespace(Box<AppliedPods>),
    NoNamespace {},
    /// With the id of the object to remove.
    NoService(String),
    NoNetwork(String),
    /// An empty id matches any secret or config with the change's name.
    NoFile(FileKind, String),
    /// The change's name is the path of the document.
    Document(SecretData),
    NoDocument,
}

/// Why a change no longer fits the state.
#[derive(Debug, thiserror::Error)]
pub enum Outdated {
    #[error("another client has changed it since the plan was made")]
    Changed,
    #[error(transparent)]
    Unreadable(#[from] Unreadable),
}

impl ApplyChange {
    pub fn new(name: impl Into<String>, wanted: Object) -> Self {
        Self { name: name.into(), wanted, restore: None }
    }

    pub fn is_like(&self, other: &Self) -> bool {
        std::mem::discriminant(&self.wanted) == std::mem::discriminant(&other.wanted)
    }

    pub fn service(&self) -> Option<&ServiceSpec> {
        if let Object::Service { spec, .. } = &self.wanted { Some(spec) } else { None }
    }

    /// The names of the services that its service depends on.
    pub fn dependencies(&self) -> impl Iterator<Item = &String> {
        self.service().into_iter().flat_map(ServiceSpec::dependencies).map(|one| &one.service)
    }

    /// For messages.
    pub fn describe(&self) -> String {
        let (verb, kind) = match &self.wanted {
            Object::Stack(_) => ("changing", "stack"),
            Object::Network(_) => ("creating", "network"),
            Object::File(kind, _) => ("creating", kind.word()),
            Object::Service { replaces: None, .. } => ("creating", "service"),
            Object::Service { replaces: Some(_), .. } => ("changing", "service"),
            Object::Namespace(_) => ("changing", "namespace"),
            Object::NoNamespace {} => ("removing", "namespace"),
            Object::NoService(_) => ("removing", "service"),
            Object::NoNetwork(_) => ("removing", "network"),
            Object::NoFile(kind, _) => ("removing", kind.word()),
            Object::Document(_) => ("writing", "document"),
            Object::NoDocument => ("removing", "document"),
        };
        format!("{verb} the {kind} {}", self.name)
    }

    /// Returns the step that makes this change, or `None` if the object is already in the wanted state.
    ///
    /// # Errors
    /// If the change no longer fits the state.
    pub fn step(&self, state: &View) -> Result<Option<Step>, Outdated> {
        let name = &self.name;
        let put = |path: String, content: SecretData| {
            let stored = state.document(&path);
            let is_new = stored.as_ref().is_none_or(|stored| stored.content != content);
            is_new.then(|| Step::Put(Draft::new(stored.as_deref(), path, content)))
        };
        let remove = |path: &str| state.document(path).map(|one| Step::remove(&one));
        let is_meant = |id: &str, found: &dyn ToString| id.is_empty() || id == found.to_string();
        Ok(match self.wanted.clone() {
            Object::Stack(change) => put(Stack::path(name), state.stack(name)?.with(*change).content()),
            Object::Network(spec) => Some(Step::CreateNetwork(spec)),
            Object::File(kind, content) => Some(create_file(kind, name, content)),
            Object::Service { spec, replaces, successors } => {
                let is_as_seen = |present: &std::sync::Arc<Service>| {
                    replaces.as_ref().is_some_and(|seen| digest(&present.spec) == seen.0)
                        || successors.contains(&unscaled_digest(&present.spec))
                };
                let present = replaces.as_ref().map(|_| state.service_named(name).filter(is_as_seen));
                let present = present.map(|found| found.ok_or(Outdated::Changed));
                let present = present.transpose()?.map(|found| (found.id, found.meta.version));
                let spec = *spec;
                Some(match (self.restore, present) {
                    (Some(Restore { has_completed }), _) => Step::RestoreService { present, spec, has_completed },
                    (None, Some((id, at))) => Step::UpdateService(id, at, spec),
                    (None, None) => Step::CreateService(spec),
                })
            }
            Object::Namespace(pods) => put(AppliedPods::path(name), pods.content()),
            Object::NoNamespace {} => remove(&AppliedPods::path(name)),
            Object::NoService(id) => id.parse().ok().filter(|id| state.service(*id).is_some()).map(Step::RemoveService),
            Object::NoNetwork(id) => id.parse().ok().filter(|id| state.network(*id).is_some()).map(Step::RemoveNetwork),
            Object::NoFile(FileKind::Secret, id) => {
                let found = state.secrets().into_iter().find(|secret| secret.spec.annotations.name == *name);
                found.map(|secret| secret.id).filter(|found| is_meant(&id, found)).map(Step::RemoveSecret)
            }
            Object::NoFile(FileKind::Config, id) => {
                let found = state.configs().into_iter().find(|config| config.spec.annotations.name == *name);
                found.map(|config| config.id).filter(|found| is_meant(&id, found)).map(Step::RemoveConfig)
            }
            Object::Document(content) => put(name.clone(), content),
            Object::NoDocument => remove(name),
        })
    }
}

fn create_file(kind: FileKind, name: &str, content: FileContent) -> Step {
    let annotations = Annotations { name: name.to_owned(), labels: content.labels };
    let data = content.data.0.into();
    let templating = content.template_driver.map(|name| Driver { name, ..Driver::default() });
    match kind {
        FileKind::Secret => {
            Step::CreateSecret(SecretSpec { annotations, data: SecretData(data), driver: None, templating })
        }
        FileKind::Config => Step::CreateConfig(ConfigSpec { annotations, data, templating }),
    }
}

/// Identifies a spec. The service's version cannot be used for this, because it also grows when the cluster updates the
/// service.
pub fn digest(spec: &ServiceSpec) -> Vec<u8> {
    Sha256::digest(encode(spec)).to_vec()
}

/// Identifies a spec, ignoring the number of replicas if the autoscaler decides it.
fn unscaled_digest(spec: &ServiceSpec) -> Base64 {
    let mut spec = spec.clone();
    autoscale::keep_count(&mut spec, ServiceMode::Replicated { replicas: 0 });
    Base64(digest(&spec))
}

/// Identifies the specs that the cluster may give a service by itself, by autoscaling or by a rollback. An apply replaces
/// such a spec as it does the one that the user saw.
pub fn successors(service: &Service) -> Vec<Base64> {
    let Service { spec, previous, update_status, canary, .. } = service;
    let is_rolling_out = update_status.as_ref().is_none_or(|status| status.state == UpdateState::Updating);
    let undoes_failures = spec.update.as_ref().is_some_and(|update| update.failure_action == FailureAction::Rollback);
    let may_roll_back = canary.is_some() || (is_rolling_out && undoes_failures);
    let previous = if may_roll_back { previous.as_ref() } else { None };
    let rolled_back = previous.map(|previous| {
        let mut previous = previous.spec.clone();
        previous.inherit_storage(spec, Rewrite::Rollback);
        previous
    });
    let scaled = Some(spec).filter(|spec| autoscale::has_any(&spec.annotations.labels));
    scaled.into_iter().chain(&rolled_back).map(unscaled_digest).collect()
}
