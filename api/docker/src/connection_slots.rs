//! The limit on the connections of a listener.
//!
//! A connection has its slot until it is closed, also after an upgrade. When no slot is free, the oldest connection
//! that has not got an answer yet is closed; without one, the new client waits.

use std::collections::BTreeMap;
use std::io::{self, IoSlice};
use std::pin::Pin;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::task::{Context, Poll};

use parking_lot::{Mutex, MutexGuard};
use tokio::io::{AsyncRead, AsyncWrite, ReadBuf};
use tokio::sync::{OwnedSemaphorePermit, Semaphore};
use tokio_util::sync::CancellationToken;

/// The connections without an answer, by the order of their arrival.
#[derive(Clone, Default)]
struct Unanswered(Arc<Mutex<BTreeMap<u64, CancellationToken>>>);

pub(super) struct ConnectionSlots {
    free: Arc<Semaphore>,
    arrivals: AtomicU64,
    unanswered: Unanswered,
}

pub(super) struct ConnectionSlot {
    _permit: OwnedSemaphorePermit,
    evicted: CancellationToken,
    /// Its entry among the unanswered connections, while it has one.
    waiting: Option<(Unanswered, u64)>,
}

/// A connection with its slot.
pub(super) struct Counted<S> {
    stream: S,
    slot: ConnectionSlot,
}

impl Unanswered {
    fn lock(&self) -> MutexGuard<'_, BTreeMap<u64, CancellationToken>> {
        // Changed by single inserts and removals.
        self.0.lock()
    }
}

impl ConnectionSlots {
    pub(super) fn new(limit: usize) -> Self {
        Self { free: Arc::new(Semaphore::new(limit)), arrivals: AtomicU64::new(0), unanswered: Unanswered::default() }
    }

    pub(super) async fn take(&self) -> ConnectionSlot {
        if self.free.available_permits() == 0 {
            match self.unanswered.lock().pop_first() {
                Some((_, oldest)) => oldest.cancel(),
                None => tracing::warn!("a listener has its limit of connections: further clients wait"),
            }
        }
        let permit = self.free.clone().acquire_owned().await.expect("the semaphore is never closed");
        let number = self.arrivals.fetch_add(1, Ordering::Relaxed);
        let evicted = CancellationToken::new();
        self.unanswered.lock().insert(number, evicted.clone());
        ConnectionSlot { _permit: permit, evicted, waiting: Some((self.unanswered.clone(), number)) }
    }
}

impl ConnectionSlot {
    /// Cancelled when the connection is to be closed for another one.
    pub(super) fn evicted(&self) -> CancellationToken {
        self.evicted.clone()
    }

    fn stop_waiting(&mut self) {
        if let Some((unanswered, number)) = self.waiting.take() {
            unanswered.lock().remove(&number);
        }
    }
}

impl Drop for ConnectionSlot {
    fn drop(&mut self) {
        self.stop_waiting();
    }
}

impl<S> Counted<S> {
    pub(super) fn new(stream: S, slot: ConnectionSlot) -> Self {
        Self { stream, slot }
    }
}

impl<S: AsyncRead + Unpin> AsyncRead for Counted<S> {
    fn poll_read(mut self: Pin<&mut Self>, cx: &mut Context<'_>, buffer: &mut ReadBuf<'_>) -> Poll<io::Result<()>> {
        Pin::new(&mut self.stream).poll_read(cx, buffer)
    }
}

impl<S: AsyncWrite + Unpin> AsyncWrite for Counted<S> {
    fn poll_write(mut self: Pin<&mut Self>, cx: &mut Context<'_>, bytes: &[u8]) -> Poll<io::Result<usize>> {
        self.slot.stop_waiting();
        Pin::new(&mut self.stream).poll_write(cx, bytes)
    }

    fn poll_write_vectored(
        mut self: Pin<&mut Self>,
        cx: &mut Context<'_>,
        parts: &[IoSlice<'_>],
    ) -> Poll<io::Result<usize>> {
        self.slot.stop_waiting();
        Pin::new(&mut self.stream).poll_write_vectored(cx, parts)
    }

    fn is_write_vectored(&self) -> bool {
        self.stream.is_write_vectored()
    }

    fn poll_flush(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        Pin::new(&mut self.stream).poll_flush(cx)
    }

    fn poll_shutdown(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        Pin::new(&mut self.stream).poll_shutdown(cx)
    }
}
