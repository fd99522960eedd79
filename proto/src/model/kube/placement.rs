//! Which nodes take a pod: affinity, taints and tolerations. They do not concern Docker's services.

use serde::{Deserialize, Serialize};

use super::details::PodDetails;
use super::selector::Selector;
use crate::model::{Labels, Node, NodeRole};
use crate::platform::go_architecture;

/// A taint is the node label `io.skep.taint.EFFECT/KEY`, with the taint's value.
pub const TAINT_PREFIX: &str = "io.skep.taint.";
pub const NO_SCHEDULE: &str = "NoSchedule";
pub const NO_EXECUTE: &str = "NoExecute";
/// The key of the taint by which an operator says that a node is off (Kubernetes, "Non-graceful node shutdown handling").
pub const OUT_OF_SERVICE: &str = "node.kubernetes.io/out-of-service";

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Taint<'a> {
    pub key: &'a str,
    pub value: &'a str,
    pub effect: &'a str,
}

#[derive(Debug, Clone, Default, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
#[serde(default)]
pub struct Toleration {
    /// Empty for any, like `effect`.
    pub key: String,
    /// `None` for any.
    pub value: Option<String>,
    pub effect: String,
}

/// Some pods, and which nodes count as being beside them (core/v1, `PodAffinityTerm`).
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct PodTerm {
    /// `None` selects no pod.
    pub pods: Option<Selector>,
    /// The pods are in one of these, or in one that `namespace_selector` selects.
    pub namespaces: Vec<String>,
    pub namespace_selector: Option<Selector>,
    /// Nodes with the same value of this label are beside each other.
    pub topology_key: String,
    /// Only pods of the same workload and template as the one that has the term.
    pub same_revision: bool,
}

/// A preferred anti-affinity (core/v1, `WeightedPodAffinityTerm`).
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct WeightedTerm {
    /// From 1 to 100.
    pub weight: u32,
    pub term: PodTerm,
}

impl Taint<'_> {
    pub fn label(&self) -> (String, String) {
        (format!("{TAINT_PREFIX}{}/{}", self.effect, self.key), self.value.to_owned())
    }
}

pub fn taints(node: &Node) -> impl Iterator<Item = Taint<'_>> {
    node.spec.annotations.labels.iter().filter_map(|(label, value)| {
        let (effect, key) = label.strip_prefix(TAINT_PREFIX)?.split_once('/')?;
        Some(Taint { key, value, effect })
    })
}

/// The labels of a node in Kubernetes: those that every node has, and the operator's.
pub fn labels(node: &Node) -> Labels {
    let platform = &node.description.platform;
    let common = [
        ("kubernetes.io/hostname", node.description.hostname.to_ascii_lowercase()),
        ("kubernetes.io/os", platform.os.clone()),
        ("kubernetes.io/arch", go_architecture(&platform.architecture).to_owned()),
    ];
    let role = (node.spec.role == NodeRole::Manager).then(|| ("node-role.kubernetes.io/control-plane", String::new()));
    let own = node.spec.annotations.labels.clone().into_iter().filter(|(key, _)| !key.starts_with(TAINT_PREFIX));
    common.into_iter().chain(role).map(|(key, value)| (key.to_owned(), value)).chain(own).collect()
}

impl PodDetails {
    /// Whether the pod may be placed on the node.
    pub fn fits(&self, node: &Node) -> bool {
        let has_affinity = || {
            let labels = labels(node);
            self.affinity.iter().any(|term| term.matches(&labels))
        };
        (self.affinity.is_empty() || has_affinity()) && !self.is_repelled(node, &[NO_SCHEDULE, NO_EXECUTE])
    }

    /// Whether the pod must leave the node.
    pub fn is_evicted_from(&self, node: &Node) -> bool {
        self.is_repelled(node, &[NO_EXECUTE])
    }

    fn is_repelled(&self, node: &Node, effects: &[&str]) -> bool {
        let is_tolerated = |taint: Taint<'_>| {
            self.tolerations.iter().any(|Toleration { key, value, effect }| {
                (key.is_empty() || key == taint.key)
                    && value.as_ref().is_none_or(|value| value == taint.value)
                    && (effect.is_empty() || effect == taint.effect)
            })
        };
        taints(node).any(|taint| effects.contains(&taint.effect) && !is_tolerated(taint))
    }
}
