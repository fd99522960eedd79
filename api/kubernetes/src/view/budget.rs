//! PodDisruptionBudgets: how many of the pods that one selects may be evicted now.

use std::collections::BTreeSet;

use serde_json::{Value, json};
use skep_proto::model::ServiceMode;
use skep_proto::model::kube::budget::{self, Amount};

use super::World;
use crate::selector::{matches_label_selector, read_label_selector};
use crate::types::pod::Pod;

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Budget {
    pub expected: u64,
    pub healthy: u64,
    /// The number of healthy pods that must stay.
    pub desired: u64,
}

impl Budget {
    pub fn status(self, generation: &Value) -> Value {
        json!({"currentHealthy": self.healthy, "desiredHealthy": self.desired, "expectedPods": self.expected,
            "disruptionsAllowed": self.healthy.saturating_sub(self.desired), "observedGeneration": generation})
    }
}

impl World {
    pub fn budget(&self, namespace: &str, spec: &Value) -> Budget {
        let mut pods = self.pods(Some(namespace));
        pods.retain(|pod| matches_label_selector(&spec["selector"], &pod["metadata"]["labels"]));
        let tasks = pods.iter().filter_map(|pod| self.pod_task(namespace, pod["metadata"]["name"].as_str()?));
        let services: BTreeSet<_> = tasks.filter_map(|pod| pod.task.service).collect();
        let wanted = services.into_iter().filter_map(|id| self.0.service(id)).map(|service| match service.spec.mode {
            ServiceMode::Replicated { replicas } => replicas,
            _ => self.0.task_counts(service.id).desired,
        });
        let expected: u64 = wanted.sum();
        let desired = read("", spec).map_or(0, |rule| rule.desired(expected));
        Budget { expected, healthy: pods.iter().filter(|pod| is_healthy(pod)).count() as u64, desired }
    }
}

/// The `spec` of a budget as the leader reads it for drains; `None` if it can select no pod.
pub fn read(name: &str, spec: &Value) -> Option<budget::Budget> {
    let amount = |value: &Value| {
        let share = || value.as_str()?.strip_suffix('%')?.parse::<u64>().ok()?.min(100).try_into().ok();
        value.as_u64().map(Amount::Pods).or_else(|| share().map(Amount::Percent))
    };
    Some(budget::Budget {
        name: name.to_owned(),
        pods: read_label_selector(&spec["selector"])?,
        min_available: amount(&spec["minAvailable"]),
        max_unavailable: amount(&spec["maxUnavailable"]),
        frees_unhealthy: spec["unhealthyPodEvictionPolicy"] == "AlwaysAllow",
    })
}

/// Ready, and not being deleted.
pub fn is_healthy(pod: &Value) -> bool {
    let pod = Pod::of(pod);
    pod.is_ready() && !pod.is_terminating()
}
