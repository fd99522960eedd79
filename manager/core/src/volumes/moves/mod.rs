//! Moves volumes to another node, at an operator's request or because their tasks must leave.
//!
//! | from | when | to |
//! |---|---|---|
//! | at rest | an operator asks ([`request`]), or its tasks can no longer run on the node | waiting |
//! | waiting | both nodes are ready, and not busy with other moves | copying, with a new epoch |
//! | copying | the target has caught up, and has room for the tasks | stopping |
//! | stopping | the target has sealed a complete copy | at rest on the target, with a new epoch |
//! | copying, stopping | a node is lost, and an operator asked for the move | waiting, with a new epoch |
//! | any | a failure, a time limit, a cancellation | at rest, with a new epoch |
//!
//! The orchestrator stops the tasks (`placement::eviction`), and the scheduler places none until the move has ended.
//! Nodes act on [`super::orders`]; [`skep_proto::model::transfer`] says why only one of them writes.

mod attempt;
pub mod request;
#[cfg(test)]
pub(crate) mod tests;

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use skep_proto::model::transfer::{MoveFailure, MovePhase, TransferStage};
use skep_proto::model::{Availability, ClusterVolume, NodeId, Timestamp};

use self::attempt::{Attempt, MoveStep};
use super::epochs::Epochs;
use super::group::VolumeGroup;
use crate::placement::eviction::is_stopping;
use crate::placement::location::REPORTED_WITHIN;
use crate::placement::targets::Targets;
use crate::pods;
use crate::reconcile::{Env, Plan, Planner};
use crate::store::{Change, Group, Kind, State, Touched};

/// The maximum number of moves that a node sends or receives at a time. More would only make each move, and its
/// downtime, longer.
const PARALLEL: usize = 2;
/// The pause after an automatic move has failed. It triples with each failure.
const FIRST_PAUSE: Duration = Duration::from_secs(10);
/// The maximum number of attempts of an automatic move. Each attempt may interrupt the service, so after the last one
/// an operator has to step in.
const ATTEMPTS: u32 = 5;
/// How long the failure of a requested move is shown.
const FAILURE_SHOWN: Duration = Duration::from_secs(3600);

/// The planner. It has one key, because moves compete for their targets.
#[derive(Debug, Default)]
pub struct Moves {
    /// Whether changes of tasks wake the planner. They do while a move waits for tasks to stop, a volume is on a paused
    /// node, or a budget may keep a volume on a drained node.
    watches_tasks: bool,
}

impl Planner for Moves {
    type Key = ();
    const NAME: &'static str = "volume moves";

    fn keys(&self, _: &State) -> Vec<()> {
        vec![()]
    }

    fn touched(&self, touched: &Touched, state: &State) -> Vec<()> {
        let is_due = touched.objects.iter().any(|o| matches!(o.kind, Kind::Node | Kind::Service | Kind::ClusterVolume))
            || self.watches_tasks;
        (is_due && state.volumes().handles() > 0).then_some(()).into_iter().collect()
    }

    fn plan(&mut self, state: &State, (): (), env: &mut Env<'_>) -> Plan {
        let waits = |record: &ClusterVolume| match state.nodes().get(record.owner).map(|node| node.spec.availability) {
            Some(Availability::Pause) => true,
            Some(Availability::Drain) => pods::exist(state),
            Some(Availability::Active) | None => false,
        };
        self.watches_tasks = state.volumes().values().any(|record| is_stopping(record) || waits(record));
        plan(state, env.now)
    }
}

/// Advances the moves in progress, and begins those that are due.
pub fn plan(state: &State, now: Timestamp) -> Plan {
    let attempts = Attempt::all(state);
    let mut round =
        Round { state, now, epochs: Epochs::of(state), busy: BTreeMap::new(), targets: None, plan: Plan::default() };
    for attempt in attempts.iter().filter(|attempt| attempt.moving.phase != MovePhase::Waiting) {
        round.occupy(attempt);
    }
    for attempt in &attempts {
        round.advance(attempt);
    }
    // Plan each group only once. Each of its records would give a different reason for the failure, and overwrite the
    // reason of the record before it.
    let mut seen = BTreeSet::new();
    let mut followed = BTreeSet::new();
    for record in state.volumes().values() {
        if let Some(tidied) = tidy(state, record, now, &mut round.plan) {
            round.plan.groups.push(Group::of(Change::update(&tidied)));
        } else if !record.is_busy()
            && !seen.contains(record.name())
            && !followed.contains(&record.id)
            && let Some(group) = VolumeGroup::leaving(state, record)
        {
            let before = round.plan.groups.len();
            round.follow(&group, &attempts);
            followed.extend(group.records.iter().map(|record| record.id));
            // Another copy with one of these names waits for the next round, which sees the target of this move.
            if round.plan.groups.len() > before {
                seen.extend(group.records.iter().map(|record| record.name()));
            }
        }
    }
    round.plan
}

/// Whether the volume has to leave its node, and the planner has yet to begin its move or to say why not.
pub fn is_due(state: &State, record: &ClusterVolume) -> bool {
    record.failure.as_ref().is_none_or(|failure| failure.requested) && VolumeGroup::leaving(state, record).is_some()
}

/// The state of one planning round.
struct Round<'a> {
    state: &'a State,
    now: Timestamp,
    epochs: Epochs,
    /// The moves that each node sends or receives.
    busy: BTreeMap<NodeId, usize>,
    /// Built when a move needs a target.
    targets: Option<Targets<'a>>,
    plan: Plan,
}

impl<'a> Round<'a> {
    fn occupy(&mut self, attempt: &Attempt<'_>) {
        for node in attempt.nodes() {
            *self.busy.entry(node).or_default() += 1;
        }
    }

    fn advance(&mut self, attempt: &Attempt<'_>) {
        let step = match attempt.judge(self.now) {
            Ok(step) => step,
            Err(Some(deadline)) => return self.plan.recheck(deadline),
            Err(None) => return,
        };
        if step == MoveStep::Copy {
            if attempt.nodes().iter().any(|node| self.busy.get(node).is_some_and(|moves| *moves >= PARALLEL)) {
                return;
            }
            self.occupy(attempt);
        }
        self.plan.groups.push(attempt.take(&step, self.epochs.next(), self.now));
    }

    /// Begins the move of volumes that have to leave, or records why that is not possible.
    fn follow(&mut self, group: &VolumeGroup<'a>, attempts: &[Attempt<'a>]) {
        let state = self.state;
        let now = self.now;
        let failure = group.records.iter().find_map(|record| record.failure.as_ref());
        if let Some(MoveFailure { attempts: failed @ 1.., at, .. }) = failure {
            if *failed >= ATTEMPTS {
                return;
            }
            let due = at.after(FIRST_PAUSE * 3u32.pow(failed - 1));
            if due > now {
                return self.plan.recheck(due);
            }
        }
        let targets = self.targets.get_or_insert_with(|| {
            let mut targets = Targets::new(state, now);
            attempts.iter().for_each(|attempt| targets.reserve(attempt.moving.to, &attempt.group.tasks()));
            targets
        });
        let mut among = |avoided: Option<NodeId>| {
            group.check_source()?;
            let others = state.nodes().values().filter(|node| node.id != group.owner() && Some(node.id) != avoided);
            let to = group.choose_target(targets, others.map(|node| &**node))?;
            group.check_distance(targets, to).map(|()| to)
        };
        let avoided = failure.and_then(|failure| failure.to);
        match among(avoided).or_else(|_| among(None)) {
            Ok(to) => {
                targets.reserve(to, &group.tasks());
                targets.expect(to, &group.pods());
                self.plan.groups.push(group.begin(to, false, self.epochs.next(), now));
            }
            Err(error) => {
                let reason = error.to_string();
                let first = MoveFailure { reason: String::new(), at: now, to: None, attempts: 0, requested: false };
                let before = failure.filter(|failure| !failure.requested).cloned().unwrap_or(first);
                let failure = Some(MoveFailure { reason, ..before });
                if group.records.iter().any(|record| record.failure != failure) {
                    self.plan.groups.push(group.change(|record| record.failure.clone_from(&failure)));
                }
            }
        }
    }
}

/// Returns the record without the leftovers, failure and interruption that no longer apply, or `None` if nothing
/// changes.
fn tidy(state: &State, record: &ClusterVolume, now: Timestamp, plan: &mut Plan) -> Option<ClusterVolume> {
    if record.leftovers.is_empty() && record.failure.is_none() && !record.interrupted {
        return None;
    }
    let mut tidied = record.clone();
    tidied.leftovers.retain(|left| {
        let Some(node) = state.nodes().get(left.node) else { return false };
        let report = node.description.transfer(record.name(), left.epoch);
        // The node's list of volumes may be older than its report.
        let listed_until = record.meta.updated_at.after(REPORTED_WITHIN);
        let is_listed = node.description.has_volume(record.name()) && listed_until > now;
        if is_listed {
            plan.recheck(listed_until);
        }
        (is_listed || report.is_none_or(|report| report.stage != TransferStage::Retired))
            && state.volume_on(record.name(), left.node).is_none()
    });
    tidied.interrupted &= state.nodes().get(record.owner).is_some_and(|owner| {
        owner.spec.availability != Availability::Active || (owner.is_full() && record.recovery_failure.is_some())
    });
    tidied.failure.take_if(|failure| {
        if !failure.requested {
            return !VolumeGroup::of(state, record).is_unwanted();
        }
        plan.recheck(failure.at.after(FAILURE_SHOWN));
        failure.at.after(FAILURE_SHOWN) <= now
    });
    (tidied != *record).then_some(tidied)
}
