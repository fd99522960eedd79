//! After the last fault, managers, nodes, containers and routes all come to what users have asked for.

use std::collections::{BTreeMap, BTreeSet};

use anyhow::{Context, ensure};
use skep_control::{LocalState, Swarm};
use skep_proto::labels::{REVISION_LABEL, STACK_LABEL};
use skep_proto::model::autoscale::Autoscale;
use skep_proto::model::document::{DOCUMENT_LABEL, Kind};
use skep_proto::model::service::UpdateState;
use skep_proto::model::stack::release::Release;
use skep_proto::model::standby::Lag;
use skep_proto::model::transfer::TransferStage;
use skep_proto::model::{
    Annotations, Node, NodeId, NodeRole, NodeState, Service, ServiceMode, Task, TaskId, TaskState,
};

use super::own_secrets;
use crate::machine::Machine;
use crate::machine::containers::{Program, secrets_of, volumes_of};
use crate::observed::Observed;
use crate::work::specs::{SHARED_VOLUME, STACK, WORKLOADS};
use crate::world::World;

pub const NAME: &str = "the cluster converges";

/// Says what is still missing.
pub fn check(world: &World) -> anyhow::Result<()> {
    let state = world.state.as_deref().context("there is no cluster")?;
    managers(world, state)?;
    let tasks: Vec<&Task> = state.tasks().filter(|task| task.status.state == TaskState::Running).collect();
    world.members().try_for_each(|(machine, node)| member(world, machine, node, state, &tasks))?;
    // A release may wait for an operator, but its undo is written, and may remove the service that waits.
    no_release(state, |release| release.state.failure().is_some_and(|failure| failure.undo.is_being_written()))?;
    let stack_waits = stack_waits(world, state);
    state
        .services()
        .values()
        .filter(|one| !(stack_waits && is_of_stack(one)))
        .try_for_each(|one| service(world, state, one))?;
    super::releases::have_verdicts(world, state, stack_waits)?;
    let sharing = tasks.iter().filter(|task| volumes_of(&task.spec).any(|name| name == SHARED_VOLUME));
    let nodes: BTreeSet<_> = sharing.map(|task| task.node).collect();
    ensure!(nodes.len() <= 1, "the users of {SHARED_VOLUME} run on {nodes:?}");
    for record in state.volumes().values() {
        let is_at_rest = !record.is_busy() && record.backup_run.is_none() && record.leftovers.is_empty();
        ensure!(is_at_rest, "the work on a volume has not ended: {record:?}");
    }
    manifests(state)
}

/// Clients send no requests after the storm, so the autoscaler comes to rest at the minimum. An update holds it back.
/// Only a service that has lost a volume can still have one, which ends by itself if all its tasks run.
pub fn is_at_rest(world: &World) -> anyhow::Result<()> {
    let state = world.state.as_ref().context("there is no state")?;
    for service in state.services().values() {
        let update = service.update_status.as_ref().map(|status| status.state);
        let is_held = matches!(update, Some(UpdateState::Updating | UpdateState::RollbackStarted));
        let name = &service.spec.annotations.name;
        let waits = state.tasks_of_service(service.id).into_iter().any(is_waiting)
            || service.clearance.is_some_and(|own| !own.is_cleared);
        ensure!(!is_held || waits, "the update of {name} is being monitored");
        let (Some(Autoscale { min, .. }), mode) = (Autoscale::of(&service.spec), service.spec.mode) else { continue };
        ensure!(is_held || mode == ServiceMode::Replicated { replicas: min }, "{name} is idle and {mode:?}");
    }
    // The leader ends an apply whose manager was cut off, but only after a minute.
    no_release(state, |release| release.state.is_open() && release.pending > 0)?;
    is_converted(state)?;
    check(world)
}

/// A minute after an upgrade, the leader moves the revisions of each stack without an open release into its releases.
fn is_converted(state: &Observed) -> anyhow::Result<()> {
    let is_open = |stack: &str| {
        let prefix = Kind::Release.path(stack, "");
        state
            .documents()
            .named_with_prefix(&prefix)
            .any(|one| one.read::<Release>().is_ok_and(|own| own.state.is_open()))
    };
    for Annotations { name, labels } in state.configs().values().map(|config| &config.spec.annotations) {
        if labels.contains_key(REVISION_LABEL)
            && let Some(stack) = labels.get(STACK_LABEL)
        {
            ensure!(is_open(stack), "{name} is a config");
        }
    }
    Ok(())
}

fn no_release(state: &Observed, is_being_written: fn(&Release) -> bool) -> anyhow::Result<()> {
    let found = super::releases::all(state)?.into_iter().find(is_being_written);
    ensure!(found.is_none(), "{found:?} is still being written");
    Ok(())
}

/// Whether a task is prepared, and may not start yet.
pub fn has_held_task(world: &World) -> bool {
    let mut tasks = world.state.iter().flat_map(|state| state.tasks());
    tasks.any(|task| (task.status.state, task.desired) == (TaskState::Ready, TaskState::Ready))
}

/// The tasks that are to run, and do not yet.
pub fn waiting(world: &World) -> BTreeSet<TaskId> {
    world.state.iter().flat_map(|state| state.tasks()).filter(|task| is_waiting(task)).map(|task| task.id).collect()
}

fn is_waiting(task: &Task) -> bool {
    task.desired <= TaskState::Running && task.status.state < TaskState::Running
}

/// Every daemon runs without an error.
pub fn daemons(world: &World) -> anyhow::Result<()> {
    for machine in &world.machines {
        let status = machine.swarm().with_context(|| format!("{} has no daemon", machine.name))?.status();
        ensure!(status.state != LocalState::Error, "{}: {}", machine.name, status.error);
    }
    Ok(())
}

/// The managers that the state lists are voters that have applied it.
pub fn managers(world: &World, state: &Observed) -> anyhow::Result<()> {
    daemons(world)?;
    let leader = world.leader().and_then(|machine| machine.manager()).context("there is no leader")?;
    let voters: BTreeSet<u64> = leader.raft().members().iter().filter(|m| m.voter).map(|m| m.id).collect();
    let running: BTreeSet<u64> = world.managers().map(|(_, manager)| manager.raft_id()).collect();
    ensure!(voters == running, "the voters are {voters:?}, and the managers that run {running:?}");
    for (machine, manager) in world.managers() {
        ensure!(manager.state().index() == state.index(), "{} lags", machine.name);
    }
    ensure!(state.cluster().is_some_and(|cluster| cluster.rotation.is_none()), "the root is still being rotated");
    Ok(())
}

fn member(world: &World, machine: &Machine, id: NodeId, state: &Observed, running: &[&Task]) -> anyhow::Result<()> {
    let name = &machine.name;
    let node = state.nodes().get(id).with_context(|| format!("{name} has no record"))?;
    ensure!(node.state == NodeState::Ready, "{name} is {:?}: {}", node.state, node.message);
    volumes(machine, node, state)?;
    ensure!(world.has_left(name) || !machine.containers.disk.has_sealed(), "{name} has a sealed volume");
    ensure!(node.description.problems().is_empty(), "{name} has {:?}", node.description.problems());
    ensure!((node.spec.role == NodeRole::Manager) == machine.manager().is_some(), "{name} is no {:?}", node.spec.role);
    let own: Vec<&Task> = running.iter().copied().filter(|task| task.node == Some(id)).collect();
    let recorded: BTreeSet<TaskId> = own.iter().map(|task| task.id).collect();
    let real: BTreeSet<TaskId> = machine.containers.running().iter().map(|unit| unit.task.id).collect();
    ensure!(recorded == real, "{name} runs {real:?}, and the managers think {recorded:?}");
    for secret in own_secrets::held(machine, state) {
        ensure!(own.iter().any(|task| secrets_of(&task.spec).any(|used| used == secret)), "{name} keeps {secret:?}");
    }
    let view = machine.routes.view();
    ensure!(view.peers.len() == state.nodes().len(), "{name} knows {} nodes", view.peers.len());
    let routed: BTreeSet<TaskId> = view.endpoints.values().filter(|e| e.serving).map(|e| e.task).collect();
    let shares_network = |task: &Task| {
        let mut networks = own.iter().flat_map(|own| &own.attachments);
        networks.any(|mine| task.attachments.iter().any(|theirs| theirs.network == mine.network))
    };
    for task in running.iter().filter(|task| !task.ports.is_empty() || shares_network(task)) {
        ensure!(routed.contains(&task.id), "{name} has no route to task {} of {}", task.id, task.service_name);
    }
    let stale = routed.iter().find(|id| running.iter().all(|task| task.id != **id));
    ensure!(stale.is_none(), "{name} routes to {stale:?}");
    Ok(())
}

/// A standby is up to date if it has an owner, and no volume is frozen.
fn volumes(machine: &Machine, node: &Node, state: &Observed) -> anyhow::Result<()> {
    let name = &machine.name;
    let mut reports = node.description.transfers.clone();
    for record in state.volumes().values() {
        let Some(standby) = record.standbys.iter().find(|standby| standby.node == node.id) else { continue };
        // Volumes that are copied together have one report.
        let report = node.description.transfers.iter().find(|report| report.epoch == standby.epoch);
        let stage = report.map(|report| report.stage);
        let has_owner =
            state.nodes().get(record.owner).is_some_and(|owner| owner.description.has_volume(record.name()));
        ensure!(!has_owner || stage == Some(TransferStage::CaughtUp), "the standby on {name} is {stage:?}");
        reports.retain(|report| report.epoch != standby.epoch);
    }
    ensure!(reports.is_empty(), "{name} reports {reports:?}");
    for volume in machine.containers.volumes() {
        let disk = &machine.containers.disk;
        let is_leased = state.volume_on(&volume, node.id).is_some_and(|v| v.is_leased);
        ensure!(!disk.is_frozen(&volume) && disk.leased().contains(&volume) == is_leased, "{name} has the wrong lease");
    }
    Ok(())
}

fn is_of_stack(service: &Service) -> bool {
    service.spec.annotations.name.starts_with(STACK)
}

/// The other services of the stack depend on its database.
pub fn stack_waits(world: &World, state: &Observed) -> bool {
    state.services().values().any(|one| is_of_stack(one) && has_lost_data(world, one))
}

/// Its data has left the cluster, and it waits for an operator.
fn has_lost_data(world: &World, service: &Service) -> bool {
    let is_lost =
        |volume| world.machines.iter().any(|m| world.has_left(&m.name) && m.containers.volumes().contains(volume));
    volumes_of(&service.spec.task).any(is_lost)
}

fn service(world: &World, state: &Observed, service: &Service) -> anyhow::Result<()> {
    let name = &service.spec.annotations.name;
    ensure!(!service.pending_delete, "{name} is still being removed");
    if has_lost_data(world, service) || service.clearance.is_some_and(|own| own.has_completed) {
        return Ok(());
    }
    let update = service.update_status.as_ref().map(|status| status.state);
    let is_settled = matches!(update, None | Some(UpdateState::Completed | UpdateState::RollbackCompleted));
    let brief = |task: &Task| (task.id.to_string(), task.slot, task.spec_version, task.desired, task.status.state);
    let tasks = || state.tasks_of_service(service.id).into_iter().map(brief).collect::<Vec<_>>();
    ensure!(is_settled, "the update of {name} to {} is {update:?}, with {:?}", service.spec_version, tasks());
    let (goal, wanted) = match service.spec.mode {
        ServiceMode::Replicated { replicas } if Program::of(&service.spec.task) == Program::Completes => {
            (TaskState::Complete, Some(replicas))
        }
        ServiceMode::Replicated { replicas } => (TaskState::Running, Some(replicas)),
        ServiceMode::Global => (TaskState::Running, Some(state.nodes().len() as u64)),
        ServiceMode::ReplicatedJob { total_completions, .. } => (TaskState::Complete, Some(total_completions)),
        // It runs on the nodes that were active at the time.
        ServiceMode::GlobalJob => (TaskState::Complete, None),
    };
    let mut count = 0;
    let mut slots = BTreeSet::new();
    for task in state.tasks_of_service(service.id) {
        let is = task.status.state;
        let desired = task.desired;
        let is_right = is == goal && task.spec_version == service.spec_version;
        let is_over = is.is_terminal() || (is < TaskState::Assigned && desired > TaskState::Running);
        ensure!(is_right || is_over, "task {} of {name} is {is:?}, to be {desired:?} {}", task.id, task.status.error());
        // A job's task on a lost node may complete beside its replacement.
        count += u64::from(is_right && (goal == TaskState::Running || slots.insert(task.slot)));
    }
    ensure!(wanted.is_none_or(|wanted| wanted == count), "{name} has {count} of {wanted:?} tasks");
    Ok(())
}

/// Each workload has a service with its image, and no other service is of a manifest.
fn manifests(state: &Observed) -> anyhow::Result<()> {
    let mut wanted = BTreeSet::new();
    for document in state.documents().values().filter(|document| WORKLOADS.contains(&document.resource())) {
        let object: serde_json::Value = serde_json::from_slice(&document.content.0)?;
        let image = object["spec"]["template"]["spec"]["containers"][0]["image"].as_str().context("no image")?;
        wanted.insert((document.id.to_string(), image.to_owned()));
    }
    let made = state.services().values().filter_map(|service| {
        Some((
            service.spec.annotations.labels.get(DOCUMENT_LABEL)?.clone(),
            service.spec.task.containers[0].image.clone(),
        ))
    });
    let made: BTreeSet<_> = made.collect();
    ensure!(made == wanted, "the manifests are {wanted:?}, and their services {made:?}");
    Ok(())
}

/// By the standby's epoch.
pub fn lags(world: &World) -> BTreeMap<u64, Lag> {
    let nodes = world.state.iter().flat_map(|state| state.nodes().values());
    nodes.flat_map(|node| &node.description.transfers).filter_map(|report| Some((report.epoch, report.lag?))).collect()
}

/// The pods whose status was stored before an upgrade brought codes. Its node may repeat it, which adds the code once.
pub fn without_codes(world: &World) -> u64 {
    let Some(state) = &world.state else { return 0 };
    let pods = state.tasks().filter(|task| task.status.pod.is_some());
    pods.filter_map(|task| state.report_status(state.reference(task.id)?, &task.status)).count() as u64
}

/// The writes that lead from one to the other. The copy of a lost volume keeps ageing, and reports each step.
pub fn reports_of_lag(before: &BTreeMap<u64, Lag>, after: &BTreeMap<u64, Lag>) -> u64 {
    let changed = before.iter().filter_map(|(epoch, from)| Some((from, after.get(epoch).filter(|to| *to != from)?)));
    let steps = |(from, to): (&Lag, &Lag)| {
        let passed = std::iter::successors(Some(from.bound), |bound| Some(Lag::step(*bound)));
        passed.take_while(|bound| *bound < to.bound).count().max(1) as u64
    };
    changed.map(steps).sum()
}
