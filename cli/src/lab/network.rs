//! Namespaces, links and firewall rules of a lab.

use std::fs::File;
use std::io::Write;
use std::os::fd::AsFd;
use std::path::{Path, PathBuf};
use std::process::{Command, Stdio};

use anyhow::{Context, ensure};
use rustix::thread::{LinkNameSpaceType, move_into_link_name_space};

use super::host_address;
use super::links::Links;
use super::state::{LabState, NodeState, address6, prefix6};

/// The namespace of the bridge; no node can have this name.
const BRIDGE_NAMESPACE: &str = "bridge";

/// Stands for the host where nodes are named; no node can have this name.
pub const HOST: &str = "host";

/// The bridge's port to a node, or to [`HOST`].
pub fn port(name: &str) -> String {
    if name == HOST { HOST.to_owned() } else { format!("p-{name}") }
}

/// The file that a namespace is mounted on.
pub fn namespace_path(dir: &Path, name: &str) -> PathBuf {
    dir.join("netns").join(name)
}

pub fn namespaces(dir: &Path, state: &LabState) -> Vec<PathBuf> {
    let nodes = state.nodes.iter().map(|n| namespace_path(dir, &n.name));
    std::iter::once(namespace_path(dir, BRIDGE_NAMESPACE)).chain(nodes).collect()
}

/// The host's end of the veth pair to the lab.
pub fn host_link(state: &LabState) -> String {
    format!("skl{}h", state.id)
}

/// The host's nftables table for outbound traffic of the lab.
pub fn host_table(state: &LabState) -> String {
    format!("skep_lab_{}", state.id)
}

/// Whether the kernel supports IPv6, which the host itself may have disabled.
pub fn has_ipv6() -> bool {
    Path::new("/proc/sys/net/ipv6/conf/default").exists()
}

/// Whether IPv6 is enabled in this namespace.
fn is_ipv6_enabled() -> bool {
    let read = |of: &str| std::fs::read_to_string(format!("/proc/sys/net/ipv6/conf/{of}/disable_ipv6"));
    ["all", "default"].iter().all(|of| read(of).is_ok_and(|value| value.trim() == "0"))
}

/// Creates namespaces, links, addresses and routes, and allows outbound traffic.
pub fn build(dir: &Path, state: &LabState) -> anyhow::Result<()> {
    build_bridge(dir, state)?;
    state.nodes.iter().try_for_each(|node| connect_node(dir, state, node))
}

/// Whether the lab has its bridge, which a reboot of the machine removes.
pub fn has_bridge(state: &LabState) -> anyhow::Result<bool> {
    // Not from sysfs, which may show another network namespace.
    Ok(Links::connect(None)?.exists(&host_link(state)))
}

/// Creates the bridge, connects it to the host, and allows outbound traffic.
pub fn build_bridge(dir: &Path, state: &LabState) -> anyhow::Result<()> {
    std::fs::create_dir_all(dir.join("netns"))?;
    let bridge = namespace_path(dir, BRIDGE_NAMESPACE);
    pin_namespace(&bridge)?;
    let name = host_link(state);
    let host = Links::connect(None)?;
    host.add_veth(&name, HOST, &bridge)?;
    host.add_address(&name, host_address(state.subnet).into(), 24)?;
    if state.nodes.iter().any(|node| node.address6.is_some()) && is_ipv6_enabled() {
        host.add_address(&name, address6(prefix6(&state.id), 1).into(), 64)?;
    }
    let links = Links::connect(Some(&bridge))?;
    links.set_up("lo", true)?;
    links.add_bridge("br0")?;
    links.set_bridge(HOST, "br0")?;
    allow_outbound(dir, state)
}

/// Creates a node's namespace, and connects it to the bridge.
pub fn connect_node(dir: &Path, state: &LabState, node: &NodeState) -> anyhow::Result<()> {
    let bridge = namespace_path(dir, BRIDGE_NAMESPACE);
    let namespace = namespace_path(dir, &node.name);
    pin_namespace(&namespace)?;
    let port = node.bridge_port();
    let links = Links::connect(Some(&bridge))?;
    links.add_veth(&port, "eth0", &namespace)?;
    links.set_bridge(&port, "br0")?;
    let links = Links::connect(Some(&namespace))?;
    links.set_up("lo", true)?;
    links.set_up("eth0", true)?;
    links.add_address("eth0", node.address.into(), 24)?;
    if let Some(address) = node.address6 {
        links.add_address("eth0", address.into(), 64)?;
    }
    links.add_default_route(host_address(state.subnet))
}

/// Deletes a node's link, both ends. Can be repeated.
pub fn disconnect_node(dir: &Path, node: &NodeState) -> anyhow::Result<()> {
    if !has_node(dir, node) {
        return Ok(());
    }
    Links::connect(Some(&namespace_path(dir, BRIDGE_NAMESPACE)))?.delete(&node.bridge_port())
}

/// Whether a node is connected to the bridge, which it is not after a power failure.
pub fn has_node(dir: &Path, node: &NodeState) -> bool {
    let links = Links::connect(Some(&namespace_path(dir, BRIDGE_NAMESPACE)));
    links.is_ok_and(|links| links.exists(&node.bridge_port()))
}

/// Lets the nodes reach the networks that the host reaches.
fn allow_outbound(dir: &Path, state: &LabState) -> anyhow::Result<()> {
    const FORWARDING: &str = "/proc/sys/net/ipv4/ip_forward";
    let before = std::fs::read_to_string(FORWARDING).context("reading net.ipv4.ip_forward")?;
    if before.trim() != "1" {
        let mut changed = state.clone();
        changed.forwarding_before = Some(false);
        changed.save(dir)?;
        std::fs::write(FORWARDING, "1").context("setting net.ipv4.ip_forward")?;
    }
    let table = host_table(state);
    let link = host_link(state);
    let subnet = state.subnet;
    nft(
        None,
        &format!(
            "table ip {table} {{
               chain postrouting {{ type nat hook postrouting priority srcnat; policy accept;
                 ip saddr {subnet}/24 oifname != \"{link}\" masquerade
               }}
             }}"
        ),
    )?;
    if let Some(chain) = dropping_forward_chain() {
        eprintln!(
            "warning: the host's firewall drops forwarded packets (nftables chain {chain}): the lab's nodes will not reach \
             the internet. To allow it: nft insert rule {chain} ip saddr {subnet}/24 accept"
        );
    }
    Ok(())
}

/// The first chain of the host whose policy drops forwarded packets: an accept rule in our own table cannot override
/// it.
fn dropping_forward_chain() -> Option<String> {
    let output = Command::new("nft").args(["list", "chains", "ip"]).output().ok()?;
    let text = String::from_utf8_lossy(&output.stdout).into_owned();
    let mut table = String::new();
    let mut chain = String::new();
    for line in text.lines().map(str::trim) {
        match line.split_whitespace().collect::<Vec<_>>().as_slice() {
            ["table", family, name, ..] => table = format!("{family} {name}"),
            ["chain", name, ..] => chain = (*name).to_owned(),
            words if words.contains(&"forward") && line.contains("policy drop") => {
                return Some(format!("{table} {chain}"));
            }
            _ => {}
        }
    }
    None
}

/// Sets a node's port down or up.
pub fn set_node_cut(dir: &Path, node: &NodeState, cut: bool) -> anyhow::Result<()> {
    Links::connect(Some(&namespace_path(dir, BRIDGE_NAMESPACE)))?.set_up(&node.bridge_port(), !cut)
}

/// Drops frames between two ports, or stops dropping them.
pub fn set_pair_cut(dir: &Path, a: &NodeState, b: &NodeState, cut: bool) -> anyhow::Result<()> {
    let bridge = namespace_path(dir, BRIDGE_NAMESPACE);
    let a = a.bridge_port();
    let b = b.bridge_port();
    let verb = if cut { "add" } else { "delete" };
    nft(
        Some(&bridge),
        &format!(
            "table bridge cuts {{
               set pairs {{ type ifname . ifname; }}
               chain forward {{ type filter hook forward priority 0; policy accept; }}
             }}
             flush chain bridge cuts forward
             add rule bridge cuts forward iifname . oifname @pairs drop
             add element bridge cuts pairs {{ \"{a}\" . \"{b}\", \"{b}\" . \"{a}\" }}
             {verb} element bridge cuts pairs {{ \"{a}\" . \"{b}\", \"{b}\" . \"{a}\" }}"
        ),
    )
}

/// Replaces nftables tables of the bridge's namespace in one transaction. A table without content is deleted.
pub fn replace_tables(dir: &Path, tables: &[(&str, Option<String>)]) -> anyhow::Result<()> {
    let mut script = String::new();
    for (table, content) in tables {
        script += &format!("add table {table}\ndelete table {table}\n");
        if let Some(content) = content {
            script += &format!("table {table} {{\n{content}\n}}\n");
        }
    }
    nft(Some(&namespace_path(dir, BRIDGE_NAMESPACE)), &script)
}

/// Runs a function on a thread in the bridge's namespace.
pub fn on_bridge<T: Send>(dir: &Path, run: impl FnOnce() -> anyhow::Result<T> + Send) -> anyhow::Result<T> {
    std::thread::scope(|scope| {
        scope.spawn(|| enter(dir, BRIDGE_NAMESPACE).and_then(|()| run())).join().expect("the thread does not panic")
    })
}

/// Moves the calling thread into a node's namespace; processes that it starts inherit it.
pub fn enter(dir: &Path, node: &str) -> anyhow::Result<()> {
    enter_path(&namespace_path(dir, node))
}

pub fn enter_path(path: &Path) -> anyhow::Result<()> {
    let file = File::open(path).with_context(|| format!("opening the namespace {}", path.display()))?;
    move_into_link_name_space(file.as_fd(), Some(LinkNameSpaceType::Network))
        .with_context(|| format!("entering the namespace {}", path.display()))
}

/// Creates a network namespace, and mounts it on a file. A thread of its own does this, because it changes the thread's
/// namespace.
fn pin_namespace(path: &Path) -> anyhow::Result<()> {
    File::create(path).with_context(|| format!("creating {}", path.display()))?;
    let target = path.to_owned();
    let made = std::thread::spawn(move || -> std::io::Result<()> {
        super::sys::new_network_namespace()?;
        rustix::mount::mount_bind("/proc/thread-self/ns/net", &target)?;
        Ok(())
    });
    made.join()
        .expect("the thread does not panic")
        .with_context(|| format!("creating the namespace {}", path.display()))
}

/// Runs a script of `nft`, in a namespace or here.
pub fn nft(namespace: Option<&Path>, script: &str) -> anyhow::Result<()> {
    let spawn = || {
        let mut command = Command::new("nft");
        command.args(["-f", "-"]).stdin(Stdio::piped()).stdout(Stdio::null()).stderr(Stdio::piped());
        command.spawn().context("nft cannot be started: install it (Debian: nftables)")
    };
    let mut child = match namespace {
        None => spawn()?,
        Some(path) => std::thread::scope(|scope| {
            scope.spawn(|| enter_path(path).and_then(|()| spawn())).join().expect("the thread does not panic")
        })?,
    };
    child.stdin.take().context("nft has a standard input")?.write_all(script.as_bytes())?;
    let output = child.wait_with_output()?;
    ensure!(output.status.success(), "nft: {}", String::from_utf8_lossy(&output.stderr).trim());
    Ok(())
}
