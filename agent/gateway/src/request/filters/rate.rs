//! Rate limits, by the generic cell rate algorithm (ITU-T I.371, annex A): one time for each client and limit.

use std::collections::HashMap;
use std::hash::{BuildHasher, RandomState};
use std::net::IpAddr;
use std::time::{Duration, Instant};

use parking_lot::Mutex;
use skep_proto::model::route::Route;

use crate::connection::admission;

/// Entries of one generation. Both together take under 7 MiB.
const GENERATION: usize = 100_000;

/// For all routes, so that its size does not depend on their number, and a new table resets no limit.
#[derive(Default)]
pub struct Limiter {
    keys: RandomState,
    times: Mutex<Times>,
}

/// When each client will have its whole burst again. When `current` is full it replaces `previous`, which forgets the
/// clients that have been silent for longest.
#[derive(Default)]
struct Times {
    current: HashMap<u64, Instant>,
    previous: HashMap<u64, Instant>,
}

impl Limiter {
    /// Counts a request. One that is refused counts for no limit, and the error is the time until the next may come.
    pub fn admit(&self, route: &Route, address: IpAddr, now: Instant) -> Result<(), Duration> {
        let Some(filters) = route.filters.as_ref().filter(|filters| !filters.rates.is_empty()) else { return Ok(()) };
        if filters.rate_exempt.iter().any(|network| network.contains(&address)) {
            return Ok(());
        }
        let client = (&route.host, &route.path, route.is_exact, admission::client(address));
        let limits: Vec<_> = filters.rates.iter().map(|rate| (self.keys.hash_one((client, rate)), rate)).collect();
        let mut times = self.times.lock();
        let due: Vec<_> = limits.iter().map(|(key, _)| times.get(*key).map_or(now, |due| due.max(now))).collect();
        let waits = limits
            .iter()
            .zip(&due)
            .map(|((_, rate), due)| (*due - now).saturating_sub(rate.interval * (rate.burst - 1)));
        let wait = waits.max().unwrap_or_default();
        for ((key, rate), due) in limits.into_iter().zip(due) {
            times.put(key, if wait.is_zero() { due + rate.interval } else { due });
        }
        if wait.is_zero() { Ok(()) } else { Err(wait) }
    }
}

impl Times {
    fn get(&self, key: u64) -> Option<Instant> {
        self.current.get(&key).or_else(|| self.previous.get(&key)).copied()
    }

    fn put(&mut self, key: u64, due: Instant) {
        self.current.insert(key, due);
        if self.current.len() == GENERATION {
            self.previous = std::mem::take(&mut self.current);
        }
    }
}

#[cfg(test)]
mod tests {
    use skep_proto::model::route;

    use super::*;

    fn limited(rates: &str) -> Route {
        let labels = [("skep.route", "a.test"), ("skep.route.rate-limit", rates)];
        route::read(&labels.map(|(key, value)| (key.into(), value.into())).into()).unwrap().remove(0)
    }

    #[test]
    fn a_burst_passes_and_then_the_slower_rate_holds() {
        let limiter = Limiter::default();
        let route = limited("10/s burst 3, 60/m burst 4");
        let began = Instant::now();
        let at = |millis| {
            let admitted = limiter.admit(&route, [192, 0, 2, 1].into(), began + Duration::from_millis(millis));
            admitted.err().map_or(0, |wait| wait.as_millis())
        };
        assert_eq!([0, 0, 0, 0, 100, 200, 999, 1000, 1000].map(at), [0, 0, 0, 100, 0, 800, 1, 0, 1000]);
    }

    #[test]
    fn many_clients_neither_grow_the_table_nor_free_one_that_keeps_sending() {
        let limiter = Limiter::default();
        let route = limited("1/h");
        let now = Instant::now();
        let admit = |address: IpAddr| limiter.admit(&route, address, now).is_ok();
        assert!(admit("2001:db8::1".parse().unwrap()));
        for number in 0..5 * GENERATION as u32 / 2 {
            assert!(admit(number.to_be_bytes().into()));
            assert!(number % 50_000 > 0 || !admit("2001:db8::2".parse().unwrap()));
        }
        let times = limiter.times.lock();
        assert!(times.current.len() + times.previous.len() <= 2 * GENERATION);
    }
}
