//! Bodies in both directions. They are passed on as they come, and record who is being waited for.

use std::error::Error;
use std::pin::Pin;
use std::sync::Arc;
use std::sync::atomic::Ordering::Relaxed;
use std::task::{Context, Poll, ready};

use bytes::Bytes;
use hyper::body::{Body, Frame, Incoming, SizeHint};
use skep_proto::model::route::{Route, TaskProtocol};

use super::exchange::Exchange;
use super::filters::compress::Compressor;
use super::local_response::LocalResponse;
use crate::connection::Client;
use crate::table::task::Lease;

/// A request's body; the default is none.
#[derive(Default)]
pub struct Upload(Option<Box<Uploading>>);

struct Uploading {
    body: Incoming,
    client: Arc<Client>,
    /// Bytes that may still come.
    left: u64,
    /// A gRPC stream may be silent for any time.
    may_pause: bool,
    is_stalled: bool,
}

/// The client is at fault, not the task.
#[derive(Debug)]
pub enum UploadError {
    TooLarge,
    Broken,
}

pub type AnswerError = Box<dyn Error + Send + Sync>;

/// A response's body. Its request is in flight until it is dropped.
pub struct Answer {
    content: Content,
    exchange: Option<Exchange>,
    _lease: Option<Lease>,
    is_stalled: bool,
}

enum Content {
    LocalResponse(Bytes),
    Relayed(Incoming),
    Compressed(Incoming, Box<Compressor>),
}

impl Upload {
    pub fn new(body: Incoming, client: &Arc<Client>, route: &Route, limit: Option<u64>) -> Self {
        let left = limit.unwrap_or(u64::MAX);
        let may_pause = route.protocol == TaskProtocol::H2c;
        Self(
            (!body.is_end_stream())
                .then(|| Box::new(Uploading { body, client: Arc::clone(client), left, may_pause, is_stalled: false })),
        )
    }
}

/// The response to a request whose own body has failed.
pub fn cause(error: &hyper::Error) -> Option<LocalResponse> {
    let found = std::iter::successors(error.source(), |error| (*error).source()).find_map(|error| error.downcast_ref());
    found.map(|error| match error {
        UploadError::TooLarge => LocalResponse::TooLarge,
        UploadError::Broken => LocalResponse::Invalid,
    })
}

impl Body for Upload {
    type Data = Bytes;
    type Error = UploadError;

    fn poll_frame(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<Option<Result<Frame<Bytes>, UploadError>>> {
        let Some(Uploading { body, client, left, may_pause, is_stalled }) = self.0.as_deref_mut() else {
            return Poll::Ready(None);
        };
        let polled = Pin::new(body).poll_frame(cx);
        client.activity.set_stalled(is_stalled, polled.is_pending() && !*may_pause);
        Poll::Ready(ready!(polled).map(|frame| {
            let frame = frame.map_err(|_| UploadError::Broken)?;
            client.activity.progress.fetch_add(1, Relaxed);
            *left =
                left.checked_sub(frame.data_ref().map_or(0, |data| data.len() as u64)).ok_or(UploadError::TooLarge)?;
            Ok(frame)
        }))
    }

    fn is_end_stream(&self) -> bool {
        self.0.as_ref().is_none_or(|upload| upload.body.is_end_stream())
    }

    fn size_hint(&self) -> SizeHint {
        self.0.as_ref().map_or(SizeHint::with_exact(0), |upload| upload.body.size_hint())
    }
}

impl Drop for Uploading {
    fn drop(&mut self) {
        self.client.activity.set_stalled(&mut self.is_stalled, false);
    }
}

impl std::fmt::Display for UploadError {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.write_str(if matches!(self, Self::TooLarge) { "the body is too large" } else { "the body is incomplete" })
    }
}

impl Error for UploadError {}

impl Answer {
    pub fn empty() -> Self {
        Self { content: Content::LocalResponse(Bytes::new()), exchange: None, _lease: None, is_stalled: false }
    }

    pub fn own(text: Bytes, exchange: Exchange) -> Self {
        Self::new(Content::LocalResponse(text), None, exchange)
    }

    pub fn relayed(body: Incoming, lease: Lease, exchange: Exchange) -> Self {
        Self::new(Content::Relayed(body), Some(lease), exchange)
    }

    pub fn is_relayed(&self) -> bool {
        matches!(self.content, Content::Relayed(_))
    }

    /// For one that [`Self::is_relayed`].
    pub fn compress(&mut self, compressor: Compressor) {
        self.content = match std::mem::replace(&mut self.content, Content::LocalResponse(Bytes::new())) {
            Content::Relayed(body) => Content::Compressed(body, Box::new(compressor)),
            other @ (Content::LocalResponse(_) | Content::Compressed(..)) => other,
        };
    }

    /// hyper asks for the next part when the client has room for it, so until then the client is waited for.
    fn new(content: Content, lease: Option<Lease>, exchange: Exchange) -> Self {
        let mut is_stalled = false;
        exchange.client.activity.set_stalled(&mut is_stalled, true);
        Self { content, exchange: Some(exchange), _lease: lease, is_stalled }
    }
}

impl Body for Answer {
    type Data = Bytes;
    type Error = AnswerError;

    fn poll_frame(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<Option<Result<Frame<Bytes>, AnswerError>>> {
        let Self { content, exchange, is_stalled, .. } = &mut *self;
        let polled = match content {
            Content::LocalResponse(text) => {
                Poll::Ready((!text.is_empty()).then(|| Ok(Frame::data(std::mem::take(text)))))
            }
            Content::Relayed(body) => Pin::new(body).poll_frame(cx).map_err(AnswerError::from),
            Content::Compressed(body, compressor) => compressor.poll(body, cx),
        };
        if let Some(exchange) = exchange {
            exchange.client.activity.set_stalled(is_stalled, polled.is_ready());
            match &polled {
                Poll::Ready(Some(Ok(frame))) => {
                    exchange.client.activity.progress.fetch_add(1, Relaxed);
                    if let Some(trailers) = frame.trailers_ref() {
                        exchange.read_grpc_status(trailers);
                    }
                    exchange.bytes += frame.data_ref().map_or(0, |data| data.len() as u64);
                }
                Poll::Ready(Some(Err(_))) => exchange.has_failed = true,
                Poll::Ready(None) | Poll::Pending => {}
            }
        }
        polled
    }

    fn is_end_stream(&self) -> bool {
        match &self.content {
            Content::LocalResponse(text) => text.is_empty(),
            Content::Relayed(body) => body.is_end_stream(),
            Content::Compressed(_, compressor) => compressor.has_ended(),
        }
    }

    fn size_hint(&self) -> SizeHint {
        match &self.content {
            Content::LocalResponse(text) => SizeHint::with_exact(text.len() as u64),
            Content::Relayed(body) => body.size_hint(),
            Content::Compressed(..) => SizeHint::default(),
        }
    }
}

impl Drop for Answer {
    fn drop(&mut self) {
        if let Some(exchange) = &mut self.exchange {
            // The client has left while the task was waited for.
            exchange.has_failed |= !self.is_stalled;
            exchange.client.activity.set_stalled(&mut self.is_stalled, false);
        }
    }
}
