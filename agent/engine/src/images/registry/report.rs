//! Progress of long work for the client.

use std::time::Duration;

use futures_util::StreamExt;
use futures_util::stream::BoxStream;
use parking_lot::Mutex;
use skep_proto::model::engine::{ByteProgress, PullProgress};
use tokio::sync::mpsc;
use tokio::time::Instant;
use tokio_util::task::AbortOnDropHandle;

use super::super::error::ImageError;

/// Messages buffered for the client.
const QUEUE: usize = 64;
/// Shortest time between two messages with the byte count of a layer.
const COUNT_INTERVAL: Duration = Duration::from_millis(100);

/// Starts work that reports its progress. The stream returns an error of the work as its last item; dropping it cancels
/// the work.
pub fn reported<T, F>(work: impl FnOnce(Reporter<T>) -> F) -> BoxStream<'static, Result<T, ImageError>>
where
    T: Send + 'static,
    F: Future<Output = Result<(), ImageError>> + Send + 'static,
{
    let (lines, receiver) = mpsc::channel(QUEUE);
    let work = work(Reporter { lines: lines.clone() });
    let work = AbortOnDropHandle::new(skep_io::task::spawn(async move {
        if let Err(error) = work.await {
            // Fails if the client disconnected.
            let _ = lines.send(Err(error)).await;
        }
    }));
    let stream = futures_util::stream::unfold((receiver, work), |(mut receiver, work)| async move {
        receiver.recv().await.map(|line| (line, (receiver, work)))
    });
    stream.boxed()
}

/// Sends progress messages to the client.
pub struct Reporter<T> {
    lines: mpsc::Sender<Result<T, ImageError>>,
}

impl<T: From<PullProgress> + Send + 'static> Reporter<T> {
    /// Sends a message and waits for room in the channel, so a slow client slows down the work.
    pub async fn send(&self, id: &str, status: impl Into<String>) {
        self.send_item(PullProgress { id: id.to_owned(), status: status.into(), bytes: None }).await;
    }

    pub async fn send_item(&self, item: impl Into<T>) {
        // Fails if the client disconnected, which cancels the work.
        let _ = self.lines.send(Ok(item.into())).await;
    }

    /// Returns a function that sends byte counts, and skips those that come too fast.
    pub fn counter(&self, id: &str, status: &'static str, total: u64) -> impl Fn(u64) + Send + Sync + use<T> {
        let lines = self.lines.clone();
        let id = id.to_owned();
        let last = Mutex::new(None::<Instant>);
        move |so_far| {
            let now = Instant::now();
            let mut last = last.lock();
            if last.is_some_and(|last| now - last < COUNT_INTERVAL) {
                return;
            }
            *last = Some(now);
            let bytes = Some(ByteProgress { done: so_far.min(total), total });
            let _ = lines.try_send(Ok(PullProgress { id: id.clone(), status: status.into(), bytes }.into()));
        }
    }
}
