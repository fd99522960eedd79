//! The dispatcher's [`ClusterStore`] on the replicated store.

use std::sync::Arc;

use async_trait::async_trait;
use skep_core::volumes::orders;
use skep_proto::model::document::Kind as DocumentKind;
use skep_proto::model::kube::data;
use skep_proto::model::version::CLUSTER_VERSION;
use skep_proto::model::{Document, DocumentId, NetworkId, NodeDescription, NodeId, ServiceId, VolumeId};

use super::store_api::{
    Changes, ClusterStore, ClusterView, ClusterWatch, NodeChange, StatusUpdate, Touched, TouchedTask,
};
use crate::store::{self, Change, Group, Kind, Outcome, Propose, ProposeError, Refusal, State, Store};

/// Bytes of text in one proposal of statuses at most: half of an entry, to leave room for the encoding.
const BATCH_BYTES: usize = store::MAX_ENTRY_BYTES / 2;
/// Attempts to change a node's record while others change it too.
const TRIES: usize = 5;

/// [`ClusterStore`] on the store, with a proposer for changes.
pub struct StoreAdapter {
    store: Arc<Store>,
    proposer: Arc<dyn Propose>,
}

impl StoreAdapter {
    pub fn new(store: Arc<Store>, proposer: Arc<dyn Propose>) -> Self {
        Self { store, proposer }
    }
}

#[async_trait]
impl ClusterStore for StoreAdapter {
    fn view(&self) -> Arc<dyn ClusterView> {
        self.store.view()
    }

    fn watch(&self) -> (Arc<dyn ClusterView>, Box<dyn ClusterWatch>) {
        let (view, watch) = self.store.view_and_watch();
        (view, Box::new(Watch(watch)))
    }

    async fn record_statuses(&self, batch: Vec<StatusUpdate>) -> Result<(), ProposeError> {
        let state = self.store.view();
        for changes in into_changes(&state, &batch) {
            match self.proposer.propose(Group::from(changes)).await {
                Ok(Outcome::Applied { .. }) => {}
                // A refused status is a defect of the program: another attempt would be refused too.
                Ok(Outcome::Refused(refusal)) => tracing::error!(%refusal, "statuses were refused"),
                Err(ProposeError::Refused(reason)) => tracing::error!(reason, "statuses were refused"),
                Err(error) => return Err(error),
            }
        }
        Ok(())
    }

    async fn change_node(&self, change: NodeChange) -> Result<(), ProposeError> {
        for _ in 0..TRIES {
            let state = self.store.view();
            let Some(node) = state.nodes().get(change.node).cloned() else { return Ok(()) };
            let mut changed = change.applied_to(&node);
            if state.cluster_version().is_some_and(|version| version < CLUSTER_VERSION) {
                drop_what_is_new(&mut changed.description);
            }
            if changed == *node {
                return Ok(());
            }
            match self.proposer.propose(Group::of(Change::update(&changed))).await? {
                Outcome::Applied { .. } | Outcome::Refused(Refusal::NotFound { .. }) => return Ok(()),
                Outcome::Refused(Refusal::OutOfSequence { .. }) => {}
                Outcome::Refused(refusal) => return Err(ProposeError::Refused(refusal.to_string())),
            }
        }
        Err(ProposeError::Refused("the node's record changes too often".into()))
    }
}

/// Removes what a manager of the previous cluster version would drop. This is all that the present version has added.
fn drop_what_is_new(description: &mut NodeDescription) {
    for report in &mut description.transfers {
        report.check = None;
    }
}

/// Statuses as changes of the log, in groups that fit an entry. Statuses of tasks that were removed or are assigned to
/// another node are left out.
fn into_changes(state: &State, batch: &[StatusUpdate]) -> Vec<Vec<Change>> {
    let mut groups: Vec<Vec<Change>> = Vec::new();
    let mut bytes = usize::MAX;
    for update in batch {
        let Some(task) = state.reference(update.task) else { continue };
        let Some(row) = state.row(task) else { continue };
        let node = row.node.and_then(|node| state.nodes().lookup(node)).map(|node| node.id);
        if node != Some(update.node) {
            continue;
        }
        let change = state.report_status(task, &update.status);
        let text = 64 + change.as_ref().map_or(0, Change::encoded_len);
        let len = groups.last().map_or(usize::MAX, Vec::len);
        if bytes.saturating_add(text) > BATCH_BYTES || len >= store::MAX_ENTRY_CHANGES - 1 {
            groups.push(Vec::new());
            bytes = 0;
        }
        bytes += text;
        let group = groups.last_mut().expect("one was pushed for the first update");
        group.extend(change);
        // The node's former manager may be late, and its store behind: so an address is never taken away.
        if update.mesh.is_some() && update.mesh != row.mesh.map(Into::into) && update.status.state >= row.state {
            group.push(Change::Mesh { task, address: update.mesh });
        }
    }
    groups.retain(|group| !group.is_empty());
    groups
}

struct Watch(store::Watch);

#[async_trait]
impl ClusterWatch for Watch {
    async fn next(&mut self) -> Option<(Arc<dyn ClusterView>, Changes)> {
        let (state, changes) = self.0.next().await?;
        let changes = match changes {
            store::Changes::All => Changes::All,
            store::Changes::Some(touched) => Changes::Some(by_id(&state, &touched)),
        };
        Some((state, changes))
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
