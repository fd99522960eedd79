//! Decides when a client's connection has been idle or stalled for too long. One slow timer serves all its requests.

use std::sync::atomic::AtomicU32;
use std::sync::atomic::Ordering::Relaxed;
use std::time::Duration;

const TICK: Duration = Duration::from_secs(15);
/// Ticks without progress: while there is no request, and while the gateway waits for the client in one.
const IDLE: u32 = 5;
const STALLED: u32 = 4;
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
}

impl Activity {
    /// Resolves when the connection is to be closed. A new one has a single tick for its first head.
    pub async fn expired(&self) {
        let (mut seen, mut quiet) = (0, 0);
        loop {
            tokio::time::sleep(TICK).await;
            let progress = self.progress.load(Relaxed);
            quiet = if std::mem::replace(&mut seen, progress) == progress { quiet + 1 } else { 0 };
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
