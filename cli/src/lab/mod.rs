//! `skep lab`: runs a whole cluster on this machine.
//!
//! Each node has a network namespace, connected to a bridge in another namespace, which a veth pair connects to the
//! host:
//!
//! ```text
//!   host                lab bridge namespace            node m1
//!   skl<id>h .1 ------- host --+-- br0 --+-- p-m1 ------ eth0 .11    daemon, netd, shims, containers
//!                                        +-- p-w1 ------ eth0 .21    …
//! ```
//!
//! The lab's state is one file, `lab.json`. Its kernel objects can be found by the lab's id alone, so that `down` works
//! after any crash. Names of links, tables and cgroups contain the id, so that labs can coexist.

mod cluster;
mod daemons;
mod disks;
mod faults;
mod files;
mod links;
mod loop_device;
mod mounts;
mod network;
mod process;
mod state;
mod sys;
mod teardown;

use std::net::Ipv4Addr;
use std::os::unix::process::CommandExt;
use std::path::{Path, PathBuf};
use std::process::Command;

use anyhow::{Context, bail, ensure};
use serde_json::json;

use disks::Disk;
pub use disks::{FileSystem, Journal};
pub use faults::Fault;
use faults::FaultTarget;
use state::LabState;

#[derive(Debug, Clone)]
pub struct UpOptions {
    pub managers: u16,
    pub workers: u16,
    /// Registries that may be used without TLS.
    pub insecure_registries: Vec<String>,
    /// Additional arguments for every daemon.
    pub daemon_args: Vec<String>,
    /// Whether to call `swarm init` and `swarm join`.
    pub form_cluster: bool,
    /// UDP port of unencrypted networks, as for `swarm init`; 0 for the default.
    pub data_path_port: u16,
    /// Whether each node has a file system of its own.
    pub separate_files: bool,
    /// Directories of the host that such nodes see.
    pub shared: Vec<PathBuf>,
    /// Whether disks can be made slow later.
    pub disk_faults: bool,
    /// The file system of each node's own disk; `None` keeps the nodes' files on the host's disk.
    pub disks: Option<FileSystem>,
}

#[derive(Debug)]
pub struct Lab {
    dir: PathBuf,
    state: LabState,
}

/// Limits by the addresses of a lab: .11 to .109 are managers, .111 to .249 workers.
const MAX_MANAGERS: u16 = 99;
const MAX_WORKERS: u16 = 139;

impl Lab {
    /// Creates a lab, and waits until every node is ready. A failure removes it again.
    pub fn up(dir: &Path, options: &UpOptions) -> anyhow::Result<Self> {
        ensure!(options.managers >= 1, "a lab needs at least one manager: --managers 1");
        ensure!(
            options.managers <= MAX_MANAGERS && options.workers <= MAX_WORKERS,
            "a lab has at most {MAX_MANAGERS} managers and {MAX_WORKERS} workers"
        );
        for shared in &options.shared {
            let is_plain =
                shared.is_absolute() && shared.components().all(|part| part != std::path::Component::ParentDir);
            ensure!(
                is_plain && shared.parent().is_some() && shared.is_dir(),
                "--share {}: name an existing directory below / by its absolute path",
                shared.display()
            );
        }
        require_root()?;
        std::fs::create_dir_all(dir).with_context(|| format!("creating {}", dir.display()))?;
        let dir = dir.canonicalize()?;
        if LabState::path(&dir).exists() {
            bail!(
                "{} holds a lab already: `skep lab start --dir {0}` starts it, `skep lab down --dir {0}` removes it",
                dir.display()
            );
        }
        // Removing a lab needs it too.
        network::nft(None, "")?;
        let state = LabState::plan(&dir, options)?;
        state.save(&dir)?;
        let mut lab = Self { dir, state };
        if let Err(error) = lab.build(options) {
            for node in &lab.state.nodes {
                if let Some(tail) = daemons::log_tail(&lab.dir, &node.name) {
                    eprintln!("--- last lines of the daemon of {}\n{tail}", node.name);
                }
            }
            if let Err(second) = teardown::run(&lab.dir, &lab.state) {
                eprintln!("removing the lab failed too: {second:#}");
            }
            return Err(error);
        }
        Ok(lab)
    }

    fn build(&mut self, options: &UpOptions) -> anyhow::Result<()> {
        network::build(&self.dir, &self.state)?;
        let names: Vec<String> = self.state.nodes.iter().map(|n| n.name.clone()).collect();
        for name in &names {
            if let Some(file_system) = options.disks {
                Disk::create(&self.dir, name, file_system).with_context(|| format!("making the disk of {name}"))?;
            }
            daemons::spawn(&self.dir, &mut self.state, name)?;
        }
        self.state.save(&self.dir)?;
        let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build()?;
        runtime.block_on(cluster::wait_for_sockets(&self.state))?;
        if options.form_cluster {
            runtime.block_on(cluster::form(&self.state, options.data_path_port))?;
        }
        Ok(())
    }

    /// Opens the lab in a directory.
    pub fn open(dir: &Path) -> anyhow::Result<Self> {
        let dir = dir.canonicalize().with_context(|| format!("{} does not exist: is there a lab?", dir.display()))?;
        let state = LabState::load(&dir)?;
        Ok(Self { dir, state })
    }

    /// Removes all that belongs to a lab, also after an interrupted `up` or `down`.
    pub fn down(dir: &Path) -> anyhow::Result<()> {
        require_root()?;
        let lab = Self::open(dir)?;
        teardown::run(&lab.dir, &lab.state)
    }

    /// Kills a node's daemon with SIGKILL.
    pub fn kill(&mut self, node: &str) -> anyhow::Result<()> {
        let state = self.state.node_mut(node)?;
        ensure!(daemons::kill(state)?, "the daemon of {node} does not run");
        self.state.save(&self.dir)
    }

    /// Simulates a power failure of a node: its processes, mounts, links and namespace are gone. A disk of its own
    /// keeps only what was flushed.
    pub fn power_off(&mut self, node: &str, journal: Journal) -> anyhow::Result<()> {
        let known = self.state.node(node)?;
        ensure!(
            journal == Journal::Committed || Disk::find(&self.dir, node).is_some(),
            "{node} has no disk of its own, so it loses no writes: create the lab with `skep lab up --disks ext4`"
        );
        teardown::power_off(&self.dir, &self.state, known, journal)?;
        self.state.node_mut(node)?.process = None;
        self.state.save(&self.dir)
    }

    /// Starts a node's daemon, or all stopped ones, and waits until they answer. First restores the node's namespace
    /// after a power failure, and the whole lab after a reboot of this machine.
    pub fn start(&mut self, node: Option<&str>) -> anyhow::Result<()> {
        let names: Vec<String> = match node {
            Some(node) => {
                ensure!(!daemons::is_running(self.state.node(node)?), "the daemon of {node} runs already");
                vec![node.to_owned()]
            }
            None => self.state.nodes.iter().filter(|n| !daemons::is_running(n)).map(|n| n.name.clone()).collect(),
        };
        if !network::has_bridge(&self.state)? {
            for node in &self.state.nodes {
                teardown::power_off(&self.dir, &self.state, node, Journal::Committed)?;
            }
            network::build_bridge(&self.dir, &self.state)?;
            faults::restore(&self.dir, &mut self.state)?;
        }
        for name in &names {
            let known = self.state.node(name)?;
            if let Some(disk) = Disk::find(&self.dir, name) {
                disk.mount()?;
            }
            if !network::has_node(&self.dir, known) {
                network::connect_node(&self.dir, &self.state, known)?;
                faults::reconnect(&self.dir, &mut self.state)?;
            }
            daemons::spawn(&self.dir, &mut self.state, name)?;
        }
        self.state.save(&self.dir)?;
        let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build()?;
        names.iter().try_for_each(|name| runtime.block_on(cluster::wait_for_socket(self.state.node(name)?)))
    }

    /// Disconnects one node, or a pair.
    pub fn cut(&self, a: &str, b: Option<&str>) -> anyhow::Result<()> {
        self.target(a, b)?;
        self.set_cut(a, b, true)
    }

    /// Gives a node, or the link between two nodes, a fault that lasts until [`Self::heal`].
    pub fn inject(&mut self, a: &str, b: Option<&str>, fault: Fault) -> anyhow::Result<()> {
        require_root()?;
        let target = self.target(a, b)?;
        ensure!(
            self.state.disk_faults || !matches!(fault, Fault::SlowDisk(_)),
            "the disks of this lab cannot be slowed: create it with `skep lab up --disk-faults`"
        );
        let injected = faults::inject(&self.dir, &mut self.state, &target, fault);
        self.state.save(&self.dir).and(injected)
    }

    /// Ends the cut and the faults of one node, or those of a pair.
    pub fn heal(&mut self, a: &str, b: Option<&str>) -> anyhow::Result<()> {
        let target = self.target(a, b)?;
        if faults::heal(&self.dir, &mut self.state, &target)? {
            self.state.save(&self.dir)?;
        }
        // A node without power has no port.
        if b.is_some() || network::has_node(&self.dir, self.state.node(a)?) {
            self.set_cut(a, b, false)?;
        }
        Ok(())
    }

    fn target(&self, a: &str, b: Option<&str>) -> anyhow::Result<FaultTarget> {
        ensure!(b != Some(a), "a pair needs two different nodes, but both are {a}");
        std::iter::once(a).chain(b).try_for_each(|name| self.state.node(name).map(drop))?;
        Ok(FaultTarget::new(a, b))
    }

    fn set_cut(&self, a: &str, b: Option<&str>, cut: bool) -> anyhow::Result<()> {
        let a = self.state.node(a)?;
        match b {
            None => network::set_node_cut(&self.dir, a, cut),
            Some(b) => network::set_pair_cut(&self.dir, a, self.state.node(b)?, cut),
        }
    }

    /// Delays frames by this time. Returns only on failure.
    pub fn run_delay_line(&self, millis: u64) -> anyhow::Result<()> {
        faults::delay::run_line(&self.state, millis)
    }

    /// Delays the flushes of a daemon or command, and those of its children, until all have ended.
    pub fn supervise_disk(&self, node: &str) -> anyhow::Result<()> {
        faults::disk::supervise(&self.dir, node)
    }

    /// Replaces this process by a command on a node. Returns only on failure.
    pub fn exec(&self, node: &str, command: &[String]) -> anyhow::Error {
        let attempt = || -> anyhow::Result<!> {
            let node = self.state.node(node)?;
            let (program, args) = command.split_first().context("no command")?;
            enter(&self.dir, &self.state, &node.name)?;
            let error = Command::new(program).args(args).env("DOCKER_HOST", node.docker_host()).exec();
            Err(error).with_context(|| format!("running {program}"))
        };
        match attempt() {
            Err(error) => error,
            Ok(never) => match never {},
        }
    }

    pub fn print_status(&self, as_json: bool) -> anyhow::Result<()> {
        let rows = self.state.nodes.iter().map(|n| (n, if daemons::is_running(n) { "running" } else { "stopped" }));
        if as_json {
            let nodes: Vec<_> = rows
                .map(|(n, state)| {
                    json!({"name": n.name, "role": n.role(), "address": n.address, "address6": n.address6, "socket": n.socket, "pid": n.pid(), "state": state, "faults": self.state.faults.describe(&n.name)})
                })
                .collect();
            println!("{}", serde_json::to_string(&json!({ "nodes": nodes }))?);
            return Ok(());
        }
        println!("{:<6} {:<8} {:<16} {:<8} {:<8} SOCKET", "NODE", "ROLE", "ADDRESS", "PID", "STATE");
        for (n, state) in rows {
            println!(
                "{:<6} {:<8} {:<16} {:<8} {state:<8} {}",
                n.name,
                n.role(),
                n.address,
                n.pid(),
                n.socket.display()
            );
        }
        let faults = self.state.nodes.iter().map(|n| (&n.name, self.state.faults.describe(&n.name).join(", ")));
        let faults: Vec<_> = faults.filter(|(_, faults)| !faults.is_empty()).collect();
        if !faults.is_empty() {
            println!("\n{:<6} FAULTS", "NODE");
            faults.iter().for_each(|(node, faults)| println!("{node:<6} {faults}"));
        }
        Ok(())
    }

    /// Prints the nodes, and the setting for clients.
    pub fn print_summary(&self) {
        for node in &self.state.nodes {
            let second = node.address6.map(|address| address.to_string()).unwrap_or_default();
            println!("{}", format!("{:<6} {:<8} {:<16} {second}", node.name, node.role(), node.address).trim_end());
        }
        if let Some(first) = self.state.nodes.first() {
            println!("\nexport DOCKER_HOST={}", first.docker_host());
        }
    }
}

/// Moves the calling thread onto a node.
fn enter(dir: &Path, state: &LabState, node: &str) -> anyhow::Result<()> {
    network::enter(dir, node)?;
    if state.disk_faults {
        faults::disk::attach(dir, node)?;
    }
    if state.separate_files { files::enter(&dir.join(node), &state.shared) } else { Ok(()) }
}

fn require_root() -> anyhow::Result<()> {
    ensure!(
        rustix::process::geteuid().is_root(),
        "a lab needs root: it creates network namespaces, links and cgroups (try sudo)"
    );
    Ok(())
}

/// The host's address in a lab's subnet.
fn host_address(subnet: Ipv4Addr) -> Ipv4Addr {
    let [a, b, c, _] = subnet.octets();
    Ipv4Addr::new(a, b, c, 1)
}
