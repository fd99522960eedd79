//! `skep node drain --wait` and `--dry-run`.

use std::collections::BTreeSet;
use std::time::Duration;

use anyhow::{bail, ensure};
use skep_docker_json::types::service::Service;
use skep_docker_json::types::swarm::Node;
use skep_docker_json::types::task::Task;
use skep_proto::model::planned_move::{MoveOutcome, PlannedMove};
use skep_proto::model::status::{Filter, Reason};
use skep_proto::model::volume::{CopyState, VolumeCopy};
use skep_proto::text::printable;
use tokio::time::Instant;

use crate::client::Client;
use crate::commands::volume::moves::{self, Shown};
use crate::commands::{filters, planned_moves};

const POLL: Duration = Duration::from_millis(200);
const HOST_PATHS: &str = "its host paths are on this node, and skep does not move those";

/// After this time without a change, the user is told what a drain may be waiting for.
const HINT_AFTER: Duration = Duration::from_secs(30);

/// A task that keeps running on the drained node.
struct Staying {
    line: String,
    /// Otherwise no node has room for it, and `--force` would stop it.
    has_data: bool,
}

/// # Errors
/// Also if a task would stay.
pub async fn show(client: &Client, node: &Node) -> anyhow::Result<()> {
    let moves: Vec<PlannedMove> = client.get(&format!("/skep/dry-runs/drain/{}", node.id)).await?;
    planned_moves::print(&moves);
    let is_complete = moves.iter().all(|one| !matches!(one.outcome, MoveOutcome::Stays { .. }));
    ensure!(is_complete, "not all tasks could leave {}", printable(&node.description.hostname));
    Ok(())
}

/// Waits until every task of the node has ended, and no volume is moving. Tasks that stay with their volumes are a
/// failure, unless `may_stay` is set.
pub async fn wait_until_empty(client: &Client, node: &Node, may_stay: bool) -> anyhow::Result<()> {
    let name = printable(&node.description.hostname);
    let query = format!("/tasks?filters={}", filters(&[("node", [node.id.clone()])]));
    let mut last_reported = usize::MAX;
    let mut hint_at = None;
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
        let has_failed = staying.iter().any(|task| !(may_stay && task.has_data)) && staying.len() + kept.len() == left;
        if staying.len() == left || has_failed {
            return conclude(&name, &staying, &volumes, may_stay);
        }
        ensure!(!is_down, "{name} is down with {left} tasks: `skep doctor` shows whether anything waits for it");
        if left != last_reported {
            eprintln!("{name}: {left} tasks left");
            last_reported = left;
            hint_at = Some(Instant::now() + HINT_AFTER);
        }
        if hint_at.take_if(|at| *at <= Instant::now()).is_some() {
            eprintln!(
                "{name}: waiting for jobs to finish, or for replacements to become ready; `skep node drain --force \
                 {name}` stops the tasks now"
            );
        }
        tokio::time::sleep(POLL).await;
    }
}

/// Says what is still on the node.
fn conclude(node: &str, tasks: &[Staying], volumes: &[VolumeCopy], may_stay: bool) -> anyhow::Result<()> {
    let lines = tasks.iter().map(|task| task.line.as_str()).collect::<Vec<_>>().join("\n");
    if !tasks.iter().all(|task| task.has_data) {
        bail!(
            "{node} still runs tasks that no other node can take. Make room for them, or stop them anyway with `skep \
             node drain --force {node}`:\n{lines}"
        );
    }
    if may_stay {
        tasks.iter().for_each(|task| eprintln!("{}", task.line));
        return Ok(());
    }
    if !tasks.is_empty() {
        bail!(
            "{node} still runs tasks that cannot move. Stop their services (skep service scale NAME=0), or activate \
             the node again:\n{lines}"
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

/// Those of the tasks that keep running, because their replacements find no node. With `may_stay`, a task stays with its
/// volume on request, so its line has no advice.
async fn staying(client: &Client, tasks: &[Task], may_stay: bool) -> anyhow::Result<Vec<Staying>> {
    let mut lines = Vec::new();
    for task in tasks.iter().filter(|task| task.desired_state == "running" && task.status.state == "running") {
        let mut has_data = true;
        let why = match task.status.reason() {
            Some(Reason::VolumeUnavailable { volume, problem, .. }) if may_stay => {
                format!("it keeps running, because the volume {volume} {problem}")
            }
            Some(reason @ (Reason::VolumeUnavailable { .. } | Reason::VolumeMoveInterrupted { .. })) => {
                reason.to_string()
            }
            Some(Reason::NoSuitableNode { rejections }) if rejections.has(Filter::HostPaths) => HOST_PATHS.to_owned(),
            Some(reason @ Reason::NoSuitableNode { .. }) => {
                has_data = false;
                reason.to_string()
            }
            _ => continue,
        };
        let service: Service = client.get(&format!("/services/{}", task.service_id)).await?;
        lines.push(Staying { line: format!("{}.{}: {}", service.spec.name, task.slot, printable(&why)), has_data });
    }
    Ok(lines)
}
