//! Sends rounds to a standby. The containers are frozen only while a round is captured, never while it is sent.
//! Between the rounds it scrubs the volumes.

use std::io::Read;
use std::time::Duration;

use skep_containers::capture::{CaptureError, while_frozen};
use skep_mirror::{Error, Primary, Progress, Tracing};
use skep_proto::model::standby::StandbyPeer;
use skep_runner::Runner;
use skep_wire::peers::{PullResponse, VolumeLabels};
use tokio::time::{Instant, sleep_until};
use tonic::Status;
use tracing::{debug, error, info, warn};

use super::pace::{Pace, Scrubs};
use super::pipe::Pipe;
use super::server::{Answer, broken, failed, refused};
use super::store::{Calls, is_in_use};

/// The containers run this many times as long as a standby's round freezes them, whatever its interval.
const RUN_FACTOR: u32 = 19;
/// Between two checks for containers while a round waits.
const USERS_INTERVAL: Duration = Duration::from_millis(50);

/// Volumes that a standby may read.
pub struct Rounds {
    pub runner: Runner,
    pub volumes: Vec<String>,
    pub standby: StandbyPeer,
    pub max_pause: Duration,
    pub tracing: Tracing,
    pub scrubs: Scrubs,
    pub calls: Calls,
}

/// One call of the standby.
struct Connection<'a> {
    rounds: &'a Rounds,
    primary: Primary,
    pipe: &'a mut Pipe<Answer>,
    progress: &'a Progress,
    pace: Pace,
    /// Whether the node allowed tracing when the call began.
    may_trace: bool,
    /// The containers are not frozen again before this.
    earliest: Instant,
}

impl Rounds {
    /// The first answer.
    pub fn labels(&self) -> Result<PullResponse, Status> {
        let labels = |name: &String| {
            let labels = self.runner.volumes.get(name).map_err(|error| refused(&error))?.labels;
            Ok((name.clone(), VolumeLabels { labels }))
        };
        Ok(PullResponse {
            volumes: self.volumes.iter().map(labels).collect::<Result<_, Status>>()?,
            ..PullResponse::default()
        })
    }

    pub fn send(&self, pipe: &mut Pipe<Answer>, progress: &Progress) -> Result<(), Status> {
        let content = |name: &String| self.runner.volumes.movable(name).map(|volume| volume.mountpoint);
        let roots = self.volumes.iter().map(content).collect::<Result<Vec<_>, _>>().map_err(|error| refused(&error))?;
        // It has the clones, and is deleted when this call ends, or else at the next start of the daemon.
        let scratch = self.runner.volumes.draft();
        self.runner.volumes.make_room();
        let may_trace = self.runner.volumes.missed_write().is_none();
        let primary = Primary::open(&roots, &scratch.dir, may_trace.then_some(&self.tracing), pipe, progress);
        let primary = primary.map_err(failed)?;
        if !primary.is_traced() {
            let why = primary.untraced().map_or("the kernel has missed a write".to_owned(), ToString::to_string);
            info!(volume.name = self.volumes[0], %why, "rounds find the changes without the kernel's help");
        }
        let now = Instant::now();
        // The first round reads every file.
        let pace = Pace::new(&self.scrubs, Some(now));
        let mut connection = Connection { rounds: self, primary, pipe, progress, pace, may_trace, earliest: now };
        loop {
            connection.pipe.read_exact(&mut [0]).map_err(broken)?;
            connection.round()?;
            connection.scrub_until_request()?;
        }
    }

    /// Returns early once no container uses the volumes, so that the last round before a shutdown is not delayed.
    async fn let_containers_run(&self, until: Instant) {
        while Instant::now() < until && self.volumes.iter().any(|name| is_in_use(&self.runner, name)) {
            sleep_until(until.min(Instant::now() + USERS_INTERVAL)).await;
        }
    }
}

impl Connection<'_> {
    fn round(&mut self) -> Result<(), Status> {
        let Rounds { runner, volumes, max_pause, .. } = self.rounds;
        self.check_tracing()?;
        let compared_ms = self.pace.compared_since.map(|since| since.elapsed().as_millis() as u64);
        self.pipe.send(Ok(PullResponse { compared_ms, ..PullResponse::default() })).map_err(broken)?;
        self.pipe.wait(self.rounds.let_containers_run(self.earliest)).map_err(broken)?;
        self.primary.prepare(self.pipe, self.progress).map_err(|error| self.fail(error))?;
        while let Some(error) = self.primary.take_write_error() {
            self.note_disk_error(&error);
        }
        let pause = match while_frozen(runner, volumes, *max_pause, || self.primary.capture(self.progress)) {
            Ok(pause) => pause,
            Err(CaptureError::Copy(error)) => return Err(self.fail(error)),
            Err(other) => return Err(refused(&other)),
        };
        debug!(volume.name = volumes[0], pause_seconds = pause.as_secs_f64(), "captured a round");
        self.earliest = Instant::now() + pause * RUN_FACTOR;
        self.primary.send(self.pipe, self.progress).map_err(|error| self.fail(error))
    }

    /// It takes a step even if the next request has arrived, so that a busy volume is scrubbed too.
    fn scrub_until_request(&mut self) -> Result<(), Status> {
        loop {
            match self.pace.step(|budget| self.primary.scrub(budget, self.progress)) {
                Ok(()) => {}
                Err(error @ (Error::Differs { .. } | Error::Cancelled)) => return Err(self.fail(error)),
                // The copy may still have the file, and another connection would have to read it first.
                Err(error) => {
                    warn!(volume.name = self.rounds.volumes[0], %error, "a scrub has left out a file");
                    self.note_disk_error(&error);
                }
            }
            if self.pipe.has_input_before(self.pace.due).map_err(broken)? {
                return Ok(());
            }
        }
    }

    /// Ends the call if a scrub has ended tracing on this node, or an operator has allowed it again.
    fn check_tracing(&mut self) -> Result<(), Status> {
        match self.rounds.runner.volumes.missed_write() {
            Some(missed) if self.primary.is_traced() && self.rounds.volumes.contains(&missed.volume) => {
                Err(self.report_difference(missed.what))
            }
            Some(_) if self.primary.is_traced() => Err(Status::unavailable("its node has ended tracing")),
            None if !self.may_trace => Err(Status::unavailable("its node allows tracing again")),
            Some(_) | None => Ok(()),
        }
    }

    fn fail(&mut self, error: Error) -> Status {
        let Rounds { runner, volumes, .. } = self.rounds;
        self.note_disk_error(&error);
        if !matches!(error, Error::Differs { .. }) {
            return failed(error);
        }
        error!(volume.name = volumes[0], %error, "a scrub has found a change that the rounds have missed");
        if self.primary.is_traced()
            && let Err(error) = runner.volumes.record_missed_write(&volumes[0], &error.to_string())
        {
            error!(%error, "tracing continues, although the kernel has missed a write");
        }
        self.report_difference(error.to_string())
    }

    /// The standby connects again at once, and the first round of that call repairs its copy.
    fn report_difference(&mut self, difference: String) -> Status {
        let status = Status::unavailable(&difference);
        let sent = self.pipe.send(Ok(PullResponse { difference, ..PullResponse::default() }));
        sent.map_or_else(broken, |()| status)
    }

    fn note_disk_error(&self, error: &Error) {
        if matches!(error, Error::SourceDisk { .. }) {
            error!(volume.name = self.rounds.volumes[0], %error, "the disk of a volume has lost data");
            self.rounds.runner.volumes.record_disk_error(&self.rounds.volumes, &error.to_string());
        }
    }
}
