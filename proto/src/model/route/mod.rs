//! Routes of the gateway, as the labels of a service define them.
//!
//! | label | value |
//! |---|---|
//! | `skep.route`, `skep.route.NAME` | `[http://]HOST[/PATH] [-> PORT]`; several with commas between them |
//! | `skep.route.OPTION`, `skep.route.NAME.OPTION` | a row of [`crate::settings`], for the routes of that label |

pub mod closed;
mod error;
pub mod filters;
pub mod ingress;
pub mod path;
mod read;
#[cfg(test)]
mod tests;

use std::sync::Arc;
use std::time::Duration;

use ipnet::IpNet;
use serde::{Deserialize, Serialize};

use self::filters::Filters;
use self::filters::forward_auth::ForwardAuth;
use super::{Labels, ServiceSpec};
use crate::labels::{ROUTE_LABEL, family};
pub use error::{Expected, RouteError, RouteFault};
pub use read::{parse_network, read, read_host};

/// Routes of one service at most.
pub const MAX_ROUTES: usize = 1000;

#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Route {
    /// In lower case. It may begin with `*.`, for one label of a name, and is empty for all hosts.
    pub host: String,
    /// Normalised. A prefix has no final slash, so that of all paths is empty.
    pub path: String,
    pub is_exact: bool,
    /// Of the tasks.
    pub port: u16,
    pub protocol: TaskProtocol,
    pub tls: Tls,
    /// Plain requests are redirected once the host has a certificate.
    pub redirects_http: bool,
    pub strips_path: bool,
    /// A URL to which the rest of the path is appended, with one slash between them; empty to pass requests to tasks.
    pub redirect_to: String,
    /// Empty for all clients.
    pub allow: Vec<IpNet>,
    /// The secret with users in the format of htpasswd; empty for none.
    pub basic_auth: String,
    pub is_sticky: bool,
    /// How long a request waits for a task that accepts it.
    pub hold: Duration,
    /// How long a task that is to stop waits for its requests.
    pub drain: Duration,
    /// From the last byte of a request to the head of its response.
    pub timeout: Duration,
    pub max_body: Option<u64>,
    /// Services may share a host and path if they name the same group.
    pub group: String,
    /// The percentage of the group's requests; the others share the rest by their numbers of tasks.
    pub weight: Option<u8>,
    /// `None` if it has none of their options.
    pub filters: Option<Arc<Filters>>,
}

/// The routes of a service. [`ServiceSpec::routing`] has them.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct ServiceRoutes {
    pub served: Vec<Route>,
    /// For each of them, the name of its label: `api` for `skep.route.api`, and empty for `skep.route`.
    pub names: Vec<String>,
    /// Why the labels cannot be read. Only another release stores such labels.
    pub fault: Option<Box<RouteError>>,
    /// The hosts and paths that unreadable labels name. They may have guards, so they answer 503.
    pub closed: Vec<RouteAddress>,
}

/// The requests that a route is for. The fields are as in [`Route`].
#[derive(Debug, Clone, Default, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub struct RouteAddress {
    pub host: String,
    pub path: String,
    pub is_exact: bool,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum TaskProtocol {
    Http,
    /// HTTP/2 without TLS, as gRPC uses it.
    H2c,
    /// HTTP/1.1 over TLS. The task's certificate is not checked: the way there is encrypted already.
    Https,
}

/// Where a host's certificate comes from. If its routes differ, the greatest wins.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord)]
pub enum Tls {
    None,
    /// The cluster's own root signs it.
    Internal,
    Acme,
    /// Names of secrets with PEM; both may be the same.
    Secret {
        chain: String,
        key: String,
    },
}

impl ServiceRoutes {
    pub fn of(labels: &Labels) -> Self {
        match read::read_named(labels) {
            Ok(all) => {
                let (names, served) = all.into_iter().map(|(name, route)| (name.to_owned(), route)).unzip();
                Self { served, names, ..Self::default() }
            }
            Err(fault) => Self { fault: Some(Box::new(fault)), closed: read::addresses(labels), ..Self::default() },
        }
    }
}

impl Route {
    /// With the default options, and without TLS.
    pub fn new(RouteAddress { host, path, is_exact }: RouteAddress) -> Self {
        Self {
            host,
            path,
            is_exact,
            port: 80,
            protocol: TaskProtocol::Http,
            tls: Tls::None,
            redirects_http: true,
            strips_path: false,
            redirect_to: String::new(),
            allow: Vec::new(),
            basic_auth: String::new(),
            is_sticky: false,
            hold: Duration::from_secs(30),
            drain: Duration::from_secs(30),
            timeout: Duration::from_secs(300),
            max_body: None,
            group: String::new(),
            weight: None,
            filters: None,
        }
    }

    /// Host and path as lists and metrics show them. Two routes conflict if this is equal.
    pub fn address(&self) -> String {
        show(&self.host, &self.path, self.is_exact)
    }

    /// Whether it refuses some clients.
    pub fn has_guard(&self) -> bool {
        self.guards().next().is_some()
    }

    /// The options by which it does.
    pub fn guards(&self) -> impl Iterator<Item = &'static str> + use<> {
        let all = [
            ("allow", !self.allow.is_empty()),
            ("basic-auth", !self.basic_auth.is_empty()),
            ("forward-auth", self.forward_auth().is_some()),
        ];
        all.into_iter().filter_map(|(option, is_set)| is_set.then_some(option))
    }

    pub fn forward_auth(&self) -> Option<&ForwardAuth> {
        self.filters.as_ref()?.forward_auth.as_ref()
    }

    /// Whether only DNS-01 can prove its host.
    pub fn needs_dns(&self) -> bool {
        self.tls == Tls::Acme && self.host.starts_with('*')
    }
}

impl From<Route> for RouteAddress {
    fn from(Route { host, path, is_exact, .. }: Route) -> Self {
        Self { host, path, is_exact }
    }
}

impl std::fmt::Display for RouteAddress {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.write_str(&show(&self.host, &self.path, self.is_exact))
    }
}

fn show(host: &str, path: &str, is_exact: bool) -> String {
    format!("{}{path}{}", if host.is_empty() { "*" } else { host }, if is_exact { " (exact)" } else { "" })
}

pub fn has_any(labels: &Labels) -> bool {
    family(labels, ROUTE_LABEL).next().is_some()
}

/// The name of the secret that a label refers to.
pub fn secret_in<'a>(key: &str, value: &'a str) -> Option<&'a str> {
    let option = key.strip_prefix(ROUTE_LABEL)?.strip_prefix('.')?.rsplit('.').next()?;
    let is_secret = match option {
        "tls" => !["auto", "internal", "none"].contains(&value),
        "tls-key" | "basic-auth" => true,
        _ => false,
    };
    is_secret.then_some(value)
}

/// The secrets that the routes of a service use.
pub fn secrets(labels: &Labels) -> impl Iterator<Item = &str> {
    labels.iter().filter_map(|(key, value)| secret_in(key, value))
}

/// What is wrong with the routes, the autoscaling and the canary of a service, whatever the cluster's state.
///
/// # Errors
/// [`RouteError`].
pub fn check(spec: &ServiceSpec) -> Result<(), RouteError> {
    if let Some(fault) = &spec.routing().fault {
        return Err((**fault).clone());
    }
    let routes = spec.routes();
    let own = spec.task.networks.iter().find(|network| ["host", "none"].contains(&network.target.as_str()));
    if let Some(network) = own
        && !routes.is_empty()
        && !spec.task.has_host_relay()
    {
        return Err(RouteError::Network { network: network.target.clone() });
    }
    super::autoscale::check(spec, !routes.is_empty())?;
    Ok(super::canary::check(spec, !routes.is_empty())?)
}
