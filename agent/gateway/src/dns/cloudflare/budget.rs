//! Keeps below Cloudflare's limit of 1,200 requests in five minutes. Who passes it is blocked for five minutes, with all
//! other programs of the same user.

use std::collections::VecDeque;
use std::time::{Duration, Instant};

use skep_backend::way_in::DnsError;

const WINDOW: Duration = Duration::from_secs(300);
/// The rest is left to certificates and to the user.
const REQUESTS: usize = 900;
const MAX_PAUSE: Duration = Duration::from_secs(3600);

#[derive(Default)]
pub struct Budget {
    /// Oldest first.
    spent: VecDeque<Instant>,
    paused_until: Option<Instant>,
}

impl Budget {
    pub fn spend(&mut self, now: Instant) -> Result<(), DnsError> {
        self.spent.retain(|at| now < *at + WINDOW);
        if self.paused_until.is_some_and(|until| now < until) {
            return Err(DnsError::CloudflarePause);
        }
        if self.spent.len() >= REQUESTS {
            return Err(DnsError::CloudflareLimit);
        }
        self.spent.push_back(now);
        Ok(())
    }

    /// After the status 429, with its `Retry-After`.
    pub fn pause(&mut self, asked: Option<Duration>, now: Instant) {
        self.paused_until = Some(now + asked.unwrap_or(WINDOW).min(MAX_PAUSE));
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn no_five_minutes_have_more_than_900_requests() {
        let mut budget = Budget::default();
        let start = Instant::now();
        let mut allowed = |seconds| {
            let now = start + Duration::from_secs(seconds);
            (0..600).map(|_| budget.spend(now)).filter(Result::is_ok).count()
        };
        assert_eq!([0, 100, 299, 300, 400].map(&mut allowed), [600, 300, 0, 600, 300]);
    }
}
