//! PodDisruptionBudgets: how many of the pods that one selects may be evicted now.

use std::collections::BTreeSet;

use serde_json::{Value, json};
use skep_proto::model::ServiceMode;

use super::World;
use crate::selector::matches_label_selector;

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
        // Shares are rounded up.
        let number = |value: &Value| {
            let share =
                || Some((expected * value.as_str()?.strip_suffix('%')?.parse::<u64>().ok()?.min(100)).div_ceil(100));
            value.as_u64().or_else(share)
        };
        let by_missing = number(&spec["maxUnavailable"]).map(|missing| expected.saturating_sub(missing));
        let desired = number(&spec["minAvailable"]).or(by_missing).unwrap_or(0);
        Budget { expected, healthy: pods.iter().filter(|pod| is_healthy(pod)).count() as u64, desired }
    }
}

/// Ready, and not being deleted.
pub fn is_healthy(pod: &Value) -> bool {
    let mut conditions = pod["status"]["conditions"].as_array().into_iter().flatten();
    pod["metadata"].get("deletionTimestamp").is_none()
        && conditions.any(|one| one["type"] == "Ready" && one["status"] == "True")
}
