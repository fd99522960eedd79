//! The changes of the store, by the keys that sessions subscribe to.

use std::sync::Arc;

use skep_core::volumes::orders;
use skep_proto::model::document::Kind as DocumentKind;
use skep_proto::model::kube::data;
use skep_proto::model::{Document, DocumentId, NetworkId, NodeId, ServiceId, VolumeId};

use crate::store::{self, Kind, State};

/// A changed task.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct TouchedTask {
    /// Position of its row.
    pub handle: u32,
    /// Its service; also set when the task was removed.
    pub service: Option<ServiceId>,
    /// Its node before the change.
    pub old_node: Option<NodeId>,
    /// Its node after the change.
    pub new_node: Option<NodeId>,
}

/// Keys whose value changed. The values are read from a view.
#[derive(Debug, Clone, PartialEq, Eq, Default)]
pub struct Touched {
    pub tasks: Vec<TouchedTask>,
    pub services: Vec<ServiceId>,
    pub networks: Vec<NetworkId>,
    pub nodes: Vec<NodeId>,
    /// The cluster's own record.
    pub cluster: bool,
    /// The record of a volume that nodes may be sent.
    pub volumes: bool,
    /// A document that nodes may be sent for their pods.
    pub pod_documents: bool,
    /// Records of certificates, routes of Ingresses, closed paths, and documents that were removed.
    pub gateway_documents: Vec<DocumentId>,
}

/// Changes since the last ones that were read.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Changes {
    Some(Touched),
    /// The reader is too far behind: everything may have changed.
    All,
}

impl Changes {
    /// `changes` are those that led to `state`.
    pub fn new(state: &State, changes: &store::Changes) -> Self {
        match changes {
            store::Changes::All => Self::All,
            store::Changes::Some(touched) => Self::Some(by_id(state, touched)),
        }
    }
}

/// Changes by id. The store names positions, and a position may have been reused since. Then every object that had the
/// position is marked: an unchanged object costs a comparison and sends nothing.
fn by_id(state: &State, touched: &[Arc<store::Touched>]) -> Touched {
    let objects = || touched.iter().flat_map(|touched| &touched.objects);
    let ids = |kind: Kind| objects().filter(move |object| object.kind == kind).map(|object| object.id);
    let removed = |kind: Kind, handle: u32| {
        objects().filter(move |object| object.kind == kind && object.handle == handle).map(|object| object.id)
    };
    let mut out = Touched {
        tasks: Vec::new(),
        services: ids(Kind::Service).map(ServiceId).collect(),
        networks: ids(Kind::Network).map(NetworkId).collect(),
        nodes: ids(Kind::Node).map(NodeId).collect(),
        cluster: ids(Kind::Cluster).next().is_some(),
        volumes: ids(Kind::ClusterVolume)
            .any(|id| state.volumes().get(VolumeId(id)).is_none_or(|v| orders::is_sent(v))),
        pod_documents: ids(Kind::Document).any(|id| {
            let is_for_pods = |found: &Arc<Document>| {
                data::is_data(&found.path)
                    || data::is_pod(&found.path)
                    || DocumentKind::of(found) == Some(DocumentKind::Namespace)
            };
            state.documents().get(DocumentId(id)).is_none_or(is_for_pods)
        }),
        gateway_documents: ids(Kind::Document)
            .map(DocumentId)
            .filter(|id| {
                let kind = state.documents().get(*id).map(|found| DocumentKind::of(found));
                // The last routes of an Ingress may just have been removed.
                kind.is_none_or(|kind| {
                    matches!(kind, Some(DocumentKind::Certificate | DocumentKind::Routes | DocumentKind::ClosedRoute))
                })
            })
            .collect(),
    };
    for task in touched.iter().flat_map(|touched| &touched.tasks) {
        let services = task.service.map_or_else(
            || vec![None],
            |handle| {
                let now = state.services().at(handle).map(|service| service.id);
                let mut all: Vec<_> =
                    now.into_iter().chain(removed(Kind::Service, handle).map(ServiceId)).map(Some).collect();
                all.dedup();
                all
            },
        );
        let node = |handle: Option<u32>| {
            let handle = handle?;
            state.nodes().at(handle).map(|node| node.id).or_else(|| removed(Kind::Node, handle).map(NodeId).next())
        };
        let old_node = node(task.old_node);
        let new_node = node(task.new_node);
        out.tasks.extend(services.into_iter().map(|service| TouchedTask {
            handle: task.handle,
            service,
            old_node,
            new_node,
        }));
    }
    out
}
