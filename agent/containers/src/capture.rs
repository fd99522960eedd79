//! Reads volumes at one moment, while their containers are frozen.
//!
//! These functions block, and need a thread of the runtime's pool.

use std::path::PathBuf;
use std::sync::Arc;
use std::time::Duration;

use skep_engine::volumes::VolumeError;
use skep_mirror::{LocalCopy, Pass, Progress};
use skep_proto::chain;
use skep_proto::labels::MAX_PAUSE_LABEL;
use skep_proto::model::protection::Capture;
use skep_runner::Runner;
use tokio::runtime::Handle;
use tokio::time::Instant;

#[derive(Debug, thiserror::Error)]
pub enum CaptureError {
    #[error(transparent)]
    Volume(#[from] VolumeError),
    #[error(transparent)]
    Copy(#[from] skep_mirror::Error),
    #[error("cannot freeze the containers of the volume: {0}")]
    Freeze(String),
    #[error(
        "a consistent copy needs a pause of {:.1} s, and the limit is {:.1} s: raise the volume's label {MAX_PAUSE_LABEL}, \
         or, if its node has the volumes on ext4, run `skep daemon --volumes-on-xfs SIZE` there",
        needed.as_secs_f32(),
        limit.as_secs_f32()
    )]
    TooLong { needed: Duration, limit: Duration },
}

/// Cancels the work of a thread when the future that waits for it is dropped.
#[derive(Default)]
pub struct Cancel(pub Arc<Progress>);

impl Drop for Cancel {
    fn drop(&mut self) {
        self.0.cancel();
    }
}

/// Makes `_data` in each directory a durable copy of the volume of that name.
///
/// # Errors
/// [`CaptureError`].
pub fn copy(
    runner: &Runner,
    volumes: &[(String, PathBuf)],
    capture: Capture,
    progress: &Progress,
) -> Result<(), CaptureError> {
    let mut copies = Vec::new();
    for (name, dir) in volumes {
        copies.push(LocalCopy::open(&runner.volumes.movable(name)?.mountpoint, dir, progress)?);
    }
    LocalCopy::catch_up(&mut copies, progress)?;
    if !capture.is_live {
        let names: Vec<String> = volumes.iter().map(|(name, _)| name.clone()).collect();
        while_frozen(runner, &names, capture.max_pause, || {
            copies.iter_mut().try_for_each(|copy| copy.pass(Pass::Last, progress).map(drop))
        })?;
    }
    Ok(copies.into_iter().try_for_each(|copy| copy.close(false, progress))?)
}

/// Runs `work` while no container writes to these volumes. Returns the length of the pause.
///
/// # Errors
/// The error of `work`, or that a container may have run during it.
pub fn while_frozen(
    runner: &Runner,
    volumes: &[String],
    limit: Duration,
    work: impl FnOnce() -> Result<(), skep_mirror::Error>,
) -> Result<Duration, CaptureError> {
    let runtime = Handle::current();
    let frozen = runtime.block_on(runner.freeze_volumes(volumes, limit));
    let frozen = frozen.map_err(|error| CaptureError::Freeze(chain(&error)))?;
    let began = Instant::now();
    // It continues after the shims have thawed by themselves, to find out how long a pause is needed.
    let done = work();
    let needed = began.elapsed();
    runner.volumes.record_pause(volumes, needed, limit);
    match runtime.block_on(frozen.thaw()) {
        Ok(()) => Ok(done.map(|()| needed)?),
        Err(_) if needed > limit.mul_f32(0.9) => Err(CaptureError::TooLong { needed: needed.max(limit), limit }),
        Err(error) => Err(CaptureError::Freeze(chain(&error))),
    }
}
