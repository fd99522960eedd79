//! The subset of HTTP/1.1 (RFC 9112) that the server needs: requests with or without a body, and persistent
//! connections.

use std::io::{self, Read, Write};
use std::net::TcpStream;

/// Limit on the head of a request in bytes.
const MAX_HEAD: usize = 16 * 1024;

pub struct Request {
    pub method: String,
    /// Path and query.
    pub target: String,
    /// In their original order.
    pub headers: Vec<(String, String)>,
    /// Whether the connection stays open.
    pub keep_alive: bool,
    /// Whether this is a `HEAD` request, whose answer has no body.
    pub head: bool,
}

pub struct Connection {
    stream: TcpStream,
    buffer: Vec<u8>,
}

impl Connection {
    pub fn new(stream: TcpStream) -> Self {
        Self { stream, buffer: Vec::new() }
    }

    /// Reads the next request and discards its body. `None` when the client closed the connection.
    pub fn next(&mut self) -> io::Result<Option<Request>> {
        let end = loop {
            if let Some(at) = self.buffer.windows(4).position(|w| w == b"\r\n\r\n") {
                break at;
            }
            if self.buffer.len() > MAX_HEAD {
                return self.refuse("431 Request Header Fields Too Large");
            }
            if !self.read()? {
                return Ok(None);
            }
        };
        let head = String::from_utf8_lossy(&self.buffer[..end]).into_owned();
        self.buffer.drain(..end + 4);
        let Some((request, body)) = parse(&head) else { return self.refuse("400 Bad Request") };
        self.skip(body)?;
        Ok(Some(request))
    }

    pub fn answer(&mut self, request: &Request, status: &str, kind: &str, body: &str) -> io::Result<()> {
        let connection = if request.keep_alive { "keep-alive" } else { "close" };
        let mut message = format!(
            "HTTP/1.1 {status}\r\nContent-Type: {kind}\r\nContent-Length: {}\r\nConnection: {connection}\r\n\r\n",
            body.len()
        );
        if !request.head {
            message.push_str(body);
        }
        self.stream.write_all(message.as_bytes())
    }

    fn refuse(&mut self, status: &str) -> io::Result<Option<Request>> {
        let message = format!("HTTP/1.1 {status}\r\nContent-Length: 0\r\nConnection: close\r\n\r\n");
        self.stream.write_all(message.as_bytes())?;
        Ok(None)
    }

    fn read(&mut self) -> io::Result<bool> {
        let mut chunk = [0; 4096];
        let len = self.stream.read(&mut chunk)?;
        self.buffer.extend_from_slice(&chunk[..len]);
        Ok(len > 0)
    }

    fn skip(&mut self, mut body: u64) -> io::Result<()> {
        while body > 0 {
            if self.buffer.is_empty() && !self.read()? {
                return Err(io::ErrorKind::UnexpectedEof.into());
            }
            let part = usize::try_from(body).unwrap_or(usize::MAX).min(self.buffer.len());
            self.buffer.drain(..part);
            body -= part as u64;
        }
        Ok(())
    }
}

/// Parses a request; returns it with the length of its body. Refuses a body of unknown length, which could not be
/// skipped.
fn parse(head: &str) -> Option<(Request, u64)> {
    let mut lines = head.split("\r\n");
    let mut words = lines.next()?.split(' ');
    let method = words.next()?;
    let target = words.next()?;
    let version = words.next()?;
    if words.next().is_some() || !version.starts_with("HTTP/1.") {
        return None;
    }
    let headers: Option<Vec<_>> =
        lines.map(|l| l.split_once(':').map(|(n, v)| (n.to_owned(), v.trim().to_owned()))).collect();
    let headers = headers?;
    let value = |name: &str| headers.iter().find(|(n, _)| n.eq_ignore_ascii_case(name)).map(|(_, v)| v.as_str());
    if value("transfer-encoding").is_some() {
        return None;
    }
    let body = value("content-length").map_or(Some(0), |v| v.parse().ok())?;
    let keep_alive = match value("connection") {
        Some(v) if v.eq_ignore_ascii_case("close") => false,
        Some(v) if v.eq_ignore_ascii_case("keep-alive") => true,
        _ => version != "HTTP/1.0",
    };
    let head = method == "HEAD";
    Some((Request { method: method.to_owned(), target: target.to_owned(), headers, keep_alive, head }, body))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn heads_are_parsed_and_invalid_ones_refused() {
        let (request, body) = parse("POST /a?b HTTP/1.1\r\nHost: x:1\r\nContent-Length: 7").unwrap();
        assert_eq!((request.target.as_str(), body, request.keep_alive), ("/a?b", 7, true));
        assert_eq!(request.headers[0], ("Host".to_owned(), "x:1".to_owned()));
        assert!(!parse("GET / HTTP/1.0").unwrap().0.keep_alive);
        for bad in ["", "GET /", "GET / SPDY/1", "GET / HTTP/1.1\r\nnonsense", "GET / HTTP/1.1\r\nContent-Length: x"] {
            assert!(parse(bad).is_none(), "{bad}");
        }
        assert!(parse("POST / HTTP/1.1\r\nTransfer-Encoding: chunked").is_none());
    }
}
