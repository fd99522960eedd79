//! Decides when a client's connection has been idle or stalled for too long. One slow timer serves all its requests.

use std::sync::atomic::Ordering::Relaxed;
use std::sync::atomic::{AtomicBool, AtomicU32};
use std::time::Duration;

pub const TICK: Duration = Duration::from_secs(15);
/// Ticks without progress: while there is no request, and while the gateway waits for the client in one.
const IDLE: u32 = 5;
const STALLED: u32 = 4;
/// Bytes that a client reads in a tick at least to count as reading. The answers to its pings are fewer.
const MIN_READ: u64 = 4096;
/// Requests in one tick that the client may give up before their response. Each has cost a task some work.
const MAX_ABANDONED: u32 = 1000;

#[derive(Default)]
pub struct Activity {
    /// Requests in progress, and how many of them wait for the client to send or to read.
    pub open: AtomicU32,
    pub stalled: AtomicU32,
    /// Grows with each complete head, each part of a body, and each end of a request.
    pub progress: AtomicU32,
    pub abandoned: AtomicU32,
    /// A request had a body, so the client may still be sending when the connection ends.
    pub has_uploaded: AtomicBool,
}

impl Activity {
    /// Resolves when the connection is to be closed. A new one has a single tick for its first head.
    ///
    /// `bytes_read` returns what the client has acknowledged. A slow one takes minutes to drain the socket's buffer, and
    /// no part of a body moves meanwhile.
    pub async fn expired(&self, bytes_read: impl Fn() -> u64) {
        let mut seen = 0;
        let mut read = 0;
        let mut quiet = 0;
        loop {
            tokio::time::sleep(TICK).await;
            let progress = self.progress.load(Relaxed);
            let before = std::mem::replace(&mut read, bytes_read());
            let has_moved = std::mem::replace(&mut seen, progress) != progress || read >= before + MIN_READ;
            quiet = if has_moved { 0 } else { quiet + 1 };
            let is_idle = self.open.load(Relaxed) == 0 && (quiet >= IDLE || progress == 0);
            let is_stalled = self.stalled.load(Relaxed) > 0 && quiet >= STALLED;
            if is_idle || is_stalled || self.abandoned.swap(0, Relaxed) > MAX_ABANDONED {
                return;
            }
        }
    }

    /// Whether it resets streams faster than any browser does (CVE-2023-44487).
    pub fn is_abusive(&self) -> bool {
        self.abandoned.load(Relaxed) > MAX_ABANDONED
    }

    /// Records in `flag` whether one request waits for the client.
    pub fn set_stalled(&self, flag: &mut bool, is_stalled: bool) {
        match (std::mem::replace(flag, is_stalled), is_stalled) {
            (false, true) => drop(self.stalled.fetch_add(1, Relaxed)),
            (true, false) => drop(self.stalled.fetch_sub(1, Relaxed)),
            (true, true) | (false, false) => {}
        }
    }
}

#[cfg(test)]
mod tests {
    use tokio::time::{Instant, timeout};

    use super::*;

    #[tokio::test(start_paused = true)]
    async fn a_client_that_reads_slowly_is_not_stalled() {
        for (bytes_per_second, is_cut) in [(16_000, false), (1000, false), (10, true)] {
            let activity = Activity { open: 1.into(), stalled: 1.into(), ..Activity::default() };
            let began = Instant::now();
            let expired = activity.expired(|| began.elapsed().as_secs() * bytes_per_second);
            assert_eq!(timeout(100 * TICK, expired).await.is_ok(), is_cut, "{bytes_per_second}");
        }
    }
}
