//! `skep node`.

mod drain;
mod retire;

use anyhow::{Context, bail};
use clap::{Args, Subcommand};
use http::Method;
use serde_json::Value;
use skep_docker_json::types::swarm::{Node, NodeSpec};
use skep_docker_json::types::system::SystemInfo;
use skep_io::task::boxed;
use skep_proto::labels::{ALLOW_LABEL, FORCE_DRAIN_LABEL, LEAVE_VOLUMES_LABEL};
use skep_proto::model::node::Allowance;
use skep_proto::model::volume::{CopyState, VolumeCopy};
use skep_proto::text::printable;

use super::{TaskFlags, capitalized, filter_pairs, filters, pairs, set};
use crate::client::Client;
use crate::output::advise;
use crate::output::format::Format;
use crate::output::table::Table;

/// Inspect and change nodes
#[derive(Debug, Args)]
pub struct NodeCommand {
    #[command(subcommand)]
    action: Action,
}

#[derive(Debug, Subcommand)]
enum Action {
    Add(super::servers::join::AddFlags),
    /// List nodes
    #[command(alias = "list")]
    Ls {
        /// Filter, KEY=VALUE; may be repeated
        #[arg(short, long)]
        filter: Vec<String>,
        /// json, or a text with fields such as {{.Name}}
        #[arg(long)]
        format: Option<String>,
        /// Print only ids
        #[arg(short, long)]
        quiet: bool,
    },
    /// Show nodes in full, as JSON
    Inspect {
        /// Nodes, by id or host name; self for this one
        #[arg(required = true)]
        nodes: Vec<String>,
    },
    /// List the tasks of nodes
    Ps {
        /// Nodes [default: this one]
        nodes: Vec<String>,
        #[command(flatten)]
        flags: TaskFlags,
    },
    /// Change a node
    Update {
        /// The node
        node: String,
        /// active, pause or drain
        #[arg(long)]
        availability: Option<String>,
        /// worker or manager
        #[arg(long)]
        role: Option<String>,
        /// Add or change a label, KEY=VALUE; may be repeated
        #[arg(long)]
        label_add: Vec<String>,
        /// Remove a label; may be repeated
        #[arg(long)]
        label_rm: Vec<String>,
    },
    /// Allow or deny special permissions for tasks on a node; without a flag, show them
    Policy {
        /// The node
        node: String,
        /// Permissions to allow: privileged, device, socket; separated by commas
        #[arg(long, value_delimiter = ',')]
        allow: Vec<String>,
        /// Permissions to deny
        #[arg(long, value_delimiter = ',')]
        deny: Vec<String>,
    },
    /// Move the tasks of a node and their volumes to other nodes, and assign it no new ones
    Drain {
        /// The node
        node: String,
        /// Wait until all tasks have stopped and their volumes have moved; fail if any remain
        #[arg(long)]
        wait: bool,
        /// Keep volumes and their tasks on the node, for example before a reboot
        #[arg(long)]
        leave_volumes: bool,
        /// Stop all tasks at once, also running jobs and tasks that no other node can take; tasks with data still move
        /// with it
        #[arg(long)]
        force: bool,
        /// Only show what would become of each task; fail if one would stay
        #[arg(long, conflicts_with_all = ["wait", "leave_volumes", "force"])]
        dry_run: bool,
    },
    /// Assign tasks to a node again
    Activate {
        /// The node
        node: String,
    },
    /// Turn workers into managers
    Promote {
        /// The nodes
        #[arg(required = true)]
        nodes: Vec<String>,
    },
    /// Turn managers into workers
    Demote {
        /// The nodes
        #[arg(required = true)]
        nodes: Vec<String>,
    },
    /// Take a server out of the cluster for good: move its tasks and volumes, demote it, and remove it. Run this
    /// against a manager other than that server
    Retire {
        /// Retire the node even if it has volume snapshots, which are left behind
        #[arg(long)]
        force: bool,
        /// Only show what would become of each task; fail if one would stay
        #[arg(long, conflicts_with = "force")]
        dry_run: bool,
        /// The node
        node: String,
    },
    /// Remove nodes from the cluster
    #[command(alias = "remove")]
    Rm {
        /// The nodes
        #[arg(required = true)]
        nodes: Vec<String>,
        /// Remove a node even if it is not down
        #[arg(short, long)]
        force: bool,
    },
}

#[boxed(?Send)]
pub async fn run(command: NodeCommand, client: &Client) -> anyhow::Result<()> {
    match command.action {
        Action::Add(flags) => super::servers::join::add(flags, client).await?,
        Action::Ls { filter, format, quiet } => list(client, &filter, format.as_deref(), quiet).await?,
        Action::Inspect { nodes } => {
            let mut found: Vec<Value> = Vec::new();
            for node in &nodes {
                found.push(client.get(&path_of(client, node).await?).await?);
            }
            println!("{}", serde_json::to_string_pretty(&found)?);
        }
        Action::Ps { nodes, flags } => {
            let nodes = if nodes.is_empty() { vec!["self".to_owned()] } else { nodes };
            let mut ids = Vec::new();
            for node in &nodes {
                ids.push(get(client, node).await?.id);
            }
            flags.print(client, super::TasksOf::Nodes, ids).await?;
        }
        Action::Promote { nodes } => set_roles(client, &nodes, "manager").await?,
        Action::Demote { nodes } => set_roles(client, &nodes, "worker").await?,
        Action::Update { node, availability, role, label_add, label_rm } => {
            let change = |spec: &mut NodeSpec| {
                set(&mut spec.availability, availability);
                set(&mut spec.role, role);
                spec.labels.extend(pairs(&label_add));
                for key in &label_rm {
                    spec.labels.remove(key).with_context(|| format!("key {key} doesn't exist in node's labels"))?;
                }
                Ok(())
            };
            update(client, &node, change).await?;
            println!("{node}");
        }
        Action::Policy { node, allow, deny } => println!("{}", policy(client, &node, &allow, &deny).await?),
        Action::Drain { node, dry_run: true, .. } => drain::show(client, &get(client, &node).await?).await?,
        Action::Retire { node, dry_run: true, .. } => retire::show(client, &node).await?,
        Action::Drain { node, wait, leave_volumes, force, .. } => {
            let mut found = get(client, &node).await?;
            found.spec.availability = "drain".into();
            for (label, is_set) in [(LEAVE_VOLUMES_LABEL, leave_volumes), (FORCE_DRAIN_LABEL, force)] {
                found.spec.labels.remove(label);
                if is_set {
                    found.spec.labels.insert(label.to_owned(), "true".to_owned());
                }
            }
            put(client, &found, &found.spec).await?;
            if wait {
                drain::wait_until_empty(client, &found, leave_volumes).await?;
            }
            println!("{node}");
        }
        Action::Retire { node, force, .. } => retire::run(client, &node, force).await?,
        Action::Activate { node } => {
            let found = get(client, &node).await?;
            put(client, &found, &NodeSpec { availability: "active".into(), ..found.spec.clone() }).await?;
            println!("{node}");
        }
        Action::Rm { nodes, force } => {
            for node in &nodes {
                let before = lost_volumes(client).await;
                // The API refuses a manager, as Docker's does. A demotion that would lose the majority is refused too.
                if force
                    && let Ok(found) = get(client, node).await
                    && (&*found.spec.role, &*found.status.state) == ("manager", "down")
                {
                    put(client, &found, &NodeSpec { role: "worker".into(), ..found.spec.clone() }).await?;
                }
                let removed = client.call(Method::DELETE, &format!("/nodes/{node}?force={force}"), None).await;
                if removed.as_ref().is_err_and(|error| error.to_string().contains("is not down")) {
                    advise(&format!(
                        "`skep node retire {node}` moves its tasks and volumes, and then removes it. With --force, data \
                         that only this node has is lost."
                    ));
                }
                removed?;
                println!("{node}");
                for lost in lost_volumes(client).await.iter().filter(|lost| !before.contains(lost)) {
                    eprintln!("{node} had the volume {}: {}", printable(&lost.name), next_step(lost));
                }
            }
            advise(
                "a node has the secrets of its tasks, and keys of routes and backups. If others may have access to \
                 the node, replace these secrets and keys (SECURITY.md). Nodes whose daemon is down accept its \
                 traffic until they are back.",
            );
        }
    }
    Ok(())
}

/// The advice covers automatic and manual failover, since the mode depends on the labels of other volumes too.
fn next_step(lost: &VolumeCopy) -> String {
    let name = printable(&lost.name);
    if lost.standbys.is_empty() {
        return format!("its tasks wait until `skep volume use {name} NODE`");
    }
    format!(
        "its standby may lack the last writes. If `skep volume ls --cluster` shows no automatic failover, run \
         `skep volume failover {name}`"
    )
}

/// They are only for a warning, so a failed request counts as none.
async fn lost_volumes(client: &Client) -> Vec<VolumeCopy> {
    let copies: Vec<VolumeCopy> = client.get("/skep/volumes").await.unwrap_or_default();
    copies.into_iter().filter(|copy| copy.state == CopyState::Lost).collect()
}

/// Changes and prints the permissions of a node. Running tasks stay; only later placements follow the change.
/// Returns what the node allows afterwards.
pub(super) async fn policy(client: &Client, node: &str, allow: &[String], deny: &[String]) -> anyhow::Result<String> {
    let known = Allowance::ALL.map(Allowance::as_str);
    if let Some(wrong) = allow.iter().chain(deny).find(|word| !known.contains(&word.as_str())) {
        bail!("unknown permission {wrong:?}: use {}", known.join(", "));
    }
    let found = get(client, node).await?;
    let before = found.spec.labels.get(ALLOW_LABEL).map_or("", String::as_str);
    let had = |word: &str| before.split(',').any(|known| known.trim() == word);
    let named = |list: &[String], word: &str| list.iter().any(|named| named == word);
    let now: Vec<&str> =
        known.into_iter().filter(|word| !named(deny, word) && (had(word) || named(allow, word))).collect();
    if !(allow.is_empty() && deny.is_empty()) {
        let mut spec = found.spec.clone();
        spec.labels.insert(ALLOW_LABEL.to_owned(), now.join(","));
        put(client, &found, &spec).await?;
    }
    Ok(if now.is_empty() { "no special permissions".to_owned() } else { now.join(",") })
}

/// Reports each change with the text of Docker's client.
async fn set_roles(client: &Client, nodes: &[String], role: &str) -> anyhow::Result<()> {
    for node in nodes {
        let found = get(client, node).await?;
        if found.spec.role == role {
            println!("Node {node} is already a {role}.");
            continue;
        }
        put(client, &found, &NodeSpec { role: role.to_owned(), ..found.spec.clone() }).await?;
        match role {
            "manager" => println!("Node {node} promoted to a manager in the swarm."),
            _ => println!("Manager {node} demoted in the swarm."),
        }
    }
    Ok(())
}

async fn path_of(client: &Client, node: &str) -> anyhow::Result<String> {
    if node == "self" {
        return Ok(format!("/nodes/{}", client.get::<SystemInfo>("/info").await?.swarm.node_id));
    }
    Ok(format!("/nodes/{node}"))
}

async fn get(client: &Client, node: &str) -> anyhow::Result<Node> {
    client.get_for_update(&path_of(client, node).await?).await
}

async fn put(client: &Client, node: &Node, spec: &NodeSpec) -> anyhow::Result<()> {
    client.post(&format!("/nodes/{}/update?version={}", node.id, node.meta.version.index), spec).await.map(drop)
}

async fn update(
    client: &Client,
    node: &str,
    change: impl FnOnce(&mut NodeSpec) -> anyhow::Result<()>,
) -> anyhow::Result<()> {
    let mut found = get(client, node).await?;
    change(&mut found.spec)?;
    put(client, &found, &found.spec).await
}

async fn list(client: &Client, filter: &[String], format: Option<&str>, quiet: bool) -> anyhow::Result<()> {
    let format = format.map(Format::parse).transpose()?;
    let mut nodes: Vec<Node> = client.get(&format!("/nodes?filters={}", filters(&filter_pairs(filter)?))).await?;
    nodes.sort_by(|a, b| a.description.hostname.cmp(&b.description.hostname));
    if quiet {
        nodes.iter().for_each(|node| println!("{}", node.id));
        return Ok(());
    }
    let own = client.get::<SystemInfo>("/info").await?.swarm.node_id;
    let mut table = Table::new(&["ID", "HOSTNAME", "STATUS", "AVAILABILITY", "MANAGER STATUS", "ENGINE VERSION"]);
    for Node { id, spec, description, status, manager_status, .. } in nodes {
        let manager = manager_status.unwrap_or_default();
        let manager = if manager.leader { "Leader".to_owned() } else { capitalized(&manager.reachability) };
        table.row([
            match (&format, id == own) {
                (Some(_), _) => id,
                (None, true) => format!("{id} *"),
                (None, false) => format!("{id}  "),
            },
            description.hostname,
            capitalized(&status.state),
            capitalized(&spec.availability),
            manager,
            description.engine.engine_version,
        ]);
    }
    table.print_as(format.as_ref())
}

#[cfg(test)]
mod tests {
    use skep_proto::model::standby::StandbyStatus;

    use super::*;

    #[test]
    fn a_lost_volume_with_a_standby_fails_over() {
        let mut lost = VolumeCopy { name: "db".into(), ..VolumeCopy::default() };
        assert_eq!(next_step(&lost), "its tasks wait until `skep volume use db NODE`");
        lost.standbys.push(StandbyStatus { node: "w1".into(), behind_seconds: Some(1), error: String::new() });
        assert!(next_step(&lost).ends_with("`skep volume failover db`"));
    }
}
