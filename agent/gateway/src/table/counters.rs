//! What has happened on a route since the last report.

use std::time::{Duration, Instant};

use parking_lot::{Mutex, MutexGuard};
use skep_proto::model::traffic::{Counts, RouteUsage, Tally};
use skep_proto::model::{ServiceId, Timestamp};

#[derive(Default)]
pub struct Counters(Mutex<Values>);

#[derive(Default)]
pub struct Values {
    pub counts: Counts,
    pub held: u32,
    pub streams: u32,
    pub stable: Tally,
    pub canary: Tally,
    in_flight: u32,
    /// The integral of `in_flight` until `at`. Requests that never end count too, or a stuck service would seem idle.
    busy: Duration,
    at: Option<Instant>,
    /// The last report had open requests, so the next one must say that they have ended.
    was_open: bool,
}

impl Counters {
    pub fn values(&self) -> MutexGuard<'_, Values> {
        self.0.lock()
    }

    /// `None` if nothing has happened.
    pub fn take(&self, service: ServiceId, route: &str, span: Duration, release: Timestamp) -> Option<RouteUsage> {
        let mut values = self.values();
        let is_open = values.in_flight > 0 || values.streams > 0;
        let was_open = std::mem::replace(&mut values.was_open, is_open);
        if !(is_open || was_open) && values.counts.responses.is_empty() && values.busy.is_zero() {
            return None;
        }
        values.change_in_flight(0, Instant::now());
        let Values { counts, stable, canary, busy, in_flight, held, streams, .. } = &mut *values;
        let counts = std::mem::take(counts);
        let stable = std::mem::take(stable);
        let canary = std::mem::take(canary);
        let route = route.to_owned();
        let busy = std::mem::take(busy);
        let in_flight = *in_flight;
        let held = *held;
        let streams = *streams;
        Some(RouteUsage { service, route, counts, span, busy, in_flight, held, streams, stable, canary, release })
    }
}

impl Values {
    pub fn change_in_flight(&mut self, by: i32, now: Instant) {
        let before = self.at.unwrap_or(now);
        self.busy += now.saturating_duration_since(before) * self.in_flight;
        self.at = Some(now.max(before));
        self.in_flight = self.in_flight.saturating_add_signed(by);
    }
}
