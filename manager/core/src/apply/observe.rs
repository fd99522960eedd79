//! Reads a stack from one version of the cluster's state, in the form that the plan compares.

use std::collections::BTreeSet;

use skep_proto::labels::{FILE_LABEL, STACK_LABEL};
use skep_proto::model::container::Mount;
use skep_proto::model::network::IpamConfig;
use skep_proto::model::service::UpdateState;
use skep_proto::model::stack::plan::Refusal;
use skep_proto::model::stack::wanted::{Wanted, version_of};
use skep_proto::model::status::Reason;
use skep_proto::model::task::RestartCondition;
use skep_proto::model::{Annotations, FileKind, Service, ServiceMode, ServiceSpec, TaskState};

use crate::apply::plan::{FileSeen, NetworkSeen, Observed, ServiceSeen, VolumeSeen};
use crate::apply::{FileContent, History, applied_pods, files};
use crate::release::with_network_names;
use crate::view::View;

/// `contents` holds the content of each entry of `wanted.files`, in the same order.
pub fn observe(state: &View, wanted: &Wanted, contents: &[Option<FileContent>], history: &History) -> Observed {
    let stack = wanted.name.as_str();
    let mut observed = Observed {
        nodes: state.nodes(),
        last: history.last_wanted().cloned(),
        unsettled: history.unsettled.clone(),
        held: held(history),
        namespaces: applied_pods(state, wanted),
        ..Observed::default()
    };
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
    let used = state.volumes().into_iter();
    for record in used.filter(|record| record.users.iter().any(|user| observed.services.contains_key(&user.service))) {
        let name = record.name().to_owned();
        let node = record.owner;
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

fn add_service(observed: &mut Observed, state: &View, found: &Service, wanted: &Wanted, history: &History) {
    use UpdateState::{RollbackCompleted, RollbackPaused, RollbackStarted};
    let name = &found.spec.annotations.name;
    let update = found.update_status.as_ref().map(|update| update.state);
    // A manual rollback stores the replaced spec as `previous`, so a rollback without `previous` was automatic.
    if matches!(update, Some(RollbackStarted | RollbackPaused | RollbackCompleted)) && found.previous.is_none() {
        let specs = history.revisions.iter().filter_map(|revision| revision.wanted.services.get(name));
        observed.rolled_back.insert(name.clone(), specs.cloned().collect());
    }
    let spec = with_network_names(&found.spec, state);
    if has_stopped(state, found) {
        observed.stopped.insert(name.clone());
    }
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
fn has_stopped(state: &View, service: &Service) -> bool {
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
pub fn missing(state: &View, wanted: &Wanted, plan: &skep_proto::model::stack::plan::Plan) -> Vec<Refusal> {
    let networks = state.networks();
    let files = files(state);
    let exists = |name: &&String| {
        ["host", "bridge", "none"].contains(&name.as_str())
            || networks.iter().any(|n| n.spec.annotations.name == **name)
            || plan
                .steps
                .iter()
                .any(|step| matches!(step, skep_proto::model::stack::plan::PlanStep::MakeNetwork { name: new, .. } if new == *name))
    };
    let networks = wanted.external_networks.iter().filter(|name| !exists(name)).map(|name| {
        let command = format!("skep network create -d overlay {name}");
        (name, format!("network {name:?} is declared as external, but could not be found: create it with `{command}`"))
    });
    let names: BTreeSet<_> = files.iter().map(|file| (file.kind, &file.annotations.name)).collect();
    let absent = wanted.files.iter().filter(|file| !file.has_content && !names.contains(&(file.kind, &file.name)));
    let files = absent.map(|file| {
        let word = file.kind.word();
        let name = &file.name;
        (
            name,
            format!(
                "the {word} {name} must exist, but could not be found: create it with `skep {word} create {name} FILE`"
            ),
        )
    });
    networks.chain(files).map(|(name, message)| Refusal { about: name.clone(), message }).collect()
}
