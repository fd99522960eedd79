//! The gateway: its settings, what nodes are sent for it, and what clients see of it.

use std::collections::{BTreeMap, BTreeSet};
use std::net::{IpAddr, Ipv4Addr};
use std::sync::Arc;

use imbl::OrdMap;
use ipnet::IpNet;
use serde::{Deserialize, Serialize};

use super::kube::backends::{Listener, Resolved};
use super::repository::Confidential;
use super::route::RouteAddress;
use super::traffic::{RouteTraffic, RouteUsage};
use super::view::{EndpointView, NetworkView};
use super::way_in::{FloatingAddress, RecordSettings};
use super::{Labels, ServiceId, TaskId, Timestamp};

pub const LETS_ENCRYPT: &str = "https://acme-v02.api.letsencrypt.org/directory";

/// `GET` and `POST /skep/gateway`. The JSON format is skep's own; fields are only ever added.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "PascalCase", default, deny_unknown_fields)]
pub struct GatewaySettings {
    pub http_port: u16,
    pub https_port: u16,
    /// Constraints on the nodes that run it, and so get the keys of certificates.
    pub nodes: Vec<String>,
    /// Their `X-Forwarded-*` headers are believed.
    pub trusted_proxies: Vec<IpNet>,
    /// The trusted proxies begin each connection with a header of the PROXY protocol.
    pub proxy_protocol: bool,
    pub access_log: bool,
    pub acme_directory: String,
    pub acme_email: String,
    /// PEM: a root for the directory's own certificate, besides those of the system.
    pub acme_root: String,
    pub acme_profile: String,
    /// It is left out unless it is set.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub dns: Option<DnsSettings>,
    /// The leader keeps the address records of routes' hosts, through the provider of `dns`.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub records: Option<RecordSettings>,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub floating: Option<FloatingAddress>,
    /// Routes without a host, and environments, get names below it. Stored since cluster version 17.
    #[serde(skip_serializing_if = "String::is_empty")]
    pub domain: String,
}

/// For certificates by DNS-01, and for address records.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "PascalCase", default, deny_unknown_fields)]
pub struct DnsSettings {
    /// See [`super::dns_provider::DnsProvider`].
    pub provider: String,
    /// The name of the secret with the provider's key; a command may have none.
    pub secret: String,
    /// Those that the provider may change.
    pub zones: Vec<String>,
    /// The time for a new record to reach all name servers of its zone.
    pub wait_seconds: u32,
    /// Hosts in the zones use it too, not only wildcards.
    pub all_hosts: bool,
}

/// The settings for one node.
#[derive(Debug, Clone, PartialEq, Eq, Default)]
pub struct NodeGateway {
    pub http_port: u16,
    pub https_port: u16,
    pub trusted_proxies: Vec<IpNet>,
    pub proxy_protocol: bool,
    pub access_log: bool,
    /// Load balancers should stop using the node.
    pub is_drained: bool,
    /// The node asks the leader for its lease.
    pub floating: Option<FloatingAddress>,
}

/// The routes of a service, or those of an Ingress, which then has the id of its document.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct RoutedService {
    pub id: ServiceId,
    pub name: String,
    /// Those that define its routes, and that of its stack.
    pub labels: Labels,
    /// The content of the secrets that they name.
    pub secrets: BTreeMap<String, Confidential>,
    pub canary: Option<CanaryShare>,
    /// The requests in flight for which a task is meant; 0 if unknown.
    pub concurrency: u32,
    /// During an update that changes the port of a route: the port of the old tasks, by the route's address.
    pub earlier_ports: BTreeMap<String, u16>,
    /// Requests for these get 503 unless a service has the same route.
    pub reserved: Vec<RouteAddress>,
    /// The routes that do not lead to the service's own tasks. The node [adds them](GatewayOrders::with_backends).
    pub backends: Vec<RouteBackends>,
}

#[derive(Debug, Clone, PartialEq, Eq)]
pub struct RouteBackends {
    /// Its address.
    pub route: String,
    pub port: u16,
    pub members: Vec<RouteBackend>,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct RouteBackend {
    /// Derived from the address for a server outside the cluster.
    pub task: TaskId,
    pub address: IpAddr,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct CanaryShare {
    /// See [`super::canary::Canary::began`].
    pub began: Timestamp,
    pub percent: u8,
}

/// A certificate that the cluster manages.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct HostCertificate {
    pub host: String,
    /// Chain and key; empty before the first one is issued.
    pub pem: Confidential,
    /// Of the ACME account's key while an order is open, for HTTP-01 (RFC 8555 section 8.1).
    pub thumbprint: String,
    /// Of the key authorization, for TLS-ALPN-01 (RFC 8737 section 3).
    pub digest: Option<[u8; 32]>,
}

/// What a node has to do about routes and autoscaling. It has keys, so it is never stored on disk.
#[derive(Debug, Clone, PartialEq, Eq, Default)]
pub struct GatewayOrders {
    /// `None` if the node runs no gateway.
    pub settings: Option<Arc<NodeGateway>>,
    pub services: OrdMap<ServiceId, Arc<RoutedService>>,
    pub certificates: OrdMap<String, Arc<HostCertificate>>,
    /// The services whose tasks' CPU and memory the leader needs.
    pub measured: BTreeSet<ServiceId>,
}

#[derive(Debug, Clone, PartialEq, Eq)]
pub enum GatewayChange {
    Set(Arc<NodeGateway>),
    /// The node runs no gateway, and forgets all routes and certificates.
    Unset,
    PutService(Arc<RoutedService>),
    RemoveService(ServiceId),
    PutCertificate(Arc<HostCertificate>),
    RemoveCertificate(String),
    Measure(ServiceId),
    StopMeasuring(ServiceId),
}

/// A message from the daemon to a gateway's process.
#[derive(Debug, Clone, PartialEq, Eq, Default)]
pub struct GatewayRequest {
    /// Reports repeat the latest one.
    pub sequence: u64,
    /// The process forgets everything that this message does not name.
    pub complete: bool,
    pub changes: Vec<GatewayChange>,
    pub endpoints: Vec<EndpointView>,
    pub removed_endpoints: Vec<TaskId>,
    /// A successor accepts the new connections. The process ends with its last one.
    pub retire: bool,
    /// It ends at once.
    pub stop: bool,
}

/// A message from a gateway's process: after each request, and whenever it has news.
#[derive(Debug, Clone, PartialEq, Eq, Default)]
pub struct GatewayReport {
    pub sequence: u64,
    /// Tasks that are no longer in the table, and have requests in flight.
    pub busy: Vec<TaskId>,
    pub routes: Vec<RouteUsage>,
}

/// A route and service in `GET /skep/routes`. The JSON format is skep's own; fields are only ever added.
#[derive(Debug, Clone, PartialEq, Default, Serialize, Deserialize)]
#[serde(rename_all = "PascalCase", default)]
pub struct RouteStatus {
    /// Host and path.
    pub route: String,
    /// Empty for a closed path, and for a rule of an Ingress that no service serves.
    pub service: String,
    /// `NAMESPACE/NAME`, for such a rule.
    #[serde(skip_serializing_if = "String::is_empty")]
    pub ingress: String,
    /// The removed service whose guarded route this was.
    #[serde(skip_serializing_if = "String::is_empty")]
    pub removed_service: String,
    /// The options that keep clients out.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub guards: Vec<String>,
    /// Why it answers 503.
    #[serde(skip_serializing_if = "String::is_empty")]
    pub problem: String,
    pub port: u16,
    /// Those that run.
    pub tasks: u64,
    /// `None` for plain HTTP.
    pub certificate: Option<CertificateStatus>,
    pub traffic: RouteTraffic,
    /// Where clients are sent, for people. Empty unless the cluster keeps DNS records or a floating address.
    #[serde(skip_serializing_if = "String::is_empty")]
    pub way_in: String,
}

#[derive(Debug, Clone, PartialEq, Eq, Default, Serialize, Deserialize)]
#[serde(rename_all = "PascalCase", default)]
pub struct CertificateStatus {
    pub host: String,
    /// `acme`, `internal` or `secret`.
    pub source: String,
    /// `None` while there is no certificate.
    pub expires: Option<Timestamp>,
    /// Why the last order has failed, or why clients refuse the certificate of a secret.
    pub error: String,
}

impl Default for GatewaySettings {
    fn default() -> Self {
        Self {
            http_port: 80,
            https_port: 443,
            nodes: Vec::new(),
            trusted_proxies: Vec::new(),
            proxy_protocol: false,
            access_log: false,
            acme_directory: LETS_ENCRYPT.into(),
            acme_email: String::new(),
            acme_root: String::new(),
            acme_profile: String::new(),
            dns: None,
            records: None,
            floating: None,
            domain: String::new(),
        }
    }
}

impl GatewaySettings {
    /// The settings and the zone for a host that is proved by DNS-01; `None` for any other.
    pub fn dns_for(&self, host: &str) -> Option<(&DnsSettings, &str)> {
        let dns = self.dns.as_ref().filter(|dns| dns.all_hosts || host.starts_with('*'))?;
        Some((dns, dns.zone_of(host)?))
    }

    /// The zone of a host whose address records the leader keeps; `None` for any other.
    pub fn records_zone(&self, host: &str) -> Option<&str> {
        self.records.and(self.dns.as_ref())?.zone_of(host)
    }
}

impl DnsSettings {
    fn zone_of(&self, host: &str) -> Option<&str> {
        let has_it = |zone: &&String| host.strip_suffix(*zone).is_some_and(|own| own.is_empty() || own.ends_with('.'));
        self.zones.iter().filter(has_it).max_by_key(|zone| zone.len()).map(String::as_str)
    }
}

impl Default for DnsSettings {
    fn default() -> Self {
        Self { provider: String::new(), secret: String::new(), zones: Vec::new(), wait_seconds: 60, all_hosts: false }
    }
}

/// For a wildcard that is in no zone of the settings.
pub fn explain_missing_dns(host: &str) -> String {
    format!(
        "a certificate for {host} needs DNS-01: set it up with skep gateway update --dns-provider … --dns-zone …, or \
         name a secret in the option tls"
    )
}

impl RoutedService {
    /// Without routes.
    pub fn new(id: ServiceId, name: String) -> Self {
        Self {
            id,
            name,
            labels: Default::default(),
            secrets: Default::default(),
            canary: None,
            concurrency: 0,
            earlier_ports: Default::default(),
            reserved: Vec::new(),
            backends: Vec::new(),
        }
    }
}

impl GatewayOrders {
    /// Adds the backends of the Services behind Ingresses.
    #[must_use]
    pub fn with_backends(&self, view: &NetworkView) -> Self {
        let mut by_service = BTreeMap::<&str, Vec<RouteBackends>>::new();
        for namespace in view.namespaces.values().filter(|namespace| namespace.has_frontends()) {
            let resolved = Resolved::of(namespace, view);
            for (service, frontend) in namespace.frontends() {
                let Listener::Route(route) = &frontend.listener else { continue };
                let (port, servers) = resolved.behind(service, frontend);
                let member = |(task, address): (Option<TaskId>, Ipv4Addr)| RouteBackend {
                    task: task.unwrap_or(TaskId(address.to_bits().into())),
                    address: address.into(),
                };
                // The gateway withdraws a pod that is not ready, whatever its Service publishes.
                let serves = |id| view.endpoints.get(&id).is_some_and(|task| task.serving);
                let members = servers.into_iter().filter(|(task, _)| task.is_none_or(serves)).map(member).collect();
                by_service.entry(&frontend.owner).or_default().push(RouteBackends {
                    route: route.clone(),
                    port,
                    members,
                });
            }
        }
        let mut orders = self.clone();
        for service in self.services.values().take(if by_service.is_empty() { 0 } else { usize::MAX }) {
            if let Some(backends) = by_service.remove(&*service.name) {
                orders.services.insert(service.id, Arc::new(RoutedService { backends, ..(**service).clone() }));
            }
        }
        orders
    }

    pub fn apply(&mut self, change: GatewayChange) {
        match change {
            GatewayChange::Set(settings) => self.settings = Some(settings),
            GatewayChange::Unset => *self = Self { measured: std::mem::take(&mut self.measured), ..Self::default() },
            GatewayChange::PutService(service) => drop(self.services.insert(service.id, service)),
            GatewayChange::RemoveService(id) => drop(self.services.remove(&id)),
            GatewayChange::PutCertificate(one) => drop(self.certificates.insert(one.host.clone(), one)),
            GatewayChange::RemoveCertificate(host) => drop(self.certificates.remove(&host)),
            GatewayChange::Measure(id) => drop(self.measured.insert(id)),
            GatewayChange::StopMeasuring(id) => drop(self.measured.remove(&id)),
        }
    }
}

impl RouteStatus {
    /// `None` unless it answers 503 whatever its tasks do.
    pub fn why_closed(&self) -> Option<String> {
        match (&*self.problem, &*self.ingress) {
            ("", "") => None,
            ("", ingress) => Some(format!("the workload behind the Ingress {ingress} is not deployed")),
            (problem, "") => Some(problem.to_owned()),
            (problem, ingress) => Some(format!("for the Ingress {ingress}, {problem}")),
        }
    }
}

impl CertificateStatus {
    /// Its end, and why there is none or no new one.
    pub fn describe(&self, now: Timestamp) -> String {
        let life = match self.expires.map(|at| at.since(now).as_secs()) {
            None if self.error.is_empty() => "being ordered".to_owned(),
            None => "none".to_owned(),
            Some(0) => "expired".to_owned(),
            Some(left @ ..7200) => format!("{}, {} minutes left", self.source, left / 60),
            Some(left @ ..172_800) => format!("{}, {} hours left", self.source, left / 3600),
            Some(left) => format!("{}, {} days left", self.source, left / 86_400),
        };
        if self.error.is_empty() { life } else { format!("{life}: {}", self.error) }
    }
}
