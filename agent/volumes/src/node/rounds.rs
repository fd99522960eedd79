//! Sends rounds to a standby: passes while the containers run, and last passes while they are frozen.

use std::io::Read;
use std::time::Duration;

use skep_containers::capture::{CaptureError, while_frozen};
use skep_mirror::{Pass, Progress, Source, Spool};
use skep_proto::model::standby::StandbyPeer;
use skep_runner::Runner;
use skep_wire::peers::{PullResponse, VolumeLabels};
use tokio::time::{Instant, sleep_until};
use tonic::Status;

use super::pipe::Pipe;
use super::server::{Answer, broken, failed, refused};
use super::store::Calls;

/// The containers run this many times as long as a standby's round freezes them, whatever its interval.
const RUN_FACTOR: u32 = 19;

/// Volumes that a standby may read.
pub struct Rounds {
    pub runner: Runner,
    pub volumes: Vec<String>,
    pub standby: StandbyPeer,
    pub max_pause: Duration,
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
        let (mut sources, mut spool_dir) = (Vec::new(), std::path::PathBuf::new());
        for name in &self.volumes {
            let content = self.runner.volumes.movable(name).map_err(|error| refused(&error))?.mountpoint;
            sources.push(Source::open(&content, pipe).map_err(failed)?);
            spool_dir = content.parent().unwrap_or(&content).to_owned();
        }
        let mut earliest = Instant::now();
        loop {
            pipe.read_exact(&mut [0]).map_err(broken)?;
            pipe.wait(async { sleep_until(earliest).await }).map_err(broken)?;
            sources
                .iter_mut()
                .try_for_each(|source| source.pass(Pass::Live, pipe, progress).map(drop))
                .map_err(failed)?;
            // The network must not lengthen the pause.
            let mut spool = Spool::new(&spool_dir);
            let last =
                || sources.iter_mut().try_for_each(|source| source.pass(Pass::Last, &mut spool, progress).map(drop));
            let pause =
                while_frozen(&self.runner, &self.volumes, self.max_pause, last).map_err(|error| match error {
                    CaptureError::Copy(error) => failed(error),
                    other => refused(&other),
                })?;
            earliest = Instant::now() + pause * RUN_FACTOR;
            spool.send(pipe).map_err(failed)?;
        }
    }
}
