//! A connection that can be closed from outside after an upgrade has taken it over.

use std::io;
use std::pin::Pin;
use std::sync::Arc;
use std::task::{Context, Poll};

use parking_lot::Mutex;
use tokio::io::{AsyncRead, AsyncWrite, ReadBuf};
use tokio_util::sync::{CancellationToken, DropGuard, WaitForCancellationFutureOwned};

/// An extension of each request of such a connection.
#[derive(Clone)]
pub(crate) struct Closer {
    token: CancellationToken,
    /// Nothing polls a connection whose client has closed its input while the process is silent.
    drop_stream: Arc<dyn Fn() + Send + Sync>,
}

pub(crate) struct Closable<S> {
    stream: Arc<Mutex<Option<S>>>,
    /// One for each direction, since different tasks may read and write.
    closed: [Pin<Box<WaitForCancellationFutureOwned>>; 2],
    _ended: DropGuard,
}

enum Direction {
    Read,
    Write,
}

impl Closer {
    /// Returns early if the connection ends by itself.
    pub async fn close_after(self, event: impl Future<Output = ()>) {
        self.token.run_until_cancelled(event).await;
        self.token.cancel();
        (self.drop_stream)();
    }
}

impl<S: Unpin> Closable<S> {
    pub fn new(stream: S) -> (Self, Closer)
    where
        S: Send + 'static,
    {
        let token = CancellationToken::new();
        let stream = Arc::new(Mutex::new(Some(stream)));
        let closed = [(); 2].map(|()| Box::pin(token.clone().cancelled_owned()));
        let weak = Arc::downgrade(&stream);
        let drop_stream = Arc::new(move || {
            if let Some(stream) = weak.upgrade() {
                *stream.lock() = None;
            }
        });
        (Self { stream, closed, _ended: token.clone().drop_guard() }, Closer { token, drop_stream })
    }

    fn poll_open<T>(
        &mut self,
        direction: Direction,
        cx: &mut Context<'_>,
        poll: impl FnOnce(Pin<&mut S>, &mut Context<'_>) -> Poll<io::Result<T>>,
    ) -> Poll<io::Result<T>> {
        match &mut *self.stream.lock() {
            Some(stream) if self.closed[direction as usize].as_mut().poll(cx).is_pending() => {
                poll(Pin::new(stream), cx)
            }
            _ => Poll::Ready(Err(io::ErrorKind::ConnectionAborted.into())),
        }
    }
}

impl<S: AsyncRead + Unpin> AsyncRead for Closable<S> {
    fn poll_read(mut self: Pin<&mut Self>, cx: &mut Context<'_>, buffer: &mut ReadBuf<'_>) -> Poll<io::Result<()>> {
        self.poll_open(Direction::Read, cx, |stream, cx| stream.poll_read(cx, buffer))
    }
}

impl<S: AsyncWrite + Unpin> AsyncWrite for Closable<S> {
    fn poll_write(mut self: Pin<&mut Self>, cx: &mut Context<'_>, bytes: &[u8]) -> Poll<io::Result<usize>> {
        self.poll_open(Direction::Write, cx, |stream, cx| stream.poll_write(cx, bytes))
    }

    fn poll_flush(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        self.poll_open(Direction::Write, cx, |stream, cx| stream.poll_flush(cx))
    }

    fn poll_shutdown(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        self.poll_open(Direction::Write, cx, |stream, cx| stream.poll_shutdown(cx))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test]
    async fn a_connection_that_nothing_polls_is_closed() {
        use tokio::io::{AsyncReadExt, AsyncWriteExt};
        let (mut client, server) = tokio::io::duplex(8);
        let (mut server, closer) = Closable::new(server);
        closer.close_after(async {}).await;
        assert_eq!(client.read(&mut [0]).await.unwrap(), 0);
        assert!(server.write(b"late").await.is_err());
    }
}
