//! Handles Ctrl-C while `skep apply` changes the cluster.

use std::future::Future;

use anyhow::Context;
use tokio::signal::unix::{Signal, SignalKind, signal};

use crate::output::Status;

/// Exit code that a shell reports for a program killed by `SIGINT` (128 + 2).
pub const CODE: u8 = 130;

/// Records `SIGINT` from its creation on, also while nothing waits for it. The signal then no longer ends the program.
pub struct Interrupt(Signal);

impl Interrupt {
    /// # Errors
    /// When the signal handler cannot be installed.
    pub fn new() -> anyhow::Result<Self> {
        Ok(Self(signal(SignalKind::interrupt()).context("waiting for Ctrl-C")?))
    }

    /// Awaits `work`, or drops it at the signal. The error then has the text of `message` and exit code 130.
    ///
    /// # Errors
    /// The error of `work`, or the signal.
    pub async fn or<T>(
        &mut self,
        work: impl Future<Output = anyhow::Result<T>>,
        message: impl FnOnce() -> String,
    ) -> anyhow::Result<T> {
        tokio::select! {
            biased;
            _ = self.0.recv() => Err(Status { code: CODE, message: message() }.into()),
            done = work => done,
        }
    }
}
