//! The service that decides about each request of a route.
//!
//! It is reached through one of its own routes, and only through one without a guard. So whoever may write a route can
//! make the gateway request nothing that a client could not request itself.

use super::template::Template;
use crate::model::route::{Route, path};

/// The headers in which Authelia and oauth2-proxy name the user.
pub const IDENTITY: [&str; 8] = [
    "remote-user",
    "remote-groups",
    "remote-email",
    "remote-name",
    "x-auth-request-user",
    "x-auth-request-groups",
    "x-auth-request-email",
    "x-auth-request-preferred-username",
];

#[derive(Debug, Clone, PartialEq, Eq)]
pub struct ForwardAuth {
    pub server: Server,
    /// Normalised.
    pub path: String,
    /// Empty, or with its `?`.
    pub query: String,
    /// Those of its answer that tasks get, in lower case.
    pub headers: Vec<String>,
    /// Where a client is sent in place of a 401.
    pub sign_in: Option<Template>,
}

#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Server {
    /// With the port of its tasks, if the URL has one.
    Service(String, Option<u16>),
    /// The host of a route.
    Host(String),
    /// `$host`: another route of the guarded route's host.
    SameHost,
}

/// The stored form of a valid URL has a colon after its host, before a port that may be empty (RFC 3986 section 3.2.3).
/// The colon distinguishes the URL from a route that is stored under the same label.
pub fn stored(url: &str) -> Option<String> {
    let port = match ForwardAuth::parse(url)?.server {
        Server::Service(..) => "",
        Server::Host(_) | Server::SameHost if url.starts_with("https") => "443",
        Server::Host(_) | Server::SameHost => "80",
    };
    let (scheme, rest) = url.split_once("://")?;
    let (authority, target) = rest.split_at(rest.find('/').unwrap_or(rest.len()));
    Some(if authority.contains(':') { url.into() } else { format!("{scheme}://{authority}:{port}{target}") })
}

impl ForwardAuth {
    /// Reads the URL. It needs a port or a path, which tells it from a route that an earlier release has stored under
    /// the option's name.
    pub fn parse(url: &str) -> Option<Self> {
        let rest = url.strip_prefix("http://").or_else(|| url.strip_prefix("https://"))?;
        let (authority, target) = rest.split_at(rest.find('/').unwrap_or(rest.len()));
        let (name, port) = match authority.split_once(':') {
            Some((name, "")) => (name, None),
            Some((name, port)) => (name, Some(port.parse::<u16>().ok().filter(|port| *port > 0)?)),
            None if target.is_empty() => return None,
            None => (authority, None),
        };
        let is_name = name.starts_with(char::is_alphanumeric)
            && name.bytes().all(|byte| byte.is_ascii_alphanumeric() || b"-_.".contains(&byte));
        let server = match name {
            "$host" | "$http_host" => Server::SameHost,
            _ if !is_name => return None,
            _ if name.contains('.') => Server::Host(name.to_ascii_lowercase()),
            _ => Server::Service(name.into(), port),
        };
        let (path, query) = target.split_at(target.find('?').unwrap_or(target.len()));
        let path = if path.is_empty() { "/" } else { path };
        let is_plain = target.bytes().all(|byte| byte.is_ascii_alphanumeric() || b"-._~/?&=%,:@+".contains(&byte));
        (is_plain && path::normalised(path)? == path && path::lenient(path).is_none()).then(|| Self {
            server,
            path: path.into(),
            query: query.into(),
            headers: Vec::new(),
            sign_in: None,
        })
    }

    /// The host whose routes are candidates; `None` for those of a named service.
    pub fn host<'a>(&'a self, guarded: &'a Route) -> Option<&'a str> {
        match &self.server {
            Server::Service(..) => None,
            Server::Host(host) => Some(host),
            Server::SameHost => Some(&guarded.host),
        }
    }

    /// Whether a route of that service or host passes the URL on to tasks, unchanged and for any client.
    pub fn is_served_by(&self, route: &Route, guarded: &Route) -> bool {
        let rest = self.path.strip_prefix(&route.path);
        let has_path = rest.is_some_and(|rest| rest.is_empty() || (rest.starts_with('/') && !route.is_exact));
        let is_meant = match self.server {
            Server::Service(_, port) => port.is_none_or(|port| port == route.port),
            // When the service's route is removed, the site's own pages must not answer 200 in its place.
            Server::Host(_) | Server::SameHost => route.host != guarded.host || !route.path.is_empty(),
        };
        let is_unchanged = route.redirect_to.is_empty() && (!route.strips_path || route.path.is_empty());
        has_path && is_meant && is_unchanged && !route.has_guard()
    }

    /// Why the guarded route is closed if no route serves the URL.
    pub fn explain_missing(&self, guarded: &Route) -> String {
        let server = match &self.server {
            Server::Service(name, Some(port)) => format!("the service {name} with port {port}"),
            Server::Service(name, None) => format!("the service {name}"),
            Server::Host(_) | Server::SameHost => format!("the host {}", self.host(guarded).unwrap_or_default()),
        };
        format!("forward-auth needs a route of {server} for {}, without a guard, a redirect or strip-path", self.path)
    }
}
