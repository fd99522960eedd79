//! Evictions from a cordoned node. A volume follows its pod once that has stopped, and `kubectl drain` returns when the
//! pods are gone. Operators then turn the node off, so the answer waits for the volumes.

use std::sync::Arc;
use std::time::Duration;

use skep_proto::command_line::quote;
use skep_proto::model::{Availability, ClusterVolume, NodeState, Task, TaskState};
use tokio::time::{Instant, sleep};

use super::store::{Answer, Source, Store};
use crate::options::DeleteOptions;
use crate::refusal::Refusal;
use crate::request::RequestTarget;
use crate::view::World;

const POLL: Duration = Duration::from_millis(100);
/// For the leader to begin a move after the pod has stopped. It begins none for a volume that is to stay.
const BEGINS_WITHIN: Duration = Duration::from_secs(10);

pub async fn evict(
    cluster: &impl Source,
    store: &Store<'_>,
    target: &RequestTarget,
    options: DeleteOptions,
) -> Result<Answer, Refusal> {
    let task = store.current().await?.pod_task(target.namespace(), target.name()).map(|pod| Task::clone(&pod.task));
    let mut answer = store.settle(target, Arc::new(options)).await?;
    let Some(task) = task else { return Ok(answer) };
    let evicted_at = cluster.latest().0.now();
    let mut deadline = Instant::now() + BEGINS_WITHIN;
    loop {
        let world = cluster.latest();
        let left = volumes_left(&world, &task);
        let now = world.0.task(task.id);
        // A dry run stops nothing, and nothing replaces a bare pod.
        let is_replaced = now.as_ref().is_none_or(|now| now.desired > TaskState::Running)
            && task.service.is_some_and(|service| world.0.service(service).is_some());
        let has_failed =
            |volume: &Arc<ClusterVolume>| volume.failure.as_ref().is_some_and(|failure| failure.at >= evicted_at);
        let is_ready = task.node.and_then(|node| world.0.node(node)).is_some_and(|node| node.state == NodeState::Ready);
        if now.is_some_and(|now| !now.status.state.is_terminal()) || left.iter().any(|volume| volume.moving.is_some()) {
            deadline = Instant::now() + BEGINS_WITHIN;
        }
        if !is_replaced || !is_ready || left.iter().all(has_failed) || Instant::now() >= deadline {
            answer.warnings.extend(left.iter().map(|volume| {
                let name = volume.name();
                let node = quote(&volume.owner_name);
                format!(
                    "the volume {name} is still on {node}: run `skep node drain {node} --wait` before you turn it off"
                )
            }));
            return Ok(answer);
        }
        sleep(POLL).await;
    }
}

/// The volumes of the task's slot that are on its node, if that is cordoned.
fn volumes_left(world: &World, task: &Task) -> Vec<Arc<ClusterVolume>> {
    let node = task.node.and_then(|node| world.0.node(node));
    let Some(node) = node.filter(|node| node.spec.availability != Availability::Active) else { return Vec::new() };
    let is_used = |volume: &ClusterVolume| {
        volume.users.iter().any(|user| user.service == task.service_name && user.slot == task.slot)
    };
    world.0.volumes().into_iter().filter(|volume| volume.owner == node.id && is_used(volume)).collect()
}
