//! Warnings about objects that are valid, but together do less than their author would expect.

use std::collections::BTreeSet;

use skep_proto::model::kube::budget::Amount;
use skep_proto::model::kube::details::PodDetails;
use skep_proto::model::kube::namespace::{self, NetworkPolicy, PolicyPeer, PolicyPort, PolicyRule};
use skep_proto::model::route::RouteAddress;
use skep_proto::model::service::{Protocol, PublishMode};
use skep_proto::model::{ContainerSpec, ServiceMode, ServiceSpec};

use super::meta::Meta;
use super::object::Objects;
use super::selector::Selector;
use super::service::{Service, ServiceType};
use super::workload::{Kind, Workload};
use crate::problem::{Problems, SourceLocation};
use crate::stack::StackService;

/// A workload, and what it has become.
struct Built<'a> {
    objects: &'a Objects,
    workload: &'a Workload,
    spec: &'a ServiceSpec,
    pods: &'a namespace::Workload,
}

/// `services` and `pods` follow the workloads.
pub fn warn(objects: &Objects, services: &[StackService], pods: &[namespace::Workload], problems: &mut Problems) {
    // A workload with the name of another one has no service.
    if services.len() != objects.workloads.len() {
        return;
    }
    let all = objects.workloads.iter().zip(services).zip(pods);
    let all: Vec<_> = all.map(|((workload, one), pods)| Built { objects, workload, spec: &one.spec, pods }).collect();
    for built in &all {
        built.warn_of_downtime(problems);
        built.warn_of_ports_past_policies(problems);
        // A manager reviews the guards of an apply, and the API warns of each egress policy.
        if objects.known.is_api {
            built.warn_of_ways_past_guards(problems);
        } else {
            built.warn_of_raw_sockets(problems);
        }
    }
    if objects.known.has_pod_network() {
        for service in objects.services.iter().filter(|service| service.service_type != ServiceType::Headless) {
            warn_of_named_ports(service, &all, problems);
        }
    }
}

/// For `skep apply`, whose pods have no stored templates. `before` are the objects of the last revision.
pub fn warn_of_new_labels(before: &Objects, objects: &Objects, problems: &mut Problems) {
    for workload in &objects.workloads {
        let own = &workload.meta;
        let is_same = |old: &&Workload| {
            old.kind == workload.kind && old.meta.namespace == own.namespace && old.meta.name == own.name
        };
        let Some(old) = before.workloads.iter().find(is_same) else { continue };
        let differs =
            |pods: &Selector| pods.matches(&old.template.meta.labels) != pods.matches(&workload.template.meta.labels);
        for (meta, policy) in &objects.policies {
            let is_here = meta.namespace == own.namespace;
            let mut peers = policy.ingress.iter().chain(&policy.egress).flatten().flat_map(|rule| &rule.peers);
            let differs_as_peer = peers.any(|peer| match peer {
                PolicyPeer::Pods { namespaces, pods } => (is_here || namespaces.is_some()) && differs(pods),
                PolicyPeer::Block { .. } => false,
            });
            if differs_as_peer || (is_here && differs(&policy.pods)) {
                let text = format!(
                    "the policy {} treats the old pods of {} by the new labels at once, before they are replaced",
                    meta.name, own.name
                );
                problems.warn(own.location, text);
            }
        }
    }
}

/// The address of a Service translates each port in one way.
fn warn_of_named_ports(service: &Service, all: &[Built<'_>], problems: &mut Problems) {
    let selected: Vec<_> = all.iter().filter(|built| built.is_behind(service)).collect();
    for port in &service.ports {
        let mut targets = selected
            .iter()
            .filter_map(|built| Some((&built.workload.meta, built.pods.port(&port.target, port.protocol)?)));
        let Some((first, number)) = targets.next() else { continue };
        for (other, _) in targets.filter(|(_, own)| *own != number) {
            let text = format!(
                "port {} of the Service {} reaches only some of its pods: give its targetPort one number in all",
                port.port, service.meta.name
            );
            warn_at(&[port.location, first.location, other.location], &text, problems);
        }
    }
}

/// Warns once in each file, since any of them may be the one that is written last. A stored object is a file.
fn warn_at(locations: &[SourceLocation], text: &str, problems: &mut Problems) {
    let mut files = BTreeSet::new();
    for location in locations {
        if files.insert(location.file) {
            problems.warn(*location, text);
        }
    }
}

/// The user of an image is unknown here, and may be root.
fn may_have_raw_sockets(container: &ContainerSpec) -> bool {
    let is_in = |names: &[String]| names.iter().any(|name| matches!(name.as_str(), "ALL" | "CAP_NET_RAW"));
    let is_non_root = PodDetails::of(container).is_some_and(|details| details.non_root)
        || !matches!(container.user.split(':').next(), Some("" | "0"));
    let is_privileged = container.privileges.as_ref().is_some_and(|privileges| privileges.privileged);
    is_privileged || is_in(&container.cap_add) || !(is_non_root || is_in(&container.cap_drop))
}

/// A port of a pod that a Service publishes on the nodes.
struct PublishedPort<'a> {
    service: &'a Meta,
    protocol: Protocol,
    number: u16,
}

impl Built<'_> {
    /// Those that select its pods.
    fn policies(&self) -> impl Iterator<Item = &(Meta, NetworkPolicy)> {
        self.objects.policies.iter().filter(|(meta, policy)| {
            meta.namespace == self.workload.meta.namespace && policy.pods.matches(&self.pods.labels)
        })
    }

    fn warn_of_raw_sockets(&self, problems: &mut Problems) {
        let own = &self.workload.meta;
        if let Some((meta, _)) = self.policies().find(|(_, policy)| policy.egress.is_some())
            && self.spec.task.containers.iter().any(may_have_raw_sockets)
        {
            let text = format!(
                "with NET_RAW, which root has by default, {} can send past its egress rules: drop that capability",
                own.name
            );
            warn_at(&[own.location, meta.location], &text, problems);
        }
    }

    fn is_behind(&self, service: &Service) -> bool {
        service.meta.namespace == self.workload.meta.namespace
            && !service.selector.is_empty()
            && service.selector.matches(&self.pods.labels)
    }

    /// The ports of its pods that Services publish on the nodes.
    fn published(&self) -> Vec<PublishedPort<'_>> {
        let mut found = Vec::new();
        for service in self.objects.services.iter().filter(|service| self.is_behind(service)) {
            for port in service.ports.iter().filter(|port| !service.published(port).is_empty()) {
                let number = self.pods.port(&port.target, port.protocol);
                found.extend(number.map(|number| PublishedPort {
                    service: &service.meta,
                    protocol: port.protocol,
                    number,
                }));
            }
        }
        found
    }

    fn is_open_to_all(&self, rule: &PolicyRule, protocol: Protocol, number: u16) -> bool {
        let is_anyone = |peer: &PolicyPeer| match peer {
            PolicyPeer::Block { range, except } => range.prefix_len() == 0 && except.is_empty(),
            PolicyPeer::Pods { .. } => false,
        };
        let has_number = |port: &PolicyPort| {
            let Some(target) = &port.port else { return true };
            self.pods.port(target, protocol).is_some_and(|first| (first..=port.last.unwrap_or(first)).contains(&number))
        };
        (rule.peers.is_empty() || rule.peers.iter().any(is_anyone))
            && (rule.ports.is_empty() || rule.ports.iter().any(|port| port.protocol == protocol && has_number(port)))
    }

    /// A connection to a published port of another node has the address of the client's node, which no policy refuses.
    fn warn_of_ports_past_policies(&self, problems: &mut Problems) {
        let policies: Vec<_> = self.policies().filter(|(_, policy)| policy.ingress.is_some()).collect();
        if policies.is_empty() {
            return;
        }
        for PublishedPort { service, protocol, number } in self.published() {
            let mut rules = policies.iter().flat_map(|(_, policy)| policy.ingress.iter().flatten());
            if rules.any(|rule| self.is_open_to_all(rule, protocol, number)) {
                continue;
            }
            let text = format!(
                "the Service {} publishes port {number} of {}, so any container of the cluster can reach it past its \
                 policies: use the type ClusterIP",
                service.name, self.workload.meta.name
            );
            let mut locations = vec![service.location, self.workload.meta.location];
            locations.extend(policies.iter().map(|(meta, _)| meta.location));
            warn_at(&locations, &text, problems);
        }
    }

    fn warn_of_ways_past_guards(&self, problems: &mut Problems) {
        let own = &self.workload.meta;
        let is_isolated = self.policies().any(|(_, policy)| policy.ingress.is_some());
        for route in self.spec.routes().iter().filter(|route| route.has_guard()) {
            let address = RouteAddress::from(route.clone());
            let Some(ingress) = self.objects.ingresses.iter().find(|one| one.serves(&address)) else { continue };
            for PublishedPort { service, protocol, number } in self.published() {
                if protocol == Protocol::Tcp && number == route.port {
                    let text = format!(
                        "the published port of the Service {} bypasses the guard of {address}: use the type ClusterIP",
                        service.name
                    );
                    warn_at(&[service.location, ingress.meta.location, own.location], &text, problems);
                }
            }
            if route.forward_auth().is_some() && !is_isolated {
                let text = format!(
                    "any pod can reach {} past its auth-url, and claim to be any user: add a NetworkPolicy",
                    own.name
                );
                let mut locations = vec![ingress.meta.location, own.location];
                let services = self.objects.services.iter().filter(|service| self.is_behind(service));
                locations.extend(services.map(|service| service.meta.location));
                warn_at(&locations, &text, problems);
            }
        }
    }

    /// Where only rounding forbids it, a rollout stops a pod whose successor needs its node. Kubernetes would wait.
    fn warn_of_downtime(&self, problems: &mut Problems) {
        let Some(pace) = self.spec.order.and_then(|order| order.pace) else { return };
        let is_alone =
            self.workload.kind == Kind::Deployment && matches!(self.spec.mode, ServiceMode::Replicated { replicas: 1 });
        let is_rounded = matches!(pace.unavailable, Amount::Percent(1..)) && pace.min_available(1) == 1;
        let mut terms = PodDetails::of_task(&self.spec.task).into_iter().flat_map(|pod| &pod.pod_anti_affinity);
        let avoids_itself = terms
            .any(|term| !term.same_revision && term.pods.as_ref().is_some_and(|pods| pods.matches(&self.pods.labels)));
        if is_alone && is_rounded && (avoids_itself || self.spec.ports().any(|port| port.mode == PublishMode::Host)) {
            let text = "if its anti-affinity or host port leaves no other node, a rollout stops the only pod first: \
                        set maxUnavailable to 0 to wait, or to 1 to allow that";
            problems.warn(self.workload.meta.location, text);
        }
    }
}
