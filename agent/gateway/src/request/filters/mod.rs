//! What the [`Filters`] of a route do to its requests and responses.

pub mod compress;
pub mod cors;
pub mod forward_auth;
pub mod rate;

use std::sync::Arc;

use hyper::header::{HeaderMap, HeaderName, HeaderValue, STRICT_TRANSPORT_SECURITY, VARY};
use hyper::http::request::Parts;
use hyper::{Method, Response};
use skep_proto::model::route::filters::Filters;
use skep_proto::model::route::filters::headers::Header;

use super::body::Answer;
use super::selection::Selection;

/// What the filters need to know of a request to change its response, whether a task or the gateway makes that.
pub struct ResponseFilters {
    filters: Arc<Filters>,
    is_https: bool,
    cors: cors::Asked,
    coding: Option<compress::Coding>,
    /// That of the response which the client has cached.
    cached: Option<compress::Coding>,
    expanded: Option<Vec<Header>>,
}

impl ResponseFilters {
    pub fn new(filters: &Arc<Filters>, selection: &Selection, head: &mut Parts) -> Self {
        let cors = filters.cors.as_ref().map(|cors| cors::Asked::new(cors, head)).unwrap_or_default();
        let may_compress = filters.compresses && head.method != Method::HEAD;
        let coding = if may_compress { compress::choose(&head.headers) } else { None };
        let cached = if filters.compresses { compress::restore_tags(&mut head.headers) } else { None };
        let expanded = expand(&filters.response_headers, selection, head);
        Self { filters: Arc::clone(filters), is_https: selection.origin.is_https, cors, coding, cached, expanded }
    }

    pub fn apply(self, response: &mut Response<Answer>) {
        let headers = response.headers_mut();
        if let Some(cors) = &self.filters.cors {
            self.cors.answer(cors, &self.filters.response_headers, headers);
        }
        // RFC 6797 section 7.2 forbids it over plain HTTP.
        if self.is_https
            && let Some(hsts) = self.filters.hsts.as_ref()
        {
            headers.insert(STRICT_TRANSPORT_SECURITY, value(hsts));
        }
        set_headers(self.expanded.as_ref().unwrap_or(&self.filters.response_headers), headers);
        // After those, because a cache without it would give one origin's answer to another.
        if self.filters.cors.as_ref().is_some_and(|cors| !cors.is_public()) {
            vary(headers, "Origin");
        }
        if self.filters.compresses {
            compress::apply(self.coding, self.cached, response);
        }
    }
}

/// The headers with the values of their variables; `None` if they have none.
pub fn expand(own: &[Header], selection: &Selection, head: &Parts) -> Option<Vec<Header>> {
    if !own.iter().any(|header| header.value.contains('$')) {
        return None;
    }
    let address = selection.address(head);
    let expand = |header: &Header| {
        let value = header.expand(&address.variables(), selection.origin.address);
        Header { name: header.name.clone(), value: value.replace(|c: char| c.is_ascii_control(), " ") }
    };
    Some(own.iter().map(expand).collect())
}

/// Replaces the headers of these names. A name that is listed twice gets both values.
pub fn set_headers(own: &[Header], headers: &mut HeaderMap) {
    if !own.is_empty() {
        remove(headers, |name| own.iter().any(|header| is_same_name(&header.name, name)));
    }
    for header in own.iter().filter(|header| !header.value.is_empty()) {
        headers.append(name(&header.name), value(&header.value));
    }
}

fn remove(headers: &mut HeaderMap, is_unwanted: impl Fn(&str) -> bool) {
    for name in headers.keys().filter(|name| is_unwanted(name.as_str())).cloned().collect::<Vec<_>>() {
        headers.remove(name);
    }
}

/// CGI and its descendants read `_` and `.` in a name as `-`.
fn is_same_name(one: &str, other: &str) -> bool {
    let plain = |byte: u8| if byte.is_ascii_alphanumeric() { byte } else { b'-' };
    one.len() == other.len() && one.bytes().map(plain).eq(other.bytes().map(plain))
}

/// The members of a header that is a list (RFC 9110 section 5.6.1).
fn members<'a>(headers: &'a HeaderMap, name: &HeaderName) -> impl Iterator<Item = &'a str> + use<'a> {
    headers.get_all(name).into_iter().flat_map(|value| value.to_str().unwrap_or_default().split(',')).map(str::trim)
}

fn vary(headers: &mut HeaderMap, by: &'static str) {
    if !members(headers, &VARY).any(|known| known == "*" || known.eq_ignore_ascii_case(by)) {
        headers.append(VARY, HeaderValue::from_static(by));
    }
}

fn name(text: &str) -> HeaderName {
    HeaderName::try_from(text).expect("the reader of routes accepts only tokens")
}

fn value(text: &str) -> HeaderValue {
    HeaderValue::try_from(text).expect("the reader of routes accepts only printable ASCII")
}
