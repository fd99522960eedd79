//! HTTP/1.1 over a stream that is already connected.

use std::error::Error;

use hyper::body::{Body, Incoming};
use hyper::client::conn::http1;
use hyper::{Request, Response};
use hyper_util::rt::TokioIo;
use tokio::io::{AsyncRead, AsyncWrite};

/// Sends the only request of a connection. The connection ends with the response's body, or is handed over by
/// [`hyper::upgrade::on`].
///
/// # Errors
/// When the connection breaks before the response's head, or the peer does not speak HTTP.
pub async fn send<S, B>(stream: S, request: Request<B>) -> hyper::Result<Response<Incoming>>
where
    S: AsyncRead + AsyncWrite + Unpin + Send + 'static,
    B: Body<Data: Send, Error: Into<Box<dyn Error + Send + Sync>>> + Send + 'static,
{
    let (mut sender, connection) = http1::handshake(TokioIo::new(stream)).await?;
    // Its errors reach the caller through the response or its body.
    crate::task::spawn(connection.with_upgrades());
    sender.send_request(request).await
}
