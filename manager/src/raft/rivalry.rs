//! Breaks the tie between members that ask for pre-votes at the same time. Pure.
//!
//! Raft relies on random timeouts for that, which fails when a round trip takes as long as they differ: two members
//! grant each other's pre-votes, and then split the vote. So a member that grants the pre-vote of one with a lower id
//! ignores the grants that it is itself waiting for. Its next round counts again, in case the other one cannot win.

use std::time::Duration;

use super::pace::LEASE;
use super::types::RaftId;

#[derive(Debug, Default)]
pub(super) struct Rivalry {
    concessions: u64,
    round_trip: Duration,
}

/// A request for a pre-vote that has no answer yet.
#[derive(Debug, Clone, Copy)]
pub(super) struct Pending(u64);

impl Rivalry {
    pub fn granted(&mut self, me: RaftId, rival: RaftId) {
        self.concessions += u64::from(rival < me);
    }

    pub fn ask(&self) -> Pending {
        Pending(self.concessions)
    }

    /// Returns whether a grant counts.
    pub fn answered(&mut self, request: Pending, round_trip: Duration) -> bool {
        self.round_trip = round_trip.min(LEASE);
        request.0 == self.concessions
    }

    /// The least pause between two rounds. Another member's round must fit into it, and a new round discards the grants
    /// of the one before.
    pub fn pause(&self) -> Duration {
        self.round_trip
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const ROUND_TRIP: Duration = Duration::from_millis(300);

    #[test]
    fn of_members_that_grant_each_other_only_the_first_campaigns() {
        let campaigns = |me: RaftId| {
            let mut own = Rivalry::default();
            let request = own.ask();
            (2..=4).filter(|rival| *rival != me).for_each(|rival| own.granted(me, rival));
            own.answered(request, ROUND_TRIP)
        };
        assert_eq!([2, 3, 4].map(campaigns), [true, false, false]);
    }

    #[test]
    fn a_rival_that_does_not_win_costs_one_round() {
        let mut own = Rivalry::default();
        own.granted(3, 2);
        assert!(own.answered(own.ask(), ROUND_TRIP));
        assert_eq!(own.pause(), ROUND_TRIP);
    }
}
