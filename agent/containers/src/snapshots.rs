//! Snapshots of this node's volumes.

use std::sync::Arc;

use skep_backend::EngineError;
use skep_engine::volumes::VolumeError;
use skep_mirror::Progress;
use skep_proto::chain;
use skep_proto::model::protection::Capture;
use skep_proto::model::recovery::{Snapshot, SnapshotCall};
use skep_runner::Runner;

use super::capture::{self, Cancel, CaptureError};
use super::{NodeEngine, errors};

impl NodeEngine {
    pub(super) async fn snapshots(&self, call: SnapshotCall) -> Result<Vec<Snapshot>, EngineError> {
        let cancel = Cancel::default();
        let runner = self.runner.clone();
        let progress = Arc::clone(&cancel.0);
        let work = skep_io::task::spawn_blocking(move || match call {
            SnapshotCall::Create { volumes, name, capture } => create(&runner, volumes, &name, capture, &progress),
            SnapshotCall::List => Ok(runner.volumes.snapshots()?),
            SnapshotCall::Remove { volume, name } => Ok(vec![runner.volumes.remove_snapshot(&volume, &name)?]),
        });
        work.await.unwrap_or_else(|error| Err(CaptureError::Volume(error.into()))).map_err(|error| match error {
            CaptureError::Volume(error) if !matches!(error, VolumeError::NotFound(_)) => errors::volume(error),
            other => EngineError::Conflict(chain(&other)),
        })
    }
}

fn create(
    runner: &Runner,
    volumes: Vec<String>,
    name: &str,
    how: Capture,
    progress: &Progress,
) -> Result<Vec<Snapshot>, CaptureError> {
    let drafts = volumes.iter().map(|volume| runner.volumes.draft_snapshot(volume, name));
    let drafts = drafts.collect::<Result<Vec<_>, _>>()?;
    let copies: Vec<_> = volumes.into_iter().zip(drafts.iter().map(|draft| draft.dir.clone())).collect();
    capture::copy(runner, &copies, how, progress)?;
    let save = |((volume, _), draft): (&(String, _), _)| runner.volumes.save_snapshot(draft, volume, name);
    Ok(copies.iter().zip(&drafts).map(save).collect::<Result<_, _>>()?)
}
