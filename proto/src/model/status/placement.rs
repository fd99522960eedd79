//! Why no node can take a task: the counts of the scheduler's filters, and what is wrong with a volume.

use std::fmt;

use serde::{Deserialize, Serialize};

/// The scheduler's filters, in the order in which they are applied.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub enum Filter {
    /// The node is ready and active.
    Ready,
    /// The node's disk has room for a container.
    Disk,
    /// CPU, memory and generic resources are available.
    Resources,
    /// The drivers that the task needs are installed.
    Plugins,
    Constraints,
    Platform,
    /// The node's operator allows privileged tasks.
    Privileged,
    /// The node's operator allows devices in tasks.
    Device,
    /// The node has Docker's socket, or its operator allows the daemon's.
    Socket,
    /// The host-mode ports are free.
    HostPorts,
    /// The node has fewer tasks of the service than one node may have.
    MaxReplicas,
    /// The pods that a pod needs are beside the node.
    PodAffinity,
    /// No pod is beside the node that the pod avoids, or that avoids the pod.
    PodAntiAffinity,
    /// The node has the host paths that the task's group mounts.
    HostPaths,
    /// The node has the services that the task must be beside.
    Beside,
    /// The node has no service that the task must stay apart from.
    Apart,
    /// The node's zone may have another task of the service.
    Skew,
}

/// The numbers of nodes that the filters refused, the largest first. A node counts at the first filter that refuses it.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(transparent)]
pub struct Rejections {
    pub counts: Vec<FilterCount>,
}

#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "PascalCase")]
pub struct FilterCount {
    pub filter: Filter,
    /// 0 if unknown: the sentence of [`Filter::MaxReplicas`] has no number.
    pub nodes: u64,
    /// For [`Filter::Plugins`]: each of the nodes lacks one of these.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub drivers: Vec<MissingDriver>,
}

#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "PascalCase")]
pub struct MissingDriver {
    /// `log` or `volume`.
    pub kind: String,
    pub name: String,
}

/// Why a task cannot start with the data of a volume. Nodes are named by their host names.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(tag = "Code", rename_all_fields = "PascalCase")]
pub enum VolumeProblem {
    /// The nodes with the volume cannot take the task. `move_failure` is free text.
    NodesUnsuitable {
        nodes: NodeNames,
        rejections: Rejections,
        move_failure: Option<String>,
    },
    NodeRemoved {
        node: String,
    },
    /// The node no longer has the volume.
    Lost {
        node: String,
    },
    /// A restore or a failover to the node failed.
    RecoveryFailed {
        node: String,
        detail: String,
    },
    /// Several nodes have copies, and no record says which is current.
    Ambiguous {
        nodes: NodeNames,
    },
    /// Another volume of the task is on other nodes.
    Split {
        nodes: NodeNames,
        other_volume: String,
        other_nodes: NodeNames,
    },
}

#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "PascalCase")]
pub struct NodeNames {
    pub names: Vec<String>,
    /// The list is incomplete.
    pub has_more: bool,
}

impl Filter {
    pub const ALL: [Self; 17] = [
        Self::Ready,
        Self::Disk,
        Self::Resources,
        Self::Plugins,
        Self::Constraints,
        Self::Platform,
        Self::Privileged,
        Self::Device,
        Self::Socket,
        Self::HostPorts,
        Self::MaxReplicas,
        Self::PodAffinity,
        Self::PodAntiAffinity,
        Self::HostPaths,
        Self::Beside,
        Self::Apart,
        Self::Skew,
    ];
}

impl Rejections {
    pub fn has(&self, filter: Filter) -> bool {
        self.counts.iter().any(|count| count.filter == filter)
    }

    /// The counts in words; empty without any.
    pub fn list(&self) -> String {
        self.counts.iter().map(ToString::to_string).collect::<Vec<_>>().join("; ")
    }
}

/// swarmkit's form.
impl fmt::Display for Rejections {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("no suitable node")?;
        if self.counts.is_empty() { Ok(()) } else { write!(f, " ({})", self.list()) }
    }
}

/// swarmkit's texts.
impl fmt::Display for FilterCount {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let (nodes, verb) = match self.nodes {
            1 => ("1 node".to_owned(), "does"),
            count => (format!("{count} nodes"), "do"),
        };
        match self.filter {
            Filter::Ready => write!(f, "{nodes} not available for new tasks"),
            Filter::Disk => write!(f, "disk full on {nodes}"),
            Filter::Resources => write!(f, "insufficient resources on {nodes}"),
            Filter::Plugins => {
                let drivers = self.drivers.iter().map(|MissingDriver { kind, name }| format!("{kind} driver {name}"));
                write!(f, "missing {} on {nodes}", drivers.collect::<Vec<_>>().join(" or "))
            }
            Filter::Constraints => write!(f, "scheduling constraints not satisfied on {nodes}"),
            Filter::Platform => write!(f, "unsupported platform on {nodes}"),
            Filter::Privileged => write!(f, "{nodes} {verb} not allow privileged containers"),
            Filter::Device => write!(f, "{nodes} {verb} not allow devices in tasks"),
            Filter::Socket => write!(f, "{nodes} {verb} not allow the API socket in tasks"),
            Filter::HostPorts => write!(f, "host-mode port already in use on {nodes}"),
            Filter::MaxReplicas => f.write_str("max replicas per node limit exceed"),
            Filter::PodAffinity => write!(f, "pod affinity not satisfied on {nodes}"),
            Filter::PodAntiAffinity => write!(f, "pod anti-affinity not satisfied on {nodes}"),
            Filter::HostPaths => write!(f, "{nodes} {verb} not have its host paths"),
            Filter::Beside => write!(f, "skep.beside not satisfied on {nodes}"),
            Filter::Apart => write!(f, "skep.apart not satisfied on {nodes}"),
            Filter::Skew => write!(f, "skep.max-skew not satisfied on {nodes}"),
        }
    }
}

/// The predicate of a sentence about the volume.
impl fmt::Display for VolumeProblem {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::NodesUnsuitable { nodes, rejections, move_failure } => {
                write!(f, "is on {nodes}: {rejections}")?;
                if let Some(why) = move_failure {
                    write!(f, ", and it was not moved: {why}")?;
                }
                Ok(())
            }
            Self::NodeRemoved { node } => write!(f, "is on node {node}, which was removed from the cluster"),
            Self::Lost { node } => write!(f, "was on node {node}, which no longer has it"),
            Self::RecoveryFailed { node, detail } => write!(f, "is not on node {node}: {detail}"),
            Self::Ambiguous { nodes } => write!(f, "has copies on {nodes}, and which one is current is unknown"),
            Self::Split { nodes, other_volume, other_nodes } => {
                write!(f, "is on {nodes}, but the volume {other_volume} is on {other_nodes}")
            }
        }
    }
}

impl NodeNames {
    pub fn one(name: impl Into<String>) -> Self {
        Self { names: vec![name.into()], has_more: false }
    }

    /// The name, if there is exactly one node.
    pub fn only(&self) -> Option<&str> {
        match self.names.as_slice() {
            [name] if !self.has_more => Some(name),
            _ => None,
        }
    }
}

impl fmt::Display for NodeNames {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self.only() {
            Some(name) => write!(f, "node {name}"),
            None => write!(f, "nodes {}{}", self.names.join(", "), if self.has_more { " and others" } else { "" }),
        }
    }
}
