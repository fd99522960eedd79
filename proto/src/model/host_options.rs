//! Settings that plain containers have and Swarm's tasks lack. Compose files use them.

use std::collections::BTreeMap;

use serde::{Deserialize, Serialize};

/// A part of the Engine API's `HostConfig`, for the container of a task. Stored since cluster version 11.
#[derive(Debug, Clone, PartialEq, Eq, Default, Serialize, Deserialize)]
#[serde(rename_all = "PascalCase", default)]
#[allow(clippy::struct_excessive_bools)] // Each is one of Docker's flags.
pub struct HostOptions {
    /// Use the node's PID namespace.
    pub host_pid: bool,
    pub host_ipc: bool,
    pub host_uts: bool,
    pub host_cgroups: bool,
    /// Mask no paths below `/proc` and `/sys`.
    pub system_paths_unconfined: bool,
    /// Additional devices that may be opened, like `c 1:3 rwm`.
    pub device_rules: Vec<String>,
    pub domainname: String,
    /// Relative weight of its CPU time; 0 for the default of 1024.
    pub cpu_shares: u64,
    /// Allowed CPUs, like `0-2,4`; empty for all.
    pub cpuset: String,
    /// For the OCI runtime.
    pub annotations: BTreeMap<String, String>,
}

impl HostOptions {
    /// Whether they let the container reach into its node.
    pub fn is_privileged(&self) -> bool {
        self.host_pid || self.host_ipc || self.host_uts || self.host_cgroups || self.system_paths_unconfined
    }
}
