//! The namespaces of a container in its OCI configuration. Pure.

use std::path::PathBuf;

use serde_json::{Value, json};

use super::spec::Input;

/// The network namespace of a container.
#[derive(Debug, Clone, PartialEq, Eq, Default)]
pub enum Netns {
    /// A new one with only the loopback interface.
    #[default]
    New,
    Host,
    /// An existing one.
    Path(PathBuf),
}

/// What a container shares with others.
#[derive(Debug, Clone, PartialEq, Eq, Default)]
pub struct Joined {
    pub netns: Netns,
    /// The PID namespace; `None` for a new one.
    pub pid: Option<PathBuf>,
    /// The IPC namespace; `None` for a new one.
    pub ipc: Option<PathBuf>,
    /// The directory on the node that is mounted at `/dev/shm`; `None` for a new file system.
    pub shm: Option<PathBuf>,
}

/// The entries of `linux.namespaces`. The container is in the node's namespace of each kind that is missing.
pub fn namespaces(input: &Input<'_>) -> Vec<Value> {
    let isolation = &input.config.isolation;
    let joined = input.joined;
    let entry = |kind: &str, path: &Option<PathBuf>| match path {
        Some(path) => json!({"type": kind, "path": path}),
        None => json!({"type": kind}),
    };
    let mut namespaces = vec![entry("mount", &None)];
    for (kind, is_nodes, path) in [
        ("uts", isolation.host_uts, &None),
        ("pid", isolation.host_pid, &joined.pid),
        ("ipc", isolation.host_ipc, &joined.ipc),
    ] {
        if !is_nodes {
            namespaces.push(entry(kind, path));
        }
    }
    match &joined.netns {
        Netns::New => namespaces.push(json!({"type": "network"})),
        Netns::Path(path) => namespaces.push(json!({"type": "network", "path": path})),
        Netns::Host => {}
    }
    // A stored container may lack the setting.
    if !isolation.host_cgroups.unwrap_or(!input.unified || input.config.privileged) {
        namespaces.push(json!({"type": "cgroup"}));
    }
    namespaces
}
