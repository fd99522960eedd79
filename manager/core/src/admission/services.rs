//! The creation, change and removal of a service.

use std::collections::BTreeSet;
use std::sync::Arc;

use rand::Rng;
use skep_proto::ControlError;
use skep_proto::labels::{DOCUMENT_LABEL, RUN_OF_LABEL, STACK_LABEL};
use skep_proto::model::extensions::{Extensions, remove_marks};
use skep_proto::model::kube::namespace::{POD_NETWORK, dns_label};
use skep_proto::model::kube::pod_security::Policy;
use skep_proto::model::pre_deploy::PreDeployRun;
use skep_proto::model::service::{Endpoint, UpdateState, UpdateStatus};
use skep_proto::model::service_storage::Rewrite;
use skep_proto::model::task_network::{IPV4_OPTION, IPV6_OPTION};
use skep_proto::model::{Dialect, Meta, Service, ServiceId, ServiceSpec, Version, autoscale};
use skep_proto::settings::{self, mistakes};

use super::{addresses, lookup, networks, ports, routes, spec, workloads};
use crate::apply::effects;
use crate::orchestrator::clearance::{self, Cause};
use crate::store::{Change, Group, State};

#[derive(Debug, Clone, PartialEq)]
pub struct ServiceUpdate {
    /// The version that the client read.
    pub at: Version,
    /// The new spec. Without a registry credential, the credential of the current spec is kept.
    pub spec: ServiceSpec,
    /// Return to the previous spec and ignore `spec`.
    pub rollback: bool,
    /// Keep the registry credential of the previous spec instead of that of the current one.
    pub auth_from_previous: bool,
    /// The client knows `privileged` and `devices`, so a spec without them removes them.
    pub knows_privileges: bool,
}

impl ServiceUpdate {
    /// For a caller that has the spec as the model.
    pub fn new(at: Version, spec: ServiceSpec) -> Self {
        Self { at, spec, rollback: false, auth_from_previous: false, knows_privileges: true }
    }
}

pub fn create(id: ServiceId, spec: ServiceSpec, cause: Cause, state: &State) -> Result<Change, ControlError> {
    Ok(Change::create(&created(id, spec, cause, state)?))
}

/// Creates or updates a service whose ports all have numbers. They are open at once, before the allocator's round.
pub fn inherit_ports(new: ServiceId, spec: ServiceSpec, state: &State) -> Result<Change, ControlError> {
    let opened = |mut service: Service| {
        if !ports::are_closed(&service.spec, state) {
            service.endpoint.ports = service.spec.ports().cloned().collect();
        }
        service
    };
    Ok(match state.services().named(&spec.annotations.name) {
        Some(old) => {
            let update = ServiceUpdate::new(old.meta.version, spec);
            Change::update(&opened(changed_for(Some(Cause::Change), old, update, state)?))
        }
        None => Change::create(&opened(created(new, spec, Cause::Change, state)?)),
    })
}

fn created(id: ServiceId, mut spec: ServiceSpec, cause: Cause, state: &State) -> Result<Service, ControlError> {
    // `service run` makes a job of a service's spec.
    if let Some(original) = spec.annotations.labels.get(RUN_OF_LABEL) {
        // On another node, the original's host paths would be different folders.
        if let Some(storage) = state.services().named(original).and_then(|original| original.spec.storage.as_ref())
            && !storage.nodes.is_empty()
        {
            spec.storage.get_or_insert_default().nodes.clone_from(&storage.nodes);
        }
        spec.task.pre_deploy.clear();
        remove_identity(&mut spec);
    }
    read_settings(&mut spec, None)?;
    admit(&mut spec, None, cause, state)?;
    Ok(Service {
        id,
        meta: Meta::default(),
        clearance: clearance::on_write(None, &spec, cause, state),
        spec,
        spec_version: 0,
        previous: None,
        endpoint: Endpoint::default(),
        update_status: None,
        pending_delete: false,
        runs: None,
        canary: None,
        decision: None,
    })
}

/// Returns the changes that update a service. `applied` is `None` for an update by a client, which may not know all
/// fields of the spec.
pub fn update(
    applied: Option<Cause>,
    old: &Service,
    update: ServiceUpdate,
    state: &State,
) -> Result<Group, ControlError> {
    let cause = cause_of(applied, &update);
    let service = changed_for(applied, old, update, state)?;
    // A rollback restores the state in which the path was closed, so it opens nothing.
    let opened = if cause == Cause::Change { routes::open_dropped(old, &service.spec, state) } else { Vec::new() };
    Ok([vec![Change::update(&service)], opened].concat().into())
}

pub fn remove(service: &Service, state: &State) -> Group {
    let removal = Change::update(&Service { pending_delete: true, ..service.clone() });
    [vec![removal], routes::close_guarded(service, state)].concat().into()
}

/// Removes a service at a client's request. The document that the service was made from is removed too, or the service
/// would be created again.
pub fn remove_for_client(service: &Service, state: &State, rng: &mut dyn Rng) -> Result<Group, ControlError> {
    let document = service.spec.annotations.labels.get(DOCUMENT_LABEL).and_then(|id| id.parse().ok());
    let document = document.and_then(|id| state.documents().get(id));
    document.map(|document| workloads::check_removal(document)).transpose()?;
    let mut group = remove(service, state);
    group.changes.extend(document.map(|document| Change::delete(&**document)));
    group.changes.extend(crate::volumes::stack_storage::before_removal(state, service, rng));
    Ok(group)
}

/// Finds a service that is not being removed.
pub fn find(state: &State, reference: &str) -> Result<Arc<Service>, ControlError> {
    lookup::find(state.services(), "service", reference, |s| !s.pending_delete)
}

/// The service after an update.
pub fn changed_for(
    applied: Option<Cause>,
    old: &Service,
    update: ServiceUpdate,
    state: &State,
) -> Result<Service, ControlError> {
    let mut service = old.clone();
    let cause = cause_of(applied, &update);
    let mut spec = if update.rollback {
        let previous = old.previous.as_ref().ok_or_else(|| {
            ControlError::FailedPrecondition(format!(
                "service {} does not have a previous spec",
                old.spec.annotations.name
            ))
        })?;
        check_rollback(&old.spec, &previous.spec, state)?;
        let mut spec = previous.spec.clone();
        spec.inherit_storage(&old.spec, Rewrite::Rollback);
        spec
    } else {
        update.spec
    };
    if !update.rollback {
        let extensions = Extensions::of(&old.spec);
        match applied {
            Some(_) => extensions.records(),
            None if update.knows_privileges => extensions.without_privileges(),
            None => extensions,
        }
        .restore(&mut spec);
        if applied.is_none() {
            keep_image_names(&mut spec, &old.spec);
            // Update settings from a Docker client replace the settings of the manifest.
            if let Some(order) = &mut spec.order
                && spec.update != old.spec.update
            {
                order.pace = None;
            }
        }
        read_settings(&mut spec, Some(&old.spec))?;
    }
    if matches!(applied, Some(Cause::Rollback { .. })) {
        spec.inherit_storage(&old.spec, Rewrite::Rollback);
    }
    admit(&mut spec, Some(&old.spec), cause, state)?;
    ports::release_dropped(&mut service.endpoint, &spec);
    keep_registry_auth(&mut spec, old, update.auth_from_previous);
    // A job is not updated but runs again, and no rollback would ever be reported as complete.
    service.update_status = (update.rollback && !spec.mode.is_job()).then(|| UpdateStatus {
        state: UpdateState::RollbackStarted,
        started_at: state.now(),
        completed_at: None,
        message: "manually requested rollback".into(),
    });
    crate::autoscale::canary::on_update(&mut service, &spec, cause != Cause::Change, state);
    service.clearance = clearance::on_write(Some(old), &spec, cause, state);
    // Keep the status of a pre-deploy step that has begun or failed, because it explains why the update does not
    // proceed.
    if service.clearance.and_then(|own| own.pre_deploy).is_some_and(|run| run != PreDeployRun::default()) {
        service.update_status.clone_from(&old.update_status);
    }
    service.spec = spec;
    Ok(service)
}

/// Refuses a rollback that removes a guard or replaces a stored value.
fn check_rollback(old: &ServiceSpec, previous: &ServiceSpec, state: &State) -> Result<(), ControlError> {
    let losses = effects::of_service_rollback(old, previous, state)?;
    let Some(loss) = losses.first() else { return Ok(()) };
    let way_out = match old.annotations.labels.get(STACK_LABEL) {
        Some(stack) => format!("roll back with `skep stack rollback {stack}`, or change the service by an update"),
        None => "change the service by an update".to_owned(),
    };
    Err(ControlError::FailedPrecondition(format!("after this rollback, {}: {way_out}", loss.text)))
}

/// Returns the Pod Security levels for a service of a stack. Returns `None` for a service that was made from a
/// manifest, because the manifest is checked instead.
pub fn pod_security(spec: &ServiceSpec, state: &State) -> Option<Policy> {
    let labels = &spec.annotations.labels;
    if spec.dialect() == Dialect::Kubernetes {
        return None;
    }
    Some(Policy::of_document(state.documents().named(&Policy::path(&dns_label(labels.get(STACK_LABEL)?)))?))
}

/// Gives a spec its stored form, and runs all checks.
fn admit(spec: &mut ServiceSpec, old: Option<&ServiceSpec>, cause: Cause, state: &State) -> Result<(), ControlError> {
    let invalid = |text: &str| Err(ControlError::InvalidArgument(text.into()));
    remove_marks(spec);
    spec.task.restarts_in_place &= spec.task.can_restart_in_place() && !spec.mode.is_job();
    spec::check(spec)?;
    if old.is_some_and(|old| old.annotations.name != spec.annotations.name) {
        return invalid("renaming services is not supported");
    }
    if old.is_some_and(|old| std::mem::discriminant(&old.mode) != std::mem::discriminant(&spec.mode)) {
        return invalid("service mode change is not allowed");
    }
    resolve_networks(spec, state)?;
    addresses::check(spec, old, state)?;
    ports::check(spec, old, cause, state)?;
    spec::files::check(spec, state)?;
    routes::check(spec, old, state)?;
    if let Some(text) = pod_security(spec, state).and_then(|policy| policy.enforce.judge_service(spec, old)) {
        return invalid(&format!("the namespace of its stack forbids it: it violates {text}"));
    }
    let count = old.map_or(spec.mode, |old| old.mode);
    autoscale::keep_count(spec, count);
    Ok(())
}

fn cause_of(applied: Option<Cause>, update: &ServiceUpdate) -> Cause {
    if update.rollback { Cause::Rollback { has_completed: false } } else { applied.unwrap_or(Cause::Change) }
}

/// Keeps the name of an image to which a Docker client has only added `:latest`. Clients do so with every update, and
/// that must not replace the tasks.
fn keep_image_names(spec: &mut ServiceSpec, old: &ServiceSpec) {
    for (container, before) in spec.task.containers.iter_mut().zip(&old.task.containers) {
        if container.image == skep_proto::reference::with_default_tag(&before.image) {
            container.image.clone_from(&before.image);
        }
    }
}

/// Keeps the stored credentials for an image's registry. Clients send credentials with an update only with
/// `--with-registry-auth`.
fn keep_registry_auth(spec: &mut ServiceSpec, old: &Service, from_previous: bool) {
    let source = match &old.previous {
        Some(previous) if from_previous => &previous.spec,
        _ => &old.spec,
    };
    for (container, before) in spec.task.containers.iter_mut().zip(&source.task.containers) {
        if container.registry_auth.is_none() {
            container.registry_auth = before.auth_for(&container.image);
        }
    }
}

/// Replaces network names by ids, except for the networks that each node has for itself.
fn resolve_networks(spec: &mut ServiceSpec, state: &State) -> Result<(), ControlError> {
    let mut seen = BTreeSet::new();
    if spec.task.shared_network().is_some() {
        return Ok(());
    }
    for attachment in &mut spec.task.networks {
        if !matches!(attachment.target.as_str(), "host" | "bridge" | "none") {
            let network = networks::find(state, &attachment.target)?;
            if network.spec.ingress {
                return Err(ControlError::InvalidArgument(
                    "Service cannot be explicitly attached to the ingress network \"ingress\"".into(),
                ));
            }
            attachment.target = network.id.to_string();
        }
        if !seen.insert(attachment.target.clone()) {
            return Err(ControlError::InvalidArgument(format!("the network {} is named twice", attachment.target)));
        }
    }
    let is_relayed = spec.task.has_host_relay()
        && networks::find(state, POD_NETWORK).is_ok_and(|network| seen.contains(&network.id.to_string()));
    if seen.contains("host") && seen.len() > 1 && !is_relayed {
        return Err(ControlError::InvalidArgument("a task on the host's network has no other network".into()));
    }
    Ok(())
}

/// Gives the labels their stored form, and refuses new mistakes in them.
fn read_settings(spec: &mut ServiceSpec, before: Option<&ServiceSpec>) -> Result<(), ControlError> {
    settings::normalise_service(spec);
    mistakes::check_service(spec, before).map_err(ControlError::invalid_argument)?;
    settings::check_values(&spec.annotations.labels, before.map(|spec| &*spec.annotations.labels))
        .map_err(ControlError::invalid_argument)
}

/// The job of `service run` runs beside the original, which keeps its addresses and its container's name.
fn remove_identity(spec: &mut ServiceSpec) {
    spec.annotations.labels.remove(skep_proto::labels::CONTAINER_NAME_LABEL);
    for network in &mut spec.task.networks {
        network.driver_options.retain(|key, _| ![IPV4_OPTION, IPV6_OPTION].contains(&key.as_str()));
    }
}
