//! Protects volumes as their labels specify: with standbys on other nodes, and with [`backups`]. [`failover`] and
//! [`restore`] recover the data from these copies.

mod adoption;
pub mod backups;
pub mod failover;
mod inheritance;
pub mod labels;
pub mod last_backups;
pub mod last_round;
pub(super) mod orders;
mod own_labels;
pub mod points;
pub mod recovery;
pub mod restore;
pub mod restored;
pub mod retirement;
pub mod schedule;
mod standbys;
pub mod targets;
#[cfg(test)]
mod tests;

use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::Duration;

use rand::Rng;
use skep_proto::ControlError;
use skep_proto::model::recovery::LastRound;
use skep_proto::model::{ClusterVolume, Node, NodeId, NodeState, Timestamp, VolumeId};

use super::epochs::Epochs;
use super::group::VolumeGroup;
use super::moves::request::{self, MoveError};
use crate::placement::location;
use crate::placement::targets::Targets;
use crate::reconcile::{Env, Plan, Planner};
use crate::store::{Kind, State, Touched};
use crate::volumes::parts::LocatedVolumes;

/// The maximum number of records that one plan changes, so that the plan fits into a log entry.
const ROUND: usize = 64;

/// Why a request is refused.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum ProtectionError {
    #[error(transparent)]
    Volume(MoveError),
    #[error("{nodes} have a copy of {volume} each: name the one that is meant with --node")]
    WhichCopy { volume: String, nodes: String },
    #[error("{0}")]
    Invalid(String),
    #[error("several nodes have a volume {0}: give each replica its own, with {{{{.Task.Slot}}}} in the name")]
    SeveralCopies(String),
    #[error("the cluster has no backup target: add one with `skep backup-target add`")]
    NoTarget,
    #[error(
        "the cluster has several backup targets: name one with --to or --target, or with the label skep.backup.target"
    )]
    SeveralTargets,
    #[error("no backup target is named {0}: `skep backup-target ls` lists them")]
    UnknownTarget(String),
    #[error(
        "the node of the backup target {0} was removed from the cluster: add the target again under its name, with --password-file"
    )]
    TargetGone(String),
    #[error("the volume {0} is being moved, restored or backed up: wait for that")]
    Busy(String),
    #[error("the volume {0} has no backup or verification in progress")]
    NoBackupToCancel(String),
    #[error("the volume {0} has no restore or failover in progress")]
    NoRecoveryToCancel(String),
    #[error("the new data of {0} is being put in place, so it is too late to cancel")]
    TooLate(String),
    #[error("the volume {0} has no standby: restore a backup with `skep volume restore {0}`")]
    NoStandby(String),
    #[error(
        "no service has run with the volume {0}, and a plain container cannot follow it to a standby: use \
         skep.failover=manual, or deploy the service first"
    )]
    NoService(String),
    #[error("node {node} is up and has the volume {volume}: `skep volume move` brings it to another node without loss")]
    OwnerIsUp { volume: String, node: String },
    #[error(
        "node {node} may only be cut off, and still write to {volume}: make sure that it is off, and add --node-is-off"
    )]
    MayRun { volume: String, node: String },
    #[error("the volume {0} has no automatic failover to acknowledge")]
    NoFailover(String),
    #[error(
        "the cluster was restored from a backup, and writes to no target, because the restore may be only a test: if \
         it has replaced the old cluster, run `skep backup-target resume`"
    )]
    Restored,
}

impl From<ProtectionError> for ControlError {
    fn from(error: ProtectionError) -> Self {
        match error {
            ProtectionError::Invalid(text) => Self::InvalidArgument(text),
            refusal => Self::FailedPrecondition(refusal.to_string()),
        }
    }
}

impl From<MoveError> for ProtectionError {
    fn from(error: MoveError) -> Self {
        match error {
            MoveError::SeveralCopies { volume, nodes } => Self::WhichCopy { volume, nodes },
            other => Self::Volume(other),
        }
    }
}

/// How long this leader's grants of a lease for a volume may still be in use.
pub type LeaseWait = Arc<dyn Fn(&str) -> Duration + Send + Sync>;

/// The planner. It has one key, because standbys compete for nodes.
pub struct Protector {
    lease_wait: LeaseWait,
    /// Whether changes of tasks wake the planner. They do while an automatic failover waits for a task that needs the
    /// volume, or for room on a standby.
    watches_tasks: bool,
    /// The time of this leader's first plan.
    leads_since: Option<Timestamp>,
}

impl Protector {
    pub fn new(lease_wait: LeaseWait) -> Self {
        Self { lease_wait, watches_tasks: false, leads_since: None }
    }
}

impl Planner for Protector {
    type Key = ();
    const NAME: &'static str = "protection of volumes";

    fn keys(&self, _: &State) -> Vec<()> {
        vec![()]
    }

    fn touched(&self, touched: &Touched, state: &State) -> Vec<()> {
        let is_due = touched.objects.iter().any(|object| match object.kind {
            Kind::Service => state.services().at(object.handle).is_some_and(|service| labels::has_any(&service.spec)),
            Kind::Node if state.nodes().at(object.handle).is_some_and(|n| !n.description.volume_labels.is_empty()) => {
                true
            }
            // The mark of a restore may have been removed.
            Kind::Document => {
                state.documents().at(object.handle).is_none_or(|document| inheritance::depends_on(document))
                    && state.volumes().handles() > 0
            }
            Kind::Node | Kind::Cluster if state.restore_mark().is_some() => true,
            kind => matches!(kind, Kind::Node | Kind::Cluster | Kind::ClusterVolume) && state.volumes().handles() > 0,
        });
        // A service may have lost its last protection label.
        let may_be_due = || {
            touched.objects.iter().any(|object| object.kind == Kind::Service)
                && state.volumes().values().any(|record| is_protected(record))
        };
        (is_due || (self.watches_tasks && !touched.tasks.is_empty()) || may_be_due())
            .then_some(())
            .into_iter()
            .collect()
    }

    fn plan(&mut self, state: &State, (): (), env: &mut Env<'_>) -> Plan {
        self.watches_tasks = state.volumes().values().any(|record| failover::is_considered(state, record));
        plan(state, env, &*self.lease_wait, *self.leads_since.get_or_insert(env.now))
    }
}

fn plan(state: &State, env: &mut Env<'_>, lease_wait: &dyn Fn(&str) -> Duration, leads_since: Timestamp) -> Plan {
    let plan = Plan { groups: restored::end_if_real(state).into_iter().collect(), ..Plan::default() };
    let epochs = Epochs::of(state);
    let changed = BTreeSet::new();
    let awaits_nodes = state.awaits_nodes();
    let mut round =
        Round { state, now: env.now, leads_since, lease_wait, epochs, awaits_nodes, targets: None, changed, plan };
    adoption::adopt(&mut round);
    // Standbys are placed only for whole stacks.
    if !awaits_nodes && inheritance::pass_on(&mut round) {
        return round.plan;
    }
    for record in state.volumes().values() {
        if round.changed.len() >= ROUND {
            break;
        }
        if !round.changed.contains(&record.id) {
            round.advance(record);
        }
    }
    if !awaits_nodes {
        own_labels::record(&mut round, env.rng);
        restore::fill_new_volumes(&mut round, env.rng);
    }
    round.plan
}

/// Whether `node` may get a lease, and so write to these volumes.
pub fn may_grant(state: &State, node: NodeId, volumes: &[String]) -> bool {
    let may_write = |record: &ClusterVolume| {
        record.recovery.as_ref().is_none_or(|r| r.to == Some(node) || r.last_round == Some(LastRound::Stopping))
    };
    volumes.iter().all(|name| state.volume_on(name, node).is_some_and(|record| may_write(record)))
}

/// Returns the node of a volume, and all volumes that its tasks use.
///
/// # Errors
/// [`ProtectionError`].
pub fn locate(
    state: &State,
    name: &str,
    on: Option<&Node>,
    rng: &mut dyn Rng,
) -> Result<LocatedVolumes, ProtectionError> {
    let record = request::find(state, name, on, rng)?;
    let owner = location::owner(state, &record)
        .map_err(|why| MoveError::Lost { volume: name.to_owned(), why: why.to_string() })?;
    state.nodes().lookup(owner).map_or(Ok(()), |node| check_node(node))?;
    let volumes = VolumeGroup::of(state, &record).records.iter().map(|record| record.name().to_owned()).collect();
    Ok(LocatedVolumes { node: record.owner, volumes, capture: record.protection().capture })
}

fn is_protected(record: &ClusterVolume) -> bool {
    !(record.labels.is_empty() && record.settings.is_empty() && record.standbys.is_empty())
        || record.inherited.is_some()
        || record.backups.is_some()
        || record.backup_run.is_some()
        || record.recovery.is_some()
        || record.recovery_failure.is_some()
}

/// Whether no other copy with the record's name is protected. A temporary replica leaves an unprotected copy behind,
/// which does not count.
fn is_unique(state: &State, record: &ClusterVolume) -> bool {
    state.volumes_named(record.name()).iter().all(|other| other.id == record.id || !is_protected(other))
}

/// The owner, if it is ready and has the volume.
fn working_owner<'a>(state: &'a State, record: &ClusterVolume) -> Option<&'a Node> {
    let node = state.nodes().lookup(location::owner(state, record).ok()?)?;
    (node.state == NodeState::Ready).then_some(&**node)
}

/// Refuses a node that cannot take an order now.
///
/// # Errors
/// [`MoveError::NotReady`].
pub fn check_node(node: &Node) -> Result<(), ProtectionError> {
    let name = node.description.hostname.clone();
    if node.state != NodeState::Ready {
        return Err(MoveError::NotReady(name).into());
    }
    Ok(())
}

/// The state of one planning round. Each step returns `Some` if it has planned a change.
struct Round<'a> {
    state: &'a State,
    now: Timestamp,
    leads_since: Timestamp,
    lease_wait: &'a dyn Fn(&str) -> Duration,
    epochs: Epochs,
    /// See [`State::awaits_nodes`].
    awaits_nodes: bool,
    /// Built when a node has to be chosen.
    targets: Option<Targets<'a>>,
    changed: BTreeSet<VolumeId>,
    plan: Plan,
}

impl<'a> Round<'a> {
    fn advance(&mut self, record: &'a ClusterVolume) -> Option<()> {
        let synced = labels::follow_services(self, record);
        if synced.is_some() || !is_protected(record) {
            return synced;
        }
        let recovered = recovery::advance(self, record);
        if recovered.is_some() || self.awaits_nodes {
            return recovered;
        }
        own_labels::forget_removed(self, record)
            .or_else(|| points::forget_folder(self, record))
            .or_else(|| last_round::begin_if_due(self, record))
            .or_else(|| inheritance::gather(self, record))
            .or_else(|| standbys::place(self, record))
            .or_else(|| standbys::judge_copies(self, record))
            .or_else(|| failover::begin_if_due(self, record))
            .or_else(|| backups::advance(self, record))
    }

    /// Changes `records` together. If this round has already changed any of them, the whole change waits for the next
    /// round.
    fn change(&mut self, records: Vec<&'a ClusterVolume>, change: impl Fn(&mut ClusterVolume)) -> Option<()> {
        if records.iter().all(|record| !self.changed.contains(&record.id)) {
            self.changed.extend(records.iter().map(|record| record.id));
            self.plan.groups.push(VolumeGroup { state: self.state, records }.change(change));
        }
        Some(())
    }

    /// Whether `at` has come. Otherwise the planner runs again then.
    fn has_reached(&mut self, at: Timestamp) -> bool {
        if at > self.now {
            self.plan.recheck(at);
        }
        at <= self.now
    }

    fn targets(&mut self) -> &mut Targets<'a> {
        self.targets.get_or_insert_with(|| Targets::new(self.state, self.now))
    }
}
