//! Sends rounds to a standby. The containers are frozen only while a round is captured, never while it is sent.

use std::io::Read;
use std::time::Duration;

use skep_containers::capture::{CaptureError, while_frozen};
use skep_mirror::{Primary, Progress, Tracing};
use skep_proto::model::standby::StandbyPeer;
use skep_runner::Runner;
use skep_wire::peers::{PullResponse, VolumeLabels};
use tokio::time::{Instant, sleep_until};
use tonic::Status;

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
    pub calls: Calls,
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
        let mut primary = Primary::open(&roots, &scratch.dir, Some(&self.tracing), pipe, progress).map_err(failed)?;
        if let Some(why) = primary.untraced() {
            tracing::info!(volume.name = self.volumes[0], %why, "rounds find the changes without the kernel's help");
        }
        let mut earliest = Instant::now();
        loop {
            pipe.read_exact(&mut [0]).map_err(broken)?;
            pipe.wait(self.let_containers_run(earliest)).map_err(broken)?;
            primary.prepare(pipe, progress).map_err(failed)?;
            let pause = while_frozen(&self.runner, &self.volumes, self.max_pause, || primary.capture(progress));
            let pause = pause.map_err(|error| match error {
                CaptureError::Copy(error) => failed(error),
                other => refused(&other),
            })?;
            tracing::debug!(volume.name = self.volumes[0], pause_seconds = pause.as_secs_f64(), "captured a round");
            earliest = Instant::now() + pause * RUN_FACTOR;
            primary.send(pipe, progress).map_err(failed)?;
        }
    }

    /// Returns early once no container uses the volumes, so that the last round before a shutdown is not delayed.
    async fn let_containers_run(&self, until: Instant) {
        while Instant::now() < until && self.volumes.iter().any(|name| is_in_use(&self.runner, name)) {
            sleep_until(until.min(Instant::now() + USERS_INTERVAL)).await;
        }
    }
}
