//! Determines the leader by its lease: a member that openraft calls a leader may have lost its majority without
//! knowing.

use std::sync::Arc;
use std::time::Duration;

use openraft::Instant as _;
use openraft::alias::InstantOf;
use openraft::async_runtime::watch::WatchReceiver;
use tokio::sync::watch;
use tokio::time::Instant;
use tokio_util::sync::CancellationToken;

use super::node::Shared;
use super::types::{Peer, RaftId, TypeConfig};

/// The leader, as far as this member knows.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Leader {
    pub id: RaftId,
    pub peer: Peer,
    pub term: u64,
}

/// What the decision about the leadership depends on.
pub(super) struct Observed {
    pub me: RaftId,
    pub term: u64,
    pub leader: Option<RaftId>,
    /// This member is the only voter.
    pub is_only_voter: bool,
    /// How long ago a majority answered this leader.
    pub acked: Option<Duration>,
    /// How long ago this follower received a message from the leader of `term`.
    pub last_call: Option<Duration>,
    pub applied_term: Option<u64>,
}

/// The leader, and the term in which this member may act as the leader.
pub(super) fn decide(observed: &Observed, lease: Duration) -> (Option<RaftId>, Option<u64>) {
    let Some(leader) = observed.leader else { return (None, None) };
    let fresh = |age: Option<Duration>| age.is_some_and(|age| age < lease);
    if leader != observed.me {
        return (fresh(observed.last_call).then_some(leader), None);
    }
    if !observed.is_only_voter && !fresh(observed.acked) {
        return (None, None);
    }
    // Until the member has applied an entry of its own term, its state may lack acknowledged writes.
    let tenure = (observed.applied_term == Some(observed.term)).then_some(observed.term);
    (Some(leader), tenure)
}

/// Updates the published leader until stopped.
pub(super) async fn keep(
    shared: Arc<Shared>,
    leader: watch::Sender<Option<Leader>>,
    tenure: watch::Sender<Option<u64>>,
    stop: CancellationToken,
) {
    let mut metrics = shared.raft.metrics();
    let mut membership = None;
    let mut acked = None;
    // The end of a lease changes no metric, so it needs a timer.
    let mut lease_ends = Some(Instant::now());
    loop {
        let ended = async {
            match lease_ends {
                Some(at) => tokio::time::sleep_until(at).await,
                None => std::future::pending().await,
            }
        };
        tokio::select! {
            biased;
            () = stop.cancelled() => break,
            changed = metrics.changed() => if changed.is_err() { break },
            () = shared.leader_called.notified() => {}
            () = ended => {}
        }
        learn_delay(&shared, &mut acked);
        let newest = Arc::clone(&metrics.borrow_watched().membership_config);
        if membership.as_ref().is_none_or(|known| !Arc::ptr_eq(known, &newest)) {
            shared.links.learn(newest.membership().nodes());
            membership = Some(newest);
        }
        let found = look(&shared, shared.patience());
        lease_ends = found.lease_ends;
        leader.send_if_modified(|old| replace(old, found.leader));
        tenure.send_if_modified(|old| replace(old, found.tenure));
    }
    leader.send_replace(None);
    tenure.send_replace(None);
}

/// Records for how long a leader's majority was silent before it answered again. `acked` is the term and the time of the
/// majority's answer that was seen last.
fn learn_delay(shared: &Shared, acked: &mut Option<(u64, InstantOf<TypeConfig>)>) {
    let latest = {
        let metrics = shared.raft.metrics();
        let metrics = metrics.borrow_watched();
        let has_others = metrics.membership_config.membership().voter_ids().nth(1).is_some();
        match metrics.last_quorum_acked {
            Some(at) if has_others => Some((metrics.current_term, at.into_inner())),
            _ => None,
        }
    };
    let before = std::mem::replace(acked, latest);
    if let Some(((_, since), _)) = before.zip(latest).filter(|(old, new)| old.0 == new.0 && old.1 < new.1) {
        shared.pace.lock().survived(since.elapsed(), Instant::now());
    }
}

fn replace<T: PartialEq>(old: &mut T, new: T) -> bool {
    let changed = *old != new;
    if changed {
        *old = new;
    }
    changed
}

/// The result of one check.
struct Found {
    leader: Option<Leader>,
    tenure: Option<u64>,
    /// When to check again if nothing else happens.
    lease_ends: Option<Instant>,
}

fn look(shared: &Shared, lease: Duration) -> Found {
    let metrics = shared.raft.metrics();
    let metrics = metrics.borrow_watched();
    let membership = metrics.membership_config.membership();
    let mut voters = membership.voter_ids();
    let observed = Observed {
        me: shared.id,
        term: metrics.current_term,
        leader: metrics.current_leader,
        is_only_voter: voters.next() == Some(shared.id) && voters.next().is_none(),
        acked: metrics.last_quorum_acked.map(|at| at.elapsed()),
        last_call: shared.pace.lock().last_call(metrics.current_term).map(|at| Instant::now() - at),
        applied_term: metrics.last_applied.as_ref().map(|id| id.leader_id.term),
    };
    let (leader, tenure) = decide(&observed, lease);
    shared.growth().record(Instant::now(), metrics.last_log_index);
    let age = match leader {
        Some(leader) if leader != observed.me => observed.last_call,
        Some(_) if !observed.is_only_voter => observed.acked,
        Some(_) | None => None,
    };
    let lease_ends = age.map(|age| Instant::now() + lease.saturating_sub(age));
    let leader = leader.map(|id| Leader {
        id,
        peer: membership.get_node(&id).cloned().unwrap_or_default(),
        term: metrics.current_term,
    });
    Found { leader, tenure, lease_ends }
}

#[cfg(test)]
mod tests {
    use super::*;

    const LEASE: Duration = Duration::from_millis(600);
    const RECENT: Option<Duration> = Some(Duration::from_millis(100));
    const LONG_AGO: Option<Duration> = Some(Duration::from_millis(700));

    fn leading() -> Observed {
        Observed {
            me: 1,
            term: 5,
            leader: Some(1),
            is_only_voter: false,
            acked: RECENT,
            last_call: None,
            applied_term: Some(5),
        }
    }

    #[test]
    fn a_leader_may_act_while_its_lease_lasts() {
        assert_eq!(decide(&leading(), LEASE), (Some(1), Some(5)));
    }

    #[test]
    fn a_leader_without_a_majority_is_no_leader() {
        assert_eq!(decide(&Observed { acked: LONG_AGO, ..leading() }, LEASE), (None, None));
        assert_eq!(decide(&Observed { acked: None, ..leading() }, LEASE), (None, None));
    }

    #[test]
    fn a_single_voter_needs_no_answers() {
        assert_eq!(decide(&Observed { is_only_voter: true, acked: None, ..leading() }, LEASE), (Some(1), Some(5)));
    }

    #[test]
    fn a_new_leader_may_not_act_before_it_has_applied_an_entry_of_its_own() {
        assert_eq!(decide(&Observed { applied_term: Some(4), ..leading() }, LEASE), (Some(1), None));
    }

    #[test]
    fn a_follower_has_no_leader_after_a_silence() {
        let following = |last_call| Observed { leader: Some(2), last_call, ..leading() };
        assert_eq!(decide(&following(RECENT), LEASE), (Some(2), None));
        assert_eq!(decide(&following(LONG_AGO), LEASE), (None, None));
        assert_eq!(decide(&following(None), LEASE), (None, None));
    }
}
