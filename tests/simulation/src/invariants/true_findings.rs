//! Findings have no false negatives: they report a service that has not run for a minute, and a volume that has been
//! without its standby or its only copy for that long. Nor do they report a node or service of a healthy cluster.
//!
//! Only a code that says what is wrong counts, not any finding about the same object.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use anyhow::ensure;
use parking_lot::Mutex;
use skep_control::Swarm;
use skep_observe::findings::{self, Outputs};
use skep_observe::overview::Overview;
use skep_proto::labels::STACK_LABEL;
use skep_proto::model::doctor::Outcome;
use skep_proto::model::finding::{Code, Finding, Object};
use skep_proto::model::{NodeId, Service, ServiceMode, TaskState};

use super::Invariant;
use crate::machine::Machine;
use crate::machine::containers::{Deed, volumes_of};
use crate::observed::Observed;
use crate::situation::Situation;
use crate::work::specs::STACK;
use crate::world::World;
use crate::{sys, trace};

/// Between two looks at the findings.
const INTERVAL: Duration = Duration::from_secs(5);
/// A minute, and the time that managers may need to record a loss. It counts from the end of the last passing fault,
/// which may have kept them from recording anything.
const SILENT: Duration = Duration::from_secs(75);
/// Slow disks delay the record of a loss. An election takes about five flushes, the two changes that mark a node as
/// silent and then as down take up to four, and a new task takes about ten.
const SILENT_FLUSHES: u32 = 20;
/// A node that returns is recorded as ready a moment before the ends of its tasks are.
const RETURN: Duration = Duration::from_secs(2);
/// A cluster counts as healthy this long after its last fault.
const HEALED: Duration = Duration::from_secs(20);
/// A container that a fault has killed counts as crashing until it has run for 30 s, and a look may be late.
const PROBATION: Duration = Duration::from_secs(30).saturating_add(INTERVAL);

/// The codes that say that tasks of a service do not run.
const OUTAGE: [Code; 12] = [
    Code::MemberAwaitsNode,
    Code::ServiceUnplaced,
    Code::ServiceVolumeUnavailable,
    Code::ServiceVolumeRecovering,
    Code::ServiceImageUnavailable,
    Code::ServiceBindSourceMissing,
    Code::ServiceCannotStart,
    Code::ServiceCrashing,
    Code::ServiceUnhealthy,
    Code::ServiceAwaitsDependency,
    Code::ServiceNotRunning,
    Code::ServiceMayNotBeRunning,
];
const ABSENT_NODE: [Code; 3] = [Code::NodeDown, Code::NodeSilent, Code::NodeSuperseded];

#[derive(Default)]
pub struct TrueFindings {
    /// The leader's answer to the last look.
    answer: Arc<Mutex<Option<Vec<Finding>>>>,
    next_look: Duration,
    /// The time by which a finding must name each thing that is wrong.
    troubles: BTreeMap<Trouble, Duration>,
}

#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord)]
enum Trouble {
    /// A new spec begins another outage: its first task may be on its way to replace one that kept crashing.
    Outage {
        service: String,
        spec_version: u64,
    },
    LostVolume {
        volume: String,
    },
    MissingStandby {
        volume: String,
    },
}

impl Invariant for TrueFindings {
    fn name(&self) -> &'static str {
        "the findings tell the truth"
    }

    /// A service can recover and be stopped for an update between two looks. That is another outage.
    fn on_deed(&mut self, world: &World, _: &Machine, deed: &Deed) -> anyhow::Result<()> {
        if let Deed::Stopped(unit) = deed
            && let Some(service) = world.state.as_ref().and_then(|state| state.services().get(unit.spec.key.service))
        {
            self.troubles.remove(&Trouble::outage(service));
        }
        Ok(())
    }

    fn on_tick(&mut self, world: &World) -> anyhow::Result<()> {
        if sys::elapsed() >= self.next_look {
            self.next_look = sys::elapsed() + INTERVAL;
            self.look(world);
        }
        let Some(found) = self.answer.lock().take() else { return Ok(()) };
        for (trouble, _) in self.troubles.iter().filter(|(_, due)| **due < sys::elapsed()) {
            let all = || found.iter().map(|finding| (&finding.code, &finding.object)).collect::<Vec<_>>();
            ensure!(
                found.iter().any(|finding| trouble.is_named_by(finding, world)),
                "none names {trouble:?}: {:?}",
                all()
            );
            trace::reach(trouble.situation());
        }
        let is_about_health = |finding: &&Finding| match &finding.object {
            Object::Cluster | Object::Node(_) => true,
            Object::Service(name) => is_blameless(world, name),
            _ => false,
        };
        let failed = found.iter().filter(is_about_health).find(|finding| finding.outcome == Outcome::Failed);
        let is_healthy = || world.is_calm(HEALED) && world.is_settled;
        ensure!(failed.is_none() || !is_healthy(), "a healthy cluster has {failed:?}");
        Ok(())
    }
}

impl TrueFindings {
    fn look(&mut self, world: &World) {
        let is_judged = world.ordeal.is_some() || world.is_calm(Duration::ZERO);
        let present = if is_judged { world.state.as_ref().map(|state| troubles(world, state)) } else { None };
        let flush = world.ordeal.as_ref().map_or(Duration::ZERO, |ordeal| ordeal.flush);
        let with_deadline = |trouble| {
            let due = self.troubles.get(&trouble).copied();
            (trouble, due.unwrap_or(sys::elapsed() + SILENT + flush * SILENT_FLUSHES))
        };
        self.troubles = present.into_iter().flatten().map(with_deadline).collect();
        let (Some(leader), answer) = (world.leader(), Arc::clone(&self.answer)) else { return };
        leader.serve(|swarm| async move {
            let Ok(control) = swarm.control() else { return };
            let managers = control.managers().await;
            *answer.lock() = Some(findings::find(&Overview::new(&control.state(), &managers), &Outputs::new()));
        });
    }
}

impl Trouble {
    fn outage(service: &Service) -> Self {
        Self::Outage { service: service.spec.annotations.name.clone(), spec_version: service.spec_version }
    }

    fn is_named_by(&self, finding: &Finding, world: &World) -> bool {
        match self {
            Self::Outage { service, .. } => {
                OUTAGE.contains(&finding.code) && finding.object == Object::Service(service.clone())
            }
            Self::LostVolume { volume } => reports_loss(finding, volume, world),
            Self::MissingStandby { volume } => {
                let is_of_standby =
                    matches!(finding.code, Code::StandbyMissing | Code::StandbyDown | Code::StandbyNotUpdated);
                let records = world.state.iter().flat_map(|state| state.volumes_named(volume));
                let mut stacks =
                    records.filter_map(|record| Some(Object::Stack(record.inherited.as_ref()?.stack.clone())));
                // Without the volume's own node, no standby can be made.
                (is_of_standby && finding.concerns(&Object::Volume(volume.clone())))
                    || (finding.code == Code::ProtectionIncomplete && stacks.any(|stack| finding.object == stack))
                    || reports_loss(finding, volume, world)
            }
        }
    }

    fn situation(&self) -> Situation {
        match self {
            Self::Outage { .. } => Situation::OutageReported,
            Self::LostVolume { .. } => Situation::LostVolumeReported,
            Self::MissingStandby { .. } => Situation::MissingStandbyReported,
        }
    }
}

/// Whether the finding says that the node with the volume's data is away.
fn reports_loss(finding: &Finding, volume: &str, world: &World) -> bool {
    let mut records = world.state.iter().flat_map(|state| state.volumes_named(volume));
    let is_of_owner = records.any(|record| finding.concerns(&Object::Node(record.owner_name.clone())));
    finding.concerns(&Object::Volume(volume.to_owned()))
        && match &finding.code {
            Code::VolumeNodeRemoved => true,
            Code::VolumeRecoveryFailed => finding.outcome == Outcome::Failed,
            code => ABSENT_NODE.contains(code) && is_of_owner,
        }
}

/// What is wrong on the machines, whatever the managers think.
fn troubles(world: &World, state: &Observed) -> Vec<Trouble> {
    let running: Vec<_> = world.machines.iter().flat_map(|machine| machine.containers.running()).collect();
    let is_returning = world.ordeal.is_none() && !world.is_calm(RETURN);
    let seems_to_run = |id| state.tasks_of_service(id).iter().any(|task| task.status.state == TaskState::Running);
    let has_completed = |service: &Service| {
        service.clearance.is_some_and(|own| own.has_completed)
            || state.tasks_of_service(service.id).iter().any(|task| {
                task.status.state == TaskState::Complete && !skep_proto::model::pre_deploy::is_step(task.spec_version)
            })
    };
    let is_missing = |service: &&Arc<Service>| {
        matches!(service.spec.mode, ServiceMode::Replicated { replicas: 1.. })
            && !service.pending_delete
            && !has_completed(service)
            && running.iter().all(|unit| unit.spec.key.service != service.id)
            && !(is_returning && seems_to_run(service.id))
    };
    let services = state.services().values().filter(is_missing);
    let is_lost = |node: NodeId| world.members().all(|(_, member)| member != node);
    let mut all: Vec<_> = services.map(|service| Trouble::outage(service)).collect();
    for record in state.volumes().values() {
        let wanted = record.protection().standbys;
        // An operator who removes a node gives up its unprotected volumes.
        if is_lost(record.owner) && (wanted > 0 || state.nodes().get(record.owner).is_some()) {
            all.push(Trouble::LostVolume { volume: record.name().to_owned() });
        }
        // A user who has removed a stack expects no warning about its protection.
        let is_removed = record.inherited.as_ref().is_some_and(|of| !has_stack(state, &of.stack));
        if !is_removed && record.standbys.iter().filter(|standby| !is_lost(standby.node)).count() < wanted {
            all.push(Trouble::MissingStandby { volume: record.name().to_owned() });
        }
    }
    all
}

fn has_stack(state: &Observed, stack: &str) -> bool {
    let mut services = state.services().values().filter(|service| !service.pending_delete);
    services.any(|service| service.spec.annotations.labels.get(STACK_LABEL).is_some_and(|of| of == stack))
}

/// Whether the service needs no data that may be lost, and has no failures that a finding may still remember.
fn is_blameless(world: &World, name: &str) -> bool {
    let Some(state) = &world.state else { return false };
    if name.starts_with(STACK) && super::convergence::stack_waits(world, state) {
        return false;
    }
    let mut tasks = state.tasks().filter(|task| task.service_name == name);
    tasks.all(|task| {
        let has_failed = matches!(task.status.state, TaskState::Failed | TaskState::Rejected);
        let has_crashed = task.in_place().is_some_and(|status| status.last_crash().is_some());
        let is_on_probation = has_crashed && state.now().since(task.meta.updated_at) < PROBATION;
        volumes_of(&task.spec).next().is_none() && !has_failed && !is_on_probation
    })
}
