//! The objects of a stack that exist in the cluster.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use skep_proto::model::kube::applied::AppliedPods;
use skep_proto::model::same_tasks::Comparison;
use skep_proto::model::stack::plan::Difference;
use skep_proto::model::volume::VolumeUser;
use skep_proto::model::{FileKind, NetworkSpec, Node, NodeId, ServiceSpec};

use super::Wanted;

/// The cluster's objects of a stack. Specs refer to networks, secrets and configs by name.
#[derive(Debug, Clone, Default)]
pub struct Observed {
    /// Services with the stack's label, by name.
    pub services: BTreeMap<String, ServiceSeen>,
    /// Networks with the stack's label, by name.
    pub networks: BTreeMap<String, NetworkSeen>,
    /// The names of the cluster's networks that are not internal, whichever stack they belong to.
    pub open_networks: BTreeSet<String>,
    /// Secrets and configs with the stack's label.
    pub files: Vec<FileSeen>,
    /// Maps each wanted service name that is taken outside this stack to the stack that owns it. The value is empty for
    /// a service without a stack.
    pub foreign: BTreeMap<String, String>,
    /// The stack at the last apply, complete or not; `None` without one.
    pub last: Option<Wanted>,
    /// By service, its spec at the last apply, with the cluster's values in the [unsettled](Wanted::unsettled) fields.
    pub unsettled: BTreeMap<String, ServiceSpec>,
    /// Names of services whose tasks have all failed for good, or that have a container that a client has stopped.
    pub stopped: BTreeSet<String>,
    /// Names of services whose tasks fail because a directory is missing on their node.
    pub lacks_folder: BTreeSet<String>,
    /// Services whose last update failed and was rolled back by the cluster, with their specs in all revisions.
    pub rolled_back: BTreeMap<String, Vec<ServiceSpec>>,
    pub nodes: Vec<Arc<Node>>,
    /// Secrets and configs that revisions need, by name.
    pub held: BTreeSet<(FileKind, String)>,
    /// The current copies of the volumes that the stack's services have used.
    pub volumes: Vec<VolumeSeen>,
    /// The additions of this stack to any namespace, and those of other stacks to the namespaces that this stack wants.
    pub namespaces: BTreeMap<String, AppliedPods>,
}

impl Observed {
    /// Whether the cluster replaces the tasks of a service for this difference.
    pub fn replaces_tasks(&self, Difference { old, new }: &Difference) -> bool {
        !Comparison::CURRENT.keeps_tasks(old, new, |network| self.open_networks.contains(network))
    }
}

#[derive(Debug, Clone)]
pub struct VolumeSeen {
    pub name: String,
    pub node: NodeId,
    pub users: Vec<VolumeUser>,
}

#[derive(Debug, Clone)]
pub struct ServiceSeen {
    pub id: String,
    /// The version for an update request.
    pub version: u64,
    pub spec: ServiceSpec,
}

#[derive(Debug, Clone)]
pub struct NetworkSeen {
    pub id: String,
    /// Includes the subnets that were allocated to the network.
    pub spec: NetworkSpec,
}

#[derive(Debug, Clone, PartialEq, Eq)]
pub struct FileSeen {
    pub kind: FileKind,
    pub id: String,
    pub name: String,
    /// Name of the declared file with the same content, which therefore need not be created.
    pub same_as: Option<String>,
    /// Created by an apply. Only such objects may be removed when unused.
    pub is_ours: bool,
}
