//! `skep import swarm`: moves the services of a running Swarm here, with all that they use.
//!
//! The Swarm keeps each service, stopped and labelled. That label is the only record: a second run continues from it.

mod plan;
mod source;
mod spec;
mod take;

use std::collections::BTreeMap;

use anyhow::{bail, ensure};
use clap::Args;
use serde_json::Value;
use source::Source;

use crate::client::Client;
use crate::commands::{confirm, pairs, text};
use crate::output::table::Table;

/// Move services from a running Swarm, with their networks, secrets, configs, images and volumes
///
/// The command shows its plan and asks first. Each service is down from the moment it stops in the Swarm until it runs
/// in this cluster.
#[derive(Debug, Args)]
pub struct SwarmFlags {
    /// Services or stacks [default: all]
    names: Vec<String>,
    /// Docker on a manager of the Swarm: the path of its socket, or ssh://USER@HOST
    #[arg(long, value_name = "ADDRESS", default_value = "/var/run/docker.sock")]
    from: String,
    /// Address of Docker on another node of the Swarm; may be repeated [default: ssh://root@ and the node's address]
    #[arg(long, value_name = "NODE=ADDRESS")]
    docker: Vec<String>,
    /// Map a Swarm node to the node here that takes over its volumes, labels and constraints; may be repeated
    /// [default: the node of the same name]
    #[arg(long, value_name = "NODE=NODE")]
    to: Vec<String>,
    /// Do not copy the data of this volume; may be repeated
    #[arg(long, value_name = "VOLUME")]
    empty: Vec<String>,
    /// Remove the services here, and start them in the Swarm again, with the data that they had there
    #[arg(long)]
    back: bool,
    /// Show the plan, and change nothing
    #[arg(long)]
    dry_run: bool,
    /// Do not ask for confirmation
    #[arg(short, long)]
    yes: bool,
}

impl SwarmFlags {
    fn selects(&self, service: &Value) -> bool {
        self.names.is_empty() || self.names.iter().any(|name| is_named(service, name))
    }

    fn approve(&self, warning: &str) -> anyhow::Result<bool> {
        ensure!(self.dry_run || self.yes || confirm(&format!("\n{warning}"))?, "nothing was changed");
        Ok(!self.dry_run)
    }
}

fn is_named(service: &Value, name: &str) -> bool {
    service["Spec"]["Name"] == name || service["Spec"]["Labels"][skep_manifest::stack::STACK_LABEL] == name
}

pub async fn run(flags: SwarmFlags, client: &Client) -> anyhow::Result<()> {
    let source = Source::connect(&flags.from, &pairs(&flags.docker)).await?;
    let ours: Value = client.get("/swarm").await?;
    ensure!(
        source.manager.get::<Value>("/swarm").await?["ID"] != ours["ID"],
        "{} is served by this cluster itself",
        flags.from
    );
    let services: Vec<Value> = source.manager.get("/services").await?;
    if let Some(name) = flags.names.iter().find(|name| !services.iter().any(|service| is_named(service, name))) {
        bail!("the Swarm has no service or stack {name}");
    }
    if flags.back {
        return back(&flags, &source, &services, client).await;
    }
    let plan = plan::read(&flags, &source, &services, client).await?;
    let mut table = Table::new(&["SERVICE", "STEP", ""]);
    for one in &plan.moves {
        let volumes = one.found.volumes.iter().map(|(name, node)| format!("volume {name} to {}", plan.targets[node]));
        table.row([one.name.clone(), "move".into(), volumes.chain(one.notes.clone()).collect::<Vec<_>>().join("; ")]);
    }
    for name in &plan.done {
        table.row([name.clone(), "none".into(), "it is here already".into()]);
    }
    for service in &plan.left {
        table.row([service.name.clone(), "stays".into(), service.reason.clone()]);
    }
    table.print();
    plan.notes.iter().for_each(|note| println!("{}", skep_proto::text::printable(note)));
    let warning = "These services are stopped in the Swarm, which keeps their data. `--back` starts them there again.";
    if !plan.moves.is_empty() && flags.approve(warning)? {
        take::all(&plan, &source, client).await?;
    }
    ensure!(flags.dry_run || plan.left.is_empty(), "some services stay in the Swarm: see the plan");
    Ok(())
}

async fn back(flags: &SwarmFlags, source: &Source, services: &[Value], client: &Client) -> anyhow::Result<()> {
    let stopped = services.iter().filter(|service| flags.selects(service) && source::record_of(service).is_some());
    let stopped: BTreeMap<String, &Value> = stopped.map(|service| (text(&service["Spec"]["Name"]), service)).collect();
    ensure!(!stopped.is_empty(), "none of these services was moved");
    println!("Back to the Swarm: {}", stopped.keys().cloned().collect::<Vec<_>>().join(" "));
    if !flags.approve("What they have written since the move stays in the volumes here, and is NOT copied back.")? {
        return Ok(());
    }
    for name in stopped.keys() {
        take::remove(client, name).await?;
    }
    for (name, service) in &stopped {
        source.start(service).await?;
        println!("{name}: started in the Swarm");
    }
    Ok(())
}
