//! Networks of a stack, and the names of its workloads on them.

use std::collections::{BTreeMap, BTreeSet};

use ipnet::Ipv4Net;
use skep_proto::model::container::Driver;
use skep_proto::model::kube::namespace::{POD_NETWORK, shared_network};
use skep_proto::model::task::NetworkAttachmentSpec;
use skep_proto::model::{Annotations, NetworkSpec};

use super::known::Model;
use super::meta::DEFAULT;
use super::object::Objects;
use crate::problem::SourceLocation;
use crate::stack::STACK_LABEL;

/// The networks of the stack: one for each namespace. With several namespaces there is another one for all, on which
/// only full names resolve.
pub struct Networks {
    stack: String,
    has_several: bool,
    is_api: bool,
    /// Of the network that all pods share.
    subnet: Option<Ipv4Net>,
    /// Namespaces with a Service that needs IPv6.
    dual: BTreeSet<String>,
    /// Networks that workloads use, by name.
    pub used: BTreeMap<String, NetworkSpec>,
}

impl Networks {
    /// The networks for these objects, none of them used yet.
    pub fn of(objects: &Objects, stack: &str) -> Self {
        let dual = objects.services.iter().filter(|service| service.ipv6);
        Self {
            stack: stack.to_owned(),
            subnet: objects.known.subnet,
            is_api: objects.known.is_api,
            has_several: objects.namespaces().len() > 1,
            dual: dual.map(|service| service.meta.namespace.clone()).collect(),
            used: BTreeMap::new(),
        }
    }

    fn take(&mut self, name: String, ipv6: bool) -> String {
        self.used.entry(name.clone()).or_insert_with(|| NetworkSpec {
            annotations: Annotations {
                name: name.clone(),
                labels: [(STACK_LABEL.to_owned(), self.stack.clone())].into(),
            },
            driver: Driver { name: "overlay".into(), options: BTreeMap::new() },
            ipv6,
            ..NetworkSpec::default()
        });
        name
    }

    /// Attachments of a workload that declares its own networks. Those that must exist are added to `external`.
    pub fn attach_to(
        &mut self,
        declared: BTreeMap<String, Option<NetworkSpec>>,
        names: &Names,
        location: SourceLocation,
        external: &mut Vec<(String, SourceLocation)>,
    ) -> Vec<NetworkAttachmentSpec> {
        let mut attachments = Vec::new();
        for (target, spec) in declared {
            // The node's own networks have no aliases.
            let is_local = matches!(target.as_str(), "host" | "none" | "bridge");
            let aliases = if is_local { Vec::new() } else { names.short.iter().chain(&names.full).cloned().collect() };
            match spec {
                Some(spec) => drop(self.used.insert(target.clone(), spec)),
                None if !external.iter().any(|(known, _)| *known == target) => {
                    external.push((target.clone(), location))
                }
                None => {}
            }
            attachments.push(NetworkAttachmentSpec { target, aliases, ..NetworkAttachmentSpec::default() });
        }
        attachments
    }

    /// Attachments of a workload with these names. Short names resolve only in its namespace.
    pub fn attach(&mut self, namespace: &str, names: Names) -> Vec<NetworkAttachmentSpec> {
        let attachment =
            |target, aliases| NetworkAttachmentSpec { target, aliases, ..NetworkAttachmentSpec::default() };
        let Names { short, full } = names;
        if !self.has_several {
            let name = self.take(format!("{}_default", self.stack), !self.dual.is_empty());
            return vec![attachment(name, short.into_iter().chain(full).collect())];
        }
        let own = if namespace == self.stack { DEFAULT } else { namespace };
        let own = self.take(format!("{}_{own}", self.stack), self.dual.contains(namespace));
        let all = self.take(format!("{}_all-namespaces", self.stack), !self.dual.is_empty());
        vec![attachment(own, short.into_iter().chain(full.clone()).collect()), attachment(all, full)]
    }

    /// Adds the network that all pods share to a workload's `own` ones, if its model has it. The first network has the
    /// pod's address and answers for names; the shared one has no IPv6.
    pub fn with_shared(
        &mut self,
        mut own: Vec<NetworkAttachmentSpec>,
        namespace: &str,
        model: Model,
    ) -> Vec<NetworkAttachmentSpec> {
        let (Model::Kubernetes { has_shared_address, .. }, Some(subnet)) = (model, self.subnet) else { return own };
        let position = if has_shared_address && !self.dual.contains(namespace) { 0 } else { own.len() };
        own.insert(position, self.take_shared(subnet));
        own
    }

    /// Attachments of a pod on its node's network, whose relay is on the network that all pods share.
    pub fn with_host_relay(&mut self) -> Vec<NetworkAttachmentSpec> {
        let host = NetworkAttachmentSpec { target: "host".into(), ..NetworkAttachmentSpec::default() };
        [host].into_iter().chain(self.subnet.map(|subnet| self.take_shared(subnet))).collect()
    }

    fn take_shared(&mut self, subnet: Ipv4Net) -> NetworkAttachmentSpec {
        // The planner of the API creates it, also for `skep apply`: it belongs to no stack.
        if self.is_api {
            self.used.insert(POD_NETWORK.to_owned(), shared_network(subnet));
        }
        NetworkAttachmentSpec { target: POD_NETWORK.into(), ..NetworkAttachmentSpec::default() }
    }
}

#[derive(Debug, Default)]
pub struct Names {
    /// Names that resolve in the workload's namespace.
    pub short: Vec<String>,
    /// Names that resolve in all namespaces.
    pub full: Vec<String>,
}

impl Names {
    /// Adds the names that Kubernetes resolves for `name` in `namespace`, each with `suffix`.
    pub fn add(&mut self, name: &str, namespace: &str, suffix: &str) {
        self.short.push(format!("{name}{suffix}"));
        self.add_full(name, namespace, suffix);
    }

    /// Adds only the names for all namespaces.
    pub fn add_full(&mut self, name: &str, namespace: &str, suffix: &str) {
        for domain in ["", ".svc", ".svc.cluster.local"] {
            self.full.push(format!("{name}.{namespace}{domain}{suffix}"));
        }
    }
}

/// A suffix for aliases that resolve to each task, ready or not. As a template it expands to nothing.
pub const OF_EACH_TASK: &str = "{{\"\"}}";
