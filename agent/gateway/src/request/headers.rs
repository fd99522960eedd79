//! What the gateway reads in headers, and what it changes.

use std::net::{IpAddr, SocketAddr};
use std::sync::Arc;

use hyper::body::Body;
use hyper::header::{
    CONNECTION, CONTENT_LENGTH, CONTENT_TYPE, COOKIE, HOST, HeaderMap, HeaderName, HeaderValue, SERVER, SET_COOKIE, TE,
    TRANSFER_ENCODING, UPGRADE,
};
use hyper::http::request::Parts;
use hyper::http::uri::{Authority, Scheme};
use hyper::{Method, Response, StatusCode, Uri, Version};
use skep_proto::model::gateway::NodeGateway;
use skep_proto::model::route::{Route, TaskProtocol};

use super::{Origin, with_path};
use crate::connection::Client;
use crate::table::task::Task;
use crate::table::{RouteTarget, Rule};

static FORWARDED_FOR: HeaderName = HeaderName::from_static("x-forwarded-for");
static FORWARDED_PROTO: HeaderName = HeaderName::from_static("x-forwarded-proto");
static FORWARDED_HOST: HeaderName = HeaderName::from_static("x-forwarded-host");
static FORWARDED_PREFIX: HeaderName = HeaderName::from_static("x-forwarded-prefix");
static REAL_IP: HeaderName = HeaderName::from_static("x-real-ip");
/// In `Server`, where the task names none.
pub static OWN_NAME: HeaderValue = HeaderValue::from_static("skep");
const COOKIE_NAME: &str = "skep_task";

/// Each trusted proxy has appended its own client, so the last address that is not trusted is the first to be true.
pub fn origin(client: &Client, settings: &NodeGateway, headers: &HeaderMap) -> Origin {
    let mut origin = Origin { address: client.address, is_unknown: false, is_https: client.is_tls };
    if client.is_trusted {
        let hops =
            headers.get_all(&FORWARDED_FOR).iter().rev().flat_map(|value| value.to_str().unwrap_or("?").rsplit(','));
        for hop in hops.map(str::trim).filter(|hop| !hop.is_empty()) {
            let address = parse_hop(hop);
            origin.address = address.unwrap_or(origin.address);
            origin.is_unknown = address.is_none();
            if origin.is_unknown || !settings.trusted_proxies.iter().any(|proxies| proxies.contains(&origin.address)) {
                break;
            }
        }
        // The first proxy's is the client's.
        let scheme = headers.get(&FORWARDED_PROTO).and_then(|list| list.to_str().ok()?.split(',').next());
        let is_secure = |scheme: &str| ["https", "wss"].iter().any(|known| scheme.trim().eq_ignore_ascii_case(known));
        origin.is_https = scheme.map_or(client.is_tls, is_secure);
    }
    origin
}

/// Some load balancers add the port.
fn parse_hop(text: &str) -> Option<IpAddr> {
    let bare = text.strip_circumfix('[', ']').unwrap_or(text);
    let address = bare.parse().ok().or_else(|| text.parse::<SocketAddr>().ok().map(|socket| socket.ip()));
    address.map(|address: IpAddr| address.to_canonical())
}

/// The host that selects the rule. The task gets the same one in `Host`, and a target without it.
pub fn take_host(head: &mut Parts) -> Option<String> {
    if head.headers.get_all(HOST).iter().nth(1).is_some() {
        return None;
    }
    if let Some(authority) = head.uri.authority() {
        head.headers.insert(HOST, HeaderValue::from_str(authority.as_str()).ok()?);
        head.uri = Uri::from(head.uri.path_and_query()?.clone());
    }
    let whole = head.headers.get(HOST)?.to_str().ok()?;
    let (name, port) = whole.rsplit_once(':').filter(|(_, port)| !port.ends_with(']')).unwrap_or((whole, ""));
    let is_name = |name: &str| {
        !name.is_empty() && name.bytes().all(|byte| byte.is_ascii_alphanumeric() || b"-._".contains(&byte))
    };
    let is_ipv6 = || name.strip_circumfix('[', ']').is_some_and(|a| a.parse::<IpAddr>().is_ok());
    let is_valid = (is_name(name) || is_ipv6()) && port.bytes().all(|byte| byte.is_ascii_digit());
    is_valid.then(|| name.trim_end_matches('.').to_ascii_lowercase())
}

/// Not to another version of HTTP, or to TLS: those would carry requests past the rules.
pub fn may_upgrade(headers: &HeaderMap) -> bool {
    let is_tunnel = |protocol: &str| {
        let name = protocol.split('/').next().unwrap_or_default().trim().to_ascii_lowercase();
        name.is_empty() || name.starts_with("h2") || ["http", "tls"].contains(&name.as_str())
    };
    let mut values = headers.get_all(UPGRADE).iter();
    values.next().is_some_and(|list| list.to_str().is_ok_and(|list| !list.split(',').any(is_tunnel)))
        && values.next().is_none()
}

/// hyper removes the chunks alone, so the receiver could not tell that another transfer coding remains.
pub fn has_unknown_coding(headers: &HeaderMap) -> bool {
    let mut codings = headers.get_all(TRANSFER_ENCODING).iter();
    codings.next().is_some_and(|coding| !coding.as_bytes().eq_ignore_ascii_case(b"chunked")) || codings.next().is_some()
}

/// Tells a task of HTTP/1.1 where the body ends, if the client has not.
pub fn frame_body(head: &mut Parts, body: &impl Body) {
    if body.is_end_stream() {
        // Some servers answer 411 otherwise (RFC 9110 section 8.6).
        if matches!(head.method, Method::POST | Method::PUT | Method::PATCH) {
            head.headers.insert(CONTENT_LENGTH, HeaderValue::from_static("0"));
        }
    } else if body.size_hint().exact().is_none() {
        // Without this header hyper's client drops the body of a GET whose length is unknown.
        head.headers.insert(TRANSFER_ENCODING, HeaderValue::from_static("chunked"));
    }
}

pub fn is_event_stream(headers: &HeaderMap) -> bool {
    headers.get(CONTENT_TYPE).is_some_and(|value| value.as_bytes().starts_with(b"text/event-stream"))
}

pub fn to_task(
    head: &mut Parts,
    client: &Client,
    origin: &Origin,
    route: &Route,
    protocol: TaskProtocol,
    upgrades: bool,
) {
    let headers = &mut head.headers;
    let host = headers.get(HOST).cloned().expect("the rule was found by it");
    let forwarded_host = if client.is_trusted { headers.get(&FORWARDED_HOST).cloned() } else { None };
    // CGI and its descendants read `_` in a name as `-`, and `Proxy` as HTTP_PROXY.
    let is_ours = |name: &str| matches!(name, "forwarded" | "x-real-ip" | "proxy") || name.starts_with("x-forwarded-");
    let is_of_proxy = |name: &str| match name.strip_prefix("x-forwarded-") {
        None | Some("for" | "proto" | "host") => false,
        Some("prefix") => client.is_trusted && !route.strips_path,
        Some(_) => client.is_trusted,
    };
    let upgrade = if upgrades { headers.get(UPGRADE).cloned() } else { None };
    remove_hop_by_hop(headers, |name| {
        (is_ours(name) && !is_of_proxy(name)) || (name.contains('_') && is_ours(&name.replace('_', "-")))
    });
    allow_upgrade(headers, upgrade);
    // RFC 9113 section 8.2.3.
    if head.version == Version::HTTP_2 && headers.get_all(COOKIE).iter().nth(1).is_some() {
        let crumbs: Vec<_> = headers.get_all(COOKIE).iter().map(HeaderValue::as_bytes).collect();
        headers.insert(COOKIE, HeaderValue::from_bytes(&crumbs.join(&b"; "[..])).expect("it is made of valid values"));
    }
    // After the removals, because `Connection` may name any of these.
    let address =
        if origin.address == client.address { client.header.clone() } else { value(origin.address.to_string()) };
    headers.append(&FORWARDED_FOR, address.clone());
    headers.append(&REAL_IP, address);
    headers.append(&FORWARDED_PROTO, HeaderValue::from_static(if origin.is_https { "https" } else { "http" }));
    headers.append(&FORWARDED_HOST, forwarded_host.unwrap_or_else(|| host.clone()));
    if route.strips_path && !route.path.is_empty() {
        headers.append(&FORWARDED_PREFIX, value(route.path.clone()));
        let rest = Some(&head.uri.path()[route.path.len()..]).filter(|rest| !rest.is_empty());
        head.uri = with_path(&head.uri, rest.unwrap_or("/")).unwrap_or_default();
    }
    if protocol == TaskProtocol::H2c {
        let mut parts = std::mem::take(&mut head.uri).into_parts();
        parts.scheme = Some(Scheme::HTTP);
        parts.authority = Authority::try_from(host.as_bytes()).ok();
        head.uri = Uri::from_parts(parts).unwrap_or_default();
        head.version = Version::HTTP_2;
        headers.remove(HOST);
        headers.insert(TE, HeaderValue::from_static("trailers"));
    } else {
        headers.insert(HOST, host);
        head.version = Version::HTTP_11;
    }
}

pub fn to_client<B>(response: &mut Response<B>, cookie: Option<HeaderValue>) {
    // A task's HTTP/1.0 must not end the client's connection.
    *response.version_mut() = Version::HTTP_11;
    let upgrades = response.status() == StatusCode::SWITCHING_PROTOCOLS;
    let status = response.status();
    let headers = response.headers_mut();
    // They describe no content (RFC 9110 sections 8.6 and 15.4.5).
    if [StatusCode::NO_CONTENT, StatusCode::NOT_MODIFIED].contains(&status) {
        headers.remove(CONTENT_LENGTH);
    }
    if status == StatusCode::NOT_MODIFIED {
        headers.remove(CONTENT_TYPE);
    }
    let upgrade = upgrades.then(|| headers.get(UPGRADE).cloned().unwrap_or(HeaderValue::from_static("websocket")));
    remove_hop_by_hop(headers, |_| false);
    allow_upgrade(headers, upgrade);
    // hyper has checked that repeated lengths are equal, but cannot send them in an answer without a body.
    if let Some(length) = headers.get_all(CONTENT_LENGTH).iter().nth(1).cloned() {
        headers.insert(CONTENT_LENGTH, length);
    }
    headers.entry(SERVER).or_insert_with(|| OWN_NAME.clone());
    if let Some(cookie) = cookie {
        headers.append(SET_COOKIE, cookie);
    }
}

/// The service and the task that a session's cookie names, if they still serve.
pub fn sticky<'a>(rule: &'a Rule, headers: &HeaderMap) -> Option<(&'a Arc<RouteTarget>, Option<u64>)> {
    if !rule.first().route.is_sticky {
        return None;
    }
    let cookies = headers.get_all(COOKIE).iter().flat_map(|value| value.as_bytes().split(|byte| *byte == b';'));
    let values =
        cookies.filter_map(|cookie| str::from_utf8(cookie).ok()?.trim().strip_prefix(COOKIE_NAME)?.strip_prefix('='));
    // Routes for several paths of a host have a cookie each.
    values.take(16).filter_map(|mark| u64::from_str_radix(mark, 16).ok()).find_map(|mark| {
        let target = rule.targets.iter().find(|target| target.backend.members.load().find(mark).is_some())?;
        Some((target, Some(mark)))
    })
}

pub fn cookie(target: &RouteTarget, task: &Task, origin: &Origin) -> HeaderValue {
    let path = if target.route.path.is_empty() { "/" } else { &target.route.path };
    let secure = if origin.is_https { "; Secure" } else { "" };
    value(format!("{COOKIE_NAME}={:x}; Path={path}; HttpOnly; SameSite=Lax{secure}", task.mark()))
}

fn allow_upgrade(headers: &mut HeaderMap, protocol: Option<HeaderValue>) {
    if let Some(protocol) = protocol {
        headers.insert(CONNECTION, HeaderValue::from_static("Upgrade"));
        headers.insert(UPGRADE, protocol);
    }
}

/// RFC 9110 section 7.6.1. A length beside chunks goes too (RFC 9112 section 6.3).
fn remove_hop_by_hop(headers: &mut HeaderMap, is_unwanted: impl Fn(&str) -> bool) {
    let mut unwanted = Vec::new();
    for (name, value) in &*headers {
        if name == CONNECTION && value != "keep-alive" {
            let named = value.as_bytes().split(|byte| *byte == b',');
            unwanted.extend(named.filter_map(|name| HeaderName::from_bytes(name.trim_ascii()).ok()));
        } else if name == TRANSFER_ENCODING {
            unwanted.push(CONTENT_LENGTH);
        }
        let text = name.as_str();
        if matches!(text, "connection" | "keep-alive" | "proxy-connection" | "te" | "transfer-encoding" | "upgrade")
            || is_unwanted(text)
        {
            unwanted.push(name.clone());
        }
    }
    for name in unwanted {
        headers.remove(name);
    }
}

fn value(text: String) -> HeaderValue {
    HeaderValue::try_from(text).expect("addresses and the paths of routes are printable ASCII")
}
