//! `skep node drain --wait`.

use std::collections::BTreeSet;
use std::time::Duration;

use anyhow::{bail, ensure};
use skep_docker_json::types::service::Service;
use skep_docker_json::types::swarm::Node;
use skep_docker_json::types::task::Task;
use skep_proto::model::status::{Filter, Reason};
use skep_proto::model::volume::{CopyState, VolumeCopy};
use skep_proto::text::printable;

use crate::client::Client;
use crate::commands::filters;
use crate::commands::volume::moves::{self, Shown};

const POLL: Duration = Duration::from_millis(200);
const HOST_PATHS: &str = "its host paths are on this node, and skep does not move those";

/// Waits until every task of the node has ended, and no volume is moving. Tasks that stay with their volumes are a
/// failure, unless `may_stay` is set.
pub async fn wait_until_empty(client: &Client, node: &Node, may_stay: bool) -> anyhow::Result<()> {
    let name = printable(&node.description.hostname);
    let query = format!("/tasks?filters={}", filters(&[("node", [node.id.clone()])]));
    let mut last_reported = usize::MAX;
    let mut shown = Shown::default();
    let mut reported_budgets = BTreeSet::new();
    loop {
        // Such a node reports no end of a task, and sends no volume.
        let is_down = client.get::<Node>(&format!("/nodes/{}", node.id)).await?.status.state == "down";
        let mut volumes = moves::copies(client).await?;
        volumes.retain(|copy| copy.node == node.description.hostname && copy.state != CopyState::Lost);
        let moving: Vec<&VolumeCopy> = volumes.iter().filter(|copy| copy.moving.is_some()).collect();
        if !moving.is_empty() && !is_down {
            shown.show(&moving);
            tokio::time::sleep(POLL).await;
            continue;
        }
        let tasks: Vec<Task> = client.get(&query).await?;
        let left = tasks.iter().filter(|task| !task.has_ended()).count();
        let staying = staying(client, &tasks, may_stay).await?;
        let is_kept = |task: &&Task| matches!(task.status.reason(), Some(Reason::DisruptionBudget { .. }));
        let kept: Vec<&str> = tasks.iter().filter(is_kept).map(|task| &*task.status.err).collect();
        for why in kept.iter().filter(|why| reported_budgets.insert((**why).to_owned())) {
            eprintln!("{name}: waiting, because {}", printable(why));
        }
        // A budget may wait for a task that cannot move, and the drain has failed anyway.
        let has_failed = !may_stay && !staying.is_empty() && staying.len() + kept.len() == left;
        if staying.len() == left || has_failed {
            return conclude(&name, &staying, &volumes, may_stay);
        }
        ensure!(!is_down, "{name} is down with {left} tasks: `skep doctor` shows whether anything waits for it");
        if left != last_reported {
            eprintln!("{name}: {left} tasks left");
            last_reported = left;
        }
        tokio::time::sleep(POLL).await;
    }
}

/// Says what is still on the node.
fn conclude(node: &str, tasks: &[String], volumes: &[VolumeCopy], may_stay: bool) -> anyhow::Result<()> {
    if may_stay {
        tasks.iter().for_each(|line| eprintln!("{line}"));
        return Ok(());
    }
    if !tasks.is_empty() {
        bail!(
            "{node} still runs tasks that cannot move. Stop their services (skep service scale NAME=0), or activate \
             the node again:\n{}",
            tasks.join("\n")
        );
    }
    for name in volumes.iter().filter(|copy| copy.state != CopyState::Outdated).map(|copy| printable(&copy.name)) {
        eprintln!("{node} still has the volume {name}; to take it along: skep volume move {name} NODE");
    }
    if let Some(failed) = volumes.iter().find(|copy| copy.must_move) {
        bail!("the volume {} stays on {node}: {}", printable(&failed.name), printable(&failed.move_error));
    }
    Ok(())
}

/// A line for each of these tasks that keeps running, because its replacement finds no node with its volume. With
/// `may_stay` that is as requested, so the line has no advice.
async fn staying(client: &Client, tasks: &[Task], may_stay: bool) -> anyhow::Result<Vec<String>> {
    let mut lines = Vec::new();
    for task in tasks.iter().filter(|task| task.desired_state == "running" && task.status.state == "running") {
        let why = match task.status.reason() {
            Some(Reason::VolumeUnavailable { volume, problem, .. }) if may_stay => {
                format!("the volume {volume} {problem}")
            }
            Some(reason @ (Reason::VolumeUnavailable { .. } | Reason::VolumeMoveInterrupted { .. })) => {
                reason.to_string()
            }
            Some(Reason::NoSuitableNode { rejections }) if rejections.has(Filter::HostPaths) => HOST_PATHS.to_owned(),
            _ => continue,
        };
        let service: Service = client.get(&format!("/services/{}", task.service_id)).await?;
        lines.push(format!("{}.{}: {}", service.spec.name, task.slot, printable(&why)));
    }
    Ok(lines)
}
