//! Starts heartbeats and elections, at the times of the member's [pace](super::pace).

use std::sync::Arc;

use openraft::ServerState;
use openraft::async_runtime::watch::WatchReceiver;
use openraft::errors::Fatal;
use tokio::time::{Instant, sleep_until};
use tokio_util::sync::CancellationToken;

use super::node::Shared;
use super::quorum::majority;
use super::types::{Membership, TypeConfig};

/// A member draws its luck from above this, so that the others' calm has ended when it asks for their votes.
const LEAST_LUCK: f64 = 0.1;

struct Timers {
    shared: Arc<Shared>,
    next_heartbeat: Instant,
    next_campaign: Instant,
    luck: f64,
}

pub(super) async fn keep(shared: Arc<Shared>, stop: CancellationToken) {
    let mut roles = shared.raft.server_metrics();
    let now = Instant::now();
    let mut timers = Timers { shared, next_heartbeat: now, next_campaign: now, luck: draw_luck() };
    let run = async {
        loop {
            let (state, membership) = {
                let role = roles.borrow_watched();
                (role.state, Arc::clone(&role.membership_config))
            };
            let Ok(next) = timers.step(state, membership.membership()).await else { return };
            tokio::select! {
                biased;
                changed = roles.changed() => if changed.is_err() { return },
                () = timers.sleep(next) => {}
            }
        }
    };
    stop.run_until_cancelled(run).await;
}

impl Timers {
    /// Does what is due, and returns when to look again.
    async fn step(&mut self, state: ServerState, members: &Membership) -> Result<Option<Instant>, Fatal<TypeConfig>> {
        let shared = Arc::clone(&self.shared);
        let now = Instant::now();
        let is_only_voter = members.voter_ids().eq([shared.id]);
        let leads = state == ServerState::Leader;
        // openraft itself elects a single voter, and ends a transfer of the leadership that has failed.
        let elects_itself = is_only_voter || (leads && shared.leader.borrow().is_none());
        if shared.raft.runtime_config().is_elect_enabled() != elects_itself {
            shared.raft.runtime_config().elect(elects_itself);
        }
        let (heartbeat, patience) = {
            let pace = shared.pace.lock();
            (pace.heartbeat(), pace.patience(now))
        };
        let answering = members.voter_ids().filter(|id| *id == shared.id || shared.links.has_answered(*id, patience));
        shared.links.mute(leads && answering.count() < majority(members.voter_ids().count()));
        if is_only_voter && members.nodes().count() == 1 {
            // No timer, so that the node sleeps.
            return Ok(None);
        }
        if !leads {
            return self.campaign(now).await.map(Some);
        }
        if now >= self.next_heartbeat {
            self.next_heartbeat = now + heartbeat;
            shared.raft.trigger().heartbeat().await?;
        }
        Ok(Some(self.next_heartbeat))
    }

    async fn campaign(&mut self, now: Instant) -> Result<Instant, Fatal<TypeConfig>> {
        let (due, retry) = {
            let pace = self.shared.pace.lock();
            (pace.calm_until(now, self.luck).max(self.next_campaign), pace.retry())
        };
        if now < due {
            // A vote or the operator may shorten the time.
            return Ok(due.min(now + retry));
        }
        self.luck = draw_luck();
        self.next_campaign = now + retry.max(self.shared.links.rivalry().pause()).mul_f64(1.0 + self.luck);
        // With a pre-vote, so that a member that was cut off does not disturb a working leader (raft dissertation,
        // section 9.6).
        self.shared.raft.trigger().elect(true).await?;
        Ok(self.next_campaign)
    }

    async fn sleep(&self, until: Option<Instant>) {
        let Some(until) = until else { return std::future::pending().await };
        sleep_until(until).await;
        self.shared.pace.lock().survived(until.elapsed(), Instant::now());
    }
}

fn draw_luck() -> f64 {
    rand::random_range(LEAST_LUCK..1.0)
}
