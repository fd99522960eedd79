//! The commands that only look. They print facts, without the times and the layout of the real client.

use std::collections::BTreeMap;

use anyhow::Context;
use skep_backend::swarm::ManagerStatus;
use skep_control::Documents;
use skep_core::exposure::Exposure;
use skep_observe::findings::{self, Outputs};
use skep_observe::overview::Overview;
use skep_proto::model::status::TaskPhase;
use skep_proto::model::{Task, TaskState};

use crate::shell::{Output, Shell};

impl Shell {
    pub async fn history(&self) -> anyhow::Result<Output> {
        let revisions = self.stacks.revisions(&self.stack()).await?;
        Ok(revisions.iter().map(|one| format!("{}: {} ({})", one.number, one.status(), one.summary)).collect())
    }

    /// The tasks that are wanted or still run, or else the last one of a service.
    pub fn tasks(&self, with_nodes: bool) -> Output {
        let state = self.cluster.state();
        let mut lines = Vec::new();
        for service in state.services() {
            let name = &service.spec.annotations.name;
            let mut tasks = state.tasks_of(service.id);
            let last = tasks.iter().max_by_key(|task| task.meta.created_at).cloned();
            tasks.retain(|task| task.desired <= TaskState::Running && !task.status.state.is_terminal());
            if tasks.is_empty() {
                tasks.extend(last.filter(|task| task.desired != TaskState::Remove));
            }
            if tasks.is_empty() {
                lines.push(format!("{name}: no task"));
            }
            for task in tasks {
                let node = if with_nodes { task.node.and_then(|id| state.node(id)) } else { None };
                let node = node.map(|node| format!(" on {}", node.description.hostname)).unwrap_or_default();
                lines.push(format!("{name}: {} {}{node}", task.spec.containers[0].image, condition(&task)));
            }
        }
        lines.sort();
        lines
    }

    pub fn variables(&self, service: &str) -> anyhow::Result<Output> {
        let state = self.cluster.state();
        let tasks = state.tasks_of(state.service_named(service).context("there is no such service")?.id);
        let task = tasks.iter().find(|task| task.is_ready()).context("it has no ready task")?;
        Ok(task.spec.containers[0].env.clone())
    }

    pub fn volumes(&self) -> Output {
        let mut lines = Vec::new();
        for machine in &self.machines.all {
            for (name, writers) in machine.engine.volumes.lock().iter() {
                let mut writers = writers.clone();
                writers.dedup();
                lines.push(format!("{name} on {}: written by {}", machine.name, writers.join(", ")));
            }
        }
        lines
    }

    pub fn protection(&self) -> Output {
        let exposure = Exposure::of(&self.cluster.state(), &self.stack());
        let now = self.cluster.now();
        exposure.data.iter().map(|one| format!("{} on {}: {}", one.name, one.node, one.loss_with_node(now))).collect()
    }

    pub fn findings(&self) -> Output {
        let state = self.cluster.state();
        let mut managers = BTreeMap::<_, ManagerStatus>::new();
        for machine in &self.machines.all {
            let Some(membership) = state.node(machine.id).and_then(|node| node.manager) else { continue };
            let reachable = machine.is_on();
            let leader = reachable && !managers.values().any(|other| other.leader);
            managers.insert(machine.id, ManagerStatus { leader, reachable, lags: false, address: membership.address });
        }
        let found = findings::find(&Overview::new(&state, &managers), &Outputs::new());
        let mut lines: Vec<_> = found.iter().map(|one| format!("{:?}: {}", one.code, one.problem)).collect();
        if lines.is_empty() {
            lines.push("no findings".into());
        }
        lines
    }
}

fn condition(task: &Task) -> String {
    let pod = task.in_place();
    // Whether a loop is in a run or in a pause is a matter of the moment.
    let is_looping = pod.is_some_and(|pod| pod.last_crash().is_some() && pod.ends() >= 3);
    match (pod.map(|pod| pod.phase), &task.status.reason) {
        (Some(TaskPhase::Stopped), _) => "is stopped".into(),
        (Some(TaskPhase::BackingOff), _) if is_looping => "keeps crashing".into(),
        (_, Some(reason)) => format!("is {} ({reason})", task.status.state.as_str()),
        _ if task.is_ready() => "runs".into(),
        _ if task.desired == TaskState::Ready => "waits".into(),
        _ => format!("is {}", task.status.state.as_str()),
    }
}
