//! Services: the desired tasks, their number, and how clients reach them.

use std::net::IpAddr;
use std::time::Duration;

use ipnet::IpNet;
use serde::{Deserialize, Serialize};

use super::kube::order::Order;
use super::pod::PortRedirect;
use super::service_labels::ServiceLabels;
use super::service_storage::ServiceStorage;
use super::{Annotations, FileKind, Meta, NetworkId, ServiceId, TaskSpec, Timestamp};

/// The desired state of a service.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct ServiceSpec {
    pub annotations: Annotations<ServiceLabels>,
    /// The specification of each task.
    pub task: TaskSpec,
    pub mode: ServiceMode,
    /// How an update proceeds; `None` for the defaults.
    pub update: Option<UpdateConfig>,
    /// How a rollback proceeds; `None` for the defaults.
    pub rollback: Option<UpdateConfig>,
    /// How clients reach the service; `None` for the defaults (a virtual address, no published port).
    pub endpoint: Option<EndpointSpec>,
    /// Only the planner of Kubernetes' workloads sets it; [`Order::of`] reads it. Stored since cluster version 10.
    pub order: Option<Order>,
    /// `None` where mounts have Swarm's meaning. Stored since cluster version 11.
    pub storage: Option<Box<ServiceStorage>>,
}

impl ServiceSpec {
    /// The secrets and configs of its routes and containers, by name.
    pub fn files(&self) -> impl Iterator<Item = (FileKind, &str)> {
        let of_routes = super::route::secrets(&self.annotations.labels).map(|name| (FileKind::Secret, name));
        of_routes.chain(self.task.containers.iter().flat_map(|container| {
            let secrets = container.secrets.iter().map(|used| (FileKind::Secret, used.name.as_str()));
            secrets.chain(container.configs.iter().map(|used| (FileKind::Config, used.name.as_str())))
        }))
    }

    /// Replaces each name among [`Self::files`] for which `new_name` has one.
    pub fn rename_files(&mut self, new_name: impl Fn(FileKind, &str) -> Option<String>) {
        let rename = |kind, name: &mut String| {
            if let Some(new) = new_name(kind, name) {
                *name = new;
            }
        };
        for (key, value) in self.annotations.labels.iter_mut() {
            if super::route::secret_in(key, value).is_some() {
                rename(FileKind::Secret, value);
            }
        }
        for container in &mut self.task.containers {
            container.secrets.iter_mut().for_each(|used| rename(FileKind::Secret, &mut used.name));
            container.configs.iter_mut().for_each(|used| rename(FileKind::Config, &mut used.name));
        }
    }

    /// Its published ports, as it asks for them.
    pub fn ports(&self) -> impl Iterator<Item = &PortConfig> {
        self.endpoint.iter().flat_map(|endpoint| &endpoint.ports)
    }

    /// Whether it has a route or a published port.
    pub fn is_exposed(&self) -> bool {
        self.ports().next().is_some() || self.has_routes()
    }
}

/// The number of a service's tasks, and whether they run to completion.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum ServiceMode {
    /// A number of tasks, each in its own slot.
    Replicated { replicas: u64 },
    /// One task on each matching node.
    Global,
    /// A number of tasks that run to completion.
    ReplicatedJob {
        /// Tasks that run at the same time.
        max_concurrent: u64,
        /// Tasks that must complete.
        total_completions: u64,
    },
    /// One task on each matching node, which runs to completion.
    GlobalJob,
}

impl ServiceMode {
    /// Whether its tasks run to completion.
    pub fn is_job(self) -> bool {
        matches!(self, Self::ReplicatedJob { .. } | Self::GlobalJob)
    }
}

/// How an update or rollback proceeds.
#[derive(Debug, Clone, PartialEq)]
pub struct UpdateConfig {
    /// Tasks updated at the same time; 0 for all.
    pub parallelism: u64,
    /// Delay between two groups of tasks.
    pub delay: Duration,
    pub failure_action: FailureAction,
    /// A task that ends within this time after its start counts as failed.
    pub monitor: Duration,
    /// Share of failed tasks, from 0 to 1, above which `failure_action` applies.
    pub max_failure_ratio: f32,
    pub order: UpdateOrder,
    /// Ports of the container behind published ones that accepted connections before the update. A new task is ready
    /// once they do again. An apply sets them. Stored since cluster version 16.
    pub awaited_ports: Vec<u16>,
    /// The same for pages that were answered without an error. Stored since cluster version 17.
    pub awaited_pages: Vec<super::awaited_ports::Page>,
}

// `decode` and the API refuse NaN, so equality is total.
impl Eq for UpdateConfig {}

impl UpdateConfig {
    /// What `skep apply` gives a service whose file has no `update_config`.
    pub fn of_apply(order: UpdateOrder) -> Self {
        Self { failure_action: FailureAction::Rollback, monitor: Duration::from_secs(10), order, ..Self::default() }
    }

    /// The number of slots that may be out of service at a time.
    pub fn width(&self) -> u64 {
        if self.parallelism == 0 { u64::MAX } else { self.parallelism }
    }

    /// Whether these are the settings that `skep apply` gives a service whose file has none.
    pub fn is_of_apply(&self) -> bool {
        let Self { awaited_ports, awaited_pages, .. } = self.clone();
        *self == Self { awaited_ports, awaited_pages, ..Self::of_apply(self.order) }
    }
}

impl Default for UpdateConfig {
    /// Docker's defaults: one at a time, no delay, pause on failure, monitor for 5 s, stop-first.
    fn default() -> Self {
        Self {
            parallelism: 1,
            delay: Duration::ZERO,
            failure_action: FailureAction::Pause,
            monitor: Duration::from_secs(5),
            max_failure_ratio: 0.0,
            order: UpdateOrder::StopFirst,
            awaited_ports: Vec::new(),
            awaited_pages: Vec::new(),
        }
    }
}

/// What happens when an update fails.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum FailureAction {
    /// Stop updating until the operator intervenes.
    Pause,
    Continue,
    /// Return to the previous spec.
    Rollback,
}

/// Whether the new task starts before or after the old one stops.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum UpdateOrder {
    StopFirst,
    StartFirst,
}

/// How clients reach a service.
#[derive(Debug, Clone, PartialEq, Eq, Default)]
pub struct EndpointSpec {
    pub mode: EndpointMode,
    /// Published ports.
    pub ports: Vec<PortConfig>,
    /// Ports of the virtual address that are forwarded to other ports of the tasks.
    pub redirects: Vec<PortRedirect>,
}

/// What a service's name resolves to.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
pub enum EndpointMode {
    /// One virtual address, with connections balanced across the tasks.
    #[default]
    Vip,
    /// The addresses of the tasks.
    DnsRoundRobin,
}

/// A published port.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord)]
pub struct PortConfig {
    /// For display.
    pub name: String,
    pub protocol: Protocol,
    /// Port of the container.
    pub target: u16,
    /// Port on the nodes; `None` until one is chosen.
    pub published: Option<u16>,
    pub mode: PublishMode,
    /// The only address on which it is open, on the nodes that have that one; `None` for all. Stored since cluster
    /// version 11. In an update, an unspecified address stands for all, and `None` keeps the present one.
    pub address: Option<IpAddr>,
}

impl PortConfig {
    /// Whether both need the same port of a node.
    pub fn overlaps(&self, other: &Self) -> bool {
        self.published.is_some()
            && (self.protocol, self.published) == (other.protocol, other.published)
            && addresses_overlap(self.address, other.address)
    }
}

/// The ports of a spec that each task publishes on its own node.
pub fn host_ports(spec: &ServiceSpec) -> impl Iterator<Item = &PortConfig> + '_ {
    spec.endpoint.iter().flat_map(|e| &e.ports).filter(|p| p.mode == PublishMode::Host)
}

/// Whether ports with one number on these addresses exclude each other. `None` stands for all addresses.
pub fn addresses_overlap(one: Option<IpAddr>, other: Option<IpAddr>) -> bool {
    one.zip(other).is_none_or(|(one, other)| one == other || one.is_unspecified() || other.is_unspecified())
}

#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
pub enum Protocol {
    Tcp,
    Udp,
    Sctp,
}

impl Protocol {
    pub fn as_str(self) -> &'static str {
        match self {
            Self::Tcp => "tcp",
            Self::Udp => "udp",
            Self::Sctp => "sctp",
        }
    }
}

/// Where a port is published.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub enum PublishMode {
    /// On every node, through the routing mesh.
    Ingress,
    /// On the node of each task.
    Host,
}

/// A service in the store.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Service {
    pub id: ServiceId,
    pub meta: Meta,
    pub spec: ServiceSpec,
    /// Raft index of the last change of the task spec. Tasks have the value with which they were created; a different
    /// one means that an update is pending.
    pub spec_version: u64,
    /// The spec before the last change, for a rollback.
    pub previous: Option<Box<PreviousSpec>>,
    /// Resolved ports and virtual addresses, set by the allocator.
    pub endpoint: Endpoint,
    /// Progress of the current or last update.
    pub update_status: Option<UpdateStatus>,
    /// Whether its removal was requested. The record is deleted after the last task.
    pub pending_delete: bool,
    /// State of a job's schedule ([`super::schedule`]); `None` for all other services.
    pub runs: Option<ScheduledRuns>,
    /// Stored since cluster version 8, like the next field.
    pub canary: Option<super::canary::Canary>,
    pub decision: Option<Decision>,
    /// `None` for a service that has never had to wait for anything.
    pub clearance: Option<super::pre_deploy::Clearance>,
}

/// The latest step of autoscaling or of a canary release. It becomes an event.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Decision {
    pub at: Timestamp,
    /// With its figures.
    pub text: String,
}

impl Service {
    /// The spec version of a job's current tasks; 0 if its schedule has not started any yet. For other services it is
    /// the current spec version.
    pub fn iteration(&self) -> u64 {
        self.runs.map_or(self.spec_version, |runs| runs.iteration)
    }
}

/// State of a job's schedule.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct ScheduledRuns {
    /// Scheduled times up to and including this one are settled: they were run, skipped, or before the schedule. Never
    /// decreases.
    pub decided_at: Timestamp,
    /// The scheduled time of the last run; `None` before the first one.
    pub last_at: Option<Timestamp>,
    /// The spec version of the last run's tasks; 0 before the first run. The run keeps this spec if the service
    /// changes.
    pub iteration: u64,
    /// The end of the latest earlier run that succeeded. Stored since cluster version 16.
    pub succeeded_at: Option<Timestamp>,
}

/// The previous spec of a service.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct PreviousSpec {
    pub spec: ServiceSpec,
    pub spec_version: u64,
}

/// Ports and addresses that the allocator assigned to a service.
#[derive(Debug, Clone, PartialEq, Eq, Default)]
pub struct Endpoint {
    /// The endpoint spec from which this was resolved.
    pub spec: Option<EndpointSpec>,
    /// Ports with their published numbers.
    pub ports: Vec<PortConfig>,
    pub virtual_ips: Vec<VirtualIp>,
}

/// A service's virtual address on a network; one for each address family.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct VirtualIp {
    pub network: NetworkId,
    /// Address with the network's prefix length.
    pub address: IpNet,
}

#[derive(Debug, Clone, PartialEq, Eq)]
pub struct UpdateStatus {
    pub state: UpdateState,
    pub started_at: Timestamp,
    pub completed_at: Option<Timestamp>,
    /// For display.
    pub message: String,
}

/// State of an update (Engine API, `UpdateStatus.State`).
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum UpdateState {
    Updating,
    /// Stopped after a failure.
    Paused,
    Completed,
    /// Returning to the previous spec.
    RollbackStarted,
    /// The rollback stopped after a failure.
    RollbackPaused,
    RollbackCompleted,
}

impl UpdateState {
    /// Docker's.
    pub fn word(self) -> &'static str {
        match self {
            Self::Updating => "updating",
            Self::Paused => "paused",
            Self::Completed => "completed",
            Self::RollbackStarted => "rollback_started",
            Self::RollbackPaused => "rollback_paused",
            Self::RollbackCompleted => "rollback_completed",
        }
    }
}
