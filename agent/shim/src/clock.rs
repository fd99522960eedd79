//! The clock of leases and freezes. It is the same for all processes of a node, and continues during a suspend.

use std::time::Duration;

/// Reads `CLOCK_BOOTTIME`.
pub fn boot_time() -> Duration {
    crate::sys::boot_time()
}

/// A time or duration as the protocol has it.
pub fn nanos(time: Duration) -> u64 {
    u64::try_from(time.as_nanos()).unwrap_or(u64::MAX)
}
