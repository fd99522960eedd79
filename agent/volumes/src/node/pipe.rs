//! A gRPC call with streams in both directions, as the blocking byte stream that `skep_mirror` works on.

use std::io;

use bytes::Bytes;
use futures_util::StreamExt;
use futures_util::stream::BoxStream;
use tokio::runtime::Handle;
use tokio::sync::mpsc;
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
}

fn wait<T>(runtime: &Handle, cancel: &CancellationToken, future: impl Future<Output = T>) -> io::Result<T> {
    runtime.block_on(cancel.run_until_cancelled(future)).ok_or_else(|| io::Error::other("the transfer has ended"))
}

impl<M> io::Read for Pipe<M> {
    fn read(&mut self, buffer: &mut [u8]) -> io::Result<usize> {
        while self.unread.is_empty() {
            match wait(&self.runtime, &self.cancel, self.incoming.next())? {
                Some(Ok(data)) => self.unread = data,
                Some(Err(status)) => return Err(io::Error::other(self.status.insert(status).message().to_owned())),
                None => return Ok(0),
            }
        }
        let data = self.unread.split_to(buffer.len().min(self.unread.len()));
        buffer[..data.len()].copy_from_slice(&data);
        Ok(data.len())
    }
}

impl<M> io::Write for Pipe<M> {
    fn write(&mut self, data: &[u8]) -> io::Result<usize> {
        let data = &data[..data.len().min(MESSAGE)];
        if self.wait(self.outgoing.send((self.wrap)(Bytes::copy_from_slice(data))))?.is_ok() {
            return Ok(data.len());
        }
        // The other side may have said why.
        io::Read::read(self, &mut [0])?;
        Err(io::ErrorKind::BrokenPipe.into())
    }

    fn flush(&mut self) -> io::Result<()> {
        Ok(())
    }
}
