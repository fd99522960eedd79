//! Sends a container's log to its receiver.
//!
//! It reads the files that the shim writes, from the place up to which they were sent; that place is on disk, so that a
//! daemon continues where the last one ended. While the receiver is away no file is kept open: the shim deletes the
//! oldest as always, and the forwarder reports how many lines were lost.

use std::collections::VecDeque;
use std::fs::File;
use std::io;
use std::os::fd::AsRawFd;
use std::path::{Path, PathBuf};
use std::time::Duration;

use skep_io::backoff::Backoff;
use skep_proto::model::container::Driver;
use skep_proto::model::engine::LogLine;
use tokio::sync::watch;

use super::Subject;
use super::address::Address;
use super::connection::{Connection, TlsFiles};
use super::position_file::PositionFile;
use super::receiver::{Encoder, Receiver, Retry};
use crate::logs::{Files, Position, on_disk};

/// Shortest and longest delay between checks for new lines; it doubles while none arrive.
const FIRST_PAUSE: Duration = Duration::from_millis(10);
const LONGEST_PAUSE: Duration = Duration::from_millis(500);
/// Wait after the first failure, which may only be a receiver that was restarted.
const FIRST_WAIT: Duration = Duration::from_millis(100);
/// Longest wait between two attempts, unless the options ask for a longer one.
const MAX_WAIT: Duration = Duration::from_secs(10);
/// How long the log of a removed container waits for its receiver.
const DRAIN_TIMEOUT: Duration = Duration::from_secs(10);

/// What the container does, as far as its log is concerned.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Phase {
    /// More lines may come.
    Running,
    /// The log is complete until the next start.
    Stopped,
    /// The log is about to be deleted.
    Removed,
}

pub struct Forwarder {
    container: String,
    driver: String,
    /// Keeps the directory reachable below `log` when it is renamed.
    _directory: File,
    log: PathBuf,
    address: Address,
    tls: TlsFiles,
    retry: Retry,
    patience: Duration,
    encoder: Encoder,
    /// Everything before it was sent.
    sent: Position,
    /// What the file says.
    saved: Position,
    position_file: PositionFile,
}

/// Places in the log whose lines were written to a connection but may not have arrived.
struct Unconfirmed {
    confirmed: Position,
    /// With the number of bytes written up to there.
    written: VecDeque<(u64, Position)>,
}

impl Forwarder {
    /// Prepares to send the log at `log` from where it was sent before. Blocking.
    ///
    /// # Errors
    /// When the log's directory cannot be used, or the options are invalid.
    pub fn open(receiver: &Receiver, driver: &Driver, subject: &Subject, log: &Path) -> io::Result<Self> {
        let invalid = |text: String| io::Error::new(io::ErrorKind::InvalidInput, text);
        let (dir, name) = log.parent().zip(log.file_name()).ok_or_else(|| invalid("a log has no directory".into()))?;
        let directory = File::open(dir)?;
        let log = PathBuf::from(format!("/proc/self/fd/{}", directory.as_raw_fd())).join(name);
        let (position_file, sent) = PositionFile::open(&log)?;
        let host = rustix::system::uname().nodename().to_string_lossy().into_owned();
        Ok(Self {
            container: subject.id.clone(),
            driver: driver.name.clone(),
            _directory: directory,
            log,
            address: receiver.address(),
            tls: receiver.tls(),
            retry: receiver.retry(),
            patience: receiver.patience(),
            encoder: receiver.encoder(subject, driver, &host).map_err(invalid)?,
            sent,
            saved: sent,
            position_file,
        })
    }

    /// Sends lines until the container is removed.
    pub async fn run<P: Send + Sync>(mut self, mut progress: watch::Receiver<P>)
    where
        for<'a> Phase: From<&'a P>,
    {
        let mut farewell = progress.clone();
        let removed = async {
            // An error means that the daemon stops.
            let _ = farewell.wait_for(|p| Phase::from(p) == Phase::Removed).await;
            tokio::time::sleep(DRAIN_TIMEOUT).await;
        };
        let is_complete = tokio::select! {
            () = self.send_all(&mut progress) => true,
            () = removed => false,
        };
        if !is_complete && let Ok((lines, _)) = self.waiting().await {
            self.report_lost(lines, "the container was removed while its log's receiver was away");
        }
    }

    async fn send_all<P: Send + Sync>(&mut self, progress: &mut watch::Receiver<P>)
    where
        for<'a> Phase: From<&'a P>,
    {
        let mut failures: u32 = 0;
        loop {
            let mut unconfirmed = Unconfirmed { confirmed: self.sent, written: VecDeque::new() };
            let error = match self.send_until_end(progress, &mut unconfirmed, &mut failures).await {
                Ok(Phase::Removed) => return,
                Ok(Phase::Running | Phase::Stopped) => {
                    // Returns at once for a change since the last read.
                    if progress.changed().await.is_err() {
                        return;
                    }
                    continue;
                }
                Err(error) => error,
            };
            self.sent = unconfirmed.confirmed;
            failures = failures.saturating_add(1);
            if failures == 1 {
                tracing::warn!(
                    container.id = %self.container, driver = %self.driver, %error,
                    "the log's receiver fails; lines wait on disk"
                );
            }
            if self.retry.max.is_some_and(|max| failures > max)
                && let Ok((lines, end)) = self.waiting().await
            {
                self.report_lost(lines, "the log's receiver has failed as often as its options allow");
                self.sent = end;
            }
            tokio::time::sleep(self.wait(failures)).await;
        }
    }

    fn wait(&self, failures: u32) -> Duration {
        match failures {
            0 | 1 => FIRST_WAIT.min(self.retry.wait),
            _ => self.retry.wait.saturating_mul(1 << (failures - 2).min(10)).min(MAX_WAIT.max(self.retry.wait)),
        }
    }

    /// Sends lines until the container does not run and all are sent. Returns the phase before the last read. Connects
    /// when there is a line.
    async fn send_until_end<P: Send + Sync>(
        &mut self,
        progress: &mut watch::Receiver<P>,
        unconfirmed: &mut Unconfirmed,
        failures: &mut u32,
    ) -> io::Result<Phase>
    where
        for<'a> Phase: From<&'a P>,
    {
        let log = self.log.clone();
        let from = self.sent;
        let (mut files, lost) = on_disk(move || Files::resume(log, from)).await?;
        let mut resumed = Some((files.position(), lost));
        let mut connection: Option<Connection> = None;
        let mut backoff = Backoff::new(FIRST_PAUSE, LONGEST_PAUSE);
        let mut end = None;
        loop {
            let lines;
            (files, lines) = self.next_lines(files).await?;
            if lines.is_empty() {
                if let Some(phase) = end {
                    let Some(mut connection) = connection else { return Ok(phase) };
                    let finished = connection.finish().await;
                    unconfirmed.confirm(connection.acknowledged());
                    return finished.map(|()| phase);
                }
                if let Some(open) = &mut connection {
                    unconfirmed.confirm(open.acknowledged());
                    if let Err(error) = open.check() {
                        // The last write may have succeeded although the receiver had left.
                        if !unconfirmed.written.is_empty() {
                            return Err(error);
                        }
                        connection = None;
                    }
                }
                let phase = Phase::from(&*progress.borrow_and_update());
                if phase != Phase::Running {
                    // Lines may have been written since the last read.
                    end = Some(phase);
                    continue;
                }
                tokio::select! {
                    _ = progress.changed() => {}
                    () = tokio::time::sleep(backoff.next_pause()) => {}
                }
                continue;
            }
            backoff.reset();
            end = None;
            let connection = match &mut connection {
                Some(connection) => connection,
                None => {
                    let opened = Connection::open(&self.address, &self.tls).await?;
                    if let Some((start, lost)) = resumed.take() {
                        self.report_lost(lost, "they were deleted before the log's receiver was back");
                        self.sent = start;
                        unconfirmed.confirmed = start;
                    }
                    connection.insert(opened)
                }
            };
            let result = connection.send(&self.encoder.encode(&lines), self.patience).await;
            if result.is_ok() {
                self.sent = files.position();
                unconfirmed.written.push_back((connection.written(), self.sent));
            }
            unconfirmed.confirm(connection.acknowledged());
            result?;
            if std::mem::take(failures) > 0 {
                tracing::info!(container.id = %self.container, driver = %self.driver, "the log's receiver is back");
            }
        }
    }

    /// Saves the position and reads on.
    async fn next_lines(&mut self, mut files: Files) -> io::Result<(Files, Vec<LogLine>)> {
        let position_file = self.position_file.clone();
        let sent = self.sent;
        let is_saved = std::mem::replace(&mut self.saved, sent) == sent;
        on_disk(move || {
            if !is_saved {
                // Without it, lines are only sent again after a restart of the daemon.
                let _ = position_file.save(sent);
            }
            files.next_lines().map(|lines| (files, lines))
        })
        .await
    }

    /// The number of lines that were not sent, and the end of the log.
    async fn waiting(&self) -> io::Result<(u64, Position)> {
        let log = self.log.clone();
        let from = self.sent;
        on_disk(move || {
            let (mut files, _) = Files::resume(log, from)?;
            while !files.next_lines()?.is_empty() {}
            Ok((files.position().line - from.line, files.position()))
        })
        .await
    }

    fn report_lost(&self, lines: u64, reason: &str) {
        if lines > 0 {
            tracing::warn!(
                container.id = %self.container, driver = %self.driver, lines, "lines of a log were not sent: {reason}"
            );
        }
    }
}

impl Unconfirmed {
    fn confirm(&mut self, bytes: u64) {
        while let Some((_, position)) = self.written.front().filter(|(end, _)| *end <= bytes) {
            self.confirmed = *position;
            self.written.pop_front();
        }
    }
}

#[cfg(test)]
mod tests;
