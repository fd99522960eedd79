//! Converts objects to services of the stack. Combines each workload with the Services that select it and the data that
//! it uses.

use std::collections::BTreeSet;

pub use skep_proto::labels::OBJECT_LABEL;
use skep_proto::model::kube::namespace::Workload as PodsOfService;
use skep_proto::model::kube::order::{self, Members, Order};
use skep_proto::model::pod::PortRedirect;
use skep_proto::model::protection::is_reserved;
use skep_proto::model::route::ingress::IngressRoutes;
use skep_proto::model::service::{EndpointMode, EndpointSpec, PortConfig, PublishMode};
use skep_proto::model::task::{NetworkAttachmentSpec, RestartCondition, RestartPolicy};
use skep_proto::model::{Annotations, Labels, ServiceMode, ServiceSpec, TaskSpec};
use skep_proto::settings::normalise_service;

use super::extension;
use super::frontends::{self, Frontends};
use super::ingress::labels::Routes;
use super::known::{NEEDS_DETAILS, NEEDS_RELAY};
use super::meta::{DEFAULT, Meta};
use super::network::{Names, Networks, OF_EACH_TASK};
use super::object::Objects;
use super::pod::{self, Context, ORDINAL, Pod, Restart};
use super::service::{Service, ServicePort, ServiceType, TargetPort};
use super::uses::Uses;
use super::workload::{Kind, Workload};
use crate::problem::{Problems, SourceLocation};
use crate::stack::{IMAGE_LABEL, Parts, STACK_LABEL, StackService};

/// Maximum length of a service's name (RFC 1123).
const MAX_NAME_LENGTH: usize = 63;

/// Converts all objects.
pub fn parts(objects: &Objects, stack: &str, problems: &mut Problems) -> Parts {
    with_workloads(objects, stack, problems).parts
}

pub struct Converted {
    pub parts: Parts,
    /// What nodes know of the pods of each workload.
    pub workloads: Vec<PodsOfService>,
    /// The routes of each Ingress.
    pub routes: Vec<(SourceLocation, IngressRoutes)>,
    pub frontends: Frontends,
}

/// Also returns the pods of the workloads, the routes, and their owners.
pub fn with_workloads(objects: &Objects, stack: &str, problems: &mut Problems) -> Converted {
    objects.check_claims(stack, problems);
    let mut build = Build {
        routes: Routes::resolve(objects, stack, problems),
        objects,
        stack,
        networks: Networks::of(objects, stack),
        uses: Uses::default(),
        parts: Parts::default(),
        pods: Vec::new(),
        frontends: Frontends::default(),
    };
    let unused =
        objects.autoscalers.iter().filter(|one| !objects.workloads.iter().any(|workload| one.is_for(workload)));
    unused.for_each(|autoscaler| autoscaler.report_missing(problems));
    let mut selected = BTreeSet::new();
    for workload in &objects.workloads {
        build.workload(workload, &mut selected, problems);
    }
    super::caveats::warn(objects, &build.parts.services, &build.pods, problems);
    for (index, service) in objects.services.iter().enumerate().filter(|(_, service)| service.external_name.is_empty())
    {
        if !selected.contains(&index) {
            let text = format!("the Service {} selects no workload of the files", service.meta.name);
            problems.warn_missing(service.meta.location, text);
        }
        build.holder(service, selected.contains(&index));
    }
    let Build { networks, uses, mut parts, pods, routes, frontends, .. } = build;
    parts.networks = networks.used.values().cloned().collect();
    parts.files = uses.files.into_values().collect();
    Converted { parts, workloads: pods, routes: routes.into_stored(), frontends }
}

/// The name of an object in the cluster. Names of other namespaces than the stack's own are prefixed with the
/// namespace.
pub fn cluster_name(stack: &str, namespace: &str, name: &str) -> String {
    let plain: String = name.chars().map(|c| if c == '.' { '-' } else { c }).collect();
    if namespace == DEFAULT || namespace == stack {
        format!("{stack}_{plain}")
    } else {
        format!("{stack}_{namespace}-{plain}")
    }
}

/// The name of a workload's service in the cluster.
pub fn service_name(stack: &str, meta: &Meta) -> String {
    match meta.annotations.get(extension::NAME) {
        Some(name) => format!("{stack}_{name}"),
        None => cluster_name(stack, &meta.namespace, &meta.name),
    }
}

struct Build<'a> {
    objects: &'a Objects,
    stack: &'a str,
    networks: Networks,
    routes: Routes<'a>,
    uses: Uses,
    parts: Parts,
    pods: Vec<PodsOfService>,
    frontends: Frontends,
}

impl Build<'_> {
    fn holder(&mut self, service: &Service, has_workload: bool) {
        let known = &self.objects.known;
        if !has_workload && let Some(name) = known.holders.get(&service.meta.name) {
            let routes = self.frontends(name, &[service], None);
            self.parts.services.extend(frontends::holder(service, self.stack, name, routes, |_| true));
        } else if let Some(name) = known.port_holders.get(&service.meta.name) {
            let is_held = |port: &PortConfig| {
                port.published.is_some_and(|number| known.ports.get(&(port.protocol, number)) == Some(name))
            };
            self.frontends.add_ports(service, name);
            self.parts.services.extend(frontends::holder(service, self.stack, name, Labels::new(), is_held));
        }
    }

    /// Gives `owner` the frontends of the Services. Returns the labels of its routes.
    fn frontends(&mut self, owner: &str, services: &[&Service], pod: Option<&Pod>) -> Labels {
        services.iter().for_each(|service| self.frontends.add_ports(service, owner));
        let (routes, secrets) = self.routes.of_owner(owner, services, pod, &mut self.frontends);
        self.uses.files.extend(secrets.into_iter().map(|file| ((file.kind, file.name.clone()), file)));
        routes
    }

    fn workload(&mut self, workload: &Workload, selected: &mut BTreeSet<usize>, problems: &mut Problems) {
        let meta = &workload.meta;
        meta.check(problems);
        let name = service_name(self.stack, meta);
        if name.len() > MAX_NAME_LENGTH {
            let text =
                format!("the service's name {name} is longer than {MAX_NAME_LENGTH} characters: use shorter names");
            problems.add(meta.location, text);
        }
        if self.parts.services.iter().any(|known| known.spec.annotations.name == name) {
            let text = format!(
                "two workloads have the name {}, and so would their services: rename one, or name its service with the \
                 annotation {}",
                meta.name,
                extension::NAME
            );
            problems.add(meta.location, text);
            return;
        }
        let context = Context::new(self.objects, self.stack, workload, self.objects.model(workload, self.stack));
        self.uses.names.clear();
        let mut pod = pod::read(&workload.template, &context, &mut self.uses, problems);
        if context.attaches_data() {
            pod.containers.iter_mut().for_each(|container| pod::attach(container, &context, &mut self.uses, problems));
        }
        if workload.kind == Kind::StatefulSet || workload.is_indexed {
            pod.containers.iter_mut().for_each(|container| container.hostname = format!("{}-{ORDINAL}", meta.name));
        }
        let services = selecting(self.objects, workload, &pod, selected);
        let has_details = context.has_details();
        let is_cut_off = pod.host_network && !context.has_host_relay();
        let services = if has_details && is_cut_off { unreached(&services, meta, problems) } else { services };
        let (mut endpoint, names) = endpoint_and_names(workload, &services, &pod, has_details, problems);
        self.pods.push(super::namespace::workload(workload, &name, &pod, &context));
        let routes = self.frontends(&name, &services, Some(&pod));
        if has_details && !is_cut_off {
            let kept = frontends::kept(self.objects, &name, &services);
            kept.iter().for_each(|service| self.frontends.add_ports(service, &name));
            let ports = endpoint_and_names(workload, &kept, &pod, true, problems).0.ports;
            endpoint.ports.extend(ports.into_iter().filter(|port| port.mode == PublishMode::Ingress));
        }
        let networks = if let Some(declared) = meta.networks(self.stack, problems) {
            self.networks.attach_to(declared, &names, meta.location, &mut self.parts.external_networks)
        } else if pod.host_network && !is_cut_off {
            self.networks.with_host_relay()
        } else if pod.host_network {
            if let Some(service) = services.first() {
                let text = format!("the pods of {} use the node's own network: no Service can reach them", meta.name);
                problems.add(service.meta.location, text);
            }
            vec![NetworkAttachmentSpec { target: "host".into(), ..NetworkAttachmentSpec::default() }]
        } else {
            let own = self.networks.attach(&meta.namespace, names);
            self.networks.with_shared(own, &meta.namespace, context.model)
        };
        let image = pod.containers.first().map(|container| container.image.clone()).unwrap_or_default();
        let mut spec = ServiceSpec {
            annotations: Annotations { name, labels: self.labels(workload, image).into() },
            task: TaskSpec {
                restart: restart(workload, &pod, problems),
                containers: pod.containers,
                resources: pod.resources,
                placement: pod.placement,
                networks,
                ..TaskSpec::default()
            },
            mode: workload.mode,
            update: workload.update.clone(),
            rollback: None,
            endpoint: Some(endpoint),
            order: None,
            storage: None,
        };
        spec.annotations.labels.extend(pod.placement_labels);
        self.complete(&mut spec, routes, &context, problems);
        for container in &mut spec.task.containers {
            container.registry_auth = pod.credentials.iter().find_map(|known| known.for_image(&container.image));
        }
        for volume in pod.volumes {
            if !self.parts.volumes.iter().any(|known| known.name == volume.name) {
                self.parts.volumes.push(volume);
            }
        }
        self.parts.services.push(StackService {
            key: meta.stack_name().to_owned(),
            location: meta.location,
            spec,
            depends_on: Vec::new(),
            schedule: workload.schedule.clone(),
            other_names: Vec::new(),
            build: None,
        });
    }

    /// Adds what annotations, routes and autoscalers say.
    fn complete(&self, spec: &mut ServiceSpec, routes: Labels, context: &Context<'_>, problems: &mut Problems) {
        let workload = context.workload;
        let known = &self.objects.known;
        let networks: Vec<_> = spec.task.networks.iter().map(|network| network.target.clone()).collect();
        workload.meta.change(spec, problems);
        if context.attaches_data() {
            // The first one has the pod's address.
            spec.task.networks.sort_by_key(|network| networks.iter().position(|name| *name == network.target));
        }
        spec.annotations.labels.extend(routes);
        normalise_service(spec);
        order::remove_labels(&mut spec.annotations.labels);
        // Under `skep apply`, pods of the Docker model have no order.
        let has_order = known.has_pod_network() && (known.is_api || context.has_details());
        spec.order = has_order.then_some(Self::order(context, has_order, problems));
        if let Some(order) = &mut spec.order {
            // An annotation has given it Docker's settings.
            if spec.update != workload.update {
                order.pace = None;
            }
            if let Some(pace) = &mut order.pace
                && !known.is_api
            {
                pace.deadline = None;
                pace.waits_out_failures = false;
            }
        }
        for autoscaler in self.objects.autoscalers.iter().filter(|one| one.is_for(workload)) {
            autoscaler.apply(spec, problems);
        }
        if known.is_api || context.has_details() {
            pod::name(&mut spec.task, context);
        }
    }

    /// The workload's order, if the cluster keeps to it.
    fn order(context: &Context<'_>, has_order: bool, problems: &mut Problems) -> Order {
        let workload = context.workload;
        let meta = context.owner;
        let has_details = context.has_details();
        if has_order && !meta.is_docker() {
            let failures = if has_details && workload.mode.is_job() { workload.attempts } else { None };
            return Order { failures, ..workload.order };
        }
        let is_several = !matches!(workload.mode, ServiceMode::Replicated { replicas: 0 | 1 });
        if workload.order.members == Some(Members::Ordered) && is_several && !meta.is_docker() {
            problems.warn(meta.location, "all pods start at the same time: each must wait for those that it needs");
        }
        for (what, location) in &workload.needs_details {
            problems.add(*location, format!("{what} is not supported here: {NEEDS_DETAILS}"));
        }
        Order::default()
    }

    fn labels(&self, workload: &Workload, image: String) -> Labels {
        let meta = &workload.meta;
        let own = meta.labels.iter().chain(&meta.annotations).filter(|(key, _)| !extension::is_ours(key));
        // The hooks of backups; mistakes among them are reported for the service.
        let hooks = workload.template.meta.annotations.iter().filter(|(key, _)| is_reserved(key));
        let own = own.chain(hooks).map(|(key, value)| (key.clone(), value.clone()));
        let object = (!meta.is_docker()).then(|| {
            let object = format!("{} {}/{}", workload.kind.as_str(), meta.namespace, meta.name);
            (OBJECT_LABEL.to_owned(), object)
        });
        let of_stack = [(STACK_LABEL.to_owned(), self.stack.to_owned()), (IMAGE_LABEL.to_owned(), image)]
            .into_iter()
            .chain(object);
        own.chain(of_stack).collect()
    }
}

/// The Services that route to the pods of a workload. Adds their positions to `selected`.
fn selecting<'a>(
    objects: &'a Objects,
    workload: &Workload,
    pod: &Pod,
    selected: &mut BTreeSet<usize>,
) -> Vec<&'a Service> {
    let mut services = Vec::new();
    for (index, service) in objects.services.iter().enumerate() {
        if service.meta.namespace == workload.meta.namespace
            && !service.selector.is_empty()
            && service.selector.matches(&workload.template.meta.labels)
            && is_behind(workload, service, pod)
        {
            selected.insert(index);
            services.push(service);
        }
    }
    services
}

/// No Service reaches pods on the node's network that have no relay. Their endpoints are listed all the same.
fn unreached<'a>(services: &[&Service], workload: &Meta, problems: &mut Problems) -> Vec<&'a Service> {
    for Service { meta, .. } in services {
        let service = &meta.name;
        let pods = &workload.name;
        let text =
            format!("the Service {service} sends no connections to {pods}, which has hostNetwork: {NEEDS_RELAY}");
        problems.warn(meta.location, text);
    }
    Vec::new()
}

/// Whether a Service whose selector matches routes to the pods. Tests and migrations of charts have the application's
/// labels but not its ports. For any other workload, missing ports are an error, which is reported later.
fn is_behind(workload: &Workload, service: &Service, pod: &Pod) -> bool {
    let has = |port: &ServicePort| match &port.target {
        TargetPort::Number(_) => true,
        TargetPort::Name(name) => pod.ports.iter().any(|own| own.name == *name && own.protocol == port.protocol),
    };
    let runs_once = matches!(workload.kind, Kind::Pod | Kind::Job | Kind::CronJob);
    !runs_once || service.ports.is_empty() || service.ports.iter().any(has)
}

/// Combines the Services of a workload into its endpoint and names. For pods with details they only serve clients that
/// are not on the shared network, so what cannot be expressed is no problem.
fn endpoint_and_names(
    workload: &Workload,
    services: &[&Service],
    pod: &Pod,
    has_details: bool,
    problems: &mut Problems,
) -> (EndpointSpec, Names) {
    let mut names = Names::default();
    let mut endpoint = EndpointSpec::default();
    let has_address = services.iter().any(|service| service.service_type != ServiceType::Headless);
    let is_headless = !services.is_empty() && !has_address;
    let is_docker = workload.meta.is_docker();
    if is_headless {
        endpoint.mode = EndpointMode::DnsRoundRobin;
    }
    for service in services {
        let meta = &service.meta;
        // For a headless Service beside another one, or one whose names must resolve before pods are ready.
        let of_each = service.service_type == ServiceType::Headless && (has_address || service.publishes_unready);
        let suffix = if of_each { OF_EACH_TASK } else { "" };
        names.short.push(format!("{}{suffix}", meta.stack_name()));
        if !is_docker {
            names.add_full(&meta.name, &meta.namespace, suffix);
        }
        if workload.governing.as_ref() == Some(&meta.name) {
            let member = format!("{}-{{{{.Task.Ordinal}}}}.{}", workload.meta.name, meta.name);
            names.add(&member, &meta.namespace, "");
        }
        for port in &service.ports {
            let target = match &port.target {
                TargetPort::Number(number) => Some(*number),
                TargetPort::Name(name) => pod
                    .ports
                    .iter()
                    .find(|own| own.name == *name && own.protocol == port.protocol)
                    .map(|own| own.number),
            };
            let Some(target) = target else {
                let (TargetPort::Name(name), false) = (&port.target, has_details) else { continue };
                let text = format!(
                    "no container of {} has a port with the name {name}: add it under ports",
                    workload.meta.name
                );
                problems.add(port.location, text);
                continue;
            };
            endpoint.ports.extend(service.published(port).into_iter().map(|published| PortConfig {
                name: if is_docker && port.has_plain_name() { String::new() } else { port.name.clone() },
                protocol: port.protocol,
                target,
                published,
                mode: PublishMode::Ingress,
                address: None,
            }));
            // Docker's virtual addresses route each port to the same port of the tasks.
            if target != port.port && service.service_type != ServiceType::Headless && !is_docker {
                let redirect = PortRedirect { protocol: port.protocol, port: port.port, target };
                let other = endpoint
                    .redirects
                    .iter()
                    .find(|known| (known.protocol, known.port) == (redirect.protocol, redirect.port));
                match other {
                    Some(known) if known.target != redirect.target && !has_details => {
                        let text = format!(
                            "another Service routes port {} of the same pods to {}: give one of them another port",
                            redirect.port, known.target
                        );
                        problems.add(port.location, text);
                    }
                    Some(_) => {}
                    None => endpoint.redirects.push(redirect),
                }
            }
        }
    }
    if let Some(governing) = &workload.governing
        && !services.iter().any(|service| service.meta.name == *governing)
    {
        let text =
            format!("the Service {governing} of serviceName is not in the files: the pods have no names of their own");
        problems.warn_missing(workload.meta.location, text);
    }
    endpoint.ports.extend(pod.host_ports.iter().cloned());
    check_published(if has_details { &pod.host_ports } else { &endpoint.ports }, workload.meta.location, problems);
    (endpoint, names)
}

fn check_published(ports: &[PortConfig], location: SourceLocation, problems: &mut Problems) {
    let mut taken = BTreeSet::new();
    for port in ports.iter().filter(|port| port.published.is_some()) {
        if !taken.insert((port.published, port.protocol)) {
            let number = port.published.unwrap_or_default();
            problems.add(location, format!("the port {number} of the nodes is published twice for the same pods"));
        }
    }
}

fn restart(workload: &Workload, pod: &Pod, problems: &mut Problems) -> Option<RestartPolicy> {
    if workload.meta.is_docker() && pod.restart.is_none() && workload.attempts.is_none() {
        return None;
    }
    let asked = pod.restart.map_or(workload.restart, |(restart, _)| restart);
    if let Some((restart, location)) = pod.restart {
        let fits = match workload.kind {
            Kind::Pod => true,
            Kind::Job | Kind::CronJob => restart != Restart::Always,
            _ => restart == Restart::Always,
        };
        if !fits {
            let word = if workload.mode.is_job() { "OnFailure or Never" } else { "Always" };
            problems.add(location, format!("restartPolicy of a {} is {word}", workload.kind.as_str()));
        }
    }
    let condition = match asked {
        Restart::Always => RestartCondition::Any,
        Restart::OnFailure => RestartCondition::OnFailure,
        // Another pod follows the failed pod of a Job.
        Restart::Never if workload.mode.is_job() => RestartCondition::OnFailure,
        Restart::Never => RestartCondition::None,
    };
    let max_attempts = if condition == RestartCondition::Any { None } else { workload.attempts };
    Some(match max_attempts {
        // For Docker, zero attempts means no limit.
        Some(0) => RestartPolicy { condition: RestartCondition::None, ..RestartPolicy::default() },
        max_attempts => RestartPolicy { condition, max_attempts, ..RestartPolicy::default() },
    })
}
