//! What the Kubernetes API knows beyond the manifests of a namespace. `skep apply` knows none of it.

use std::collections::BTreeMap;

use ipnet::Ipv4Net;
use skep_proto::model::service::Protocol;

use super::workload::Workload;

#[derive(Debug, Clone, Default)]
pub struct ClusterContext {
    /// The generations of the volumes of claims, by name. A claim that is not named has the first.
    pub generations: BTreeMap<String, u32>,
    /// Of the network that all pods share; `None` while a node has a release without it.
    pub subnet: Option<Ipv4Net>,
    /// Of the workloads that have a service, by kind and name. The others get the second one if there is a subnet.
    pub models: BTreeMap<(String, String), Model>,
    /// The name of the service that has each published port.
    pub ports: BTreeMap<(Protocol, u16), String>,
    /// The TCP ports of the gateway, and whether it runs.
    pub gateway: (Vec<u16>, bool),
    /// The address of each route, and its service.
    pub routes: Vec<(String, String)>,
    /// Whether all managers have cluster version 14.
    pub has_life_cycle: bool,
}

/// How a pod template becomes a task. A workload changes its model only when its pods are replaced anyway.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Model {
    /// Values are copied into the spec, or into secrets and configs. The task is on its namespace's network.
    First,
    /// The node resolves references to ConfigMaps and Secrets. The task has a token, and is on the shared network too.
    Second {
        /// The address on the shared network is the pod's. Pods of the first model could not reach that.
        shared_first: bool,
        /// Containers have termination messages, and the files with a bare pod's labels follow them.
        has_life_cycle: bool,
    },
}

impl ClusterContext {
    /// Whether the cluster runs the second model, and enforces policies.
    pub fn is_current(&self) -> bool {
        self.subnet.is_some()
    }

    pub(super) fn model(&self, workload: &Workload) -> Model {
        if !self.is_current() || workload.meta.is_docker() {
            return Model::First;
        }
        let key = (workload.kind.as_str().to_owned(), workload.meta.name.clone());
        self.models
            .get(&key)
            .copied()
            .unwrap_or(Model::Second { shared_first: true, has_life_cycle: self.has_life_cycle })
    }
}

/// Why a setting is refused without the second model.
pub(super) const NEEDS_API: &str = "apply it with kubectl or Helm, once all nodes run release 0.3.0";
