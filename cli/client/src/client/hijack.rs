//! Connections that stop being HTTP: what a process reads and writes (Engine API, "Attach to a container", "Hijacking").

use anyhow::Context;
use bytes::Bytes;
use futures_util::{StreamExt, TryStreamExt};
use http::{Method, StatusCode, header};
use hyper::upgrade::Upgraded;
use hyper_util::rt::TokioIo;
use skep_docker_json::stdcopy::{Framing, MARKED};
use tokio::io::AsyncWrite;
use tokio_util::io::ReaderStream;

use super::output::{Pieces, decode};
use super::{Client, whole};

/// A connection to the process behind it.
pub struct Hijacked {
    pub connection: TokioIo<Upgraded>,
    is_marked: bool,
}

impl Hijacked {
    /// The output and the input of a process. `tty`: Docker sends its output without frames.
    pub fn split(self, tty: bool) -> (Pieces, impl AsyncWrite + Unpin) {
        let (reader, writer) = tokio::io::split(self.connection);
        let framing = if self.is_marked { Framing::Marked } else { Framing::of_terminal(tty) };
        // The errors of other streams say so themselves.
        let explain = move |error: anyhow::Error| {
            if framing == Framing::Marked { error.context("the output is incomplete") } else { error }
        };
        (decode(ReaderStream::with_capacity(reader, 64 << 10), framing).map_err(explain).boxed(), writer)
    }
}

impl Client {
    /// Sends a POST request, and returns the connection for raw input and output.
    ///
    /// # Errors
    /// The daemon's message when it refuses.
    pub async fn hijack(&self, path: &str, body: impl Into<Bytes>) -> anyhow::Result<Hijacked> {
        let headers = [(header::CONNECTION.as_str(), "Upgrade"), (header::UPGRADE.as_str(), "tcp"), (MARKED, "1")];
        let response = self.open(Method::POST, path, &headers, whole(body)).await?;
        anyhow::ensure!(
            response.status() == StatusCode::SWITCHING_PROTOCOLS,
            "the daemon answered {} instead of upgrading the connection",
            response.status()
        );
        let is_marked = response.headers().contains_key(MARKED);
        let upgraded = hyper::upgrade::on(response).await.context("the daemon closed the connection")?;
        Ok(Hijacked { connection: TokioIo::new(upgraded), is_marked })
    }
}
