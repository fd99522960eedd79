//! Decides when a standby takes over, and which one. [`skep_proto::model::standby`] says why only one node writes.

use std::collections::BTreeSet;
use std::time::Duration;

use skep_proto::model::recovery::{Recovery, RecoveryRequest};
use skep_proto::model::standby::{LEASE, LEASE_WAIT, Standby, StandbyCopy};
use skep_proto::model::transfer::{MovePhase, TransferReport, TransferStage};
use skep_proto::model::volume::{LostSpan, Reboot};
use skep_proto::model::{ClusterVolume, NodeId, NodeState, Service, Timestamp};
use skep_proto::text::clip;

use super::recovery::{self, RecoveryStep};
use super::{ProtectionError, Round, inheritance, labels, last_round, standbys, working_owner};
use crate::placement::eviction::must_move;
use crate::placement::location::REPORTED_WITHIN;
use crate::reconcile::Env;
use crate::store::{Group, ServiceRef, State};
use crate::volumes::epochs::Epochs;
use crate::volumes::group::{VolumeGroup, is_lost};

/// How long a failover that has a usable copy waits for the reports of other standbys, after their lease grants have
/// expired.
const REPORT_WAIT: Duration = Duration::from_secs(5);
/// How long a failover waits for a node that was shut down in an orderly way. That node has writes that its standby
/// lacks.
const REBOOT: Duration = Duration::from_secs(300);
/// An owner that is lost again this soon after its return would probably keep failing.
const FLAPPING: Duration = Duration::from_secs(120);

/// A standby that may take over. The least one does.
#[derive(PartialEq, Eq, PartialOrd, Ord)]
struct Candidate {
    lacks_room: bool,
    is_damaged: bool,
    /// A copy that was repaired in the last day counts as a round older, since its disk may damage it again.
    weighted_age: Duration,
    age: Duration,
    node: NodeId,
}

fn was_damaged(report: &TransferReport) -> bool {
    report.check.as_ref().is_some_and(|check| check.difference.is_some())
}

pub(super) fn request(
    state: &State,
    name: &str,
    request: &RecoveryRequest,
    env: &mut Env<'_>,
) -> Result<Group, ProtectionError> {
    let record = labels::find_only(state, name, env.rng)?;
    let volume = name.to_owned();
    let node = record.owner_name.clone();
    if working_owner(state, &record).is_some() {
        return Err(ProtectionError::OwnerIsUp { volume, node });
    }
    if record.standbys.is_empty() {
        return Err(ProtectionError::NoStandby(volume));
    }
    let records = standbys::members(state, &record);
    if !can_begin(&records) {
        return Err(ProtectionError::Busy(volume));
    }
    if !record.is_leased && !request.node_is_off && may_run(state, &record) {
        return Err(ProtectionError::MayRun { volume, node });
    }
    let recovery = recovery::requested(&record, request, env.now);
    let epoch = Epochs::of(state).next();
    Ok(VolumeGroup { state, records }.change(|record| recovery::begin(record, &recovery, epoch)))
}

/// Whether the owner may be writing without the managers' knowledge. Removing a node does not stop it.
pub(super) fn may_run(state: &State, record: &ClusterVolume) -> bool {
    state.nodes().get(record.owner).is_none_or(|node| node.state != NodeState::Ready)
}

/// Whether a failover of these records can begin. A move whose last pass may still complete takes precedence, because
/// it loses nothing.
pub(super) fn can_begin(records: &[&ClusterVolume]) -> bool {
    records.iter().all(|record| {
        record.recovery.is_none()
            && record.moving.as_ref().is_none_or(|moving| moving.phase == MovePhase::Waiting)
            && record.standbys.iter().all(|standby| standby.epoch > 0)
    })
}

/// Whether an automatic failover or a last round of the record depends on tasks now.
pub(super) fn is_considered(state: &State, record: &ClusterVolume) -> bool {
    working_owner(state, record).map_or(record.is_leased, |owner| last_round::must_leave(record, owner))
}

/// A failover loses the last writes, so it begins only if a task would run afterwards.
pub(super) fn begin_if_due<'a>(round: &mut Round<'a>, record: &'a ClusterVolume) -> Option<()> {
    let state = round.state;
    let is_due = record.is_leased
        && working_owner(state, record).is_none()
        && record.recovery_failure.as_ref().is_none_or(|failure| failure.requested)
        && state.nodes().get(record.owner).is_none_or(|owner| {
            match owner.state {
                NodeState::Unknown => false,
                NodeState::Down | NodeState::Disconnected => {
                    !owner.is_shutting_down() || round.has_reached(owner.meta.updated_at.after(REBOOT))
                }
                // The owner has lost the data, unless its disk is sound and its list of volumes is merely older than
                // the record.
                NodeState::Ready => owner.is_full() || round.has_reached(record.meta.updated_at.after(REPORTED_WITHIN)),
            }
        });
    let records = is_due.then(|| standbys::members(state, record)).filter(|records| can_begin(records))?;
    let tasks = VolumeGroup { state, records: records.clone() }.dependent_tasks();
    if tasks.is_empty() || !record.standbys.iter().any(|standby| can_run(round, standby.node, &tasks)) {
        return None;
    }
    let recovery = recovery::automatic(record, round.now);
    let epoch = round.epochs.next();
    round.change(records, |record| recovery::begin(record, &recovery, epoch))
}

fn can_run(round: &mut Round<'_>, node: NodeId, tasks: &[ServiceRef]) -> bool {
    round.targets().best(&[node], tasks).is_ok()
}

/// The next step while the standbys are being fenced.
pub(super) fn judge(round: &mut Round<'_>, records: &[&ClusterVolume], recovery: &Recovery) -> Option<RecoveryStep> {
    let state = round.state;
    let first = records[0];
    if working_owner(state, first).is_none() {
        return choose(round, records, recovery);
    }
    if recovery.requested {
        return Some(RecoveryStep::Fail(format!("node {} is back, with its data", first.owner_name)));
    }
    // A flapping owner gets no lease during the failover, so the failover must not keep waiting for a standby that is
    // unreachable.
    let is_flapping = first.returned_at.is_some_and(|at| recovery.since.since(at) < FLAPPING);
    if !is_flapping || round.has_reached(recovery.since.after(2 * LEASE_WAIT + REPORT_WAIT)) {
        return Some(RecoveryStep::Withdraw);
    }
    choose(round, records, recovery)
        .map(|step| if matches!(step, RecoveryStep::Fail(_)) { RecoveryStep::Withdraw } else { step })
}

/// Whether the chosen standby `to` cannot finish an automatic failover, while another one could take over.
pub(super) fn has_better_standby(
    round: &mut Round<'_>,
    records: &[&ClusterVolume],
    recovery: &Recovery,
    to: NodeId,
) -> bool {
    let state = round.state;
    let first = records[0];
    if recovery.requested || !state.nodes().get(to).is_some_and(|node| is_lost(node) || node.is_full()) {
        return false;
    }
    let tasks = VolumeGroup { state, records: records.to_vec() }.dependent_tasks();
    first.standbys.iter().filter(|other| other.node != to).any(|other| {
        let report =
            state.nodes().get(other.node).and_then(|node| node.description.transfer(first.name(), first.epoch));
        report.is_some_and(|report| check_copy(round, records, recovery, other, report).is_ok())
            && can_run(round, other.node, &tasks)
    })
}

/// Chooses the standby that takes over, once all lease grants have expired.
fn choose(round: &mut Round<'_>, records: &[&ClusterVolume], recovery: &Recovery) -> Option<RecoveryStep> {
    let state = round.state;
    let first = records[0];
    let tasks = VolumeGroup { state, records: records.to_vec() }.dependent_tasks();
    if tasks.is_empty() && !recovery.requested {
        return Some(RecoveryStep::Withdraw);
    }
    let mut usable = Vec::new();
    let mut refusals = Vec::new();
    let mut awaited = false;
    for standby in &first.standbys {
        let Some(node) = state.nodes().get(standby.node) else { continue };
        let report = node.description.transfer(first.name(), first.epoch);
        let verdict = match report {
            _ if is_lost(node) && recovery.requested => Err("it is down".into()),
            Some(report) if node.state == NodeState::Ready && report.stage == TransferStage::Fenced => {
                check_copy(round, records, recovery, standby, report)
            }
            Some(report) if report.stage == TransferStage::Failed => Err(clip(&report.error).to_owned()),
            Some(_) | None => {
                awaited = true;
                continue;
            }
        };
        match verdict {
            // A requested failover takes the newest copy even if the tasks do not fit on its node, because the operator
            // can move the volume.
            Ok(age) => usable.push(Candidate {
                lacks_room: !(recovery.requested || can_run(round, node.id, &tasks)),
                is_damaged: report.is_some_and(|report| report.damage().is_some()),
                weighted_age: if report.is_some_and(was_damaged) { age + first.protection().interval } else { age },
                age,
                node: node.id,
            }),
            Err(why) => refusals.push(format!("on node {}: {why}", node.description.hostname)),
        }
    }
    let Some(Candidate { age, node: newest, .. }) = usable.into_iter().min() else {
        let why = if refusals.is_empty() { "their nodes were removed".to_owned() } else { refusals.join("; ") };
        return (!awaited).then(|| RecoveryStep::Fail(format!("no standby can take over: {why}")));
    };
    let is_coming = |standby: &Standby| {
        let node = state.nodes().get(standby.node).filter(|node| !is_lost(node));
        node.is_some_and(|node| node.description.transfer(first.name(), first.epoch).is_none())
    };
    if first.standbys.iter().any(is_coming) && !round.has_reached(recovery.since.after(LEASE_WAIT + REPORT_WAIT)) {
        return None;
    }
    let wait = records.iter().filter(|record| record.is_leased).map(|record| (round.lease_wait)(record.name())).max();
    if let Some(wait) = wait.filter(|wait| !wait.is_zero()) {
        round.plan.recheck(round.now.after(wait + Duration::from_millis(1)));
        return None;
    }
    // The copy's age was measured after the failover began, and the owner's lease expired before the wait for it ended.
    let before = |at: Timestamp, time: Duration| Timestamp(at.0.saturating_sub(Timestamp(0).after(time).0));
    let lost = LostSpan {
        from: before(recovery.since, age),
        to: before(round.now, LEASE_WAIT.saturating_sub(LEASE + LEASE / 10)),
    };
    Some(RecoveryStep::Replace(newest, Some(lost)))
}

/// Returns the order to reboot the stacks of these volumes. A service that still runs on another node does not count,
/// because the copy of one of several replicas is not the data of its stack.
pub(super) fn reboot(round: &Round<'_>, records: &[&ClusterVolume], lost: LostSpan) -> Option<Reboot> {
    let state = round.state;
    let runs_elsewhere = |service: &Service| {
        let mut rows = state.services().reference(service.id).into_iter().flat_map(|own| state.rows_of_service(own));
        rows.any(|(_, row)| row.is_running() && must_move(state, row).is_none())
    };
    let users = VolumeGroup { state, records: records.to_vec() }
        .services()
        .filter(|user| !runs_elsewhere(user))
        .collect::<Vec<_>>();
    let stacks: BTreeSet<_> = users.into_iter().filter_map(inheritance::stack_of).collect();
    (!stacks.is_empty()).then(|| Reboot {
        stacks: stacks.into_iter().map(str::to_owned).collect(),
        at: round.now,
        index: state.index(),
        copied_at: lost.from,
    })
}

/// Returns the age of a standby's copy if it may take over, or else the reason why it may not.
fn check_copy(
    round: &Round<'_>,
    records: &[&ClusterVolume],
    recovery: &Recovery,
    standby: &Standby,
    report: &TransferReport,
) -> Result<Duration, String> {
    let first = records[0];
    let name = records[0].name();
    let StandbyCopy { epoch, age, missing, contact } = report.copy.as_ref().ok_or("its first copy is not complete")?;
    let is_same_data = standby.valid_from().is_some_and(|earliest| *epoch >= earliest) && *epoch <= standby.epoch;
    let was_offered = *epoch == standby.epoch || contact.is_some_and(|contact| contact.epoch == standby.epoch);
    let is_safe =
        if is_same_data { was_offered || recovery.is_node_off } else { recovery.accepts_loss && recovery.is_node_off };
    if !is_safe {
        return Err(format!(
            "its copy is {} s old, and from before the volume's last move, restore or change; `skep volume failover \
             {name} --accept-loss --node-is-off` fails over to that copy anyway",
            age.as_secs()
        ));
    }
    if recovery.accepts_loss {
        return Ok(*age);
    }
    let owner = round.state.nodes().get(first.owner);
    let has_data = |volume: &&String| owner.is_none_or(|owner| !owner.description.is_volume_empty(volume));
    let take = format!("`skep volume failover {name} --accept-loss` fails over to that copy anyway");
    if let Some(damage) = report.damage() {
        return Err(format!("its copy is damaged: {}; {take}", clip(&damage.what)));
    }
    if let Some(volume) = missing.iter().find(has_data) {
        return Err(format!("its copy is from before the volume {volume} was added, which would start empty; {take}"));
    }
    // The time for which the owner has been off is no loss, because it wrote nothing. An operator's request comes later
    // than an automatic failover would.
    let off = owner.filter(|owner| (recovery.requested || owner.is_shutting_down()) && is_lost(owner));
    let loss = age.saturating_sub(off.map_or(Duration::ZERO, |owner| recovery.since.since(owner.meta.updated_at)));
    // The owner writes only under a lease, from a leader or from this standby. Time without a lease loses no writes.
    let max_loss = standbys::strictest(records).max_loss;
    let has_only_aged =
        first.is_leased && standby.is_current && contact.is_some_and(|contact| contact.granted_for <= max_loss);
    if loss > max_loss && !has_only_aged {
        return Err(format!("its copy may lack the last {} s; {take}", loss.as_secs()));
    }
    Ok(*age)
}
