//! A stack as one version of the state has it, in the terms of [`skep_plan`].

use std::collections::{BTreeMap, BTreeSet};

use skep_backend::release::with_network_names;
use skep_backend::state::ClusterState;
use skep_docker_json::visible::REVISION_LABEL;
use skep_manifest::export::ExportedFile;
use skep_manifest::stack::{Content, STACK_LABEL};
use skep_plan::{FileSeen, NetworkSeen, Observed, Refusal, ServiceSeen, VolumeSeen, Wanted, version_of};
use skep_proto::labels::FILE_LABEL;
use skep_proto::model::container::{Driver, Mount};
use skep_proto::model::feature::Feature;
use skep_proto::model::network::IpamConfig;
use skep_proto::model::service::UpdateState;
use skep_proto::model::status::Reason;
use skep_proto::model::task::RestartCondition;
use skep_proto::model::{Annotations, FileKind, SecretId, Service, ServiceMode, ServiceSpec, TaskState};

use crate::messages::FileContent;
use crate::revisions::History;

/// `contents` belongs to `wanted.files`.
pub fn observe(
    state: &dyn ClusterState,
    wanted: &Wanted,
    contents: &[Option<FileContent>],
    history: &History,
) -> Observed {
    let stack = wanted.name.as_str();
    let mut observed = Observed {
        nodes: state.nodes(),
        last: history.last_wanted().cloned(),
        held: held(history),
        namespaces: crate::pods::seen(state, wanted),
        ..Observed::default()
    };
    observed.can_restart_in_place = observed
        .nodes
        .iter()
        .all(|node| node.supports(Feature::RestartsInPlace) || node.description.hostname.is_empty());
    let networks = state.networks();
    let open = networks.iter().filter(|found| !found.spec.internal);
    observed.open_networks = open.map(|found| found.spec.annotations.name.clone()).collect();
    for found in networks.iter().filter(|found| found.spec.annotations.is_of(stack)) {
        let mut seen = NetworkSeen { id: found.id.to_string(), spec: found.spec.clone() };
        seen.spec
            .ipam
            .extend(found.subnets.iter().map(|own| IpamConfig { subnet: Some(own.subnet), ..IpamConfig::default() }));
        observed.networks.insert(found.spec.annotations.name.clone(), seen);
    }
    for found in state.services() {
        let Annotations { name, labels } = &found.spec.annotations;
        if found.spec.annotations.is_of(stack) {
            add_service(&mut observed, state, &found, wanted, history);
        } else if wanted.services.contains_key(name) {
            observed.foreign.insert(name.clone(), labels.get(STACK_LABEL).cloned().unwrap_or_default());
        }
    }
    if let Some(last) = &observed.last {
        observed.unsettled = crate::unsettled::specs(last, &observed.services);
    }
    let used = state.volumes().into_iter();
    for record in used.filter(|record| record.users.iter().any(|user| observed.services.contains_key(&user.service))) {
        let (name, node) = (record.name().to_owned(), record.owner);
        observed.volumes.push(VolumeSeen { name, node, users: record.users.clone() });
    }
    for found in files(state).into_iter().filter(|file| file.is_part_of(stack)) {
        let name = &found.annotations.name;
        let same = wanted.files.iter().zip(contents).find(|(file, content)| {
            let is_version = file.kind == found.kind && version_of(name, &file.name).is_some();
            is_version && content.as_ref().is_some_and(|content| found.has(content, state))
        });
        observed.files.push(FileSeen {
            kind: found.kind,
            id: found.id.to_string(),
            name: name.clone(),
            same_as: same.map(|(file, _)| file.name.clone()),
            is_ours: found.annotations.labels.contains_key(FILE_LABEL),
        });
    }
    observed
}

/// The secrets and configs that revisions need.
pub fn held(history: &History) -> BTreeSet<(FileKind, String)> {
    history.revisions.iter().flat_map(|revision| revision.wanted.references()).collect()
}

fn add_service(observed: &mut Observed, state: &dyn ClusterState, found: &Service, wanted: &Wanted, history: &History) {
    use UpdateState::{RollbackCompleted, RollbackPaused, RollbackStarted};
    let name = &found.spec.annotations.name;
    let update = found.update_status.as_ref().map(|update| update.state);
    // A manual rollback keeps the spec that it leaves.
    if matches!(update, Some(RollbackStarted | RollbackPaused | RollbackCompleted)) && found.previous.is_none() {
        let specs = history.revisions.iter().filter_map(|revision| revision.wanted.services.get(name));
        observed.rolled_back.insert(name.clone(), specs.cloned().collect());
    }
    let spec = with_network_names(&found.spec, state);
    observed.stopped.extend(has_stopped(state, found).then(|| name.clone()));
    let lacks_folder =
        |task: &skep_proto::model::Task| matches!(task.status.reason, Some(Reason::BindSourceMissing { .. }));
    if wanted.services.get(name).is_some_and(|new| creates_another_folder(&spec, new))
        && state.tasks_of(found.id).iter().any(lacks_folder)
    {
        observed.lacks_folder.insert(name.clone());
    }
    observed
        .services
        .insert(name.clone(), ServiceSeen { id: found.id.to_string(), version: found.meta.version.0, spec });
}

/// Whether a client has stopped one of its containers, or it has no task left and its policy restarts nothing.
fn has_stopped(state: &dyn ClusterState, service: &Service) -> bool {
    let is_stopped = |task: &skep_proto::model::Task| {
        task.is_stopped() && task.desired == TaskState::Running && task.spec_version == service.spec_version
    };
    if service.spec.task.restarts_in_place && state.tasks_of(service.id).iter().any(is_stopped) {
        return true;
    }
    let never = service.spec.task.restart.as_ref().is_some_and(|policy| policy.condition == RestartCondition::None);
    if !never || !matches!(service.spec.mode, ServiceMode::Replicated { replicas: 1.. }) {
        return false;
    }
    let tasks = state.tasks_of(service.id);
    let mut current = tasks.iter().filter(|task| task.spec_version == service.spec_version).peekable();
    current.peek().is_some() && current.all(|task| task.status.state > TaskState::Complete)
}

/// Whether a bind mount creates its source directory in `new`, and not in `old`.
fn creates_another_folder(old: &ServiceSpec, new: &ServiceSpec) -> bool {
    let creates = |mount: &&Mount| mount.bind.as_ref().is_some_and(|bind| bind.create_mountpoint);
    new.mounts()
        .filter(creates)
        .any(|mount| old.mounts().any(|before| before.target == mount.target && !creates(&before)))
}

/// Refusals for the external networks, secrets and configs that do not exist.
pub fn missing(state: &dyn ClusterState, wanted: &Wanted, plan: &skep_plan::Plan) -> Vec<Refusal> {
    let (networks, files) = (state.networks(), files(state));
    let exists = |name: &&String| {
        ["host", "bridge", "none"].contains(&name.as_str())
            || networks.iter().any(|n| n.spec.annotations.name == **name)
            || plan
                .steps
                .iter()
                .any(|step| matches!(step, skep_plan::Step::MakeNetwork { name: new, .. } if new == *name))
    };
    let networks = wanted.external_networks.iter().filter(|name| !exists(name)).map(|name| {
        let command = format!("skep network create -d overlay {name}");
        (name, format!("network {name:?} is declared as external, but could not be found: create it with `{command}`"))
    });
    let names: BTreeSet<_> = files.iter().map(|file| (file.kind, &file.annotations.name)).collect();
    let absent = wanted.files.iter().filter(|file| !file.has_content && !names.contains(&(file.kind, &file.name)));
    let files = absent.map(|file| {
        let (word, name) = (file.kind.word(), &file.name);
        (
            name,
            format!(
                "the {word} {name} must exist, but could not be found: create it with `skep {word} create {name} FILE`"
            ),
        )
    });
    networks.chain(files).map(|(name, message)| Refusal { about: name.clone(), message }).collect()
}

/// The secrets and configs of a stack; configs with their content.
pub fn exported_files(state: &dyn ClusterState, stack: &str) -> BTreeMap<(FileKind, String), ExportedFile> {
    let export = |file: File| {
        let key = file.annotations.labels.get(FILE_LABEL).cloned();
        let exported = ExportedFile {
            key,
            content: file.content().map(|data| Content(data.to_vec())),
            is_template: file.template.is_some(),
        };
        ((file.kind, file.annotations.name), exported)
    };
    files(state).into_iter().filter(|file| file.is_part_of(stack)).map(export).collect()
}

/// A secret or config of the cluster.
pub struct File {
    pub kind: FileKind,
    /// Ids of both kinds have the same form.
    pub id: SecretId,
    pub annotations: Annotations,
    template: Option<String>,
    data: skep_proto::model::secret::SecretData,
}

pub fn files(state: &dyn ClusterState) -> Vec<File> {
    let file = |kind, id, annotations: &Annotations, templating: &Option<Driver>, data| {
        let template = templating.as_ref().map(|driver| driver.name.clone()).filter(|name| !name.is_empty());
        let data = skep_proto::model::secret::SecretData(data);
        File { kind, id: SecretId(id), annotations: annotations.clone(), template, data }
    };
    let (configs, secrets) = (state.configs(), state.secrets());
    let configs = configs
        .iter()
        .map(|c| file(FileKind::Config, c.id.0, &c.spec.annotations, &c.spec.templating, c.spec.data.clone()));
    let secrets = secrets
        .iter()
        .map(|s| file(FileKind::Secret, s.id.0, &s.spec.annotations, &s.spec.templating, Default::default()));
    configs.chain(secrets).collect()
}

impl File {
    fn is_part_of(&self, stack: &str) -> bool {
        self.annotations.is_of(stack) && !self.annotations.labels.contains_key(REVISION_LABEL)
    }

    /// `None` for a secret.
    fn content(&self) -> Option<&[u8]> {
        (self.kind == FileKind::Config).then_some(&self.data.0)
    }

    pub fn has(&self, content: &FileContent, state: &dyn ClusterState) -> bool {
        let data = content.data.0.as_slice();
        self.template == content.template_driver
            && self.content().map_or_else(|| state.has_secret_content(self.id, data), |own| own == data)
    }
}
