//! Hosts, rules and certificates. A table never changes; backends, tasks and counters continue in the next one.

pub mod backend;
pub mod builder;
pub mod counters;
pub mod logins;
pub mod socket;
pub mod task;

use std::collections::HashMap;
use std::sync::Arc;

use rustls::sign::CertifiedKey;
use skep_proto::model::ServiceId;
use skep_proto::model::gateway::NodeGateway;
use skep_proto::model::route::Route;
use skep_proto::model::route::filters::forward_auth::{ForwardAuth, Server};

use self::backend::Backend;
use self::counters::Counters;
use crate::request::auth::Passwords;

#[derive(Default, Clone)]
pub struct Table {
    pub settings: Arc<NodeGateway>,
    /// Wildcards are under `*.NAME`, and the rules for all hosts under the empty name.
    hosts: imbl::HashMap<String, Arc<Host>>,
    /// The routes of each service, by its name.
    services: imbl::HashMap<String, ServiceRoutes>,
    /// A host that is an address, for clients that name no server.
    nameless: Option<String>,
}

type ServiceRoutes = (ServiceId, Arc<[Arc<RouteTarget>]>);

#[derive(Default)]
pub struct Host {
    exact: HashMap<String, Arc<Rule>>,
    /// Without the empty one, and the length of the longest.
    prefixes: HashMap<String, Arc<Rule>>,
    longest: usize,
    root: Option<Arc<Rule>>,
    certificate: Option<Arc<CertifiedKey>>,
    /// While an ACME order is open: for TLS-ALPN-01, and for HTTP-01.
    pub challenge: Option<Arc<CertifiedKey>>,
    pub thumbprint: String,
}

/// A host and path, with the services behind it. The first one has no weight, if any has none, and sets the options.
/// The guards of all of them apply.
pub struct Rule {
    pub targets: Vec<Arc<RouteTarget>>,
}

/// A route of one service.
pub struct RouteTarget {
    pub route: Route,
    /// During an update that changes the route's port: the port of the old tasks.
    pub earlier_port: Option<u16>,
    pub backend: Arc<Backend>,
    pub counters: Arc<Counters>,
    pub passwords: Option<Arc<Passwords>>,
    /// The headers that only an authentication service may set.
    pub identity: Arc<[String]>,
    /// It only keeps the requests of a closed path or an Ingress's rule from broader rules, and has no tasks.
    pub is_reserved: bool,
    /// From a secret.
    certificate: Option<Arc<CertifiedKey>>,
}

impl Table {
    /// An exact host comes before a wildcard, and that before the rules for all hosts.
    pub fn rule(&self, host: &str, path: &str) -> Option<&Arc<Rule>> {
        let of = |name: &str| self.hosts.get(name)?.rule(path);
        of(host).or_else(|| of(&wildcard(host)?)).or_else(|| of(""))
    }

    /// The route through which the authentication service of `guarded` is asked. No wildcard stands in for its host, and
    /// no broader route for one that has a guard.
    pub fn authenticator(&self, auth: &ForwardAuth, guarded: &Route) -> Option<Arc<RouteTarget>> {
        let open_rule = |name: &str| {
            let host = self.hosts.get(name)?;
            let is_open = |path: &str| host.rule(path).is_none_or(|rule| !rule.is_guarded());
            host.rule(&auth.path).filter(|rule| !rule.is_guarded() && is_open(&auth.path.to_ascii_lowercase()))
        };
        let serves = |target: &&Arc<RouteTarget>| auth.is_served_by(&target.route, guarded);
        let Server::Service(name, _) = &auth.server else {
            return Some(open_rule(auth.host(guarded)?)?.draw()).filter(serves).cloned();
        };
        let is_reached = |target: &&Arc<RouteTarget>| {
            open_rule(&target.route.host).is_some_and(|rule| rule.targets.iter().any(|own| Arc::ptr_eq(own, target)))
        };
        self.services.get(name)?.1.iter().filter(serves).find(is_reached).cloned()
    }

    pub fn host(&self, name: &str) -> Option<&Host> {
        self.hosts.get(name).map(|host| &**host)
    }

    pub fn certificate(&self, name: Option<&str>) -> Option<&Arc<CertifiedKey>> {
        let name = name.or(self.nameless.as_deref())?;
        let of = |name: &str| self.hosts.get(name)?.certificate.as_ref();
        of(name).or_else(|| of(&wildcard(name)?))
    }
}

impl Host {
    /// An exact path comes before the longest prefix of whole segments.
    fn rule(&self, path: &str) -> Option<&Arc<Rule>> {
        let ends = (1..=self.longest.min(path.len()))
            .rev()
            .filter(|end| matches!(path.as_bytes().get(*end), None | Some(b'/')));
        let by_prefix = || { ends }.find_map(|end| self.prefixes.get(&path[..end]));
        self.exact.get(path).or_else(by_prefix).or(self.root.as_ref())
    }

    fn add(&mut self, rule: Rule) {
        let Route { path, is_exact, .. } = rule.first().route.clone();
        if is_exact {
            self.exact.insert(path, Arc::new(rule));
        } else if path.is_empty() {
            self.root = Some(Arc::new(rule));
        } else {
            self.longest = self.longest.max(path.len());
            self.prefixes.insert(path, Arc::new(rule));
        }
    }
}

impl Rule {
    pub fn first(&self) -> &Arc<RouteTarget> {
        &self.targets[0]
    }

    pub fn routes(&self) -> impl Iterator<Item = &Route> {
        self.targets.iter().map(|target| &target.route)
    }

    /// Whether it refuses some requests that a broader rule would take.
    pub fn is_guarded(&self) -> bool {
        self.first().is_reserved || self.routes().any(Route::has_guard)
    }

    /// Those with a weight get that percentage while they have tasks. The others share the rest by their tasks.
    pub fn draw(&self) -> &Arc<RouteTarget> {
        if self.targets.len() == 1 {
            return self.first();
        }
        let sized = || self.targets.iter().map(|target| (target, target.backend.size()));
        let pick = |mut left: usize, weight: &dyn Fn(&RouteTarget, usize) -> usize| {
            sized().find(|(target, size)| left.checked_sub(weight(target, *size)).map(|rest| left = rest).is_none())
        };
        let by_weight = |target: &RouteTarget, size: usize| size.min(1) * usize::from(target.route.weight.unwrap_or(0));
        let by_size = |target: &RouteTarget, size| if target.route.weight.is_none() { size } else { 0 };
        let total: usize = sized().map(|(target, size)| by_size(target, size)).sum();
        let drawn = pick(rand::random_range(0..100), &by_weight)
            .or_else(|| pick(rand::random_range(0..total.max(1)), &by_size));
        drawn.map_or(self.first(), |(target, _)| target)
    }
}

fn wildcard(host: &str) -> Option<String> {
    Some(format!("*.{}", host.split_once('.')?.1))
}
