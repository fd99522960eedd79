//! The time of a job, which tests move and do not wait for.

use std::time::Duration;

use jiff::{SignedDuration, Timestamp};

#[derive(Debug, Clone, Copy)]
pub struct Clock {
    /// From this machine's clock.
    pub offset: SignedDuration,
    pub first_pause: Duration,
    /// Between two renewals of a lock.
    pub renewal: Duration,
    /// A lock whose upload took so long is written again, since its age is counted from the start of the upload.
    pub slow_write: Duration,
}

impl Clock {
    pub const REAL: Self = Self {
        offset: SignedDuration::ZERO,
        first_pause: Duration::from_millis(200),
        renewal: Duration::from_secs(120),
        slow_write: Duration::from_secs(120),
    };

    pub fn now(&self) -> Timestamp {
        Timestamp::now() + self.offset
    }

    /// It doubles up to 3.2 s, and varies, so that two jobs that gave way to each other do not meet again.
    pub fn pause(&self, attempt: u32) {
        std::thread::sleep((self.first_pause * (1 << attempt.min(4))).mul_f64(rand::random_range(0.5..1.5)));
    }
}
