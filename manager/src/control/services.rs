use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use skep_backend::control::{ControlError, ObjectFilter, ServiceStatus, ServiceUpdate};
use skep_proto::labels::{OBJECT_LABEL, REBALANCE_LABEL, RUN_OF_LABEL};
use skep_proto::model::document::DOCUMENT_LABEL;
use skep_proto::model::feature::Feature;
use skep_proto::model::kube::order;
use skep_proto::model::release::PreDeployRun;
use skep_proto::model::service::{Endpoint, UpdateState, UpdateStatus};
use skep_proto::model::{ContainerSpec, Meta, Service, ServiceId, ServiceMode, ServiceSpec, autoscale};
use skep_proto::settings::{self, mistakes};

use super::service_checks::check;
use super::{Control, files, lookup, networks, pods, single_host, workloads};
use crate::cron;
use crate::orchestrator::rebalance;
use crate::orchestrator::release::{self, Cause};
use crate::placement::eviction::{MustMove, must_move};
use crate::store::{Change, Group, State, TaskRow};

impl Control {
    pub(super) async fn services(&self, filter: &ObjectFilter) -> Result<Vec<ServiceStatus>, ControlError> {
        let state = self.read().await?;
        let is_of_mode = |s: &Service| filter.modes.is_empty() || filter.modes.contains(mode_name(s.spec.mode));
        let visible = state.services().values().filter(|s| !s.pending_delete);
        let matching = visible.filter(|s| lookup::matches(filter, &s.id, &s.spec.annotations) && is_of_mode(s));
        let sorted: BTreeMap<ServiceId, &Arc<Service>> = matching.map(|s| (s.id, s)).collect();
        self.readings.services.note(sorted.values().copied());
        Ok(sorted.into_values().map(|s| status_of(s, &state)).collect())
    }

    pub(super) async fn service(&self, reference: &str) -> Result<ServiceStatus, ControlError> {
        let state = self.read().await?;
        let service = find(&state, reference)?;
        self.readings.services.note([&service]);
        Ok(status_of(&service, &state))
    }

    pub(super) async fn create_service(&self, spec: ServiceSpec) -> Result<ServiceId, ControlError> {
        self.create_service_for(Cause::Change, spec).await
    }

    pub(super) async fn create_service_for(
        &self,
        cause: Cause,
        mut spec: ServiceSpec,
    ) -> Result<ServiceId, ControlError> {
        // `service run` makes a job of a service's spec.
        if spec.annotations.labels.contains_key(RUN_OF_LABEL) {
            spec.task.pre_deploy.clear();
            single_host::remove_identity(&mut spec);
        }
        read_settings(&mut spec, None)?;
        single_host::normalise(&mut spec);
        check(&spec)?;
        let id = ServiceId::random(&mut rand::rng());
        self.change_local_first(|state| {
            let mut spec = spec.clone();
            store_order_for_all(&mut spec, state);
            resolve_networks(&mut spec, state)?;
            single_host::check(&spec, None, state)?;
            workloads::check_ports(&spec, None, state)?;
            files::check(&spec, state)?;
            check_stored_by_all(&spec, state)?;
            crate::gateway::check(&spec, state).map_err(ControlError::InvalidArgument)?;
            let asked = spec.mode;
            autoscale::keep_count(&mut spec, asked);
            Ok(Change::create(&Service {
                id,
                meta: Meta::default(),
                release: release::on_write(None, &spec, cause, state),
                spec,
                spec_version: 0,
                previous: None,
                endpoint: Endpoint::default(),
                update_status: None,
                pending_delete: false,
                runs: None,
                canary: None,
                decision: None,
            }))
        })
        .await?;
        Ok(id)
    }

    pub(super) async fn update_service(&self, reference: &str, update: ServiceUpdate) -> Result<(), ControlError> {
        self.update_service_for(None, reference, update).await
    }

    /// `applied` is `None` for a client, which may not know all fields of the spec.
    pub(super) async fn update_service_for(
        &self,
        applied: Option<Cause>,
        reference: &str,
        update: ServiceUpdate,
    ) -> Result<(), ControlError> {
        self.change_latest(|state| {
            let old = find(state, reference)?;
            if !self.readings.services.is_in_force(&old, update.at) {
                return Err(ControlError::OutOfSequence);
            }
            Ok(Some(Change::update(&changed_for(applied, &old, update.clone(), state)?)))
        })
        .await
    }

    /// The planner removes the label when nothing is left to move. A service that is rebalanced automatically needs no
    /// request.
    pub(super) async fn rebalance_service(&self, reference: &str) -> Result<(), ControlError> {
        self.change_latest(|state| {
            let mut service = (*find(state, reference)?).clone();
            if !matches!(service.spec.mode, ServiceMode::Replicated { .. }) {
                return Err(ControlError::InvalidArgument("rebalance can only be used with replicated mode".into()));
            }
            let labels = &mut service.spec.annotations.labels;
            if labels.get(REBALANCE_LABEL).is_some_and(|how| how == rebalance::AUTO) {
                return Ok(None);
            }
            labels.insert(REBALANCE_LABEL.into(), rebalance::ONCE.into());
            Ok(Some(Change::update(&service)))
        })
        .await
    }

    /// For a planner, which decides about the service's document itself.
    pub(super) async fn remove_service_alone(&self, id: skep_proto::model::ServiceId) -> Result<(), ControlError> {
        self.change_latest_together(|state| {
            let service = Service { pending_delete: true, ..(*find(state, &id.to_string())?).clone() };
            Ok(Some(Group::of(Change::update(&service))))
        })
        .await
    }

    pub(super) async fn remove_service(&self, reference: &str) -> Result<(), ControlError> {
        self.change_latest_together(|state| {
            let mut service = (*find(state, reference)?).clone();
            service.pending_delete = true;
            // The document that the service was made from would make it again.
            let document = service.spec.annotations.labels.get(DOCUMENT_LABEL).and_then(|id| id.parse().ok());
            let document = document.and_then(|id| state.documents().get(id));
            document.map(|document| workloads::check_removal(document)).transpose()?;
            let document = document.map(|document| Change::delete(&**document));
            Ok(Some(Group::from(Vec::from_iter([Change::update(&service)].into_iter().chain(document)))))
        })
        .await
    }
}

/// Finds a service that is not being removed.
pub fn find(state: &State, reference: &str) -> Result<Arc<Service>, ControlError> {
    lookup::find(state.services(), "service", reference, |s| !s.pending_delete)
}

/// Gives the labels their stored form, and refuses new mistakes in them.
fn read_settings(spec: &mut ServiceSpec, before: Option<&ServiceSpec>) -> Result<(), ControlError> {
    settings::normalise_service(spec);
    mistakes::check_service(spec, before)
        .and_then(|()| settings::check_values(&spec.annotations.labels, before.map(|spec| &spec.annotations.labels)))
        .map_err(ControlError::InvalidArgument)
}

/// A manager of an earlier release would drop the field.
fn store_order_for_all(spec: &mut ServiceSpec, state: &State) {
    if !state.supports(Feature::TaskOrder) {
        order::move_to_labels(spec);
    }
}

/// Refuses fields that a manager of an earlier release would drop.
fn check_stored_by_all(spec: &ServiceSpec, state: &State) -> Result<(), ControlError> {
    let is_new = |container: &ContainerSpec| {
        container.oom_score_adj != 0
            || container.swap.is_some()
            || container.swappiness.is_some()
            || container.privileges.as_ref().is_some_and(|privileges| !privileges.selinux.is_empty())
    };
    if !state.supports(Feature::Volumes) && spec.task.containers.iter().any(is_new) {
        let text = "a manager runs a release that cannot store OOM scores, swap or SELinux options of services: \
                    upgrade all managers first";
        return Err(ControlError::FailedPrecondition(text.into()));
    }
    if spec.storage.is_some() && !state.supports(Feature::Compose) {
        let text = "a manager runs a release that cannot record the storage of services: upgrade all managers first";
        return Err(ControlError::FailedPrecondition(text.into()));
    }
    if !state.supports(Feature::Compose) && !spec.task.pre_deploy.is_empty() {
        let text = "a manager runs a release without pre-deploy steps: upgrade all managers first";
        return Err(ControlError::FailedPrecondition(text.into()));
    }
    Ok(())
}

/// The service after a client's update.
#[cfg(test)]
fn changed(old: &Service, update: ServiceUpdate, state: &State) -> Result<Service, ControlError> {
    changed_for(None, old, update, state)
}

pub(crate) fn changed_for(
    applied: Option<Cause>,
    old: &Service,
    update: ServiceUpdate,
    state: &State,
) -> Result<Service, ControlError> {
    let mut service = old.clone();
    let mut spec = if update.rollback {
        let previous = old.previous.as_ref().ok_or_else(|| {
            ControlError::FailedPrecondition(format!(
                "service {} does not have a previous spec",
                old.spec.annotations.name
            ))
        })?;
        let mut spec = previous.spec.clone();
        spec.keep_storage_in_rollback(&old.spec);
        spec
    } else {
        update.spec
    };
    if !update.rollback {
        super::sent_files::preserve(&mut spec, &old.spec);
        if spec.storage.is_none() {
            spec.keep_placed_mounts(&old.spec);
        }
        pods::preserve(&mut spec, &old.spec);
        if applied.is_none() && spec.task.pre_deploy.is_empty() {
            spec.task.pre_deploy.clone_from(&old.spec.task.pre_deploy);
        }
        single_host::preserve(&mut spec, &old.spec);
        if applied.is_none() {
            keep_image_names(&mut spec, &old.spec);
        }
        // Docker's clients do not know it. It ends when the service stops being a workload of Kubernetes.
        let is_workload = spec.annotations.labels.contains_key(OBJECT_LABEL);
        spec.order = spec.order.or(old.spec.order.filter(|_| is_workload));
        read_settings(&mut spec, Some(&old.spec))?;
    }
    spec.keep_storage(&old.spec);
    if matches!(applied, Some(Cause::Rollback { .. })) {
        spec.keep_protection(&old.spec);
    }
    store_order_for_all(&mut spec, state);
    check(&spec)?;
    if spec.annotations.name != old.spec.annotations.name {
        return Err(ControlError::InvalidArgument("renaming services is not supported".into()));
    }
    if std::mem::discriminant(&spec.mode) != std::mem::discriminant(&old.spec.mode) {
        return Err(ControlError::InvalidArgument("service mode change is not allowed".into()));
    }
    resolve_networks(&mut spec, state)?;
    single_host::check(&spec, Some(&old.spec), state)?;
    workloads::check_ports(&spec, Some(&old.spec), state)?;
    files::check(&spec, state)?;
    check_stored_by_all(&spec, state)?;
    crate::gateway::check(&spec, state).map_err(ControlError::InvalidArgument)?;
    autoscale::keep_count(&mut spec, old.spec.mode);
    keep_registry_auth(&mut spec, old, update.auth_from_previous);
    // A job is not updated but runs again, and no rollback would ever be reported as complete.
    service.update_status = (update.rollback && !spec.mode.is_job()).then(|| UpdateStatus {
        state: UpdateState::RollbackStarted,
        started_at: state.now(),
        completed_at: None,
        message: "manually requested rollback".into(),
    });
    let cause =
        if update.rollback { Cause::Rollback { has_completed: false } } else { applied.unwrap_or(Cause::Change) };
    crate::autoscale::canary::on_update(&mut service, &spec, cause != Cause::Change, state);
    service.release = release::on_write(Some(old), &spec, cause, state);
    // A step that has failed stays the reason why nothing happens.
    if service.release.and_then(|release| release.pre_deploy).is_some_and(|run| run != PreDeployRun::default()) {
        service.update_status.clone_from(&old.update_status);
    }
    service.spec = spec;
    Ok(service)
}

/// Docker's clients add `:latest` with any update, which must not replace the tasks.
fn keep_image_names(spec: &mut ServiceSpec, old: &ServiceSpec) {
    for (container, before) in spec.task.containers.iter_mut().zip(&old.task.containers) {
        if container.image == skep_proto::reference::with_default_tag(&before.image) {
            container.image.clone_from(&before.image);
        }
    }
}

/// Clients send no credentials with an update, except with `--with-registry-auth`; the present ones stay in force
/// for their registry.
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
    if seen.contains("host") && seen.len() > 1 {
        return Err(ControlError::InvalidArgument("a task on the host's network has no other network".into()));
    }
    Ok(())
}

pub(super) fn status_of(service: &Arc<Service>, state: &State) -> ServiceStatus {
    let count = state.services().reference(service.id).map(|r| state.count(r)).unwrap_or_default();
    let desired = match service.spec.mode {
        ServiceMode::Replicated { replicas } => replicas,
        ServiceMode::Global | ServiceMode::GlobalJob => u64::from(count.live),
        ServiceMode::ReplicatedJob { max_concurrent, total_completions } => max_concurrent.min(total_completions),
    };
    let is_job = service.spec.mode.is_job();
    let restart = service.spec.task.restart.as_ref().map(|policy| policy.condition).unwrap_or_default();
    let may_complete = is_job || restart != skep_proto::model::task::RestartCondition::Any;
    let reference = state.services().reference(service.id).filter(|_| may_complete);
    let spec = reference.filter(|_| is_job).and_then(|r| state.spec(r, service.iteration()));
    let completed = |r| {
        let rows = state.rows_of_service(r);
        rows.filter(|(_, row)| row.spec_version == service.iteration() && row.has_completed()).count() as u64
    };
    // A task on a lost node stays live in a global service, and beside its standby, but whether it runs is unknown.
    let is_global = service.spec.mode == ServiceMode::Global;
    let may_have_lost = is_global || (!is_job && u64::from(count.live) > desired);
    let rows = state.services().reference(service.id).filter(|_| may_have_lost).into_iter();
    let rows = rows.flat_map(|service| state.rows_of_service(service)).map(|(_, row)| row);
    let is_lost = |row: &&TaskRow| row.is_live() && !row.is_step() && must_move(state, row) == Some(MustMove::Lost);
    let lost = Vec::from_iter(rows.filter(is_lost));
    let is_restored = service.release.is_some_and(|release| release.has_completed);
    ServiceStatus {
        service: with_next_run(service, state),
        running: u64::from(count.running) - lost.iter().filter(|row| row.is_running()).count() as u64,
        // In a total outage, 0 of 0 would look like a service that is off.
        desired: if is_global && desired > lost.len() as u64 { desired - lost.len() as u64 } else { desired },
        completed: match service.spec.mode {
            ServiceMode::ReplicatedJob { total_completions, .. } if is_restored => total_completions,
            _ => reference.map_or(0, completed),
        },
        // The spec is kept as it was when it came into force.
        executed_at: spec.map(|spec| spec.service.meta.updated_at),
    }
}

/// Adds to a scheduled job when it runs next, as the message of a completed update. Clients then do not wait for tasks
/// that are not due: Docker's clients stop waiting at `completed`.
fn with_next_run(service: &Arc<Service>, state: &State) -> Arc<Service> {
    if service.runs.is_none() {
        return service.clone();
    }
    let next = cron::next(service, state.now());
    let next = next.and_then(|at| jiff::Timestamp::from_millisecond(i64::try_from(at.0).ok()?).ok());
    let message =
        next.map_or("the schedule is suspended".to_owned(), |at| format!("runs by its schedule, next at {at}"));
    let mut shown = (**service).clone();
    let at = service.meta.updated_at;
    shown.update_status =
        Some(UpdateStatus { state: UpdateState::Completed, started_at: at, completed_at: Some(at), message });
    Arc::new(shown)
}

fn mode_name(mode: ServiceMode) -> &'static str {
    match mode {
        ServiceMode::Replicated { .. } => "replicated",
        ServiceMode::Global => "global",
        ServiceMode::ReplicatedJob { .. } => "replicated-job",
        ServiceMode::GlobalJob => "global-job",
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::world::World;

    #[test]
    fn a_requested_rollback_is_reported_for_services_and_not_for_jobs() {
        let job = ServiceMode::ReplicatedJob { max_concurrent: 1, total_completions: 1 };
        for (mode, is_reported) in [(ServiceMode::Replicated { replicas: 1 }, true), (job, false)] {
            let mut world = World::new().nodes(1);
            let id = world.add_service("web", mode, |_| {});
            let first = world.service(id).unwrap();
            let mut spec = first.spec.clone();
            spec.task.force_update = 1;
            let update = |at, spec, rollback| ServiceUpdate { at, spec, rollback, auth_from_previous: false };
            let at = first.meta.version;
            let second = changed(&first, update(at, spec, false), &world.view()).unwrap();
            world.apply(Change::update(&second));
            let second = world.service(id).unwrap();
            let at = second.meta.version;
            let back = changed(&second, update(at, second.spec.clone(), true), &world.view()).unwrap();
            assert_eq!(back.update_status.map(|s| s.state), is_reported.then_some(UpdateState::RollbackStarted));
        }
    }

    /// Updates a new service in a cluster of this version, once for each change.
    fn updated(version: u32, changes: &[&dyn Fn(&mut ServiceSpec)]) -> Result<ServiceSpec, ControlError> {
        let mut world = World::new().nodes(1);
        world.add_node("manager", |node| {
            let address = "192.0.2.1:2377".parse().unwrap();
            node.manager = Some(skep_proto::model::node::ManagerMembership { raft_id: 1, address });
            node.description.cluster_version = version;
        });
        let id = world.add_service("web", ServiceMode::Replicated { replicas: 1 }, |_| {});
        let mut service = (*world.service(id).unwrap()).clone();
        for change in changes {
            let mut spec = ServiceSpec { order: None, ..service.spec.clone() };
            change(&mut spec);
            let update = ServiceUpdate { at: service.meta.version, spec, rollback: false, auth_from_previous: false };
            service = changed(&service, update, &world.view())?;
        }
        Ok(service.spec)
    }

    #[test]
    fn a_global_service_does_not_count_its_task_on_a_node_that_is_down() {
        let mut world = crate::world::World::new().nodes(3);
        let id = world.add_service("agent", ServiceMode::Global, |_| {});
        world.settle();
        let nodes = Vec::from_iter(world.running(id).iter().filter_map(|task| task.node));
        let counts = nodes.into_iter().map(|node| {
            world.update_node(node, |node| node.state = skep_proto::model::NodeState::Down);
            world.settle();
            let status = status_of(world.view().services().get(id).unwrap(), &world.view());
            (status.running, status.desired)
        });
        assert_eq!(Vec::from_iter(counts), [(2, 2), (1, 1), (0, 3)]);
    }

    #[test]
    fn the_default_tag_is_no_change() {
        let image = |name: &'static str| move |spec: &mut ServiceSpec| spec.task.containers[0].image = name.into();
        let after = |next| updated(12, &[&image("app"), &image(next)]).unwrap().task.containers[0].image.clone();
        assert_eq!(["app:latest", "app:2"].map(after), ["app", "app:2"]);
    }

    #[test]
    fn an_order_is_stored_so_that_all_managers_read_it_and_outlives_an_update_by_docker() {
        let wanted = order::Order { partition: Some(2), ..order::Order::default() };
        let plan = |spec: &mut ServiceSpec| {
            spec.annotations.labels.insert("skep.kubernetes".into(), "StatefulSet a/web".into());
            spec.order = Some(wanted);
        };
        for (version, field, label) in [(9, None, Some("2")), (Feature::TaskOrder.version(), Some(wanted), None)] {
            let spec = updated(version, &[&plan, &|_| {}]).unwrap();
            let stored = spec.annotations.labels.get("io.skep.partition").map(String::as_str);
            assert_eq!((order::Order::of(&spec), spec.order, stored), (wanted, field, label));
        }
    }

    #[test]
    fn labels_are_stored_in_their_plain_form_and_mistakes_are_refused() {
        let with = |key: &str, value: &str| {
            updated(
                Feature::TaskOrder.version(),
                &[&|spec| drop(spec.annotations.labels.insert(key.into(), value.into()))],
            )
        };
        assert_eq!(with("skep.backup.timeout", "1d").unwrap().annotations.labels["skep.backup.timeout"], "24h");
        assert!(with("skep.rebalance", "often").unwrap_err().to_string().contains("is auto or once"));
        assert!(with("skep.route.allowlist", "192.0.2.0/24").unwrap_err().to_string().contains("skep.route.allow?"));
    }
}
