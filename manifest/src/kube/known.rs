//! What the reader of manifests knows of the cluster, and which model of pods follows from it.

use std::collections::{BTreeMap, BTreeSet};

use ipnet::Ipv4Net;
use serde::{Deserialize, Serialize};
use skep_proto::model::route::{Route, RouteAddress};
use skep_proto::model::service::Protocol;
use skep_proto::reference::full_image;
use skep_proto::reference::without_digest;

use super::build::service_name;
use super::object::Objects;
use super::pod::{self, Context};
use super::uses::Uses;
use super::workload::Workload;
use crate::problem::Problems;
use crate::yaml::Value;

/// (kind, name) of a stored object.
pub type Key = (String, String);

#[derive(Debug, Clone, Default)]
pub struct ClusterContext {
    /// The objects are stored by the Kubernetes API. Otherwise they are files of `skep apply`.
    pub is_api: bool,
    /// The generations of the volumes of claims, by name. A claim that is not named has the first.
    pub generations: BTreeMap<String, u32>,
    /// Of the network that all pods share; `None` if the cluster's address pools have no room for it.
    pub subnet: Option<Ipv4Net>,
    /// Of the stored workloads that have a service. The others get [`Model::Kubernetes`] if there is a subnet.
    pub models: BTreeMap<Key, Model>,
    /// The names in the stack of the stored workloads that cannot have their own.
    pub names: BTreeMap<Key, String>,
    /// The uid of each stored pod, by name.
    pub uids: BTreeMap<String, String>,
    /// See [`StackContext::services`].
    pub present: BTreeMap<String, PresentPods>,
    /// Some containers of the stack are not on the shared network.
    pub is_mixed: bool,
    /// The name of the service that has each published port.
    pub ports: BTreeMap<(Protocol, u16), String>,
    /// The TCP ports of the gateway, and whether it runs.
    pub gateway: (Vec<u16>, bool),
    /// The address of each route, and its service.
    pub routes: Vec<(RouteAddress, String)>,
    /// The routes of other namespaces and stacks that have forward-auth.
    pub authenticated: Vec<Route>,
    /// For each Service that may have backends although it selects no template: the name of a service without tasks,
    /// which then holds its published ports and routes.
    pub holders: BTreeMap<String, String>,
    /// For each Service whose holder exists or inherits a port: its name. It keeps its ports, whatever is selected.
    pub port_holders: BTreeMap<String, String>,
    /// For each Service, the services that may have its published ports now. One keeps them when it is no longer
    /// selected, since a port is closed while it moves.
    pub keepers: BTreeMap<String, Vec<String>>,
    /// Whether each stored IngressClass is the gateway's. The default one is also there under the empty name.
    pub ingress_classes: BTreeMap<String, bool>,
}

/// What `skep apply` fetches from a manager before it reads manifests.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct StackContext {
    /// See [`ClusterContext::subnet`].
    pub subnet: Option<Ipv4Net>,
    /// Always true from a manager. The client of 0.6.0 gives pods no relay without it.
    pub has_host_relays: bool,
    /// The services of the stack, by name.
    pub services: BTreeMap<String, PresentPods>,
}

#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct PresentPods {
    pub model: Model,
    /// As they run, and as the last apply has named them.
    pub images: BTreeSet<String>,
}

/// How a pod template becomes a task. A workload changes its model only when its pods are replaced anyway, so the
/// model of a workload that has a service is read from that service's spec.
///
/// Clients get it in the [`StackContext`], which fixes its names in JSON.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub enum Model {
    /// That of `skep.defaults: docker`. Values are copied into the spec, or into secrets and configs. The task is on
    /// its namespace's network.
    #[serde(rename = "First")]
    Docker,
    /// The node resolves references to ConfigMaps and Secrets. The task has a token, and is on the shared network too.
    #[serde(rename = "Second")]
    Kubernetes {
        /// The pod's address is the one on the shared network. Compose services and pods of [`Model::Docker`] cannot
        /// reach that.
        #[serde(rename = "shared_first")]
        has_shared_address: bool,
        /// Containers have termination messages, and the files with a bare pod's labels follow the labels.
        #[serde(rename = "has_life_cycle")]
        has_termination_messages: bool,
        /// With `hostNetwork`, the task has a [relay](skep_proto::model::TaskSpec::has_host_relay).
        has_host_relay: bool,
    },
}

impl StackContext {
    /// For checking files while no cluster answers.
    pub fn of_any_cluster() -> Self {
        Self { subnet: "10.42.0.0/15".parse().ok(), has_host_relays: true, ..Self::default() }
    }
}

impl ClusterContext {
    /// `has_compose` says whether Compose files are read with the manifests.
    pub fn of_stack(stack: &StackContext, has_compose: bool) -> Self {
        Self {
            subnet: stack.subnet,
            present: stack.services.clone(),
            is_mixed: has_compose || stack.services.values().any(|present| present.model == Model::Docker),
            ..Self::default()
        }
    }

    /// Without it, all pods have [`Model::Docker`], and there are no policies.
    pub fn has_pod_network(&self) -> bool {
        self.subnet.is_some()
    }

    /// Only the API binds claims to PersistentVolumes.
    pub(super) fn binds_volumes(&self) -> bool {
        self.is_api && self.has_pod_network()
    }
}

impl Objects {
    pub(super) fn model(&self, workload: &Workload, stack: &str) -> Model {
        let known = &self.known;
        if !known.has_pod_network() || workload.meta.is_docker() {
            return Model::Docker;
        }
        let for_new_pods = Model::Kubernetes {
            has_shared_address: !known.is_mixed,
            has_termination_messages: true,
            has_host_relay: true,
        };
        if known.is_api {
            let key = (workload.kind.as_str().to_owned(), workload.meta.name.clone());
            return known.models.get(&key).copied().unwrap_or(for_new_pods);
        }
        let Some(present) = known.present.get(&service_name(stack, &workload.meta)) else { return for_new_pods };
        let problems = |model| {
            let context = Context::new(self, stack, workload, model);
            let mut problems = Problems::default();
            pod::read(&workload.template, &context, &mut Uses::default(), &mut problems);
            problems.count()
        };
        let must_change = || {
            present.lacks_image_of(workload)
                || !workload.needs_details.is_empty()
                || problems(Model::Docker) > problems(for_new_pods)
        };
        match present.model {
            Model::Docker if must_change() => for_new_pods,
            Model::Kubernetes { has_shared_address, has_termination_messages, has_host_relay: false }
                if present.lacks_image_of(workload) =>
            {
                Model::Kubernetes { has_shared_address, has_termination_messages, has_host_relay: true }
            }
            model => model,
        }
    }
}

impl PresentPods {
    fn lacks_image_of(&self, workload: &Workload) -> bool {
        let plain = |image: &str| full_image(without_digest(image));
        let lists = workload.template.spec.iter().flat_map(|spec| [spec.get("containers"), spec.get("initContainers")]);
        let containers = lists.flatten().flat_map(|list| match &list.value {
            Value::Sequence(items) => &items[..],
            Value::Scalar { .. } | Value::Mapping(_) => &[],
        });
        let mut images = containers.filter_map(|container| container.get("image")?.as_text());
        images.any(|image| !self.images.iter().any(|own| plain(own) == plain(image)))
    }
}

/// Why a setting is refused for a pod of [`Model::Docker`].
pub(super) const NEEDS_DETAILS: &str =
    "it needs a workload without skep.defaults, and a free subnet for pods in the cluster's address pools";
/// How a pod on the node's network that has no relay gets one.
pub(super) const NEEDS_RELAY: &str = "change the pod template, or under skep apply its image";

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    #[test]
    fn the_context_has_the_json_that_clients_read() {
        let kubernetes =
            Model::Kubernetes { has_shared_address: false, has_termination_messages: true, has_host_relay: true };
        let switches = json!({"shared_first": false, "has_life_cycle": true, "has_host_relay": true});
        assert_eq!(json!([Model::Docker, kubernetes]), json!(["First", {"Second": switches}]));
        assert_eq!(json!(StackContext::of_any_cluster())["has_host_relays"], true);
    }
}
