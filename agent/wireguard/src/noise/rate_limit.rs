//! Decides which handshake messages are worth public-key cryptography (paper, section 5.3). Without load, all of them.
//! Under load, only those with a valid cookie, and each source address at a limited rate.

use std::{
    collections::HashMap,
    net::{IpAddr, SocketAddr},
    time::Duration,
};

use crate::Limits;

/// The most source addresses with a rate. If there are more, messages from new ones are dropped until an old one is
/// removed.
const MAX_ADDRESSES: usize = 8192;
/// The interval in which messages are counted, and the time for which the state of load lasts.
const WINDOW: Duration = Duration::from_secs(1);

/// The decision about a handshake message with a valid mac1.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Verdict {
    /// Process the message.
    Accept,
    /// Reply with a cookie.
    Cookie,
    /// Drop the message, because the sender exceeds its rate.
    Drop,
}

/// Counts handshake messages.
pub struct HandshakeLimiter {
    limits: Limits,
    since: Duration,
    count: u32,
    loaded_until: Duration,
    addresses: HashMap<IpAddr, Bucket>,
}

/// A token bucket: the messages that an address may still send, in thousandths.
struct Bucket {
    left: u64,
    at: Duration,
}

impl HandshakeLimiter {
    pub fn new(limits: Limits) -> HandshakeLimiter {
        HandshakeLimiter {
            limits,
            since: Duration::ZERO,
            count: 0,
            loaded_until: Duration::ZERO,
            addresses: HashMap::new(),
        }
    }

    /// Decides about one message. `has_cookie` is only called under load.
    pub fn check(&mut self, from: SocketAddr, now: Duration, has_cookie: impl FnOnce() -> bool) -> Verdict {
        if now.saturating_sub(self.since) >= WINDOW {
            self.since = now;
            self.count = 0;
            self.remove_full_buckets(now);
        }
        self.count = self.count.saturating_add(1);
        if self.count > self.limits.handshakes_per_second {
            self.loaded_until = now + WINDOW;
        }
        if now >= self.loaded_until {
            return Verdict::Accept;
        }
        match has_cookie() {
            false => Verdict::Cookie,
            true if self.take_token(from.ip(), now) => Verdict::Accept,
            true => Verdict::Drop,
        }
    }

    fn take_token(&mut self, ip: IpAddr, now: Duration) -> bool {
        let key = match ip {
            IpAddr::V4(_) => ip,
            // A host can choose any address of its /64.
            IpAddr::V6(v6) => IpAddr::V6((u128::from(v6) >> 64 << 64).into()),
        };
        let full = u64::from(self.limits.per_address_burst) * 1000;
        let rate = u64::from(self.limits.per_address_per_second);
        if self.addresses.len() >= MAX_ADDRESSES && !self.addresses.contains_key(&key) {
            return false;
        }
        let bucket = self.addresses.entry(key).or_insert(Bucket { left: full, at: now });
        let gained = (now.saturating_sub(bucket.at).as_millis() as u64).saturating_mul(rate);
        bucket.left = bucket.left.saturating_add(gained).min(full);
        bucket.at = now;
        match bucket.left.checked_sub(1000) {
            Some(left) => {
                bucket.left = left;
                true
            }
            None => false,
        }
    }

    /// Removes addresses whose bucket is full again.
    fn remove_full_buckets(&mut self, now: Duration) {
        let refill =
            u64::from(self.limits.per_address_burst) * 1000 / u64::from(self.limits.per_address_per_second.max(1));
        let refill = Duration::from_millis(refill);
        self.addresses.retain(|_, bucket| now.saturating_sub(bucket.at) < refill);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn limits() -> Limits {
        Limits { handshakes_per_second: 10, per_address_per_second: 4, per_address_burst: 2 }
    }

    #[test]
    fn cookies_are_required_only_above_the_limit() {
        let mut limiter = HandshakeLimiter::new(limits());
        let from = "10.0.0.1:1".parse().unwrap();
        let at = Duration::from_millis(5000);
        for _ in 0..10 {
            assert_eq!(limiter.check(from, at, || panic!("not asked")), Verdict::Accept);
        }
        assert_eq!(limiter.check(from, at, || false), Verdict::Cookie);
        assert_eq!(limiter.check(from, at, || true), Verdict::Accept);
        assert_eq!(limiter.check(from, at, || true), Verdict::Accept);
        assert_eq!(limiter.check(from, at, || true), Verdict::Drop);
        assert_eq!(limiter.check("10.0.0.2:1".parse().unwrap(), at, || true), Verdict::Accept);
        assert_eq!(limiter.check(from, at + Duration::from_millis(250), || true), Verdict::Accept);
        // The state of load lasts one second after the last message above the limit.
        assert_eq!(limiter.check(from, at + Duration::from_millis(2500), || panic!("not asked")), Verdict::Accept);
    }

    #[test]
    fn addresses_of_one_ipv6_network_share_a_rate_and_their_number_is_bounded() {
        let mut limiter = HandshakeLimiter::new(Limits { handshakes_per_second: 0, ..limits() });
        let at = Duration::from_secs(9);
        let v6 = |i: u64| SocketAddr::new(IpAddr::V6((u128::from(i) | 0x2001_0db8 << 96).into()), 1);
        assert_eq!(
            [1, 2, 3].map(|i| limiter.check(v6(i), at, || true)),
            [Verdict::Accept, Verdict::Accept, Verdict::Drop]
        );
        for i in 0..20_000u32 {
            limiter.check(SocketAddr::new(IpAddr::V4(i.into()), 1), at, || true);
        }
        assert_eq!(limiter.addresses.len(), MAX_ADDRESSES);
        limiter.check(v6(1), at + Duration::from_secs(2), || true);
        assert_eq!(limiter.addresses.len(), 1);
    }
}
