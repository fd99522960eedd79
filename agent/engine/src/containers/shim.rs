//! Client of a shim's socket.

use std::fs::File;
use std::io;
use std::os::fd::AsRawFd;
use std::path::Path;
use std::time::Duration;

use bytes::{Buf, BytesMut};
use prost::Message;
use skep_io::task::boxed;
use skep_shim::protocol::{Answer, MAX_FRAME, Op, Reply, Request, SOCKET, UNSUPPORTED, put_frame};
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::UnixStream;
use tokio::net::unix::{OwnedReadHalf, OwnedWriteHalf};

/// How long a shim may take to answer a request about its freezer, on an overloaded node.
pub const ANSWER_TIMEOUT: Duration = Duration::from_secs(10);

#[derive(Debug, thiserror::Error)]
pub enum ShimError {
    /// There is no shim, or it exited.
    #[error("the container's shim does not answer")]
    Disconnected(#[source] io::Error),
    /// The shim refused the request; the text is an OCI runtime's message.
    #[error("{0}")]
    Refused(String),
    /// The answer does not belong to the request.
    #[error("the container's shim gave an unexpected answer")]
    Unexpected,
}

impl ShimError {
    /// Whether the shim is of a release that does not know the request.
    pub fn is_unsupported(&self) -> bool {
        matches!(self, Self::Refused(text) if text == UNSUPPORTED)
    }
}

impl From<io::Error> for ShimError {
    fn from(e: io::Error) -> Self {
        Self::Disconnected(e)
    }
}

pub struct Connection {
    pub reader: Reader,
    pub writer: Writer,
}

pub struct Reader {
    half: OwnedReadHalf,
    buffer: BytesMut,
}

pub struct Writer {
    half: OwnedWriteHalf,
}

impl Connection {
    /// Connects to the shim with the run directory `run`. A socket address is limited to 108 bytes, so the path goes
    /// through a descriptor.
    #[boxed]
    pub async fn open(run: &Path) -> Result<Self, ShimError> {
        let dir = File::open(run)?;
        let stream = UnixStream::connect(format!("/proc/self/fd/{}/{SOCKET}", dir.as_raw_fd())).await?;
        let (read, write) = stream.into_split();
        Ok(Self { reader: Reader { half: read, buffer: BytesMut::new() }, writer: Writer { half: write } })
    }

    /// Sends a request and waits for the answer.
    #[boxed]
    pub async fn ask(&mut self, op: Op) -> Result<Answer, ShimError> {
        self.writer.send(op).await?;
        match self.reader.next().await? {
            Some(Answer::Refused(refused)) => Err(ShimError::Refused(refused.text)),
            Some(answer) => Ok(answer),
            None => Err(ShimError::Disconnected(io::ErrorKind::UnexpectedEof.into())),
        }
    }
}

impl Writer {
    pub async fn send(&mut self, op: Op) -> io::Result<()> {
        let mut frame = Vec::new();
        put_frame(&mut frame, &Request::new(op));
        self.half.write_all(&frame).await
    }
}

impl Reader {
    /// The next answer; `None` at the end of the connection.
    ///
    /// # Cancel safety
    /// Safe: bytes already read are kept for the next call.
    pub async fn next(&mut self) -> Result<Option<Answer>, ShimError> {
        loop {
            if let Some(head) = self.buffer.first_chunk::<4>() {
                let len = u32::from_be_bytes(*head) as usize;
                if len > MAX_FRAME {
                    return Err(ShimError::Unexpected);
                }
                if self.buffer.len() >= 4 + len {
                    self.buffer.advance(4);
                    let frame = self.buffer.split_to(len);
                    let reply = Reply::decode(frame.freeze()).map_err(|_| ShimError::Unexpected)?;
                    return reply.answer.map(Some).ok_or(ShimError::Unexpected);
                }
                // Room for the next frame too, so that bulk output takes one read for each.
                if self.buffer.capacity() < 4 + len {
                    self.buffer.reserve(2 * (4 + len));
                }
            }
            if self.half.read_buf(&mut self.buffer).await? == 0 {
                return Ok(None);
            }
        }
    }
}
