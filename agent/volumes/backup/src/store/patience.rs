//! How long a job waits for its store.

use std::time::Duration;

use super::Kind;

#[derive(Debug, Clone, Copy)]
pub struct Patience {
    /// For one attempt of a request for a small file.
    pub request: Duration,
    /// For which a failed request is repeated until the store has answered once. Until then, a wrong endpoint is more
    /// likely than an outage.
    pub brief: Duration,
    /// The same from then on.
    pub outage: Duration,
    /// False for a job that continues without its lock.
    pub waits_for_locks: bool,
    /// Between the first two attempts.
    pub first_pause: Duration,
}

impl Patience {
    /// It waits for an outage as long as restic does.
    pub const JOB: Self = Self {
        request: Duration::from_secs(120),
        brief: Duration::from_secs(30),
        outage: Duration::from_mins(15),
        waits_for_locks: true,
        first_pause: Duration::from_millis(250),
    };
    /// A store may serve reads while its writes fail.
    pub const RESTORE: Self = Self { waits_for_locks: false, ..Self::JOB };
    /// A person waits for the result.
    pub const PROBE: Self = Self {
        request: Duration::from_secs(12),
        brief: Duration::from_secs(3),
        outage: Duration::from_secs(3),
        ..Self::JOB
    };

    pub fn waits_for(&self, kind: Kind) -> bool {
        kind != Kind::Lock || self.waits_for_locks
    }
}
