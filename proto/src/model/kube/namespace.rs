//! What nodes need to know of a namespace for its Services and network policies, and the leader for affinity and drains.
//!
//! The planner stores it as JSON in a document, and nodes are sent that. Selectors are evaluated on the nodes, so a new
//! pod changes no document.

use std::collections::BTreeMap;
use std::net::Ipv4Addr;

use ipnet::{IpNet, Ipv4Net};
use serde::{Deserialize, Serialize};

use super::backends::{Frontend, WrittenAddress};
use super::budget::{Amount, Budget};
use super::details::PodDetails;
use super::placement::WeightedTerm;
use super::selector::Selector;
use crate::labels::{DOCUMENT_LABEL, STACK_LABEL};
use crate::model::container::Driver;
use crate::model::document::{Kind, Stored};
use crate::model::network::IpamConfig;
use crate::model::service::Protocol;
use crate::model::{Annotations, Labels, NetworkSpec, Service, TaskId};

/// The name of the document in its namespace.
const NAME: &str = "pods";
/// The network that the pods of all namespaces share. The lower half of its subnet is for pods, the upper half for
/// Services.
pub const POD_NETWORK: &str = "kubernetes-pods";
/// Of the documents that are objects of the kind `Namespace`.
pub const RESOURCE: &str = "namespaces";
/// The port of the Kubernetes API on the managers' addresses in the routing mesh.
pub const API_PORT: u16 = 6443;
/// The names of the Kubernetes API in pods.
pub const API_NAMES: [&str; 3] =
    ["kubernetes.default.svc.cluster.local", "kubernetes.default.svc", "kubernetes.default"];
/// The namespace and the name of the Service of the cluster's resolver.
pub const DNS_SERVICE: (&str, &str) = ("kube-system", "kube-dns");
/// Labels of the members of a StatefulSet.
pub const POD_NAME_LABEL: &str = "statefulset.kubernetes.io/pod-name";
pub const POD_INDEX_LABEL: &str = "apps.kubernetes.io/pod-index";

#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Namespace {
    pub name: String,
    pub labels: Labels,
    pub workloads: Vec<Workload>,
    pub services: Vec<KubeService>,
    pub policies: Vec<NetworkPolicy>,
    pub budgets: Vec<Budget>,
    /// The node ports of its Services. They are reserved also while no workload publishes them.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub node_ports: Vec<(Protocol, u16)>,
    /// The version of the [`AppliedPods`](super::applied::AppliedPods) that it includes. An apply waits for that.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub applied: Option<u64>,
}

#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct Workload {
    /// The name of the cluster's service whose tasks are the pods.
    pub service: String,
    /// Of the pods.
    pub labels: Labels,
    pub ports: Vec<NamedPort>,
    /// Of the pods, or empty. Members append their ordinal.
    pub hostname: String,
    /// The Service below whose name the pods have their host names, or empty.
    pub subdomain: String,
    pub has_members: bool,
    /// The pods that its pods prefer not to be beside. Adding it to the stored specs would replace their pods.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub avoids: Vec<WeightedTerm>,
    /// The pods are on their nodes' network, and their addresses are those of their relays.
    #[serde(skip_serializing_if = "std::ops::Not::not")]
    pub has_host_relay: bool,
    /// The labels of the pods that clients have labelled, by the id of their task. They replace all others.
    #[serde(skip_serializing_if = "BTreeMap::is_empty")]
    pub relabelled: BTreeMap<String, Labels>,
    /// The pods of earlier templates, by the version of their spec.
    #[serde(skip_serializing_if = "BTreeMap::is_empty")]
    pub earlier: BTreeMap<u64, Self>,
}

#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct NamedPort {
    pub name: String,
    pub protocol: Protocol,
    pub number: u16,
}

/// A Service of Kubernetes.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct KubeService {
    pub name: String,
    /// `None` for a headless Service, and for an external name.
    pub address: Option<Ipv4Addr>,
    /// The name for which its own is an alias, or empty.
    pub external_name: String,
    /// If it is empty, the Service has no pods.
    pub selector: Selector,
    pub ports: Vec<ServicePort>,
    /// Pods that are not ready count too.
    pub publishes_unready: bool,
    /// All connections of a client go to the same pod.
    pub is_sticky: bool,
    /// Without a selector: the ready addresses of its Endpoints and EndpointSlices.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub addresses: Vec<WrittenAddress>,
    /// Those whose owners' tasks are not exactly its backends.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub frontends: Vec<Frontend>,
}

#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct ServicePort {
    /// May be empty.
    pub name: String,
    pub protocol: Protocol,
    pub port: u16,
    pub target: TargetPort,
}

#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub enum TargetPort {
    Number(u16),
    /// The name of a port in the pod.
    Name(String),
}

/// A pod that policies select in a direction has only the connections that one of them allows.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct NetworkPolicy {
    pub pods: Selector,
    /// `None` if the policy does not concern the direction.
    pub ingress: Option<Vec<PolicyRule>>,
    pub egress: Option<Vec<PolicyRule>>,
}

/// Allows one of the peers on one of the ports. An empty list means any.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct PolicyRule {
    pub peers: Vec<PolicyPeer>,
    pub ports: Vec<PolicyPort>,
}

#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub enum PolicyPeer {
    Pods {
        /// `None` for the policy's own.
        namespaces: Option<Selector>,
        pods: Selector,
    },
    Block {
        range: IpNet,
        except: Vec<IpNet>,
    },
}

#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct PolicyPort {
    pub protocol: Protocol,
    /// `None` for all.
    pub port: Option<TargetPort>,
    /// The end of a range that begins at `port`.
    pub last: Option<u16>,
}

impl Stored for Namespace {
    const KIND: Kind = Kind::Namespace;
}

impl Namespace {
    pub fn path(name: &str) -> String {
        Self::KIND.path(name, NAME)
    }

    pub fn frontends(&self) -> impl Iterator<Item = (&KubeService, &Frontend)> {
        self.services.iter().flat_map(|service| service.frontends.iter().map(move |frontend| (service, frontend)))
    }

    pub fn has_frontends(&self) -> bool {
        self.frontends().next().is_some()
    }

    /// Stands in for a document that cannot be read: the pods have no connections, and none may be evicted. `services`
    /// are all of the cluster.
    pub fn closed<'a>(name: &str, services: impl IntoIterator<Item = &'a Service>) -> Self {
        let is_member = |service: &&Service| {
            let labels = &service.spec.annotations.labels;
            let is_stored =
                labels.contains_key(DOCUMENT_LABEL) && labels.get(STACK_LABEL).is_some_and(|stack| stack == name);
            is_stored || PodDetails::of_task(&service.spec.task).is_some_and(|pod| pod.namespace == name)
        };
        let workload = |service: &Service| Workload {
            service: service.spec.annotations.name.clone(),
            labels: service.spec.task.containers.first().map(|first| first.labels.clone()).unwrap_or_default(),
            ..Workload::default()
        };
        Self {
            name: name.to_owned(),
            workloads: services.into_iter().filter(is_member).map(workload).collect(),
            policies: vec![NetworkPolicy {
                pods: Selector::default(),
                ingress: Some(Vec::new()),
                egress: Some(Vec::new()),
            }],
            budgets: vec![Budget {
                name: format!("of the unreadable document {}", Self::path(name)),
                max_unavailable: Some(Amount::Pods(0)),
                ..Budget::default()
            }],
            ..Self::default()
        }
    }
}

impl Workload {
    /// `None` if the pod of the task has the labels of its template.
    pub fn own_labels(&self, task: TaskId) -> Option<&Labels> {
        (!self.relabelled.is_empty()).then(|| self.relabelled.get(&task.to_string()))?
    }

    /// `None` for a name that the pods do not have.
    pub fn port(&self, target: &TargetPort, protocol: Protocol) -> Option<u16> {
        match target {
            TargetPort::Number(number) => Some(*number),
            TargetPort::Name(name) => {
                self.ports.iter().find(|own| own.name == *name && own.protocol == protocol).map(|own| own.number)
            }
        }
    }
}

/// A text as a DNS label (RFC 1123), with dashes for other characters. That of a stack's name is its namespace.
pub fn dns_label(text: &str) -> String {
    let lower = text.to_ascii_lowercase();
    let plain: String = lower.chars().map(|c| if c.is_ascii_alphanumeric() { c } else { '-' }).take(63).collect();
    let trimmed = plain.trim_matches('-');
    if trimmed.is_empty() { "x".to_owned() } else { trimmed.to_owned() }
}

/// The parts of the subnet of [`POD_NETWORK`] for pods and for Services.
pub fn halves(subnet: Ipv4Net) -> Option<(Ipv4Net, Ipv4Net)> {
    let mut halves = subnet.subnets(subnet.prefix_len() + 1).ok()?;
    halves.next().zip(halves.next())
}

/// The address of the Kubernetes API: the first one for Services.
pub fn api_address(subnet: Ipv4Net) -> Option<Ipv4Addr> {
    halves(subnet)?.1.hosts().next()
}

/// The address of [`DNS_SERVICE`]: the one before the API's, which no release has given to a Service.
pub fn dns_address(subnet: Ipv4Net) -> Option<Ipv4Addr> {
    Some(halves(subnet)?.1.network())
}

/// Whether a namespace was created with kubectl, or has pods or Services. `find` returns the document at a path.
pub fn exists(name: &str, find: impl Fn(&str) -> Option<std::sync::Arc<crate::model::Document>>) -> bool {
    [format!("{RESOURCE}//{name}"), Namespace::path(name)].iter().any(|path| find(path).is_some())
}

/// The network that all pods share.
pub fn shared_network(subnet: Ipv4Net) -> NetworkSpec {
    let range = halves(subnet).map(|(pods, _)| pods.into());
    NetworkSpec {
        annotations: Annotations { name: POD_NETWORK.to_owned(), labels: BTreeMap::new() },
        driver: Driver { name: "overlay".into(), options: BTreeMap::new() },
        ipam: vec![IpamConfig { subnet: Some(subnet.into()), range, ..IpamConfig::default() }],
        ..NetworkSpec::default()
    }
}
