//! Style, script and mark. Browsers keep them, and ask whether they have changed.

use std::sync::OnceLock;

use axum::response::{IntoResponse, Response};
use http::header::{CACHE_CONTROL, CONTENT_ENCODING, CONTENT_TYPE, ETAG, IF_NONE_MATCH, VARY};
use http::{HeaderMap, HeaderValue, StatusCode};
use sha2::{Digest, Sha256};

use crate::compress;
use crate::view;

const STYLE: &str = include_str!("../../ui/app.css");
const SCRIPT: &str = include_str!("../../ui/app.js");
const SESSION: &str = include_str!("../../ui/session.js");
const TERMINAL: &str = include_str!("../../ui/term.js");

pub async fn style(headers: HeaderMap) -> Response {
    static TAG: OnceLock<String> = OnceLock::new();
    file(&headers, "text/css; charset=utf-8", STYLE, TAG.get_or_init(|| tag(STYLE)))
}

pub async fn script(headers: HeaderMap) -> Response {
    static TAG: OnceLock<String> = OnceLock::new();
    file(&headers, "text/javascript; charset=utf-8", SCRIPT, TAG.get_or_init(|| tag(SCRIPT)))
}

pub async fn session(headers: HeaderMap) -> Response {
    static TAG: OnceLock<String> = OnceLock::new();
    file(&headers, "text/javascript; charset=utf-8", SESSION, TAG.get_or_init(|| tag(SESSION)))
}

pub async fn terminal(headers: HeaderMap) -> Response {
    static TAG: OnceLock<String> = OnceLock::new();
    file(&headers, "text/javascript; charset=utf-8", TERMINAL, TAG.get_or_init(|| tag(TERMINAL)))
}

fn tag(content: &str) -> String {
    format!("\"{}\"", &hex::encode(Sha256::digest(content))[..16])
}

fn file(headers: &HeaderMap, kind: &'static str, content: &'static str, tag: &str) -> Response {
    let is_known = headers.get(IF_NONE_MATCH).is_some_and(|known| known.as_bytes() == tag.as_bytes());
    let mut response = if is_known {
        StatusCode::NOT_MODIFIED.into_response()
    } else if let Some(compressed) = compress::gzip(headers, content.as_bytes()) {
        ([(CONTENT_ENCODING, "gzip")], compressed).into_response()
    } else {
        content.into_response()
    };
    let headers = response.headers_mut();
    headers.insert(CONTENT_TYPE, HeaderValue::from_static(kind));
    headers.insert(CACHE_CONTROL, HeaderValue::from_static("no-cache"));
    headers.insert(VARY, HeaderValue::from_static("accept-encoding"));
    headers.extend(HeaderValue::from_str(tag).ok().map(|tag| (ETAG, tag)));
    response
}

pub async fn mark() -> Response {
    icon("")
}

/// With a red dot.
pub async fn mark_with_problems() -> Response {
    icon(r##"<circle cx="19" cy="5" r="5" fill="#d3362b"/>"##)
}

fn icon(more: &str) -> Response {
    let svg =
        view::mark().into_string().replacen("<svg ", r##"<svg xmlns="http://www.w3.org/2000/svg" fill="#d99a1c" "##, 1);
    let svg = svg.replacen("class=\"door\"", "fill=\"#fff\"", 1).replacen("</svg>", &format!("{more}</svg>"), 1);
    ([(CONTENT_TYPE, "image/svg+xml"), (CACHE_CONTROL, "max-age=86400")], svg).into_response()
}
