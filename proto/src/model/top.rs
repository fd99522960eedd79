//! What `skep top` shows. The JSON format is skep's own; fields are only ever added.

use serde::{Deserialize, Serialize};

use super::finding::Finding;

#[derive(Debug, Clone, PartialEq, Eq, Default, Serialize, Deserialize)]
#[serde(rename_all = "PascalCase", default)]
pub struct Top {
    /// The cluster in one sentence.
    pub summary: String,
    pub findings: Vec<Finding>,
    /// Those that need attention first.
    pub services: Vec<TopService>,
    /// Managers first, then by name.
    pub nodes: Vec<TopNode>,
}

#[derive(Debug, Clone, PartialEq, Eq, Default, Serialize, Deserialize)]
#[serde(rename_all = "PascalCase", default)]
pub struct TopService {
    pub name: String,
    /// `failing`, `waiting`, `starting`, `running`, `completed` or `off`.
    pub condition: String,
    pub running: u64,
    pub desired: u64,
    /// Tasks that ran when their node last reported, on a host that may still be up.
    pub unknown: u64,
    /// Tasks of a job's latest run that have succeeded.
    pub completed: u64,
    pub image: String,
    /// Thousandths of a CPU that its containers use.
    pub cpu: u64,
    /// Bytes that they use.
    pub memory: u64,
}

#[derive(Debug, Clone, PartialEq, Eq, Default, Serialize, Deserialize)]
#[serde(rename_all = "PascalCase", default)]
pub struct TopNode {
    pub name: String,
    /// `leader`, `manager` or `worker`.
    pub role: String,
    /// `ready`, `down`, …; with the availability where it is not active.
    pub state: String,
    pub tasks: u64,
    /// Thousandths of a CPU in use; `None` until the node has reported it.
    pub cpu: Option<u64>,
    /// Thousandths of a CPU.
    pub cpus: u64,
    /// Bytes in use.
    pub memory_used: Option<u64>,
    /// Bytes.
    pub memory: u64,
    /// Thousandths of a CPU that tasks reserve.
    pub reserved_cpus: u64,
    /// Bytes that tasks reserve.
    pub reserved_memory: u64,
}
