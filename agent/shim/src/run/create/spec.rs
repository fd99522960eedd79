//! The parts of the OCI configuration that the engine writes (runtime-spec, `config.md` and `config-linux.md`).
//! Capabilities, filters and limits of the cgroup come from [`Params`](crate::protocol::Params).

use std::collections::BTreeMap;
use std::path::{Path, PathBuf};

use serde::Deserialize;
use serde_json::Value;

use super::During;
use crate::protocol::SPEC;

#[derive(Deserialize)]
pub struct Spec {
    pub process: Process,
    pub root: Root,
    pub hostname: Option<String>,
    pub domainname: Option<String>,
    pub mounts: Vec<Mount>,
    pub hooks: Option<Hooks>,
    pub linux: Linux,
}

impl Spec {
    /// Reads it from a run directory.
    pub fn read(dir: &Path) -> Result<Self, String> {
        const STEP: &str = "reading the container's configuration";
        serde_json::from_slice(&std::fs::read(dir.join(SPEC)).during(STEP)?).during(STEP)
    }
}

#[derive(Deserialize)]
pub struct Process {
    pub user: User,
    pub args: Vec<String>,
    pub env: Vec<String>,
    pub cwd: String,
    pub rlimits: Vec<Rlimit>,
}

#[derive(Deserialize)]
#[serde(rename_all = "camelCase")]
pub struct User {
    pub uid: u32,
    pub gid: u32,
    pub additional_gids: Vec<u32>,
}

#[derive(Deserialize)]
pub struct Rlimit {
    /// Such as `RLIMIT_NOFILE`.
    #[serde(rename = "type")]
    pub name: String,
    pub soft: u64,
    pub hard: u64,
}

#[derive(Deserialize)]
pub struct Root {
    pub path: PathBuf,
    pub readonly: bool,
}

#[derive(Deserialize)]
pub struct Mount {
    pub destination: PathBuf,
    #[serde(rename = "type")]
    pub kind: String,
    pub source: String,
    pub options: Vec<String>,
    /// skep's addition: containers can change the source's path, which had no links when it was checked.
    #[serde(default, rename = "isSubpath")]
    pub is_subpath: bool,
}

#[derive(Default, Deserialize)]
#[serde(default, rename_all = "camelCase")]
pub struct Hooks {
    pub prestart: Vec<Hook>,
    pub create_runtime: Vec<Hook>,
    pub create_container: Vec<Hook>,
    pub start_container: Vec<Hook>,
}

#[derive(Deserialize)]
pub struct Hook {
    pub path: String,
    /// Including the program's name.
    pub args: Vec<String>,
    pub env: Vec<String>,
    /// In seconds.
    pub timeout: Option<u32>,
}

#[derive(Deserialize)]
#[serde(rename_all = "camelCase")]
pub struct Linux {
    pub namespaces: Vec<Namespace>,
    pub sysctl: BTreeMap<String, String>,
    pub resources: Resources,
    pub devices: Vec<Device>,
    pub cgroups_path: PathBuf,
    pub rootfs_propagation: String,
    pub masked_paths: Vec<PathBuf>,
    pub readonly_paths: Vec<PathBuf>,
}

impl Linux {
    /// `None` if the container is in the node's namespace of this kind.
    pub fn namespace(&self, kind: NamespaceKind) -> Option<&Namespace> {
        self.namespaces.iter().find(|namespace| namespace.kind == kind)
    }
}

#[derive(Deserialize)]
pub struct Namespace {
    #[serde(rename = "type")]
    pub kind: NamespaceKind,
    /// `None` for a new one.
    pub path: Option<PathBuf>,
}

#[derive(Clone, Copy, PartialEq, Eq, Deserialize)]
#[serde(rename_all = "lowercase")]
pub enum NamespaceKind {
    Mount,
    Pid,
    Uts,
    Ipc,
    Network,
    Cgroup,
}

#[derive(Deserialize)]
pub struct Resources {
    /// The rules for devices; the last one that matches applies.
    pub devices: Vec<Value>,
}

#[derive(Deserialize)]
#[serde(rename_all = "camelCase")]
pub struct Device {
    pub path: PathBuf,
    /// `b`, `c`, `u` or `p`.
    #[serde(rename = "type")]
    pub kind: char,
    pub major: u32,
    pub minor: u32,
    pub file_mode: u32,
    pub uid: u32,
    pub gid: u32,
}
