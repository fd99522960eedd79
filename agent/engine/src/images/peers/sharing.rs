//! What this node sends to other nodes, to which of them, and how fast.

use std::collections::{BTreeSet, HashMap};
use std::net::SocketAddr;
use std::sync::{Arc, Weak};
use std::time::Duration;

use parking_lot::Mutex;
use skep_proto::digest::Digest;
use skep_proto::reference::Reference;
use tokio::sync::Semaphore;
use tokio::time::Instant;

use super::arriving::read_part;
use super::documents::{Pull, Pulls};
use super::parts::{self, PartSet};
use crate::images::Images;
use crate::images::document::Document;
use crate::images::error::{ImageError, blocking};

/// How long a ticket is valid: longer than large images take on a slow line.
const VALID: Duration = Duration::from_secs(6 * 3600);
/// Parts in memory for other nodes at a time.
const READS: usize = 16;

/// A download in progress, from which other nodes read.
pub trait Arriving: Send + Sync {
    /// The parts that are here.
    fn parts(&self) -> PartSet;
    /// Reads one of them. Blocks.
    ///
    /// # Errors
    /// [`ImageError::NotFound`] for a part that is not here yet.
    fn read(&self, part: usize) -> Result<Vec<u8>, ImageError>;
}

pub struct Sharing {
    /// Where other nodes reach this node's images; `None` while they cannot.
    address: Mutex<Option<SocketAddr>>,
    tickets: Mutex<HashMap<String, Ticket>>,
    /// Blobs whose downloads are in progress.
    arriving: Mutex<HashMap<Digest, Weak<dyn Arriving>>>,
    pub(super) pulls: Pulls,
    reads: Semaphore,
    line: Line,
}

/// Permits reading one image.
struct Ticket {
    content: BTreeSet<Digest>,
    until: Instant,
}

impl Sharing {
    /// `rate` is the limit in bytes a second.
    pub fn new(rate: Option<u64>) -> Self {
        Self {
            address: Mutex::default(),
            tickets: Mutex::default(),
            arriving: Mutex::default(),
            pulls: Pulls::default(),
            reads: Semaphore::new(READS),
            line: Line { rate, free_at: Mutex::new(Instant::now()) },
        }
    }

    /// Accepts `ticket` for reading this image.
    pub fn admit(&self, ticket: &str, manifest: &[u8], index: Option<Digest>) -> Result<(), ImageError> {
        let Document::Manifest(parsed) = Document::parse(manifest)? else {
            return Err(ImageError::Malformed("an index stands in place of a manifest".into()));
        };
        let documents = [Some(Digest::of(manifest)), Some(parsed.config.digest), index];
        let layers = parsed.layers.iter().map(|layer| layer.digest);
        let content = documents.into_iter().flatten().chain(layers).collect();
        let mut tickets = self.tickets.lock();
        let now = Instant::now();
        tickets.retain(|_, ticket| ticket.until > now);
        tickets.insert(ticket.to_owned(), Ticket { content, until: now + VALID });
        Ok(())
    }

    fn check(&self, ticket: &str, digest: &Digest) -> Result<(), ImageError> {
        let tickets = self.tickets.lock();
        let is_valid = tickets.get(ticket).is_some_and(|t| t.until > Instant::now() && t.content.contains(digest));
        is_valid.ok_or_else(|| ImageError::AccessDenied(format!("no ticket for {digest}")))
    }

    /// Shows a download to other nodes while it runs.
    pub fn show(&self, digest: Digest, blob: &Arc<impl Arriving + 'static>) {
        let blob: Arc<dyn Arriving> = blob.clone();
        let mut arriving = self.arriving.lock();
        arriving.retain(|_, blob| blob.strong_count() > 0);
        arriving.insert(digest, Arc::downgrade(&blob));
    }

    /// Lets other nodes know of a pull, until the returned value is dropped.
    pub fn begin_pull(&self, reference: &Reference) -> Arc<Pull> {
        self.pulls.begin(reference)
    }

    fn arriving(&self, digest: &Digest) -> Option<Arc<dyn Arriving>> {
        self.arriving.lock().get(digest)?.upgrade()
    }

    /// Waits until `bytes` may be sent.
    pub async fn wait_for_line(&self, bytes: u64) {
        self.line.wait(bytes).await;
    }
}

impl Images {
    /// Sets where other nodes reach this node's images; `None` while they cannot.
    pub fn set_shared_at(&self, address: Option<SocketAddr>) {
        *self.0.sharing.address.lock() = address;
    }

    pub fn shared_at(&self) -> Option<SocketAddr> {
        *self.0.sharing.address.lock()
    }

    /// The parts of a blob that this node has, for a node with a ticket.
    ///
    /// # Errors
    /// [`ImageError::AccessDenied`].
    pub fn shared_parts(&self, ticket: &str, digest: &Digest) -> Result<PartSet, ImageError> {
        self.0.sharing.check(ticket, digest)?;
        if let Some(size) = self.0.content.size(digest) {
            return Ok(PartSet::all(parts::count(size)));
        }
        Ok(self.0.sharing.arriving(digest).map(|blob| blob.parts()).unwrap_or_default())
    }

    /// Reads a part of a blob, for a node with a ticket.
    ///
    /// # Errors
    /// [`ImageError::AccessDenied`]; [`ImageError::NotFound`] if the part is not here.
    pub async fn shared_part(&self, ticket: &str, digest: Digest, part: usize) -> Result<Vec<u8>, ImageError> {
        let sharing = &self.0.sharing;
        sharing.check(ticket, &digest)?;
        let _slot = sharing.reads.acquire().await.expect("the semaphore is never closed");
        let inner = self.0.clone();
        let arriving = sharing.arriving(&digest);
        let lease = self.0.pins.lease();
        lease.hold(digest);
        let bytes = blocking(move || {
            // Held while it is read.
            let _lease = lease;
            match (inner.content.size(&digest), arriving) {
                (Some(size), _) => {
                    read_part(&inner.content.open_blob(&digest)?, &inner.content.path(&digest), size, part)
                }
                (None, Some(blob)) => blob.read(part),
                (None, None) => Err(ImageError::NotFound(digest.to_string())),
            }
        })
        .await?;
        sharing.wait_for_line(bytes.len() as u64).await;
        Ok(bytes)
    }
}

/// Spreads what is sent over time.
struct Line {
    /// In bytes a second; `None` for no limit.
    rate: Option<u64>,
    /// When everything is sent that was permitted so far.
    free_at: Mutex<Instant>,
}

impl Line {
    async fn wait(&self, bytes: u64) {
        let Some(rate) = self.rate else { return };
        let micros = u128::from(bytes) * 1_000_000 / u128::from(rate.max(1));
        let takes = Duration::from_micros(u64::try_from(micros).unwrap_or(u64::MAX));
        let until = {
            let mut free_at = self.free_at.lock();
            *free_at = (*free_at).max(Instant::now()) + takes;
            *free_at
        };
        tokio::time::sleep_until(until).await;
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test(start_paused = true)]
    async fn all_that_is_sent_shares_one_limit() {
        let start = Instant::now();
        let sharing = Sharing::new(Some(1000));
        tokio::join!(sharing.wait_for_line(2000), sharing.wait_for_line(500));
        assert_eq!(start.elapsed().as_millis(), 2500);
        // Time in which nothing was sent is not made up for.
        tokio::time::sleep(Duration::from_secs(60)).await;
        let start = Instant::now();
        sharing.wait_for_line(1000).await;
        assert_eq!(start.elapsed().as_millis(), 1000);
        Sharing::new(None).wait_for_line(u64::MAX).await;
        assert_eq!(start.elapsed().as_millis(), 1000);
    }
}
