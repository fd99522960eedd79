//! The cluster's state as one value: cheap to clone, immutable once published, read without locks.

use std::net::{IpAddr, Ipv6Addr};
use std::num::NonZeroU32;
use std::sync::Arc;
use std::time::Duration;

use imbl::{OrdMap, OrdSet};
use ipnet::IpNet;
use skep_proto::model::backup::restored_path;
use skep_proto::model::id::prefix_range;
use skep_proto::model::network::INGRESS_VNI;
use skep_proto::model::service::Protocol;
use skep_proto::model::task::{NetworkAttachment, PodRestart};
use skep_proto::model::{
    Cluster, ClusterVolume, Config, Document, Meta, Network, Node, NodeId, NodeState, Secret, Service, ServiceId, Task,
    TaskId, Timestamp, Version,
};

use super::addresses::Cursors;
use super::claims::Claims;
use super::derived::{Derived, NodeLoad, ServiceCount, top_bits};
use super::document_log::{DocumentChange, DocumentLog};
use super::entry::Outcome;
use super::index_keys::{HostPortKey, MeshPortKey, SlotTaskKey, UnplacedAgeKey, UnplacedKey};
use super::refs::{NodeRef, Reference, ServiceRef, TaskRef};
use super::row::{Attached, TaskExtra, TaskRow};
use super::rows::Rows;
use super::spec::SharedSpec;
use super::status::Explanation;
use super::table::Table;

/// One version of the cluster's state.
///
/// There are two kinds of reads: model values ([`State::task`], [`State::services`], …) for the API and sessions, and
/// rows with handles ([`State::row`], [`State::rows_of_service`], …) for planners that read many.
#[derive(Clone, Default)]
pub struct State {
    pub(super) index: u64,
    pub(super) now: Timestamp,
    /// How far `now` is ahead of the reader's time of day. It is not replicated.
    pub(super) ahead: Duration,
    pub(super) rows: Rows<TaskRow>,
    pub(super) extras: OrdMap<u32, Arc<TaskExtra>>,
    /// IPv6 addresses of tasks on the network of the address in their row.
    pub(super) addresses6: OrdMap<u32, Ipv6Addr>,
    /// Attachments of plain containers, by the handle of their task.
    pub(super) attached: OrdMap<u32, Arc<Attached>>,
    /// IPv6 addresses that plain containers request. They are rare, so they are stored separately.
    pub(super) asked6: OrdMap<u32, Ipv6Addr>,
    /// Pods of restarted tasks.
    pub(super) pods: OrdMap<u32, PodRestart>,
    pub(super) specs: OrdMap<(u32, u64), SharedSpec>,
    pub(super) clusters: Table<Cluster>,
    pub(super) nodes: Table<Node>,
    pub(super) services: Table<Service>,
    pub(super) networks: Table<Network>,
    pub(super) secrets: Table<Secret>,
    pub(super) configs: Table<Config>,
    pub(super) documents: Table<Document>,
    pub(super) document_log: DocumentLog,
    pub(super) volumes: Table<ClusterVolume>,
    /// Explanations of waiting tasks, by service handle and spec version.
    pub(super) blocked: OrdMap<(u32, u64), Arc<Explanation>>,
    /// Where the search for free addresses continues.
    pub(super) cursors: Cursors,
    /// Where the search for a free node index continues.
    pub(super) node_index: u16,
    /// Removed nodes, and until when they are remembered, in milliseconds.
    pub(super) removed: OrdMap<u128, u64>,
    /// The entries of `removed`, ordered by time.
    pub(super) removed_until: OrdSet<(u64, u128)>,
    /// The latest expiry of the certificates that were issued before the cluster's certificate lifetime changed.
    pub(super) certificates_until: Timestamp,
    pub(super) requests: OrdMap<u128, Arc<AnsweredRequest>>,
    pub(super) request_times: OrdSet<(u64, u128)>,
    pub(super) derived: Derived,
    pub(super) digest: u64,
}

/// A client's request and its outcome.
#[derive(Debug, Clone, PartialEq, Eq, serde::Serialize, serde::Deserialize)]
pub(super) struct AnsweredRequest {
    pub at_ms: u64,
    pub outcome: Outcome,
}

/// The attachment of a plain container, with the row that stands for it.
pub struct ContainerAttachment<'a> {
    pub handle: u32,
    pub row: &'a TaskRow,
    pub attached: &'a Arc<Attached>,
}

/// See [`State::tasks_revision`].
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct TasksRevision {
    pub service: Version,
    pub tasks: u32,
    /// The sum of the tasks' versions.
    pub versions: u64,
}

/// A spec whose tasks find no node, with the reason.
pub struct ExplainedSpec<'a> {
    pub service_handle: u32,
    pub spec_version: u64,
    pub explanation: &'a Arc<Explanation>,
}

impl State {
    /// Raft index of the last applied entry.
    pub fn index(&self) -> u64 {
        self.index
    }

    /// The cluster's time: the time of the latest entry, or the time given to [`Self::at`]. It never goes back.
    pub fn now(&self) -> Timestamp {
        self.now
    }

    /// This version at the cluster's time `now`, for a reader whose time of day is `wall`. The latest
    /// entry of a quiet cluster may be days old.
    #[must_use]
    pub fn at(&self, now: Timestamp, wall: Timestamp) -> Self {
        let now = self.now.max(now);
        Self { now, ahead: now.since(wall), ..self.clone() }
    }

    pub fn ahead(&self) -> Duration {
        self.ahead
    }

    /// The rolling digest, equal on all replicas that applied the same entries.
    pub fn digest(&self) -> u64 {
        self.digest
    }

    /// The cluster's own record; `None` until the cluster is created.
    pub fn cluster(&self) -> Option<&Arc<Cluster>> {
        self.clusters.values().next()
    }

    pub fn nodes(&self) -> &Table<Node> {
        &self.nodes
    }

    /// Services, including those being removed (`pending_delete`), which the API does not show.
    pub fn services(&self) -> &Table<Service> {
        &self.services
    }

    /// Networks, including those being removed (`pending_delete`), which the API does not show.
    pub fn networks(&self) -> &Table<Network> {
        &self.networks
    }

    pub fn claims(&self) -> &Claims {
        &self.derived.claims
    }

    pub fn secrets(&self) -> &Table<Secret> {
        &self.secrets
    }

    pub fn configs(&self) -> &Table<Config> {
        &self.configs
    }

    /// See [`crate::view::View::document_changes`].
    pub fn document_changes(&self, index: u64) -> Option<Vec<DocumentChange>> {
        self.document_log.since(index)
    }

    pub fn documents(&self) -> &Table<Document> {
        &self.documents
    }

    pub fn volumes(&self) -> &Table<ClusterVolume> {
        &self.volumes
    }

    /// The records of a volume's name, by owner.
    pub fn volumes_named(&self, name: &str) -> Vec<Arc<ClusterVolume>> {
        let prefix = format!("{name}/");
        self.volumes.named_with_prefix(&prefix).filter(|volume| volume.name() == name).cloned().collect()
    }

    /// The record of a volume on a node.
    pub fn volume_on(&self, name: &str, node: NodeId) -> Option<&Arc<ClusterVolume>> {
        self.volumes.named(&ClusterVolume::path(name, node))
    }

    pub fn task(&self, id: TaskId) -> Option<Task> {
        self.task_at(self.reference(id)?.handle())
    }

    pub fn task_at(&self, handle: u32) -> Option<Task> {
        self.rows.is_used(handle).then(|| self.rows.get(handle))?.map(|row| self.to_task(handle, row))
    }

    pub fn tasks(&self) -> impl Iterator<Item = Task> + '_ {
        self.rows.iter().map(|(handle, row)| self.to_task(handle, row))
    }

    /// All tasks of a service, dead ones included, by slot (by node for a global service) and then by handle.
    pub fn tasks_of_service(&self, id: ServiceId) -> Vec<Task> {
        let service = self.services.reference(id);
        service.into_iter().flat_map(|s| self.rows_of_service(s)).map(|(h, row)| self.to_task(h, row)).collect()
    }

    /// All tasks on a node, dead ones included, by handle.
    pub fn tasks_on_node(&self, id: NodeId) -> Vec<Task> {
        let node = self.nodes.reference(id);
        node.into_iter().flat_map(|n| self.rows_on_node(n)).map(|(h, row)| self.to_task(h, row)).collect()
    }

    /// Ids of tasks that start with `prefix`, in the order of their first 32 bits.
    pub fn task_ids_by_prefix(&self, prefix: &str) -> impl Iterator<Item = TaskId> + '_ {
        let range = prefix_range(prefix);
        range.into_iter().flat_map(move |range| {
            let candidates = self.derived.ids.range((top_bits(*range.start()), 0)..=(top_bits(*range.end()), u32::MAX));
            let ids = candidates.filter_map(|(_, handle)| self.rows.get(*handle)).map(|row| row.id);
            ids.filter(move |id| range.contains(&id.0))
        })
    }

    /// The document that marks a cluster whose managers were restored from a backup, or dropped by
    /// `--force-new-cluster`.
    pub fn restore_mark(&self) -> Option<&Arc<Document>> {
        self.documents().named(&restored_path())
    }

    /// Whether the managers were restored, and a node that the backup lists is silent, but not yet marked as down.
    /// That node may have a newer copy of any volume, or a volume that the backup does not know.
    pub fn awaits_nodes(&self) -> bool {
        let Some(mark) = self.restore_mark() else { return false };
        let mut listed = self.nodes().values().filter(|node| node.meta.created_at < mark.meta.created_at);
        listed.any(|node| node.state == NodeState::Unknown)
    }

    /// The nodes in the Raft group.
    pub fn managers(&self) -> impl Iterator<Item = &Arc<Node>> + '_ {
        self.derived.managers.iter().filter_map(|handle| self.nodes.at(*handle))
    }

    pub fn task_count(&self) -> usize {
        self.rows.in_use()
    }

    /// Number of task handles that were ever in use.
    pub fn task_handles(&self) -> usize {
        self.rows.capacity()
    }

    pub fn reference(&self, id: TaskId) -> Option<TaskRef> {
        let top = top_bits(id.0);
        let same_top = self.derived.ids.range((top, 0)..=(top, u32::MAX));
        same_top
            .filter_map(|(_, h)| Some((h, self.rows.get(*h)?)))
            .find_map(|(h, r)| (r.id == id).then(|| r.reference(*h)))
    }

    /// The row of a reference, unless the task was deleted.
    pub fn row(&self, task: TaskRef) -> Option<&TaskRow> {
        self.row_at(task.handle()).filter(|row| row.generation == task.generation())
    }

    pub fn row_at(&self, handle: u32) -> Option<&TaskRow> {
        self.rows.is_used(handle).then(|| self.rows.get(handle))?
    }

    /// The rare part of a task, if it has one.
    pub fn extra(&self, handle: u32) -> Option<&Arc<TaskExtra>> {
        self.extras.get(&handle)
    }

    /// The attachment that a task without a service represents.
    pub fn attached(&self, handle: u32) -> Option<&Arc<Attached>> {
        self.attached.get(&handle)
    }

    /// The IPv6 address that a plain container requests.
    pub fn asked_address6(&self, handle: u32) -> Option<Ipv6Addr> {
        self.asked6.get(&handle).copied()
    }

    /// Attachments of plain containers, dead ones included, by handle.
    pub fn attachments_of_containers(&self) -> impl Iterator<Item = ContainerAttachment<'_>> + '_ {
        self.attached.iter().filter_map(|(handle, attached)| {
            Some(ContainerAttachment { handle: *handle, row: self.row_at(*handle)?, attached })
        })
    }

    pub fn rows(&self) -> impl Iterator<Item = (u32, &TaskRow)> + '_ {
        self.rows.iter()
    }

    /// All rows of a service, dead ones included, by slot and then by handle.
    pub fn rows_of_service(&self, service: ServiceRef) -> impl Iterator<Item = (u32, &TaskRow)> + '_ {
        let first = SlotTaskKey { service: service.handle(), slot: 0, task: 0 };
        let found = self.derived.by_service.range(first..=SlotTaskKey { slot: u32::MAX, task: u32::MAX, ..first });
        found.filter_map(|key| Some((key.task, self.rows.get(key.task)?)))
    }

    /// Rows of one slot of a service, by handle. See [`TaskRow::slot_key`].
    pub fn rows_in_slot(&self, service: ServiceRef, place: u32) -> impl Iterator<Item = (u32, &TaskRow)> + '_ {
        let first = SlotTaskKey { service: service.handle(), slot: place, task: 0 };
        let found = self.derived.by_service.range(first..=SlotTaskKey { task: u32::MAX, ..first });
        found.filter_map(|key| Some((key.task, self.rows.get(key.task)?)))
    }

    /// All rows on a node, dead ones included, by handle.
    pub fn rows_on_node(&self, node: NodeRef) -> impl Iterator<Item = (u32, &TaskRow)> + '_ {
        let n = node.handle();
        let found = self.derived.by_node.range((n, 0)..=(n, u32::MAX));
        found.filter_map(|(_, handle)| Some((*handle, self.rows.get(*handle)?)))
    }

    /// The newest task created in a slot, which the creation of another task there must name as `after`.
    pub fn newest_in_slot(&self, service: ServiceRef, place: u32) -> Option<TaskRef> {
        let newest = self.rows_in_slot(service, place).max_by_key(|(_, row)| row.created_index);
        newest.map(|(handle, row)| row.reference(handle))
    }

    /// Tasks that wait for the allocator.
    pub fn unallocated(&self) -> impl Iterator<Item = (u32, &TaskRow)> + '_ {
        self.derived.unallocated.iter().filter_map(|h| Some((*h, self.rows.get(*h)?)))
    }

    /// Tasks that wait for the scheduler, by service and spec version.
    pub fn unplaced(&self) -> impl Iterator<Item = (u32, &TaskRow)> + '_ {
        self.derived.unplaced.iter().filter_map(|key| Some((key.task, self.rows.get(key.task)?)))
    }

    /// Services and spec versions with tasks that wait for the scheduler, the oldest tasks first. A spec comes once for
    /// each entry of the log that created some of them.
    pub fn unplaced_specs(&self) -> impl Iterator<Item = (ServiceRef, u64)> + '_ {
        let all = &self.derived.unplaced_by_age;
        let next = |key: &UnplacedAgeKey| all.range(UnplacedAgeKey { task: u32::MAX, ..*key }..).next().copied();
        std::iter::successors(all.get_min().copied(), next).filter_map(|key| self.spec_of_key(key))
    }

    /// Like [`Self::unplaced_specs`], but with the newest tasks first.
    pub fn newest_unplaced_specs(&self) -> impl Iterator<Item = (ServiceRef, u64)> + '_ {
        let all = &self.derived.unplaced_by_age;
        let next = |key: &UnplacedAgeKey| all.range(..UnplacedAgeKey { task: 0, ..*key }).next_back().copied();
        std::iter::successors(all.get_max().copied(), next).filter_map(|key| self.spec_of_key(key))
    }

    fn spec_of_key(&self, key: UnplacedAgeKey) -> Option<(ServiceRef, u64)> {
        Some((self.services.reference(self.services.at(key.service)?.id)?, key.spec_version))
    }

    /// Tasks of one spec that wait for the scheduler, by handle.
    pub fn unplaced_of(&self, service: ServiceRef, version: u64) -> impl Iterator<Item = (u32, &TaskRow)> + '_ {
        let first = UnplacedKey { service: service.handle(), spec_version: version, task: 0 };
        let found = self.derived.unplaced.range(first..=UnplacedKey { task: u32::MAX, ..first });
        found.filter_map(|key| Some((key.task, self.rows.get(key.task)?)))
    }

    /// Dead tasks that can be deleted.
    pub fn removable(&self) -> impl Iterator<Item = (u32, &TaskRow)> + '_ {
        self.derived.removable.iter().filter_map(|h| Some((*h, self.rows.get(*h)?)))
    }

    /// Resources that tasks reserve on a node.
    pub fn load(&self, node: NodeRef) -> NodeLoad {
        self.derived.loads.get(&node.handle()).copied().unwrap_or_default()
    }

    /// Resources that tasks reserve, by handle of the node, ascending. Nodes without tasks are omitted.
    pub fn loads(&self) -> impl Iterator<Item = (u32, NodeLoad)> + '_ {
        self.derived.loads.iter().map(|(handle, load)| (*handle, *load))
    }

    /// Amount of a generic resource that tasks reserve on a node.
    pub fn generic_load(&self, node: NodeRef, kind: &str) -> u64 {
        self.derived.generic.get(&(node.handle(), kind.to_owned())).copied().unwrap_or_default()
    }

    /// The task that publishes a port of a node in host mode.
    pub fn host_port_holder(&self, node: NodeRef, protocol: Protocol, port: u16) -> Option<u32> {
        self.derived.host_ports.get(&HostPortKey { node: node.handle(), protocol, port }).copied()
    }

    /// Numbers of tasks of a service.
    pub fn count(&self, service: ServiceRef) -> ServiceCount {
        self.derived.counts.get(&service.handle()).copied().unwrap_or_default()
    }

    /// See [`crate::view::View::tasks_revision`].
    pub fn tasks_revision(&self, id: ServiceId) -> Option<TasksRevision> {
        let service = self.services.reference(id)?;
        let handle = service.handle();
        let count = self.count(service);
        // The explanation of a spec is shown in its tasks, but can change without changing their versions.
        let is_explained = self.blocked.range((handle, 0)..=(handle, u64::MAX)).next().is_some();
        let service = self.services.lookup(service)?.meta.version;
        (!is_explained).then_some(TasksRevision { service, tasks: count.tasks, versions: count.versions })
    }

    /// The services that have a port of the routing mesh on an address that overlaps `address`.
    pub fn ingress_port_holders(
        &self,
        protocol: Protocol,
        port: u16,
        address: Option<IpAddr>,
    ) -> impl Iterator<Item = &Arc<Service>> {
        let from = self.derived.ingress_ports.range(MeshPortKey { protocol, port, address: None }..);
        let same = from.take_while(move |(key, _)| key.protocol == protocol && key.port == port);
        let overlapping =
            same.filter(move |(key, _)| skep_proto::model::service::addresses_overlap(key.address, address));
        overlapping.filter_map(|(_, service)| self.services.at(*service))
    }

    /// The routing mesh, if the operator created it as a network.
    pub fn ingress(&self) -> Option<&Arc<Network>> {
        self.network_by_vni(INGRESS_VNI)
    }

    pub fn network_by_vni(&self, vni: u32) -> Option<&Arc<Network>> {
        self.networks.get(*self.derived.vnis.get(&vni)?)
    }

    /// The spec of a service with that version.
    pub fn spec(&self, service: ServiceRef, version: u64) -> Option<&SharedSpec> {
        self.specs.get(&(service.handle(), version))
    }

    /// The spec that a row's task was created from.
    pub fn spec_of(&self, row: &TaskRow) -> Option<&SharedSpec> {
        self.specs.get(&(row.service?.handle(), row.spec_version))
    }

    pub fn specs(&self) -> impl Iterator<Item = &SharedSpec> + '_ {
        self.specs.values()
    }

    /// Why tasks of a spec wait.
    pub fn explanation(&self, service: ServiceRef, version: u64) -> Option<&Arc<Explanation>> {
        self.blocked.get(&(service.handle(), version))
    }

    /// All explanations, by service handle and spec version.
    pub fn explanations(&self) -> impl Iterator<Item = ExplainedSpec<'_>> + '_ {
        self.blocked.iter().map(|((service, version), explanation)| ExplainedSpec {
            service_handle: *service,
            spec_version: *version,
            explanation,
        })
    }

    fn to_task(&self, handle: u32, row: &TaskRow) -> Task {
        let spec = self.spec_of(row);
        let service = row.service.and_then(|s| self.services.at(s.handle()));
        Task {
            id: row.id,
            meta: Meta {
                version: Version(row.version),
                created_at: Timestamp(row.created_ms),
                updated_at: Timestamp(row.updated_ms),
            },
            service: service.map(|s| s.id),
            service_name: spec.map(|s| s.service.spec.annotations.name.clone()).unwrap_or_default(),
            service_labels: spec.map(|s| s.service.spec.annotations.labels.to_labels()).unwrap_or_default(),
            slot: row.slot,
            node: row.node.and_then(|n| self.nodes.at(n.handle())).map(|n| n.id),
            spec: spec.map(|s| s.task.clone()).unwrap_or_default(),
            spec_version: row.spec_version,
            desired: row.desired,
            status: self.status(handle, row),
            attachments: self.attachments(handle, row),
            ports: match service {
                Some(service) if !row.is_step() => service.endpoint.ports.clone(),
                _ => Vec::new(),
            },
            restart: self.pod_restart(handle, row),
        }
    }

    /// A task's addresses, by network.
    pub fn attachments(&self, handle: u32, row: &TaskRow) -> Vec<NetworkAttachment> {
        let extra = self.extras.get(&handle);
        let mut out: Vec<NetworkAttachment> = Vec::new();
        let first = row.attachment.and_then(|a| {
            let network = self.networks.lookup(a.network)?;
            let second = self.addresses6.get(&handle).map(|address| IpAddr::V6(*address));
            let with_prefix = |address: IpAddr| {
                let subnet = network.subnets.iter().find(|s| s.subnet.contains(&address))?;
                IpNet::new(address, subnet.subnet.prefix_len()).ok()
            };
            let both = [IpAddr::V4(a.address)].into_iter().chain(second).filter_map(with_prefix);
            Some((network, both.collect::<Vec<_>>()))
        });
        let further = extra.into_iter().flat_map(|e| &e.attachments);
        let further = further.filter_map(|a| Some((self.networks.lookup(a.network)?, &a.addresses)));
        for (network, addresses) in first.into_iter().chain(further.map(|(n, a)| (n, a.clone()))) {
            if let Some(known) = out.iter_mut().find(|a| a.network == network.id) {
                known.addresses.extend(addresses);
            } else {
                let target = network.id.to_string();
                let spec = self.spec_of(row);
                let attachment = spec.and_then(|s| s.task.networks.iter().find(|n| n.target == target));
                let of_container = self.attached(handle).map(|a| a.aliases.clone());
                let aliases = attachment.map(|n| n.aliases.clone()).or(of_container).unwrap_or_default();
                out.push(NetworkAttachment { network: network.id, addresses, aliases });
            }
        }
        // A fixed address hides the allocated one. It is not held in the store, because a task on a lost node would
        // never release it; the dispatcher announces it for one task at a time.
        let asked = self.spec_of(row).into_iter().flat_map(|spec| &spec.task.networks);
        for (target, fixed) in asked.flat_map(|network| network.fixed_addresses().map(|fixed| (&network.target, fixed)))
        {
            let on_network = out.iter_mut().filter(|attachment| target.parse() == Ok(attachment.network));
            for net in on_network.flat_map(|attachment| &mut attachment.addresses).filter(|net| net.contains(&fixed)) {
                *net = IpNet::new(fixed, net.prefix_len()).unwrap_or(*net);
            }
        }
        out
    }
}

pub(super) fn generation_after(old: Option<NonZeroU32>) -> NonZeroU32 {
    old.map_or(NonZeroU32::MIN, |g| g.saturating_add(1))
}
