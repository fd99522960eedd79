//! Requests and reports of `skep doctor`. The JSON format is skep's own; fields are only ever added.

use std::net::SocketAddr;

use serde::{Deserialize, Serialize};

use super::finding::Finding;

/// Names of the checks of the data path between two nodes.
pub const TUNNEL: &str = "tunnel";
pub const PATH_MTU: &str = "path MTU";
pub const VOLUME_DISK: &str = "volume disk";
pub const TRACING: &str = "tracing";

/// The result of a check, in ascending order of severity.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Default, Serialize, Deserialize)]
#[serde(rename_all = "lowercase")]
pub enum Outcome {
    #[default]
    Ok,
    /// It works, but not well, or maybe not for long.
    Warning,
    Failed,
}

/// The result of one check.
#[derive(Debug, Clone, PartialEq, Eq, Default, Serialize, Deserialize)]
#[serde(rename_all = "PascalCase", default)]
pub struct Check {
    /// What was checked, in a few words.
    pub name: String,
    /// Name of the other node in a check between two nodes; empty otherwise.
    pub peer: String,
    pub outcome: Outcome,
    /// What the check found.
    pub seen: String,
    /// What to do; empty if there is no problem.
    pub advice: String,
}

impl Check {
    pub fn ok(name: &str, seen: impl Into<String>) -> Self {
        Self { name: name.into(), seen: seen.into(), ..Self::default() }
    }

    pub fn warning(name: &str, seen: impl Into<String>, advice: impl Into<String>) -> Self {
        Self { outcome: Outcome::Warning, advice: advice.into(), ..Self::ok(name, seen) }
    }

    pub fn failed(name: &str, seen: impl Into<String>, advice: impl Into<String>) -> Self {
        Self { outcome: Outcome::Failed, advice: advice.into(), ..Self::ok(name, seen) }
    }

    /// Sets the other node of a check between two nodes.
    #[must_use]
    pub fn with(mut self, peer: &str) -> Self {
        peer.clone_into(&mut self.peer);
        self
    }
}

/// The request to a node, with the cluster's members as the requesting manager knows them.
#[derive(Debug, Clone, PartialEq, Eq, Default, Serialize, Deserialize)]
#[serde(rename_all = "PascalCase", default)]
pub struct Question {
    /// The nodes that are asked, including the recipient and all managers. Empty for a node outside a cluster, or if the request does not come from a
    /// manager.
    pub members: Vec<Member>,
    pub leader_needs: LeaderNeeds,
}

/// The programs that each manager must have, because stacks follow repositories.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default, Serialize, Deserialize)]
#[serde(rename_all = "PascalCase", default)]
pub struct LeaderNeeds {
    pub git: bool,
    pub ssh: bool,
}

#[derive(Debug, Clone, PartialEq, Eq, Default, Serialize, Deserialize)]
#[serde(rename_all = "PascalCase", default)]
pub struct Member {
    pub id: String,
    /// Host name.
    pub name: String,
    /// The manager's address for other nodes; `None` for a worker.
    pub manager: Option<SocketAddr>,
}

/// The answer of a node.
#[derive(Debug, Clone, PartialEq, Eq, Default, Serialize, Deserialize)]
#[serde(rename_all = "PascalCase", default)]
pub struct Report {
    /// The node's clock at the start of the checks, in milliseconds since the Unix epoch.
    pub began: u64,
    /// The node's clock at their end.
    pub ended: u64,
    pub checks: Vec<Check>,
    /// The node's view of the cluster; `None` outside a cluster.
    pub known: Option<Known>,
}

/// A node's view of the cluster's network, on which its DNS, virtual addresses and published ports are based.
#[derive(Debug, Clone, PartialEq, Eq, Default, Serialize, Deserialize)]
#[serde(rename_all = "PascalCase", default)]
pub struct Known {
    /// Ids of nodes.
    pub nodes: Vec<String>,
    /// Ids of networks that the node uses.
    pub networks: Vec<String>,
    /// Ids of services on these networks, and of services with ingress ports.
    pub services: Vec<String>,
    /// Ids of tasks that get new connections.
    pub serving: Vec<String>,
}

/// The results of all nodes.
#[derive(Debug, Clone, PartialEq, Eq, Default, Serialize, Deserialize)]
#[serde(rename_all = "PascalCase", default)]
pub struct Diagnosis {
    /// One entry for each node that was asked.
    pub nodes: Vec<NodeDiagnosis>,
    /// Whether it covers the whole cluster: only a manager can ask other nodes.
    pub whole: bool,
    /// Nodes of a large cluster that were not asked.
    pub unasked: usize,
    /// Problems of services, nodes and managers that the cluster's state shows.
    pub findings: Vec<Finding>,
}

#[derive(Debug, Clone, PartialEq, Eq, Default, Serialize, Deserialize)]
#[serde(rename_all = "PascalCase", default)]
pub struct NodeDiagnosis {
    /// Empty outside a cluster.
    pub id: String,
    /// Host name.
    pub name: String,
    pub checks: Vec<Check>,
}

impl Diagnosis {
    pub fn worst(&self) -> Outcome {
        let checks = self.nodes.iter().flat_map(|node| &node.checks).map(|check| check.outcome);
        checks.chain(self.findings.iter().map(|finding| finding.outcome)).max().unwrap_or_default()
    }
}
