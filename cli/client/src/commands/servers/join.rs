//! `skep cluster create` and `skep node add`.

use std::collections::BTreeMap;
use std::net::IpAddr;

use anyhow::{Context, bail, ensure};
use clap::Args;
use serde_json::json;
use skep_docker_json::types::swarm::{Node, Swarm};
use skep_io::task::boxed;
use skep_proto::model::node::CLUSTER_PORT;

use super::programs::Sources;
use super::server::Server;
use super::xfs::XfsFile;
use super::{Flags, SSH_LABEL, addresses, data_path, inspect, on_all, packages, wait_until};
use crate::client::Client;
use crate::client::ssh::Destination;
use crate::output::table::Table;

const WIREGUARD_PORT: u16 = 51820;

/// Install skep on servers by SSH, and form a cluster of them
///
/// Checks all servers first, and shows its plan. It can be run again after an interruption.
#[derive(Debug, Args)]
pub struct CreateFlags {
    /// Number of managers; the first servers get this role [default: 3 with three or more servers, else 1]
    #[arg(long)]
    managers: Option<usize>,
    #[command(flatten)]
    join: JoinFlags,
}

/// Install skep on servers by SSH, and add them to the cluster
#[derive(Debug, Args)]
pub struct AddFlags {
    /// Add them as managers
    #[arg(long)]
    manager: bool,
    #[command(flatten)]
    join: JoinFlags,
}

#[derive(Debug, Args)]
struct JoinFlags {
    /// SSH destinations, [USER@]HOST[:PORT]; the user must be root, or have sudo without a password
    #[arg(required = true)]
    servers: Vec<Destination>,
    /// Interface over which nodes reach each other, such as eth1 [default: the one at which ssh arrives]
    #[arg(long)]
    interface: Option<String>,
    /// Behind a cloud's NAT, use the public addresses that ssh connects to [default: private addresses, if they work]
    #[arg(long, conflicts_with = "interface")]
    public_addresses: bool,
    /// Port on which managers listen for nodes
    #[arg(long, default_value_t = CLUSTER_PORT)]
    port: u16,
    /// UDP port of the tunnels between nodes; change it if an application needs the default port [default: 51820]
    #[arg(long, value_name = "PORT", value_parser = clap::value_parser!(u16).range(1..))]
    wireguard_port: Option<u16>,
    /// Keep each server's volumes on XFS in a file of this size, such as 40G, for shorter pauses of large databases
    #[arg(long, value_name = "SIZE")]
    volumes_on_xfs: Option<XfsFile>,
    #[command(flatten)]
    flags: Flags,
}

pub async fn create(CreateFlags { managers, join }: CreateFlags) -> anyhow::Result<()> {
    let count = join.servers.len();
    let managers = managers.unwrap_or(if count >= 3 { 3 } else { 1 });
    ensure!((1..=count).contains(&managers), "--managers must be at least 1, and at most the number of servers");
    if join.run(None, managers).await? {
        println!("\nThe cluster is ready. To use it from here: export DOCKER_HOST=ssh://{}", join.servers[0]);
        if managers > 1 {
            let hosts: Vec<_> = join.servers[..managers].iter().map(|server| format!("ssh://{server}")).collect();
            println!("Or, so that skep tries the next manager when one does not answer:");
            println!("  {}", crate::commands::connection::context::create_command("skep", &hosts));
            println!("  unset DOCKER_HOST; export DOCKER_CONTEXT=skep");
        }
    }
    Ok(())
}

pub async fn add(AddFlags { manager, join }: AddFlags, client: &Client) -> anyhow::Result<()> {
    join.run(Some(client.clone()), if manager { join.servers.len() } else { 0 }).await.map(drop)
}

impl JoinFlags {
    /// Without a `cluster`, the first server begins one. Returns false for a dry run.
    #[boxed(?Send)]
    async fn run(&self, cluster: Option<Client>, managers: usize) -> anyhow::Result<bool> {
        let sources = Sources::read(&self.flags.programs)?;
        let servers = inspect(&self.servers, &sources, |server| self.obstacles(server)).await?;
        let founder = servers.first().filter(|first| cluster.is_none() && first.node().is_none());
        let cluster = cluster.unwrap_or_else(|| servers[0].client());
        let members: Vec<Node> = if founder.is_none() { cluster.get("/nodes").await? } else { Vec::new() };
        let addresses = self.addresses(&servers, &members).await?;
        let address = |server: &Server| addresses.get(server.hostname()).copied();
        // Members keep their programs: replacing those is an upgrade.
        let installs = |server: &Server| server.node().is_none() && !server.is_current(&sources);
        let is_manager = |server: &Server| self.servers[..managers].contains(&server.destination);
        let mut plan = Table::new(&["SERVER", "NAME", "ARCHITECTURE", "ROLE", "STEPS"]);
        for server in &servers {
            let firewall = server.facts.get("firewall");
            let is_new = server.node().is_none();
            let outsider = server.facts.get("outsider");
            let steps = [
                installs(server).then(|| "install skep".to_owned()),
                if is_manager(server) { packages::step(&server.facts) } else { None },
                self.volumes_on_xfs.and_then(|file| file.step(&server.facts)),
                (is_new && !firewall.is_empty()).then(|| format!("open {} in {firewall}", self.ports().join(" and "))),
                (!outsider.is_empty()).then(|| format!("add {outsider} to the group skep")),
                address(server).map(|address| format!("join as {address}")),
            ];
            let member = members.iter().find(|node| Some(&node.id) == server.node().as_ref());
            let role = member.map_or(if is_manager(server) { "manager" } else { "worker" }, |node| &node.spec.role);
            let [name, machine, role] = [server.hostname(), server.facts.get("machine"), role].map(str::to_owned);
            let steps = steps.into_iter().flatten().collect::<Vec<_>>().join(", ");
            plan.row([
                server.destination.to_string(),
                name,
                machine,
                role,
                if steps.is_empty() { "none".to_owned() } else { steps },
            ]);
        }
        if !self.flags.approve(&plan)? {
            return Ok(false);
        }
        let installing = || servers.iter().filter(|server| installs(server));
        on_all(installing(), async |server| server.send(&sources).await).await?;
        if let Some(port) = self.wireguard_port {
            let new = servers.iter().filter(|server| server.node().is_none());
            on_all(new, async |server| server.configure("wireguard-port", &port.to_string()).await).await?;
        }
        on_all(installing(), async |server| {
            server.activate().await?;
            server.confirm().await
        })
        .await?;
        on_all(&servers, Server::admit).await?;
        on_all(servers.iter().filter(|server| is_manager(server)), async |server| {
            packages::install(server).await;
            Ok(())
        })
        .await?;
        if let Some(file) = self.volumes_on_xfs {
            on_all(&servers, async |server| file.create(server).await).await?;
        }
        let ports = self.ports();
        let interface = self.interface.as_deref().unwrap_or_default();
        let ports = ports.each_ref().map(String::as_str);
        on_all(servers.iter().filter(|server| server.node().is_none()), async |one| {
            one.open_ports(interface, &ports).await
        })
        .await?;
        // Raft adds one manager at a time.
        for server in servers.iter().filter(|server| is_manager(server)) {
            let begins = founder.is_some_and(|founder| founder.destination == server.destination);
            on_all([server], async |server| self.enter(server, address(server), &cluster, true, begins).await).await?;
        }
        let workers = servers.iter().filter(|server| !is_manager(server));
        on_all(workers, async |server| self.enter(server, address(server), &cluster, false, false).await).await?;
        on_all(&servers, async |server| data_path::check(server, &cluster).await).await?;
        Ok(true)
    }

    /// Workers get the managers' port too, for their promotion.
    fn ports(&self) -> [String; 2] {
        [format!("{}/tcp", self.port), format!("{}/udp", self.wireguard_port.unwrap_or(WIREGUARD_PORT))]
    }

    /// The addresses of the new servers, by host name. Fails if one of them cannot become a node.
    async fn addresses<'a>(
        &self,
        servers: &'a [Server],
        members: &[Node],
    ) -> anyhow::Result<BTreeMap<&'a str, IpAddr>> {
        let mut chosen = BTreeMap::new();
        for server in servers {
            let choose = async {
                check_membership(server, members)?;
                if server.node().is_some() {
                    return Ok(());
                }
                addresses::check_managers(server, members).await?;
                let address = match &self.interface {
                    Some(interface) => addresses::of_interface(&server.facts, interface)?,
                    None => addresses::by_ssh(server, servers, members, self.public_addresses).await?,
                };
                if let Some((twin, _)) = chosen.iter().find(|(_, other)| **other == address) {
                    bail!("{twin} has its address {address} too: name an --interface, or use --public-addresses");
                }
                chosen.insert(server.hostname(), address);
                Ok(())
            };
            choose.await.with_context(|| format!("nothing was changed: {}", server.destination))?;
        }
        Ok(chosen)
    }

    fn obstacles(&self, server: &Server) -> Vec<String> {
        let is_new = server.node().is_none();
        let checks = [
            (
                is_new && server.facts.get("apparmor") == "incomplete",
                "its kernel has AppArmor, and containers need apparmor_parser: install the package apparmor".to_owned(),
            ),
            (
                is_new && server.listens_on(self.port),
                format!("port {} is in use, perhaps by Swarm: choose a --port", self.port),
            ),
        ];
        let of_xfs = self.volumes_on_xfs.and_then(|file| file.obstacle(&server.facts, !is_new));
        checks.into_iter().filter(|(fails, _)| *fails).map(|(_, text)| text).chain(of_xfs).collect()
    }

    /// Makes the server a node if it is none, and waits until it is ready.
    async fn enter(
        &self,
        server: &Server,
        address: Option<IpAddr>,
        cluster: &Client,
        is_manager: bool,
        begins: bool,
    ) -> anyhow::Result<()> {
        let client = server.client();
        let listen = match (&self.interface, address) {
            (Some(interface), _) => interface,
            (None, Some(IpAddr::V6(_))) => "[::]",
            (None, _) => "0.0.0.0",
        };
        let mut request = json!({"ListenAddr": format!("{listen}:{}", self.port), "AdvertiseAddr": address});
        // A daemon that was stopped during the check may turn out to be in a cluster.
        match (server.node_id().await?.is_empty(), begins) {
            (false, _) => {}
            (true, true) => drop(client.post("/swarm/init", &request).await?),
            (true, false) => {
                server.report("joining");
                let tokens = cluster.get::<Swarm>("/swarm").await?.join_tokens.context("the join tokens are hidden")?;
                let managers =
                    cluster.get::<Vec<Node>>("/nodes").await?.into_iter().filter_map(|node| node.manager_status);
                let reachable = managers.filter(|manager| manager.reachability == "reachable");
                request["RemoteAddrs"] = reachable.map(|manager| manager.addr).collect();
                request["JoinToken"] = json!(if is_manager { tokens.manager } else { tokens.worker });
                client.post("/swarm/join", &request).await?;
            }
        }
        let path = format!("/nodes/{}", server.node_id().await?);
        wait_until(async || {
            let mut node: Node = cluster.get_for_update(&path).await?;
            ensure!(node.status.state == "ready", "its node is {}: {}", node.status.state, node.status.message);
            let votes = node.manager_status.is_some_and(|manager| manager.reachability == "reachable");
            ensure!(votes || node.spec.role != "manager", "the other managers do not reach it");
            let destination = server.destination.to_string();
            if node.spec.labels.insert(SSH_LABEL.to_owned(), destination.clone()) != Some(destination) {
                cluster.post(&format!("{path}/update?version={}", node.meta.version.index), &node.spec).await?;
            }
            Ok(())
        })
        .await?;
        server.report("ready");
        Ok(())
    }
}

fn check_membership(server: &Server, members: &[Node]) -> anyhow::Result<()> {
    match server.node() {
        Some(id) => {
            ensure!(members.iter().any(|node| node.id == id), "it is in another cluster: run skep swarm leave there")
        }
        None => {
            let name = server.hostname();
            let is_taken = members.iter().any(|node| node.description.hostname == name && node.status.state == "ready");
            ensure!(!is_taken, "a node has its host name {name}: change that with hostnamectl");
        }
    }
    Ok(())
}
