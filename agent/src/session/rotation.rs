//! Which manager is tried next, and after which pause. Without a clock; pauses are drawn from the given generator.

use std::net::{IpAddr, SocketAddr};
use std::time::Duration;

use rand::RngExt;
use rand::rngs::StdRng;

/// Longest pause in the first round of failures; doubled with each round.
const FIRST: Duration = Duration::from_millis(200);
/// Longest pause of all. When managers return, all nodes reconnect within this time.
const LAST: Duration = Duration::from_secs(5);
/// Rounds of failures after which other nodes are tried too.
const ROUNDS_UNTIL_SEARCH: u32 = 6;

#[derive(Debug)]
pub struct Rotation {
    managers: Vec<SocketAddr>,
    /// Addresses from the operator and from redirects, and this node's own if it is a manager. They follow `managers`.
    seeds: Vec<SocketAddr>,
    next: usize,
    /// The target of the latest redirect, if it was not tried yet. It comes before all others.
    redirect: Option<SocketAddr>,
    /// The manager that was tried last. After a redirect to one that is silent, it may also be next in turn.
    tried: Option<SocketAddr>,
    /// Position among the other nodes: see [`Self::take_candidate`].
    candidate: usize,
    /// The round in which one of them was tried last.
    searched: u32,
    failures: u32,
    rng: StdRng,
}

impl Rotation {
    /// Begins with a random one of `managers`, so that the nodes of a new cluster are distributed. `seeds` follow,
    /// because the known managers may be out of date.
    pub fn new(managers: Vec<SocketAddr>, seeds: Vec<SocketAddr>, mut rng: StdRng) -> Self {
        let next = rng.random_range(0..managers.len().max(1));
        Self {
            managers,
            seeds,
            next,
            redirect: None,
            tried: None,
            candidate: rng.random::<u16>().into(),
            searched: 0,
            failures: 0,
            rng,
        }
    }

    pub fn take_next(&mut self) -> Option<SocketAddr> {
        let addresses = self.addresses();
        let mut in_turn = || {
            self.next = self.next.wrapping_add(1);
            addresses.get(self.next.wrapping_sub(1).checked_rem(addresses.len())?).copied()
        };
        let next = self.redirect.take().or_else(|| in_turn().filter(|one| Some(*one) != self.tried).or_else(in_turn));
        self.tried = next;
        next
    }

    /// After many rounds of failures, one of `nodes` for each further round: while this node was away, all managers that
    /// it knows may have been demoted, and others promoted.
    pub fn take_candidate(&mut self, nodes: impl Iterator<Item = IpAddr>) -> Option<SocketAddr> {
        let known = self.addresses();
        let port = known.first()?.port();
        let round = u32::try_from(known.len()).ok()?;
        let rounds = self.failures / round;
        if rounds < ROUNDS_UNTIL_SEARCH || std::mem::replace(&mut self.searched, rounds) == rounds {
            return None;
        }
        let others: Vec<_> = nodes.map(|ip| SocketAddr::new(ip, port)).filter(|other| !known.contains(other)).collect();
        self.candidate = self.candidate.wrapping_add(1);
        others.get(self.candidate.checked_rem(others.len())?).copied()
    }

    fn addresses(&self) -> Vec<SocketAddr> {
        let seeds = self.seeds.iter().filter(|seed| !self.managers.contains(seed));
        self.managers.iter().chain(seeds).copied().collect()
    }

    /// The manager did not answer, or the session was lost.
    pub fn failed(&mut self) {
        self.failures = self.failures.saturating_add(1);
    }

    /// The manager redirected this node to another one; `None` for any other.
    pub fn redirected(&mut self, to: Option<SocketAddr>) {
        self.redirect = to;
        // It may be the only manager that is left, also if it does not answer now.
        self.seeds.extend(to.filter(|to| !self.addresses().contains(to)));
        // This counts as a failure, so that two managers that redirect to each other cause growing pauses.
        self.failed();
    }

    /// A session was stable.
    pub fn succeeded(&mut self) {
        self.failures = 0;
    }

    pub fn replace(&mut self, managers: Vec<SocketAddr>) {
        self.managers = managers;
    }

    /// None before the first attempt, short ones until every manager was tried once, then growing ones.
    pub fn pause(&mut self) -> Duration {
        if self.addresses().is_empty() {
            return LAST;
        }
        if self.failures == 0 {
            return Duration::ZERO;
        }
        let known = u32::try_from(self.addresses().len().max(1)).unwrap_or(u32::MAX);
        let rounds = (self.failures - 1) / known;
        let longest = FIRST.saturating_mul(1u32.checked_shl(rounds.min(16)).unwrap_or(u32::MAX)).min(LAST);
        longest.mul_f64(self.rng.random_range(0.2..=1.0))
    }
}

#[cfg(test)]
mod tests {
    use rand::SeedableRng;

    use super::*;

    fn address(last: u8) -> SocketAddr {
        SocketAddr::from(([10, 0, 0, last], 2377))
    }

    fn rotation() -> Rotation {
        Rotation::new(vec![address(1), address(2), address(3)], vec![address(9)], StdRng::seed_from_u64(1))
    }

    #[test]
    fn after_a_failure_the_next_manager_is_tried() {
        let mut rotation = rotation();
        let mut asked: Vec<_> = (0..4)
            .map(|_| {
                let manager = rotation.take_next().unwrap();
                rotation.failed();
                manager
            })
            .collect();
        asked.sort();
        assert_eq!(asked, [address(1), address(2), address(3), address(9)], "the operator's address is the last one");
    }

    #[test]
    fn pauses_grow_with_each_round_stay_below_the_limit_and_end_with_success() {
        let mut rotation = rotation();
        assert_eq!(rotation.pause(), Duration::ZERO);
        for failures in 1..100 {
            rotation.failed();
            let pause = rotation.pause();
            assert!(pause > Duration::ZERO && pause <= LAST);
            if failures <= 4 {
                assert!(pause <= FIRST);
            }
        }
        assert!(rotation.pause() >= LAST.mul_f64(0.2));
        rotation.succeeded();
        assert_eq!(rotation.pause(), Duration::ZERO);
    }

    fn fail(rotation: &mut Rotation) -> Option<SocketAddr> {
        let manager = rotation.take_next();
        rotation.failed();
        manager
    }

    #[test]
    fn a_redirect_is_followed_first_and_its_target_is_kept() {
        let mut rotation = rotation();
        rotation.redirected(Some(address(7)));
        assert_eq!(fail(&mut rotation), Some(address(7)));
        let mut round: Vec<_> = (0..5).filter_map(|_| fail(&mut rotation)).collect();
        round.sort();
        assert_eq!(round, [1, 2, 3, 7, 9].map(address));
    }

    /// Seed 210161: two timeouts in a row outlast a new leader's patience.
    #[test]
    fn a_silent_manager_is_not_tried_twice_in_a_row() {
        for target in [1, 2, 3].map(address) {
            let mut rotation = rotation();
            rotation.redirected(Some(target));
            assert_eq!(fail(&mut rotation), Some(target));
            assert_ne!(fail(&mut rotation), Some(target));
        }
    }

    #[test]
    fn a_node_that_finds_no_manager_for_long_tries_one_other_node_in_each_round() {
        let mut rotation = rotation();
        let mut tried = Vec::new();
        for failures in 1..=32 {
            fail(&mut rotation);
            let candidate = rotation.take_candidate((1..=6).map(|last| address(last).ip()));
            assert_eq!(candidate.is_some(), [24, 28, 32].contains(&failures));
            tried.extend(candidate);
        }
        tried.sort();
        assert_eq!(tried, [4, 5, 6].map(address));
    }

    #[test]
    fn without_known_managers_the_operators_addresses_are_tried() {
        let mut rotation = Rotation::new(Vec::new(), vec![address(9)], StdRng::seed_from_u64(1));
        assert_eq!(rotation.take_next(), Some(address(9)));
        let mut nobody = Rotation::new(Vec::new(), Vec::new(), StdRng::seed_from_u64(1));
        assert_eq!((nobody.take_next(), nobody.pause()), (None, LAST));
    }
}
