//! The server's part of the CORS protocol (Fetch standard, section 3.3).

use hyper::Method;
use hyper::header::{
    ACCESS_CONTROL_ALLOW_CREDENTIALS, ACCESS_CONTROL_ALLOW_HEADERS, ACCESS_CONTROL_ALLOW_METHODS,
    ACCESS_CONTROL_ALLOW_ORIGIN, ACCESS_CONTROL_EXPOSE_HEADERS, ACCESS_CONTROL_MAX_AGE, ACCESS_CONTROL_REQUEST_HEADERS,
    ACCESS_CONTROL_REQUEST_METHOD, HeaderMap, HeaderValue, ORIGIN,
};
use hyper::http::request::Parts;
use skep_proto::model::route::filters::cors::Cors;
use skep_proto::model::route::filters::headers::Header;

use super::{remove, value};

#[derive(Default)]
pub struct Asked {
    /// The value of `Access-Control-Allow-Origin`; `None` if the origin is not allowed.
    origin: Option<HeaderValue>,
    is_preflight: bool,
    method: Option<HeaderValue>,
    headers: Option<HeaderValue>,
}

pub fn is_preflight(head: &Parts) -> bool {
    head.method == Method::OPTIONS
        && head.headers.contains_key(ORIGIN)
        && head.headers.contains_key(ACCESS_CONTROL_REQUEST_METHOD)
}

impl Asked {
    pub fn new(cors: &Cors, head: &Parts) -> Self {
        let is_allowed = |origin: &&HeaderValue| origin.to_str().is_ok_and(|origin| cors.allows(origin));
        // Also without `Origin`, so that a cache may serve the response to any client.
        let public = cors.is_public().then(|| HeaderValue::from_static("*"));
        Self {
            origin: public.or_else(|| head.headers.get(ORIGIN).filter(is_allowed).cloned()),
            is_preflight: is_preflight(head),
            method: head.headers.get(ACCESS_CONTROL_REQUEST_METHOD).cloned(),
            headers: head.headers.get(ACCESS_CONTROL_REQUEST_HEADERS).cloned(),
        }
    }

    /// The route decides alone: a task's own headers would allow more, or be sent twice, which browsers refuse.
    pub fn answer(self, cors: &Cors, added: &[Header], headers: &mut HeaderMap) {
        remove(headers, |name| name.starts_with("access-control-"));
        let Some(origin) = self.origin else { return };
        headers.insert(ACCESS_CONTROL_ALLOW_ORIGIN, origin);
        if cors.has_credentials {
            headers.insert(ACCESS_CONTROL_ALLOW_CREDENTIALS, HeaderValue::from_static("true"));
        }
        if self.is_preflight {
            let allowed = if cors.headers.is_empty() || has_wildcard(&cors.headers) {
                self.headers
            } else {
                Some(value(&cors.headers))
            };
            headers.extend(allowed.map(|names| (ACCESS_CONTROL_ALLOW_HEADERS, names)));
            let methods = if has_wildcard(&cors.methods) { self.method } else { Some(value(&cors.methods)) };
            headers.extend(methods.map(|names| (ACCESS_CONTROL_ALLOW_METHODS, names)));
            headers.insert(ACCESS_CONTROL_MAX_AGE, cors.max_age.as_secs().into());
        } else if cors.has_credentials && has_wildcard(&cors.expose) {
            let names = headers.keys().map(|name| name.as_str()).filter(|name| !name.starts_with("access-control-"));
            let names = value(&names.chain(added.iter().map(|header| &*header.name)).collect::<Vec<_>>().join(", "));
            headers.insert(ACCESS_CONTROL_EXPOSE_HEADERS, names);
        } else if !cors.expose.is_empty() {
            headers.insert(ACCESS_CONTROL_EXPOSE_HEADERS, value(&cors.expose));
        }
    }
}

/// Browsers take `*` for a name if the request has credentials, and never let it stand for `Authorization`.
fn has_wildcard(list: &str) -> bool {
    list.split(", ").any(|name| name == "*")
}
