//! Runs the probes of containers, with one background task for each container that has probes or a hook after its
//! start.
//!
//! The results exist only in this process: a new one takes serving containers as ready and probes them again.

use std::collections::HashMap;
use std::time::Duration;

use parking_lot::{Mutex, MutexGuard};
use skep_engine::containers::Containers;
use skep_proto::model::pod::{Action, PodContainer};
use skep_proto::model::{ContainerId, TaskId};
use tokio::sync::watch;
use tokio::task::JoinHandle;
use tokio::time::Instant;
use tracing::{debug, info};

use super::Probed;
use super::probe_action::{ProbeTarget, run_action};
use super::probes::{Kind, Probes};

/// Limit for a hook after the start.
const HOOK_TIMEOUT: Duration = Duration::from_secs(600);

/// The probed containers of all tasks.
#[derive(Default)]
pub struct Watchers(Mutex<HashMap<ContainerId, Watcher>>);

struct Watcher {
    task: TaskId,
    probed: watch::Receiver<Probed>,
    work: JoinHandle<()>,
}

/// A container to be probed.
pub struct Watched {
    pub task: TaskId,
    /// The container's name in the task.
    pub name: String,
    pub pod: PodContainer,
    pub target: ProbeTarget,
    /// How long the container has run.
    pub ran: Duration,
    /// An earlier process found it ready.
    pub serving: bool,
    /// It was started just now, so that the hook after the start is due.
    pub fresh: bool,
}

impl Watchers {
    /// Probes a running container, unless that is done already.
    pub fn watch(&self, containers: &Containers, watched: Watched) {
        let Watched { task, ref pod, ref target, ran, serving, .. } = watched;
        let id = target.container;
        let hook = if watched.fresh { pod.post_start.clone() } else { None };
        if hook.is_none() && Kind::ALL.iter().all(|kind| kind.of(pod).is_none()) {
            return;
        }
        let mut all = self.all();
        if all.contains_key(&id) {
            return;
        }
        let probes = Probes::new(pod, ran, serving);
        let mut first = probes.probed().clone();
        if hook.is_some() {
            first.started = false;
            first.ready = false;
        }
        let (sender, probed) = watch::channel(first);
        let work = skep_io::task::spawn(probe(containers.clone(), watched, probes, hook, sender));
        all.insert(id, Watcher { task, probed, work });
    }

    /// The results of a running container's probes. Before the first ones it is neither started nor ready.
    pub fn probed(&self, id: ContainerId, pod: Option<&PodContainer>) -> Probed {
        if let Some(watcher) = self.all().get(&id) {
            return watcher.probed.borrow().clone();
        }
        let is_watched = pod.is_some_and(|pod| Kind::ALL.iter().any(|kind| kind.of(pod).is_some()));
        if is_watched { Probed { started: false, ready: false, failed: None } } else { Probed::FINE }
    }

    /// The results as they change.
    pub fn subscribe(&self, id: ContainerId) -> Option<watch::Receiver<Probed>> {
        self.all().get(&id).map(|watcher| watcher.probed.clone())
    }

    /// Ends the probes of a container. Its results are kept until its task is released.
    pub fn stop(&self, id: ContainerId) {
        if let Some(watcher) = self.all().get(&id) {
            watcher.work.abort();
        }
    }

    /// Forgets the results of a container that is restarted.
    pub fn forget(&self, id: ContainerId) {
        if let Some(watcher) = self.all().remove(&id) {
            watcher.work.abort();
        }
    }

    pub fn forget_task(&self, task: TaskId) {
        self.all().retain(|_, watcher| {
            let stays = watcher.task != task;
            if !stays {
                watcher.work.abort();
            }
            stays
        });
    }

    fn all(&self) -> MutexGuard<'_, HashMap<ContainerId, Watcher>> {
        self.0.lock()
    }
}

async fn probe(
    containers: Containers,
    watched: Watched,
    mut probes: Probes,
    hook: Option<Action>,
    probed: watch::Sender<Probed>,
) {
    let Watched { task, ref name, ref target, ran, .. } = watched;
    let started = Instant::now();
    let ran = || ran + started.elapsed();
    if let Some(hook) = hook {
        if let Err(error) = run_action(&containers, target, &hook, HOOK_TIMEOUT).await {
            probes.fail(format!("its hook after the start failed: {error}"));
        }
        probed.send_replace(probes.probed().clone());
    }
    while let Some((kind, due)) = probes.next() {
        tokio::time::sleep(due.saturating_sub(ran())).await;
        let Some(probe) = kind.of(&watched.pod) else { return };
        let began = skep_runner::boot_time();
        let result = run_action(&containers, target, &probe.action, probe.timeout).await;
        if result.is_err() && containers.was_frozen_since(target.container, began).await {
            // The probe stays due, and may fail at once.
            tokio::time::sleep(probe.timeout).await;
            continue;
        }
        if let Err(error) = &result {
            debug!(task.id = %task, container = name, probe = kind.as_str(), error, "a probe failed");
        }
        probes.count(kind, ran(), result);
        let is_changed = probed.send_if_modified(|before| {
            let now = probes.probed();
            let differs = before != now;
            before.clone_from(now);
            differs
        });
        if is_changed {
            let Probed { started, ready, failed } = probes.probed();
            info!(task.id = %task, container = name, started, ready, failed, "the results of a container's probes have changed");
        }
    }
    // The channel stays open: subscribers take its end for a change.
    std::future::pending::<()>().await;
}

impl Drop for Watchers {
    fn drop(&mut self) {
        self.all().values().for_each(|watcher| watcher.work.abort());
    }
}
