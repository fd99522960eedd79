//! Compresses responses as they pass (RFC 9110 section 8.4).

use std::io::{self, Write};
use std::pin::Pin;
use std::task::{Context, Poll};

use bytes::Bytes;
use flate2::Compression;
use flate2::write::GzEncoder;
use hyper::body::{Body, Frame, Incoming};
use hyper::header::{
    ACCEPT_ENCODING, ACCEPT_RANGES, CACHE_CONTROL, CONTENT_ENCODING, CONTENT_LENGTH, CONTENT_RANGE, CONTENT_TYPE, ETAG,
    HeaderMap, HeaderValue, IF_MATCH, IF_NONE_MATCH, RANGE,
};
use hyper::{Response, StatusCode};
use tokio::sync::{Semaphore, SemaphorePermit};

use super::{members, value, vary};
use crate::request::body::{Answer, AnswerError};

/// A shorter body fits into one packet anyway.
const MIN_BYTES: u64 = 1024;
/// Levels that keep up with a gigabit link. The window bounds zstd's memory.
const GZIP_LEVEL: u32 = 4;
const ZSTD_LEVEL: i32 = 1;
const ZSTD_WINDOW_LOG: u32 = 17;
/// Each encoder takes up to 1 MiB for as long as its client reads. Further responses are sent as they are.
static ENCODERS: Semaphore = Semaphore::const_new(256);
/// Beside `text/…`, `…+json` and `…+xml`.
const TYPES: [&str; 8] = [
    "application/javascript",
    "application/json",
    "application/wasm",
    "application/x-javascript",
    "application/x-ndjson",
    "application/xml",
    "font/otf",
    "font/ttf",
];

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Coding {
    Gzip,
    Zstd,
}

/// The state of a body that is being compressed.
pub struct Compressor {
    /// `None` after the end of the data.
    encoder: Option<Encoder>,
    /// The encoder holds input back.
    is_dirty: bool,
    trailers: Option<Frame<Bytes>>,
    _permit: SemaphorePermit<'static>,
}

enum Encoder {
    Gzip(Box<GzEncoder<Vec<u8>>>),
    Zstd(zstd::stream::write::Encoder<'static, Vec<u8>>),
}

/// The coding with the highest weight (RFC 9110 section 12.5.3); zstd if they are equal. `*` stands only for gzip.
pub fn choose(request: &HeaderMap) -> Option<Coding> {
    let weight = |wanted: &str| {
        members(request, &ACCEPT_ENCODING).find_map(|member| {
            let (name, weight) = member.split_once(';').unwrap_or((member, "q=1"));
            let number = || weight.trim().strip_prefix(['q', 'Q'])?.strip_prefix('=')?.parse::<f32>().ok();
            name.trim().eq_ignore_ascii_case(wanted).then(|| number().unwrap_or(0.0))
        })
    };
    let zstd = weight("zstd").unwrap_or(0.0);
    let gzip = weight("gzip").or_else(|| weight("*")).unwrap_or(0.0);
    if zstd > 0.0 && zstd >= gzip { Some(Coding::Zstd) } else { (gzip > 0.0).then_some(Coding::Gzip) }
}

impl Coding {
    /// The end of a strong entity tag. Another coding needs another tag (RFC 9110 section 8.8.3.3), and a weak one
    /// would never pass `If-Match`.
    fn tag_end(self) -> &'static str {
        match self {
            Self::Gzip => "-skep-gzip\"",
            Self::Zstd => "-skep-zstd\"",
        }
    }
}

/// Puts the task's own entity tags into the conditions of a request, and returns the coding that they had.
pub fn restore_tags(request: &mut HeaderMap) -> Option<Coding> {
    // The task's bytes do not continue a compressed download.
    if request.contains_key(RANGE) {
        return None;
    }
    let mut found = None;
    for (_, tags) in request.iter_mut().filter(|(name, _)| [IF_MATCH, IF_NONE_MATCH].contains(name)) {
        for coding in [Coding::Gzip, Coding::Zstd] {
            if let Ok(text) = tags.to_str()
                && text.contains(coding.tag_end())
            {
                *tags = value(&text.replace(coding.tag_end(), "\""));
                found = Some(coding);
            }
        }
    }
    found
}

fn mark_tag(coding: Coding, response: &mut HeaderMap) {
    let Some(tag) = response.get_mut(ETAG).filter(|tag| !tag.as_bytes().starts_with(b"W/")) else { return };
    if let Some(start) = tag.to_str().ok().and_then(|text| text.strip_suffix('"')) {
        *tag = value(&[start, coding.tag_end()].concat());
    }
}

/// `cached` is the result of [`restore_tags`].
pub fn apply(coding: Option<Coding>, cached: Option<Coding>, response: &mut Response<Answer>) {
    if let (StatusCode::NOT_MODIFIED, Some(cached)) = (response.status(), cached) {
        vary(response.headers_mut(), "Accept-Encoding");
        return mark_tag(cached, response.headers_mut());
    }
    if response.status() == StatusCode::PARTIAL_CONTENT || !is_compressible(response.headers()) {
        return;
    }
    vary(response.headers_mut(), "Accept-Encoding");
    let is_short = response.body().size_hint().upper().is_some_and(|bytes| bytes < MIN_BYTES);
    let Some(coding) = coding else { return };
    if is_short || !response.body().is_relayed() {
        return;
    }
    let Some(compressor) = Compressor::new(coding) else { return };
    response.body_mut().compress(compressor);
    let headers = response.headers_mut();
    headers.insert(CONTENT_ENCODING, HeaderValue::from_static(if coding == Coding::Gzip { "gzip" } else { "zstd" }));
    // These describe the task's bytes.
    for name in [CONTENT_LENGTH.as_str(), ACCEPT_RANGES.as_str(), "content-digest", "repr-digest"] {
        headers.remove(name);
    }
    mark_tag(coding, headers);
}

fn is_compressible(headers: &HeaderMap) -> bool {
    let whole = headers.get(CONTENT_TYPE).and_then(|value| value.to_str().ok()).unwrap_or_default();
    let kind = whole.split(';').next().unwrap_or_default().trim().to_ascii_lowercase();
    let is_text = kind.starts_with("text/") || kind.ends_with("+json") || kind.ends_with("+xml");
    // An event stream would keep its encoder for ever, and gRPC has a compression of its own.
    let is_stream = kind == "text/event-stream" || kind.starts_with("application/grpc");
    (is_text || TYPES.contains(&kind.as_str()))
        && !(is_stream || headers.contains_key(CONTENT_ENCODING) || headers.contains_key(CONTENT_RANGE))
        && !members(headers, &CACHE_CONTROL).any(|directive| directive.eq_ignore_ascii_case("no-transform"))
}

impl Compressor {
    fn new(coding: Coding) -> Option<Self> {
        let permit = ENCODERS.try_acquire().ok()?;
        let encoder = match coding {
            Coding::Gzip => Encoder::Gzip(Box::new(GzEncoder::new(Vec::new(), Compression::new(GZIP_LEVEL)))),
            Coding::Zstd => {
                let mut encoder = zstd::stream::write::Encoder::new(Vec::new(), ZSTD_LEVEL).ok()?;
                encoder.window_log(ZSTD_WINDOW_LOG).ok()?;
                Encoder::Zstd(encoder)
            }
        };
        Some(Self { encoder: Some(encoder), is_dirty: false, trailers: None, _permit: permit })
    }

    /// What has arrived is sent whenever the task pauses, so a page that is streamed still appears in parts. A body that
    /// breaks off gets no end of its coding.
    pub fn poll(
        &mut self,
        body: &mut Incoming,
        cx: &mut Context<'_>,
    ) -> Poll<Option<Result<Frame<Bytes>, AnswerError>>> {
        loop {
            let Some(encoder) = &mut self.encoder else { return Poll::Ready(self.trailers.take().map(Ok)) };
            let output = match Pin::new(&mut *body).poll_frame(cx)? {
                Poll::Pending if !std::mem::take(&mut self.is_dirty) => return Poll::Pending,
                Poll::Pending => encoder.step(|writer| writer.flush())?,
                Poll::Ready(frame) => match frame.map(Frame::into_data) {
                    Some(Ok(data)) => {
                        self.is_dirty = true;
                        encoder.step(|writer| writer.write_all(&data))?
                    }
                    end => {
                        self.trailers = end.and_then(Result::err);
                        self.encoder.take().map_or(Ok(Vec::new()), Encoder::finish)?
                    }
                },
            };
            if !output.is_empty() {
                return Poll::Ready(Some(Ok(Frame::data(output.into()))));
            }
        }
    }

    pub fn has_ended(&self) -> bool {
        self.encoder.is_none() && self.trailers.is_none()
    }
}

impl Encoder {
    /// Returns the output so far.
    fn step(&mut self, step: impl FnOnce(&mut dyn Write) -> io::Result<()>) -> io::Result<Vec<u8>> {
        match self {
            Self::Gzip(encoder) => step(encoder).map(|()| std::mem::take(encoder.get_mut())),
            Self::Zstd(encoder) => step(encoder).map(|()| std::mem::take(encoder.get_mut())),
        }
    }

    fn finish(self) -> io::Result<Vec<u8>> {
        match self {
            Self::Gzip(encoder) => encoder.finish(),
            Self::Zstd(encoder) => encoder.finish(),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// The first five are the examples of RFC 9110 section 12.5.3.
    #[test]
    fn the_coding_with_the_highest_weight_is_chosen() {
        for (accepted, expected) in [
            ("compress, gzip", Some(Coding::Gzip)),
            ("", None),
            ("*", Some(Coding::Gzip)),
            ("compress;q=0.5, gzip;q=1.0", Some(Coding::Gzip)),
            ("gzip;q=1.0, identity; q=0.5, *;q=0", Some(Coding::Gzip)),
            ("gzip, deflate, br, zstd", Some(Coding::Zstd)),
            ("zstd;q=0.1, GZIP", Some(Coding::Gzip)),
            ("gzip;q=0, *", None),
            ("gzip;q=NaN, zstd;", None),
        ] {
            let headers: HeaderMap = [(ACCEPT_ENCODING, HeaderValue::from_static(accepted))].into_iter().collect();
            assert_eq!(choose(&headers), expected, "{accepted}");
        }
    }
}
