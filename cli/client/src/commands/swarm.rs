//! `skep swarm`: creates, joins and leaves a cluster.

use std::io::IsTerminal;
use std::time::Duration;

use anyhow::Context;
use clap::{Args, Subcommand};
use skep_docker_json::types::Empty;
use skep_docker_json::types::swarm::{
    InitRequest, JoinRequest, Node, Swarm, SwarmInfo, SwarmSpec, TlsInfo, UnlockKey, UnlockRequest,
};
use skep_docker_json::types::system::SystemInfo;
use skep_io::task::boxed;

use super::set;
use super::swarm_settings::SwarmSettings;
use crate::client::{Client, parse};
use crate::output::advise;

/// Create, join and leave a cluster
#[derive(Debug, Args)]
pub struct SwarmCommand {
    #[command(subcommand)]
    action: Action,
}

#[derive(Debug, Args)]
struct Addresses {
    /// Address at which other nodes reach this one (format: <ip|interface>[:port])
    #[arg(long, default_value = "")]
    advertise_addr: String,
    /// Address on which a manager listens (format: <ip|interface>[:port])
    #[arg(long, default_value = "0.0.0.0:2377")]
    listen_addr: String,
    /// Address for traffic between containers (format: <ip|interface>)
    #[arg(long, default_value = "")]
    data_path_addr: String,
    /// Availability of the node: active, pause, drain
    #[arg(long, default_value = "active")]
    availability: String,
}

#[derive(Debug, Subcommand)]
enum Action {
    /// Create a cluster with this node as its manager
    Init {
        #[command(flatten)]
        addresses: Addresses,
        /// Address pool for the subnets of networks, CIDR; may be repeated
        #[arg(long)]
        default_addr_pool: Vec<String>,
        /// Prefix length of the subnets from the address pool
        #[arg(long, default_value_t = 24)]
        default_addr_pool_mask_length: u8,
        /// UDP port for traffic between containers (1024 - 49151); 0 for 4789
        #[arg(long, default_value_t = 0)]
        data_path_port: u32,
        /// Continue the cluster with this node as its only manager; the others are removed
        #[arg(long)]
        force_new_cluster: bool,
        /// Require an unlock key when managers restart
        #[arg(long)]
        autolock: bool,
        #[command(flatten)]
        settings: SwarmSettings,
    },
    /// Change the cluster's settings
    Update {
        /// Require an unlock key when managers restart: true or false
        #[arg(long, num_args = 0..=1, require_equals = true, default_missing_value = "true")]
        autolock: Option<bool>,
        #[command(flatten)]
        settings: SwarmSettings,
    },
    /// Unlock a restarted manager; the key is read from the terminal or standard input
    Unlock,
    /// Show or rotate the key that unlocks managers
    UnlockKey {
        /// Print only the key
        #[arg(short, long)]
        quiet: bool,
        /// Replace the key
        #[arg(long)]
        rotate: bool,
    },
    /// Show or rotate the cluster's root certificate
    Ca {
        /// Replace the root certificate
        #[arg(long)]
        rotate: bool,
        /// Do not wait until all nodes have new certificates
        #[arg(short, long, requires = "rotate")]
        detach: bool,
        /// Do not show progress
        #[arg(short, long, requires = "rotate")]
        quiet: bool,
        /// Validity of node certificates from now on (ns|us|ms|s|m|h)
        #[arg(long, requires = "rotate", value_parser = super::swarm_settings::duration)]
        cert_expiry: Option<Duration>,
    },
    /// Join a cluster as a worker or manager, depending on the token
    Join {
        /// Address of a manager, HOST[:PORT]
        remote: String,
        /// Join token
        #[arg(long)]
        token: String,
        #[command(flatten)]
        addresses: Addresses,
    },
    /// Give this worker the new addresses of its managers
    Reconnect {
        /// Address of a manager, HOST[:PORT]
        #[arg(required = true)]
        managers: Vec<String>,
    },
    /// Show or rotate a join token
    JoinToken {
        /// worker or manager
        role: String,
        /// Print only the token
        #[arg(short, long)]
        quiet: bool,
        /// Replace the token; the old one is then invalid
        #[arg(long)]
        rotate: bool,
    },
    /// Leave the cluster
    Leave {
        /// Leave even if the cluster loses its quorum or its last manager
        #[arg(short, long)]
        force: bool,
    },
}

#[boxed(?Send)]
pub async fn run(command: SwarmCommand, client: &Client) -> anyhow::Result<()> {
    match command.action {
        Action::Init {
            addresses,
            default_addr_pool,
            default_addr_pool_mask_length,
            data_path_port,
            force_new_cluster,
            autolock,
            settings,
        } => {
            let mut spec = SwarmSpec::default();
            spec.encryption_config.auto_lock_managers = autolock;
            settings.put_into(&mut spec)?;
            if force_new_cluster {
                print_dropped(client).await?;
            }
            let Addresses { advertise_addr, listen_addr, data_path_addr, availability } = addresses;
            let request = InitRequest {
                listen_addr,
                advertise_addr,
                data_path_addr,
                data_path_port,
                force_new_cluster,
                spec,
                auto_lock_managers: autolock,
                availability,
                default_addr_pool,
                subnet_size: default_addr_pool_mask_length.into(),
            };
            let node: String = parse(&client.post("/swarm/init", &request).await?)?;
            println!("Swarm initialized: current node ({node}) is now a manager.\n");
            print_join_command(client, "worker").await?;
            println!(
                "To add a manager to this swarm, run 'skep swarm join-token manager' and follow the instructions.\n"
            );
            if autolock {
                print_unlock_key(client, false).await?;
            }
        }
        Action::Join { remote, token, addresses } => join(client, remote, token, addresses).await?,
        Action::Reconnect { managers } => {
            client.post("/skep/reconnect", &managers).await?;
            println!("This node has a session with its managers.");
        }
        Action::JoinToken { role, quiet, rotate } => join_token(client, &role, quiet, rotate).await?,
        Action::Update { autolock, settings } => update(client, autolock, &settings).await?,
        Action::Unlock => unlock(client).await?,
        Action::UnlockKey { quiet, rotate } => unlock_key(client, quiet, rotate).await?,
        Action::Ca { rotate, detach, quiet, cert_expiry } => {
            if rotate {
                rotate_root(client, cert_expiry, detach, quiet).await?;
            }
            if !detach {
                let root = client.get::<Swarm>("/swarm").await?.tls_info.trust_root;
                anyhow::ensure!(!root.is_empty(), "No CA information available");
                println!("{}", root.trim_end());
                advise(
                    "a browser that imports this root trusts the managers for every site. A client's --cacert is narrower.",
                );
            }
        }
        Action::Leave { force } => {
            client.post(&format!("/swarm/leave?force={force}"), &Empty {}).await?;
            println!("Node left the swarm.");
        }
    }
    Ok(())
}

async fn info(client: &Client) -> anyhow::Result<SwarmInfo> {
    Ok(client.get::<SystemInfo>("/info").await?.swarm)
}

/// Sends the cluster's spec back. `query` is empty, or begins with `&`.
async fn put(client: &Client, swarm: &Swarm, query: &str) -> anyhow::Result<()> {
    client.post(&format!("/swarm/update?version={}{query}", swarm.meta.version.index), &swarm.spec).await.map(drop)
}

async fn join(client: &Client, remote: String, join_token: String, addresses: Addresses) -> anyhow::Result<()> {
    let Addresses { advertise_addr, listen_addr, data_path_addr, availability } = addresses;
    let remote_addrs = vec![remote];
    let request = JoinRequest { listen_addr, advertise_addr, data_path_addr, remote_addrs, join_token, availability };
    client.post("/swarm/join", &request).await?;
    let role = if info(client).await?.control_available { "manager" } else { "worker" };
    println!("This node joined a swarm as a {role}.");
    Ok(())
}

async fn join_token(client: &Client, role: &str, quiet: bool, rotate: bool) -> anyhow::Result<()> {
    let rotation = match role {
        "worker" => "&rotateWorkerToken=true",
        "manager" => "&rotateManagerToken=true",
        _ => anyhow::bail!("the role must be worker or manager, not {role:?}"),
    };
    if rotate {
        put(client, &client.get_for_update("/swarm").await?, rotation).await?;
        if !quiet {
            println!("Successfully rotated {role} join token.\n");
        }
    }
    if quiet {
        println!("{}", token_of(client, role).await?);
        return Ok(());
    }
    print_join_command(client, role).await
}

async fn update(client: &Client, autolock: Option<bool>, settings: &SwarmSettings) -> anyhow::Result<()> {
    let mut swarm: Swarm = client.get_for_update("/swarm").await?;
    let before = swarm.spec.clone();
    set(&mut swarm.spec.encryption_config.auto_lock_managers, autolock);
    settings.put_into(&mut swarm.spec)?;
    anyhow::ensure!(swarm.spec != before, "nothing to change: name a setting (see skep swarm update --help)");
    put(client, &swarm, "").await?;
    println!("Swarm updated.");
    if autolock == Some(true) && !before.encryption_config.auto_lock_managers {
        print_unlock_key(client, false).await?;
    }
    Ok(())
}

async fn unlock(client: &Client) -> anyhow::Result<()> {
    match info(client).await?.local_node_state.as_str() {
        "inactive" => anyhow::bail!("this node is not part of a swarm"),
        "locked" => client.post("/swarm/unlock", &UnlockRequest { unlock_key: read_key()? }).await.map(drop),
        _ => anyhow::bail!("swarm is not locked"),
    }
}

/// Prints the unlock key, after replacing it if `rotate`.
async fn unlock_key(client: &Client, quiet: bool, rotate: bool) -> anyhow::Result<()> {
    if rotate {
        let swarm: Swarm = client.get_for_update("/swarm").await?;
        let is_locked = swarm.spec.encryption_config.auto_lock_managers;
        anyhow::ensure!(is_locked, "cannot rotate because autolock is not turned on");
        put(client, &swarm, "&rotateManagerUnlockKey=true").await?;
        if !quiet {
            println!("Successfully rotated manager unlock key.\n");
        }
    }
    print_unlock_key(client, quiet).await
}

/// Prints the managers that `--force-new-cluster` removes.
async fn print_dropped(client: &Client) -> anyhow::Result<()> {
    let info = info(client).await?;
    for manager in info.remote_managers.iter().flatten().filter(|manager| manager.node_id != info.node_id) {
        println!(
            "Removing manager {} at {}: it stops its tasks when it reaches this node, and must leave with --force and \
             join again.",
            manager.node_id, manager.addr
        );
    }
    Ok(())
}

/// Starts a rotation of the root certificate, and waits until every node trusts only the new root and has a certificate
/// from it.
async fn rotate_root(client: &Client, expiry: Option<Duration>, detach: bool, quiet: bool) -> anyhow::Result<()> {
    let mut swarm: Swarm = client.get_for_update("/swarm").await?;
    swarm.spec.ca_config.force_rotate += 1;
    if let Some(expiry) = expiry {
        swarm.spec.ca_config.node_cert_expiry = expiry.as_nanos().try_into()?;
    }
    put(client, &swarm, "").await?;
    let mut last_reported = String::new();
    if detach {
        return Ok(());
    }
    loop {
        let swarm: Swarm = client.get("/swarm").await?;
        let nodes: Vec<Node> = client.get("/nodes").await?;
        let agreeing = |part: fn(&TlsInfo) -> &str| {
            nodes.iter().filter(|node| part(&node.description.tls_info) == part(&swarm.tls_info)).count()
        };
        let signed = agreeing(|info| &info.cert_issuer_public_key);
        let is_over = !swarm.root_rotation_in_progress;
        let trusting = if is_over { agreeing(|info| &info.trust_root) } else { 0 };
        let text =
            format!("{signed}/{0} nodes have new certificates, {trusting}/{0} trust only the new root", nodes.len());
        if !quiet && text != last_reported {
            eprintln!("{text}");
            last_reported = text;
        }
        if is_over && signed == nodes.len() && trusting == nodes.len() {
            return Ok(());
        }
        tokio::time::sleep(Duration::from_millis(200)).await;
    }
}

/// Reads the unlock key from standard input.
pub(super) fn read_key() -> anyhow::Result<String> {
    if std::io::stdin().is_terminal() {
        eprint!("Enter unlock key: ");
    }
    let mut line = String::new();
    std::io::stdin().read_line(&mut line).context("reading the unlock key")?;
    Ok(line.trim().to_owned())
}

async fn print_unlock_key(client: &Client, quiet: bool) -> anyhow::Result<()> {
    let key = client.get::<UnlockKey>("/swarm/unlockkey").await?.unlock_key;
    anyhow::ensure!(!key.is_empty(), "no unlock key is set");
    if quiet {
        println!("{key}");
        return Ok(());
    }
    println!(
        "To unlock a swarm manager after it restarts, run the `skep swarm unlock`\ncommand and provide the following key:\n\n    \
         {key}\n\nRemember to store this key in a password manager, since without it you\nwill not be able to restart the manager."
    );
    Ok(())
}

async fn token_of(client: &Client, role: &str) -> anyhow::Result<String> {
    let tokens = client.get::<Swarm>("/swarm").await?.join_tokens.context("the daemon returned no join token")?;
    let token = if role == "manager" { tokens.manager } else { tokens.worker };
    anyhow::ensure!(!token.is_empty(), "you may not read the join token; ask an admin of the cluster for it");
    Ok(token)
}

async fn print_join_command(client: &Client, role: &str) -> anyhow::Result<()> {
    let token = token_of(client, role).await?;
    let node: Node = client.get(&format!("/nodes/{}", info(client).await?.node_id)).await?;
    let address = node.manager_status.context("this manager has no address yet")?.addr;
    println!(
        "To add a {role} to this swarm, run the following command:\n\n    skep swarm join --token {token} {address}\n"
    );
    advise("keep the token secret: every node that serves routes gets the TLS keys of all of them.");
    Ok(())
}
