//! A client of the Engine API. It is faster than the docker CLI, and tells whether a failed request may have been
//! applied.

use std::io::{BufRead, BufReader, Write};
use std::os::unix::net::UnixStream;
use std::path::{Path, PathBuf};
use std::time::Duration;

use anyhow::{Context, bail, ensure};
use serde_json::Value;

const VERSION: &str = "v1.41";
/// Limit for one response, in bytes.
const MAX_BYTES: usize = 256 << 20;

#[derive(Debug, Clone)]
pub struct Answer {
    pub status: u16,
    pub body: Vec<u8>,
}

impl Answer {
    /// # Errors
    /// When the body is not JSON.
    pub fn json(&self) -> anyhow::Result<Value> {
        serde_json::from_slice(&self.body).context("the answer is not JSON")
    }

    /// The daemon's error message.
    pub fn message(&self) -> String {
        let message = self.json().ok().and_then(|body| body["message"].as_str().map(str::to_owned));
        message.unwrap_or_else(|| String::from_utf8_lossy(&self.body).trim().to_owned())
    }
}

/// Why a request has no answer.
#[derive(Debug)]
pub enum NoAnswer {
    /// The connection was refused: the daemon has not seen the request.
    NotSent(std::io::Error),
    /// The daemon may have seen the request.
    Unknown(anyhow::Error),
}

/// A client of one socket, with a connection that is reused.
#[derive(Debug)]
pub struct Api {
    socket: PathBuf,
    timeout: Duration,
    open: Option<BufReader<UnixStream>>,
}

impl Api {
    /// `timeout` limits each request. Connects at the first one.
    pub fn new(socket: impl AsRef<Path>, timeout: Duration) -> Self {
        Self { socket: socket.as_ref().to_owned(), timeout, open: None }
    }

    /// Sends a request, at most once.
    ///
    /// # Errors
    /// Tells whether the daemon may have seen the request.
    pub fn ask(&mut self, method: &str, path: &str, body: Option<&Value>) -> Result<Answer, NoAnswer> {
        let mut stream = match self.open.take() {
            Some(stream) => stream,
            None => BufReader::new(UnixStream::connect(&self.socket).map_err(NoAnswer::NotSent)?),
        };
        let answer = exchange(&mut stream, self.timeout, method, path, body).map_err(NoAnswer::Unknown)?;
        if answer.1 {
            self.open = Some(stream);
        }
        Ok(answer.0)
    }

    /// Like [`Self::ask`], but an error status is an error, too.
    ///
    /// # Errors
    /// The daemon's error message, or the reason for a missing answer.
    pub fn call(&mut self, method: &str, path: &str, body: Option<&Value>) -> anyhow::Result<Value> {
        let answer = match self.ask(method, path, body) {
            Ok(answer) => answer,
            Err(NoAnswer::NotSent(error)) => return Err(error).context("connecting"),
            Err(NoAnswer::Unknown(error)) => return Err(error.context(format!("{method} {path}"))),
        };
        ensure!(answer.status < 400, "{method} {path}: {} {}", answer.status, answer.message());
        if answer.body.is_empty() { Ok(Value::Null) } else { answer.json() }
    }

    /// # Errors
    /// As [`Self::call`].
    pub fn get(&mut self, path: &str) -> anyhow::Result<Value> {
        self.call("GET", path, None)
    }
}

/// Sends a request, and reads the response; true when the connection can be reused.
fn exchange(
    stream: &mut BufReader<UnixStream>,
    timeout: Duration,
    method: &str,
    path: &str,
    body: Option<&Value>,
) -> anyhow::Result<(Answer, bool)> {
    stream.get_ref().set_read_timeout(Some(timeout))?;
    stream.get_ref().set_write_timeout(Some(timeout))?;
    let bytes = body.map(serde_json::to_vec).transpose()?.unwrap_or_default();
    let mut request = format!(
        "{method} /{VERSION}{path} HTTP/1.1\r\nHost: skep\r\nContent-Type: application/json\r\nContent-Length: {}\r\n\r\n",
        bytes.len()
    )
    .into_bytes();
    request.extend_from_slice(&bytes);
    stream.get_mut().write_all(&request)?;
    read_answer(stream)
}

pub(crate) struct Head {
    pub status: u16,
    length: Option<usize>,
    is_chunked: bool,
    is_kept: bool,
}

pub(crate) fn read_head(stream: &mut impl BufRead) -> anyhow::Result<Head> {
    let mut line = String::new();
    ensure!(stream.read_line(&mut line)? > 0, "the connection was closed");
    let status = line.split(' ').nth(1).and_then(|s| s.parse().ok()).context("no HTTP answer")?;
    let mut length = None;
    let mut is_chunked = false;
    let mut is_kept = true;
    loop {
        line.clear();
        ensure!(stream.read_line(&mut line)? > 0, "the connection was closed within the answer's head");
        let Some((name, value)) = line.trim().split_once(':') else { break };
        let value = value.trim();
        match name.to_ascii_lowercase().as_str() {
            "content-length" => length = Some(value.parse::<usize>().context("its length")?),
            "transfer-encoding" => is_chunked = value.eq_ignore_ascii_case("chunked"),
            "connection" => is_kept = !value.eq_ignore_ascii_case("close"),
            _ => {}
        }
    }
    Ok(Head { status, length, is_chunked, is_kept })
}

/// True when the connection can be reused.
pub(crate) fn read_answer(stream: &mut impl BufRead) -> anyhow::Result<(Answer, bool)> {
    let Head { status, length, is_chunked, is_kept } = read_head(stream)?;
    let body = match (is_chunked, length) {
        (true, _) => read_chunks(stream)?,
        (false, Some(length)) => {
            ensure!(length <= MAX_BYTES, "an answer of {length} bytes");
            let mut body = vec![0; length];
            stream.read_exact(&mut body)?;
            body
        }
        (false, None) if status == 204 || status == 304 => Vec::new(),
        (false, None) => bail!("an answer without a length"),
    };
    Ok((Answer { status, body }, is_kept))
}

/// A chunked body (RFC 9112, section 7.1), without trailers.
fn read_chunks(stream: &mut impl BufRead) -> anyhow::Result<Vec<u8>> {
    let mut body = Vec::new();
    while read_chunk(stream, &mut body)? > 0 {}
    Ok(body)
}

/// Appends one chunk, and returns its size.
pub(crate) fn read_chunk(stream: &mut impl BufRead, body: &mut Vec<u8>) -> anyhow::Result<usize> {
    let mut line = String::new();
    ensure!(stream.read_line(&mut line)? > 0, "the connection was closed within the answer");
    let size = line.trim().split(';').next().unwrap_or_default();
    let size = usize::from_str_radix(size, 16).context("the size of a chunk")?;
    ensure!(body.len() + size <= MAX_BYTES, "an answer of more than {MAX_BYTES} bytes");
    let start = body.len();
    body.resize(start + size, 0);
    stream.read_exact(&mut body[start..])?;
    stream.read_line(&mut line)?;
    Ok(size)
}
