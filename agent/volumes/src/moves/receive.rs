//! The target's part in a move: passes until they get no shorter, then the last one.

use std::time::Duration;

use futures_util::FutureExt;
use futures_util::future::try_join_all;
use skep_io::backoff::Backoff;
use skep_proto::model::transfer::{AssignedVolume, TransferStage};
use tokio::time::{Instant, sleep};
use tracing::debug;

use super::store::Download;
use super::{Mover, peer};
use crate::TransferError;
use crate::workers::Report;

/// Passes while the tasks run, at most.
const PASSES: usize = 5;
/// A pass that is shorter than this leaves nothing to gain.
const SHORT: Duration = Duration::from_millis(100);
/// Between the passes of a volume that waits for the others of its task.
const IDLE: Duration = Duration::from_secs(5);
/// The pause after a connection has failed. The first one often does, when the source gets its assignment later.
const RECONNECT: Duration = Duration::from_millis(100);
const LONGEST_RECONNECT: Duration = Duration::from_millis(1600);
/// How long connections may fail without a complete pass in between. The managers notice a lost node earlier.
const RECONNECT_TIMEOUT: Duration = Duration::from_secs(30);

/// A series of failed connections.
struct Outage {
    since: Instant,
    backoff: Backoff,
}

impl Mover {
    pub(super) async fn receive(&self, volume: &AssignedVolume, report: &Report) -> Result<(), TransferError> {
        if self.store.is_sealed(&volume.name, volume.epoch).await {
            return Ok(());
        }
        let mut failing: Option<Outage> = None;
        loop {
            let began = Instant::now();
            let error = match self.download(volume, report, &mut failing).await {
                Err(error @ TransferError::Connection(_)) => error,
                ended => return ended,
            };
            debug!(volume = volume.name, %error, "the connection for a move has failed");
            // A connection that lasted has copied something, which the next one keeps.
            if began.elapsed() >= 2 * RECONNECT_TIMEOUT {
                failing = None;
            }
            let outage = failing.get_or_insert_with(|| Outage {
                since: Instant::now(),
                backoff: Backoff::new(RECONNECT, LONGEST_RECONNECT),
            });
            if outage.since.elapsed() >= RECONNECT_TIMEOUT {
                return Err(error);
            }
            sleep(outage.backoff.next_pause()).await;
        }
    }

    async fn download(
        &self,
        volume: &AssignedVolume,
        report: &Report,
        failing: &mut Option<Outage>,
    ) -> Result<(), TransferError> {
        let mut download = self.store.download(&volume.name, volume.epoch, peer(volume)?).await?;
        if self.last_pass_due(volume).now_or_never().is_none() {
            // The images come first: the volume changes while they are fetched.
            self.fetch_images(volume).await?;
            catch_up(&mut *download).await?;
            *failing = None;
            report.stage(TransferStage::CaughtUp);
        }
        while tokio::time::timeout(IDLE, self.last_pass_due(volume)).await.is_err() {
            download.pass().await?;
        }
        download.finish().await
    }

    async fn fetch_images(&self, volume: &AssignedVolume) -> Result<(), TransferError> {
        let fetches = volume.images.iter().map(|image| async move {
            self.executor.fetch_image(image).await.map_err(|error| {
                let text = format!("cannot get the image {}: {error}", image.reference);
                if error.is_temporary() { TransferError::Connection(text) } else { TransferError::Permanent(text) }
            })
        });
        try_join_all(fetches).await.map(drop)
    }
}

/// Repeats passes until one is not a fifth shorter than the one before.
async fn catch_up(download: &mut dyn Download) -> Result<(), TransferError> {
    let mut before = Duration::MAX;
    for _ in 0..PASSES {
        let began = Instant::now();
        download.pass().await?;
        let took = began.elapsed();
        if took < SHORT || took > before / 5 * 4 {
            break;
        }
        before = took;
    }
    Ok(())
}
