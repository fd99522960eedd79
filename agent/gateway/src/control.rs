//! The process's end of the control socket.

use std::io;
use std::os::fd::{AsFd, OwnedFd};
use std::sync::Arc;
use std::time::Duration;

use futures_util::{SinkExt, StreamExt};
use skep_io::fds;
use skep_proto::model::gateway::{GatewayReport, GatewayRequest};
use skep_proto::model::traffic::INTERVAL;
use skep_wire::convert::{WireForm, decode, encode};
use tokio::io::Interest;
use tokio::net::{UnixListener, UnixStream};
use tokio::time::{Instant, sleep, sleep_until};
use tokio_util::codec::{Framed, LengthDelimitedCodec};

use crate::table::builder::Builder;
use crate::{Gateway, connection};

/// How long a retiring process waits for its last connection.
const RETIREMENT: Duration = Duration::from_secs(3600);
/// Between two urgent reports.
const PAUSE: Duration = Duration::from_millis(10);

pub type Link = Framed<UnixStream, LengthDelimitedCodec>;

struct Control {
    gateway: Arc<Gateway>,
    builder: Builder,
    /// For HTTP and HTTPS; none after it has begun to retire.
    listeners: Vec<OwnedFd>,
    is_listening: bool,
    reported_at: Instant,
}

/// Serves one daemon after the other, until one stops the gateway or it has retired.
///
/// # Errors
/// When the control socket fails.
pub async fn serve(socket: UnixListener) -> io::Result<()> {
    let gateway = Arc::new(Gateway::default());
    let builder = Builder::new(Arc::clone(&gateway.urgent));
    let mut control = Control {
        gateway: Arc::clone(&gateway),
        builder,
        listeners: Vec::new(),
        is_listening: false,
        reported_at: Instant::now(),
    };
    let retired = async {
        gateway.retiring.cancelled().await;
        _ = tokio::time::timeout(RETIREMENT, gateway.open.wait()).await;
    };
    let served = async {
        loop {
            match control.follow(socket.accept().await?.0).await {
                Ok(true) => return Ok(()),
                // The daemon has ended before it has sent the first table. The next one starts another process.
                _ if !control.is_listening => return Ok(()),
                Ok(false) => {}
                Err(error) => tracing::warn!(%error, "the connection to the daemon has failed"),
            }
        }
    };
    tokio::select! {
        () = retired => Ok(()),
        result = served => result,
    }
}

/// A connection after its first message, with the other side's number and listeners.
pub struct Greeting {
    pub link: Link,
    pub number: u32,
    pub listeners: Vec<OwnedFd>,
}

/// Exchanges the first message, with the listeners.
pub async fn greet(stream: UnixStream, number: u32, listeners: &[OwnedFd]) -> io::Result<Greeting> {
    let own: Vec<_> = listeners.iter().map(AsFd::as_fd).collect();
    stream.async_io(Interest::WRITABLE, || fds::send(&stream, &number.to_be_bytes(), &own)).await?;
    let mut bytes = [0; 4];
    let (length, received) = stream.async_io(Interest::READABLE, || fds::receive(&stream, &mut bytes)).await?;
    if length != bytes.len() {
        return Err(io::ErrorKind::UnexpectedEof.into());
    }
    let link = LengthDelimitedCodec::builder().max_frame_length(GatewayRequest::MAX_BYTES).new_framed(stream);
    Ok(Greeting { link, number: u32::from_be_bytes(bytes), listeners: received })
}

impl Control {
    /// Returns whether the process is to stop.
    async fn follow(&mut self, stream: UnixStream) -> io::Result<bool> {
        let Greeting { mut link, listeners: offered, .. } = greet(stream, std::process::id(), &self.listeners).await?;
        if !self.is_listening {
            self.listeners = offered;
        }
        let mut last = GatewayReport::default();
        loop {
            let mut sequence = last.sequence;
            tokio::select! {
                frame = link.next() => {
                    let Some(frame) = frame else { return Ok(false) };
                    let request: GatewayRequest = decode(&frame?).map_err(io::Error::other)?;
                    if request.stop {
                        return Ok(true);
                    }
                    sequence = request.sequence;
                    self.apply(request)?;
                }
                () = self.gateway.urgent.notified() => sleep_until(self.reported_at + PAUSE).await,
                () = sleep(INTERVAL.saturating_sub(self.reported_at.elapsed())) => self.builder.close_idle(),
            }
            // Counts wait for their time, so that a rollout does not multiply the reports.
            let is_due = sequence == last.sequence || self.reported_at.elapsed() >= INTERVAL;
            let span = is_due.then(|| std::mem::replace(&mut self.reported_at, Instant::now()).elapsed());
            let routes = span.map(|span| self.builder.take_usage(span)).unwrap_or_default();
            let report = GatewayReport { sequence, busy: self.builder.busy(), routes };
            if !report.routes.is_empty() || (sequence, &report.busy) != (last.sequence, &last.busy) {
                link.send(encode(&report)).await?;
            }
            last = report;
        }
    }

    fn apply(&mut self, request: GatewayRequest) -> io::Result<()> {
        let retires = request.retire;
        self.builder.apply(request, &self.gateway.table);
        if !std::mem::replace(&mut self.is_listening, true) {
            for (socket, is_tls) in self.listeners.iter().zip([false, true]) {
                connection::listen(&self.gateway, socket.try_clone()?.into(), is_tls)?;
            }
        }
        if retires {
            self.listeners.clear();
            self.gateway.retiring.cancel();
            self.gateway.open.close();
        }
        Ok(())
    }
}
