//! Turns the daemon's changes into the next table, at a cost that depends on the change alone.

use std::collections::{BTreeMap, BTreeSet};
use std::net::IpAddr;
use std::sync::Arc;
use std::time::Duration;

use arc_swap::ArcSwap;
use rustls::sign::CertifiedKey;
use skep_proto::model::gateway::{
    GatewayChange, GatewayRequest, HostCertificate, RouteBackend, RouteBackends, RoutedService,
};
use skep_proto::model::route::{Route, ServiceRoutes, Tls};
use skep_proto::model::traffic::RouteUsage;
use skep_proto::model::view::EndpointView;
use skep_proto::model::{ServiceId, TaskId};
use tokio::sync::Notify;

use super::backend::{Backend, Members};
use super::task::Task;
use super::{Host, RouteTarget, Rule, Table};
use crate::connection::tls;
use crate::request::auth::Passwords;
use crate::request::filters::forward_auth;

pub struct Builder {
    urgent: Arc<Notify>,
    services: BTreeMap<ServiceId, Service>,
    /// The routes of each host, by address and service.
    targets: BTreeMap<String, BTreeMap<(String, ServiceId), Arc<RouteTarget>>>,
    certificates: BTreeMap<String, Managed>,
    owners: BTreeMap<TaskId, ServiceId>,
    /// Tasks that have left the table with requests in flight.
    withdrawn: BTreeMap<TaskId, Arc<Task>>,
    /// What the current request has changed.
    touched: (BTreeSet<String>, BTreeSet<ServiceId>),
}

#[derive(Default)]
struct Service {
    backend: Arc<Backend>,
    orders: Option<Arc<RoutedService>>,
    /// By address.
    targets: BTreeMap<String, Arc<RouteTarget>>,
    /// Those of the routes that do not lead to its own tasks, by address.
    listed: BTreeMap<String, Arc<Backend>>,
    /// With whether each is a canary.
    tasks: BTreeMap<TaskId, (Arc<Task>, bool)>,
}

struct Managed {
    certificate: Option<Arc<CertifiedKey>>,
    challenge: Option<Arc<CertifiedKey>>,
    thumbprint: String,
}

impl Builder {
    pub fn new(urgent: Arc<Notify>) -> Self {
        Self {
            urgent,
            services: Default::default(),
            targets: Default::default(),
            certificates: Default::default(),
            owners: Default::default(),
            withdrawn: Default::default(),
            touched: Default::default(),
        }
    }

    /// On return no request begins on a task that the request has removed.
    pub fn apply(&mut self, mut request: GatewayRequest, current: &ArcSwap<Table>) {
        let mut table = Table::clone(&current.load());
        if request.complete {
            self.add_removals(&mut request);
        }
        for change in request.changes {
            match change {
                GatewayChange::Set(settings) => table.settings = settings,
                GatewayChange::PutService(service) => self.put_service(service.id, Some(service), &mut table),
                GatewayChange::RemoveService(id) => self.put_service(id, None, &mut table),
                GatewayChange::PutCertificate(one) => {
                    self.certificates.insert(one.host.clone(), Managed::of(&one));
                    self.touched.0.insert(one.host.clone());
                }
                GatewayChange::RemoveCertificate(host) => {
                    self.certificates.remove(&host);
                    self.touched.0.insert(host);
                }
                GatewayChange::Unset | GatewayChange::Measure(_) | GatewayChange::StopMeasuring(_) => {}
            }
        }
        request.endpoints.iter().for_each(|endpoint| _ = self.put_task(endpoint));
        let removed: Vec<_> = request.removed_endpoints.iter().filter_map(|task| self.remove_task(*task)).collect();

        let (hosts, services) = std::mem::take(&mut self.touched);
        services.into_iter().for_each(|id| self.publish(id));
        for name in hosts {
            let host = self.host(&name, table.host(&name));
            if name.parse::<IpAddr>().is_ok() && host.as_ref().is_some_and(|host| host.certificate.is_some()) {
                table.nameless = Some(name.clone());
            }
            _ = match host {
                Some(host) => table.hosts.insert(name, Arc::new(host)),
                None => table.hosts.remove(&name),
            };
        }
        current.store(Arc::new(table));
        // Last, so that a request which finds its task withdrawn also finds the successor.
        for task in removed {
            task.set_withdrawn(true);
            self.withdrawn.insert(task.id, task);
        }
    }

    /// Withdrawn tasks that must not be stopped yet.
    pub fn busy(&mut self) -> Vec<TaskId> {
        self.withdrawn.retain(|_, task| task.in_flight() > 0);
        self.withdrawn.keys().copied().collect()
    }

    pub fn take_usage(&self, span: Duration) -> Vec<RouteUsage> {
        let mut all = Vec::new();
        for (id, service) in &self.services {
            let release =
                service.orders.as_ref().and_then(|orders| orders.canary).map(|canary| canary.began).unwrap_or_default();
            all.extend(
                service
                    .targets
                    .iter()
                    .filter_map(|(address, target)| target.counters.take(*id, address, span, release)),
            );
        }
        all
    }

    pub fn close_idle(&self) {
        self.services.values().flat_map(|service| service.tasks.values()).for_each(|(task, _)| task.close_idle());
        for backend in self.services.values().flat_map(|service| service.listed.values()) {
            backend.members.load().stable.iter().for_each(|task| task.close_idle());
        }
    }

    /// Makes a complete request remove what it does not name.
    fn add_removals(&self, request: &mut GatewayRequest) {
        let mut services: BTreeSet<_> = self.services.keys().collect();
        let mut hosts: BTreeSet<_> = self.certificates.keys().collect();
        for change in &request.changes {
            if let GatewayChange::PutService(service) = change {
                services.remove(&service.id);
            } else if let GatewayChange::PutCertificate(one) = change {
                hosts.remove(&one.host);
            }
        }
        request.changes.extend(services.into_iter().map(|id| GatewayChange::RemoveService(*id)));
        request.changes.extend(hosts.into_iter().map(|host| GatewayChange::RemoveCertificate(host.clone())));
        let named: BTreeSet<_> = request.endpoints.iter().map(|endpoint| endpoint.task).collect();
        request.removed_endpoints.extend(self.owners.keys().filter(|task| !named.contains(task)));
    }

    fn put_service(&mut self, id: ServiceId, orders: Option<Arc<RoutedService>>, table: &mut Table) {
        let service = self.services.entry(id).or_default();
        let before = std::mem::take(&mut service.targets);
        for (address, target) in &before {
            self.targets.entry(target.route.host.clone()).or_default().remove(&(address.clone(), id));
            self.touched.0.insert(target.route.host.clone());
        }
        let secret =
            |name: &str| orders.as_ref().and_then(|orders| orders.secrets.get(name)).map_or("", |text| &text.0);
        let ServiceRoutes { served: routes, fault, closed, .. } =
            orders.as_ref().map(|orders| ServiceRoutes::of(&orders.labels)).unwrap_or_default();
        if let Some(error) = fault {
            tracing::warn!(error = error.to_string(), "the routes of a service cannot be read, and answer 503");
        }
        let identity = forward_auth::identity_headers(&routes);
        let routes = routes.into_iter().map(|route| (route, false));
        let reserved = orders
            .iter()
            .flat_map(|orders| &orders.reserved)
            .chain(&closed)
            .map(|address| (Route::new(address.clone()), true));
        // A thousand routes may use one secret.
        let mut passwords = BTreeMap::new();
        let mut certificates = BTreeMap::new();
        let ports: BTreeMap<_, _> =
            orders.iter().flat_map(|orders| &orders.backends).map(|list| (&list.route, list.port)).collect();
        service.listed.retain(|address, _| ports.contains_key(address));
        for (mut route, is_reserved) in routes.chain(reserved) {
            let mut backend = &service.backend;
            if let Some(port) = ports.get(&route.address()) {
                backend = &*service.listed.entry(route.address()).or_default();
                route.port = *port;
            }
            let address = route.address();
            let host = route.host.clone();
            let users = &route.basic_auth;
            let read_users = || (!users.is_empty()).then(|| Arc::new(Passwords::new(secret(users))));
            let load = || match &route.tls {
                Tls::Secret { chain, key } => {
                    tls::load(secret(chain), secret(key)).filter(|own| own.keys_match().is_ok())
                }
                Tls::None | Tls::Internal | Tls::Acme => None,
            };
            let target = Arc::new(RouteTarget {
                earlier_port: orders.as_ref().and_then(|orders| orders.earlier_ports.get(&address).copied()),
                backend: Arc::clone(backend),
                counters: before.get(&address).map(|known| Arc::clone(&known.counters)).unwrap_or_default(),
                passwords: passwords.entry(users.clone()).or_insert_with(read_users).clone(),
                certificate: certificates.entry(route.tls.clone()).or_insert_with(load).clone(),
                identity: Arc::clone(&identity),
                is_reserved,
                route,
            });
            self.targets.entry(host.clone()).or_default().insert((address.clone(), id), Arc::clone(&target));
            service.targets.insert(address, target);
            self.touched.0.insert(host);
        }
        // A new service may have taken the name of one that is removed in the same request.
        let name = service.orders.as_ref().map_or("", |before| &before.name);
        if table.services.get(name).is_some_and(|(owner, _)| *owner == id) {
            table.services.remove(name);
        }
        if let Some(orders) = orders.as_ref().filter(|orders| orders.reserved.is_empty()) {
            table.services.insert(orders.name.clone(), (id, service.targets.values().cloned().collect()));
        }
        service.orders = orders;
        self.touched.1.insert(id);
    }

    fn put_task(&mut self, endpoint: &EndpointView) -> Option<()> {
        let id = endpoint.task;
        let owner = endpoint.service?;
        let address = endpoint.mesh?;
        let tasks = &mut self.services.entry(owner).or_default().tasks;
        // One that returns has its requests in flight still.
        let known = tasks.remove(&id).map(|(task, _)| task).or_else(|| self.withdrawn.remove(&id));
        let task = known
            .filter(|task| task.address == address)
            .unwrap_or_else(|| Task::new(id, address, Arc::clone(&self.urgent)));
        task.set_withdrawn(false);
        tasks.insert(id, (task, endpoint.is_canary));
        self.owners.insert(id, owner);
        self.touched.1.insert(owner).then_some(())
    }

    fn remove_task(&mut self, id: TaskId) -> Option<Arc<Task>> {
        let owner = self.owners.remove(&id)?;
        self.touched.1.insert(owner);
        Some(self.services.get_mut(&owner)?.tasks.remove(&id)?.0)
    }

    fn publish(&mut self, id: ServiceId) {
        let Some(Service { backend, orders, tasks, listed, .. }) = self.services.get(&id) else { return };
        for (name, list) in orders.iter().flat_map(|orders| orders.backends.iter().map(|list| (&orders.name, list))) {
            listed.get(&list.route).inspect(|backend| self.publish_list(backend, name, list));
        }
        let of = |wanted| {
            tasks.values().filter(|(_, is_canary)| *is_canary == wanted).map(|(task, _)| Arc::clone(task)).collect()
        };
        let (name, release, concurrency) =
            orders.as_ref().map(|orders| (orders.name.clone(), orders.canary, orders.concurrency)).unwrap_or_default();
        backend.members.store(Arc::new(Members { name, stable: of(false), canaries: of(true), release, concurrency }));
        backend.changed.notify_waiters();
        if orders.is_none() && tasks.is_empty() {
            self.services.remove(&id);
        }
    }

    /// A pod is the same task as for its own service, so that its stop waits for these requests too.
    fn publish_list(&self, backend: &Backend, name: &str, list: &RouteBackends) {
        let before = backend.members.load_full();
        let before: BTreeMap<_, _> =
            before.stable.iter().filter(|task| !task.is_withdrawn()).map(|task| (task.id, task)).collect();
        let task = |&RouteBackend { task: id, address }: &RouteBackend| {
            let offered = self.owners.get(&id).and_then(|owner| Some(&self.services.get(owner)?.tasks.get(&id)?.0));
            let known = offered.or(before.get(&id).copied()).filter(|task| task.address == address);
            known.cloned().unwrap_or_else(|| Task::new(id, address, Arc::clone(&self.urgent)))
        };
        let stable = list.members.iter().map(task).collect();
        backend.members.store(Arc::new(Members { name: name.to_owned(), stable, ..Members::default() }));
        backend.changed.notify_waiters();
    }

    /// `None` without a route: the certificate of a host that is gone is not served.
    fn host(&mut self, name: &str, before: Option<&Host>) -> Option<Host> {
        let Some(targets) = self.targets.get(name).filter(|targets| !targets.is_empty()) else {
            self.targets.remove(name);
            return None;
        };
        let has_tls = targets.values().any(|target| target.route.tls != Tls::None);
        let managed = if has_tls { self.certificates.get(name) } else { None };
        let is_ordered = targets.values().any(|target| target.route.tls == Tls::Acme);
        let own = targets.values().filter_map(|target| Some((&target.route.tls, target.certificate.as_ref()?)));
        let mut host = Host {
            certificate: own
                .max_by_key(|(tls, _)| *tls)
                .map(|(_, own)| Arc::clone(own))
                .or_else(|| managed?.certificate.clone())
                // That of a secret serves until the first one has been ordered.
                .or_else(|| if is_ordered { before?.certificate.clone() } else { None }),
            challenge: managed.and_then(|managed| managed.challenge.clone()),
            thumbprint: managed.map(|managed| managed.thumbprint.clone()).unwrap_or_default(),
            ..Host::default()
        };
        for same in targets.iter().collect::<Vec<_>>().chunk_by(|((a, _), _), ((b, _), _)| a == b) {
            let mut targets: Vec<_> = same.iter().map(|(_, target)| Arc::clone(target)).collect();
            targets.sort_by_key(|target| (target.is_reserved, target.route.weight.is_some()));
            targets.truncate(targets.iter().filter(|target| !target.is_reserved).count().max(1));
            host.add(Rule { targets });
        }
        Some(host)
    }
}

impl Managed {
    fn of(one: &HostCertificate) -> Self {
        let challenge = one.digest.and_then(|digest| tls::challenge(&one.host, &digest));
        Self { certificate: tls::load(&one.pem.0, &one.pem.0), challenge, thumbprint: one.thumbprint.clone() }
    }
}
