//! A gRPC call with streams in both directions, as the blocking byte stream that `skep_mirror` works on.

use std::io;

use bytes::Bytes;
use futures_util::StreamExt;
use futures_util::stream::BoxStream;
use tokio::runtime::Handle;
use tokio::sync::mpsc;
use tokio::time::{Instant, timeout_at};
use tokio_util::sync::CancellationToken;
use tonic::Status;

/// Bytes in a message. gRPC's limit is 4 MiB.
const MESSAGE: usize = 256 << 10;
/// Messages that wait for the connection.
pub const QUEUE: usize = 8;

/// Only for threads that may block.
pub struct Pipe<M> {
    runtime: Handle,
    incoming: BoxStream<'static, Result<Bytes, Status>>,
    unread: Bytes,
    outgoing: mpsc::Sender<M>,
    wrap: fn(Bytes) -> M,
    cancel: CancellationToken,
    /// With which the other side has ended the call.
    pub status: Option<Status>,
}

impl<M> Pipe<M> {
    pub fn new(
        incoming: BoxStream<'static, Result<Bytes, Status>>,
        outgoing: mpsc::Sender<M>,
        wrap: fn(Bytes) -> M,
        cancel: CancellationToken,
    ) -> Self {
        Self { runtime: Handle::current(), incoming, unread: Bytes::new(), outgoing, wrap, cancel, status: None }
    }

    /// Blocks on a future, unless the call is cancelled first.
    pub fn wait<T>(&self, future: impl Future<Output = T>) -> io::Result<T> {
        wait(&self.runtime, &self.cancel, future)
    }

    /// Blocks until a read would not.
    pub fn await_input(&mut self) -> io::Result<()> {
        while self.unread.is_empty() {
            let next = wait(&self.runtime, &self.cancel, self.incoming.next())?;
            if !self.accept(next)? {
                break;
            }
        }
        Ok(())
    }

    /// Whether the other side sends something, or ends the call, before the deadline.
    pub fn has_input_before(&mut self, deadline: Instant) -> io::Result<bool> {
        if self.unread.is_empty() {
            let next = async { timeout_at(deadline, self.incoming.next()).await };
            let Ok(next) = wait(&self.runtime, &self.cancel, next)? else { return Ok(false) };
            self.accept(next)?;
        }
        Ok(true)
    }

    /// Sends a message beside the stream of bytes.
    pub fn send(&mut self, message: M) -> io::Result<()> {
        if self.wait(self.outgoing.send(message))?.is_ok() {
            return Ok(());
        }
        // The other side may have said why.
        self.await_input()?;
        Err(io::ErrorKind::BrokenPipe.into())
    }

    /// Returns `false` at the end of the call.
    fn accept(&mut self, next: Option<Result<Bytes, Status>>) -> io::Result<bool> {
        match next {
            Some(Ok(data)) => self.unread = data,
            Some(Err(status)) => return Err(io::Error::other(self.status.insert(status).message().to_owned())),
            None => return Ok(false),
        }
        Ok(true)
    }
}

fn wait<T>(runtime: &Handle, cancel: &CancellationToken, future: impl Future<Output = T>) -> io::Result<T> {
    runtime.block_on(cancel.run_until_cancelled(future)).ok_or_else(|| io::Error::other("the transfer has ended"))
}

impl<M> io::Read for Pipe<M> {
    fn read(&mut self, buffer: &mut [u8]) -> io::Result<usize> {
        self.await_input()?;
        let data = self.unread.split_to(buffer.len().min(self.unread.len()));
        buffer[..data.len()].copy_from_slice(&data);
        Ok(data.len())
    }
}

impl<M> io::Write for Pipe<M> {
    fn write(&mut self, data: &[u8]) -> io::Result<usize> {
        let data = &data[..data.len().min(MESSAGE)];
        self.send((self.wrap)(Bytes::copy_from_slice(data)))?;
        Ok(data.len())
    }

    fn flush(&mut self) -> io::Result<()> {
        Ok(())
    }
}
