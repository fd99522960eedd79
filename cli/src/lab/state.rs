//! The saved state of a lab.

use std::collections::hash_map::DefaultHasher;
use std::hash::{Hash, Hasher};
use std::net::{Ipv4Addr, Ipv6Addr};
use std::path::{Path, PathBuf};

use anyhow::{Context, bail};
use serde::{Deserialize, Serialize};
use skep_io::file::{self, Kind};

use super::UpOptions;
use super::faults::Faults;
use super::process::ProcessId;

/// The content of `lab.json`.
#[derive(Debug, Clone, Serialize, Deserialize)]
pub struct LabState {
    /// Six hexadecimal digits, derived from the directory. Names of the lab's kernel objects contain them.
    pub id: String,
    /// A /24.
    pub subnet: Ipv4Addr,
    /// The value of `net.ipv4.ip_forward` before the lab changed it.
    pub forwarding_before: Option<bool>,
    /// Registries that may be used without TLS.
    pub insecure_registries: Vec<String>,
    /// Additional arguments for every daemon.
    #[serde(default)]
    pub daemon_args: Vec<String>,
    /// Whether each node has a file system of its own.
    #[serde(default)]
    pub separate_files: bool,
    /// Directories of the host that such nodes see.
    #[serde(default)]
    pub shared: Vec<PathBuf>,
    /// Whether the flushes of nodes are intercepted, so that their disks can be slow.
    #[serde(default)]
    pub disk_faults: bool,
    #[serde(default)]
    pub faults: Faults,
    /// Managers first.
    pub nodes: Vec<NodeState>,
}

#[derive(Debug, Clone, Serialize, Deserialize)]
pub struct NodeState {
    /// `m1`, `w1`, …
    pub name: String,
    pub manager: bool,
    pub address: Ipv4Addr,
    /// `None` on a host without IPv6.
    #[serde(default)]
    pub address6: Option<Ipv6Addr>,
    pub socket: PathBuf,
    /// The daemon, once it was started.
    pub process: Option<ProcessId>,
}

impl NodeState {
    /// `manager` or `worker`.
    pub fn role(&self) -> &'static str {
        if self.manager { "manager" } else { "worker" }
    }

    /// The daemon's pid; 0 when none was started.
    pub fn pid(&self) -> i32 {
        self.process.map_or(0, |p| p.pid)
    }

    pub fn docker_host(&self) -> String {
        format!("unix://{}", self.socket.display())
    }

    /// Name of the node's port on the bridge.
    pub fn bridge_port(&self) -> String {
        super::network::port(&self.name)
    }
}

impl LabState {
    pub fn path(dir: &Path) -> PathBuf {
        dir.join("lab.json")
    }

    /// Chooses names and addresses. Creates nothing.
    pub fn plan(dir: &Path, options: &UpOptions) -> anyhow::Result<Self> {
        let id = lab_id(dir);
        let taken = routed_subnets().context("reading the host's routes")?;
        let start = u8::from_str_radix(&id[..2], 16).unwrap_or(0);
        let subnet = (0..=255u8)
            .map(|step| Ipv4Addr::new(172, 31, start.wrapping_add(step), 0))
            .find(|subnet| !taken.contains(subnet))
            .context("every subnet of 172.31.0.0/16 is in use on this host")?;
        let [a, b, c, _] = subnet.octets();
        let prefix = super::network::has_ipv6().then(|| prefix6(&id));
        let node = |name: String, manager: bool, last: u16| {
            let last = u8::try_from(last).expect("the number of nodes was checked");
            let socket = dir.join(&name).join("docker.sock");
            let address6 = prefix.map(|prefix| address6(prefix, last));
            NodeState { name, manager, address: Ipv4Addr::new(a, b, c, last), address6, socket, process: None }
        };
        let managers = (1..=options.managers).map(|n| node(format!("m{n}"), true, 10 + n));
        let workers = (1..=options.workers).map(|n| node(format!("w{n}"), false, 110 + n));
        let nodes: Vec<NodeState> = managers.chain(workers).collect();
        if let Some(long) = nodes.iter().find(|n| n.socket.as_os_str().len() > 100) {
            bail!("{} is too long for a unix socket (107 bytes): choose a shorter --dir", long.socket.display());
        }
        Ok(Self {
            id,
            subnet,
            forwarding_before: None,
            insecure_registries: options.insecure_registries.clone(),
            daemon_args: options.daemon_args.clone(),
            separate_files: options.separate_files,
            shared: options.shared.clone(),
            disk_faults: options.disk_faults,
            faults: Faults::default(),
            nodes,
        })
    }

    pub fn load(dir: &Path) -> anyhow::Result<Self> {
        let path = Self::path(dir);
        let bytes = std::fs::read(&path).with_context(|| format!("{} does not hold a lab", dir.display()))?;
        serde_json::from_slice(&bytes).with_context(|| format!("{} is damaged", path.display()))
    }

    /// Writes the file atomically.
    pub fn save(&self, dir: &Path) -> anyhow::Result<()> {
        let path = Self::path(dir);
        file::replace(&path, &serde_json::to_vec_pretty(self)?, Kind::Durable)
            .with_context(|| format!("writing {}", path.display()))
    }

    pub fn node(&self, name: &str) -> anyhow::Result<&NodeState> {
        self.nodes.iter().find(|n| n.name == name).with_context(|| self.no_such_node(name))
    }

    pub fn node_mut(&mut self, name: &str) -> anyhow::Result<&mut NodeState> {
        let message = self.no_such_node(name);
        self.nodes.iter_mut().find(|n| n.name == name).context(message)
    }

    fn no_such_node(&self, name: &str) -> String {
        let names: Vec<&str> = self.nodes.iter().map(|n| n.name.as_str()).collect();
        format!("no node {name} in this lab: it has {}", names.join(", "))
    }

    /// The lab's cgroup, relative to the root of each hierarchy.
    pub fn cgroup(&self) -> String {
        format!("skep-lab-{}", self.id)
    }
}

/// Derived from the directory, so that `down` finds what an interrupted lab left behind.
fn lab_id(dir: &Path) -> String {
    let mut hasher = DefaultHasher::new();
    dir.hash(&mut hasher);
    format!("{:06x}", hasher.finish() & 0xff_ffff)
}

/// The lab's /64 of unique local addresses (RFC 4193): a fixed prefix, `lab` in ASCII, and the lab's id.
pub fn prefix6(id: &str) -> Ipv6Addr {
    let number = u32::from_str_radix(id, 16).unwrap_or(0);
    let [_, a, b, c] = number.to_be_bytes();
    Ipv6Addr::from([0xfd, 0x6c, 0x61, 0x62, a, b, c, 0, 0, 0, 0, 0, 0, 0, 0, 0])
}

/// The IPv6 address that looks like the IPv4 one: `::111` for `.111`.
pub fn address6(prefix: Ipv6Addr, last: u8) -> Ipv6Addr {
    let digits = u128::from_str_radix(&last.to_string(), 16).expect("decimal digits are hexadecimal ones");
    Ipv6Addr::from_bits(prefix.to_bits() | digits)
}

/// The /24s of 172.31.0.0/16 to which the host has a route (proc(5), `/proc/net/route`: destinations in network order,
/// as little-endian hexadecimal numbers).
fn routed_subnets() -> std::io::Result<Vec<Ipv4Addr>> {
    let table = std::fs::read_to_string("/proc/net/route")?;
    let destinations = table.lines().skip(1).filter_map(|line| line.split_whitespace().nth(1));
    Ok(destinations
        .filter_map(|hex| u32::from_str_radix(hex, 16).ok())
        .map(|n| Ipv4Addr::from(n.to_le_bytes()))
        .map(|a| Ipv4Addr::new(a.octets()[0], a.octets()[1], a.octets()[2], 0))
        .collect())
}
