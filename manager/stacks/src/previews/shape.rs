//! What every release of a preview gets, and what it lacks. Pure.
//!
//! The manager does this, so it holds for a commit, a client's apply, a rollback and a changed variable alike.

use std::collections::BTreeSet;

use skep_core::apply::{Base64, FileContent};
use skep_core::view::View;
use skep_proto::labels::{
    AUTOSCALE_IDLE_LABEL, AUTOSCALE_LABEL, AUTOSCALE_MAX_LABEL, AUTOSCALE_MIN_LABEL, AUTOSCALE_TOGETHER_LABEL,
    CANARY_LABEL, ROUTE_LABEL, SCHEDULE_LABEL, STACK_LABEL, SUSPENDED_LABEL,
};
use skep_proto::model::stack::previews::{Previews, project_of};
use skep_proto::model::stack::wanted::sources::Environment;
use skep_proto::model::stack::wanted::{FileWanted, Wanted};
use skep_proto::model::{FileKind, ServiceMode, ServiceSpec, protection};

use crate::{Request, StackError};

/// The key of the secret with the users.
const USERS: &str = "preview-users";
const MIB: i64 = 1 << 20;
const NO_INDEX: &str = "X-Robots-Tag: noindex, nofollow";

/// Does nothing for a stack that is no preview.
pub(crate) fn shape(request: &mut Request, state: &View) -> Result<(), StackError> {
    let stack = request.wanted.name.clone();
    let Some(project) = project_of(&stack) else { return Ok(()) };
    let previews = state.previews(project)?;
    match previews.stacks.get(&stack) {
        None if !request.wanted.environment().is_some_and(Environment::is_preview) => return Ok(()),
        Some(preview) if preview.is_prepared && !preview.is_ending => {}
        _ if request.dry_run => {}
        _ => return Err(super::refused(format!("the preview {stack} is ending, or has not begun: apply again"))),
    }
    if request.wanted.has_manifests() {
        return Err(StackError::Invalid("a preview is made of Compose files, not of Kubernetes manifests".into()));
    }
    request.wanted.directives.protection = None;
    let users = (!previews.users.0.is_empty()).then(|| add_users(request, &previews));
    for spec in request.wanted.services.values_mut() {
        drop_what_production_needs(spec);
        let_sleep(spec, previews.settings.idle);
        close_routes(spec, users.as_deref());
    }
    limit_memory(&mut request.wanted, previews.settings.memory, state);
    Ok(())
}

/// A published port would also bypass the password.
fn drop_what_production_needs(spec: &mut ServiceSpec) {
    spec.endpoint.iter_mut().for_each(|endpoint| endpoint.ports.clear());
    spec.task.resources.reservations = None;
    let labels = &mut spec.annotations.labels;
    labels.retain(|key, _| {
        !protection::is_label(key) && !key.starts_with(AUTOSCALE_LABEL) && !key.starts_with(CANARY_LABEL)
    });
    if labels.contains_key(SCHEDULE_LABEL) {
        labels.insert(SUSPENDED_LABEL.to_owned(), "true".to_owned());
    }
    let mounts = spec.task.containers.iter_mut().flat_map(|container| &mut container.mounts);
    mounts
        .flat_map(|mount| &mut mount.volume)
        .for_each(|volume| volume.labels.retain(|key, _| !protection::is_label(key)));
}

/// Each service gets one task at most.
fn let_sleep(spec: &mut ServiceSpec, idle: u64) {
    spec.mode = match spec.mode {
        ServiceMode::Replicated { replicas } => ServiceMode::Replicated { replicas: replicas.min(1) },
        ServiceMode::Global => ServiceMode::Replicated { replicas: 1 },
        ServiceMode::ReplicatedJob { total_completions, .. } => {
            ServiceMode::ReplicatedJob { max_concurrent: 1, total_completions }
        }
        ServiceMode::GlobalJob => ServiceMode::ReplicatedJob { max_concurrent: 1, total_completions: 1 },
    };
    if spec.mode != (ServiceMode::Replicated { replicas: 1 }) {
        return;
    }
    let idle = format!("{idle}s");
    let labels = [
        (AUTOSCALE_MIN_LABEL, "0"),
        (AUTOSCALE_MAX_LABEL, "1"),
        (AUTOSCALE_TOGETHER_LABEL, "true"),
        (AUTOSCALE_IDLE_LABEL, &idle),
    ];
    spec.annotations.labels.extend(labels.map(|(key, value)| (key.to_owned(), value.to_owned())));
}

/// Closes them to search engines, and with the secret `users` to strangers.
fn close_routes(spec: &mut ServiceSpec, users: Option<&str>) {
    skep_proto::settings::normalise_service(spec);
    for name in spec.routing().names.clone().into_iter().collect::<BTreeSet<_>>() {
        let label = if name.is_empty() { ROUTE_LABEL.to_owned() } else { format!("{ROUTE_LABEL}.{name}") };
        let labels = &mut spec.annotations.labels;
        let headers = labels.entry(format!("{label}.response-headers")).or_default();
        let others = headers.lines().filter(|line| !line.to_ascii_lowercase().starts_with("x-robots-tag"));
        *headers = others.chain([NO_INDEX]).collect::<Vec<_>>().join("\n");
        labels.extend(users.map(|secret| (format!("{label}.basic-auth"), secret.to_owned())));
    }
}

/// Returns the name of the secret. It takes the place of the versions that a rollback names.
fn add_users(Request { wanted, contents, .. }: &mut Request, previews: &Previews) -> String {
    let name = format!("{}_{USERS}", wanted.name);
    contents.resize(wanted.files.len(), None);
    let declared = wanted.files.drain(..).zip(contents.drain(..));
    let (kept_files, kept_contents) = declared.filter(|(file, _)| !file.name.starts_with(&name)).unzip();
    wanted.files = kept_files;
    *contents = kept_contents;
    let kind = FileKind::Secret;
    let key = USERS.to_owned();
    wanted.files.push(FileWanted { kind, key, name: name.clone(), is_named: false, has_content: true });
    contents.push(Some(FileContent {
        labels: [(STACK_LABEL.to_owned(), wanted.name.clone())].into(),
        template_driver: None,
        data: Base64(previews.users.0.clone().into_bytes()),
    }));
    name
}

/// The services get equal shares. One with a lower limit of its own leaves the rest to the others.
fn limit_memory(wanted: &mut Wanted, total: u64, state: &View) {
    let limit =
        |spec: &ServiceSpec| spec.task.resources.limits.as_ref().map(|limits| limits.memory).filter(|bytes| *bytes > 0);
    let untouched = wanted.directives.inactive.iter().filter_map(|name| limit(&state.service_named(name)?.spec));
    let mut left = untouched.fold(i64::try_from(total).unwrap_or(i64::MAX), i64::saturating_sub);
    let mut specs: Vec<_> = wanted.services.values_mut().collect();
    specs.sort_by_key(|spec| limit(spec).unwrap_or(i64::MAX));
    let count = i64::try_from(specs.len()).unwrap_or(i64::MAX);
    for (spec, sharing) in specs.into_iter().zip((1..=count).rev()) {
        let share = (left / sharing / MIB).max(1) * MIB;
        let memory = limit(spec).map_or(share, |own| own.min(share));
        spec.task.resources.limits.get_or_insert_default().memory = memory;
        left -= memory;
    }
}
