//! What came with each cluster version.
//!
//! All managers must apply an entry alike, and one drops the fields that it does not know. So a feature of the state is
//! used once all managers support it, and a node is only sent what it supports itself.

/// The cluster version of this build. A release adds at most one.
pub const CLUSTER_VERSION: u32 = 18;

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Feature {
    /// A status may add an error text to a state that is already recorded.
    LateErrors,
    Documents,
    /// A restarted task continues its pod.
    PodRestarts,
    /// Records of volumes; the health of nodes; OOM score, swap and SELinux options of services.
    Volumes,
    /// A first published port replaces the tasks that have no link to the routing mesh.
    MeshLink,
    /// The leader carries out stored applies.
    StoredApplies,
    /// Moves of volumes. After a failed one, a node that is not active may be assigned tasks.
    Moves,
    /// Backups, standbys, failover and restore of volumes. A change of their labels replaces no task.
    Protection,
    /// The leader reads the records of a workload's generation.
    GenerationRecords,
    /// Routes, autoscaling and canaries; nodes run the gateway.
    Gateway,
    /// All managers of a large cluster serve sessions.
    SharedSessions,
    /// Indexes of nodes that have addresses are reused before others are assigned.
    IndexReuse,
    /// [Details](super::kube::details::PodDetails), Services and policies of pods.
    PodDetails,
    /// Statuses and explanations have codes.
    StatusCodes,
    /// The order of a workload's tasks is a field of its service's spec.
    TaskOrder,
    /// A service's storage, and the other fields for Compose files that were written for one host.
    Compose,
    /// A node's record has its unready tasks, and whether its host answers. Raft's ticks take effect.
    SilentNodes,
    /// Lineages of backups; a volume's own labels and its last failover.
    Lineages,
    /// Documents may be larger than configs.
    LargeDocuments,
    /// The leader finishes deletions, and knows custom resources and the records of pods. Nodes report termination
    /// messages, and keep the files with a bare pod's labels up to date.
    ObjectLifeCycle,
    /// The pods of `skep apply` are those of kubectl, and nodes read
    /// [attached data](super::kube::details::DataRef::is_attached).
    AppliedPods,
    /// The leader follows repositories, opens encrypted secrets and sends stored logins.
    Repositories,
    /// Routes have [filters](super::route::filters), and certificates are ordered by DNS-01.
    RouteFilters,
    /// A backup is read back before it counts, and nodes lock repositories.
    CheckedBackups,
    /// The leader keeps [DNS records and a floating address](super::way_in).
    WayIn,
    /// The problems that a node reports may name other nodes.
    PathProbes,
    /// [Stacks](super::stack) and their releases are stored, and the leader gives the verdicts.
    Stacks,
    /// Nodes [restart containers in place](super::TaskSpec::restarts_in_place).
    RestartsInPlace,
    /// [Protection](super::stack::policy) and recovery points of stacks; nodes announce their planned stops.
    StackProtection,
    /// Rollouts have a [pace](super::kube::order::Pace), and a slot keeps its spec until its update moves it.
    Rollouts,
    /// Published ports and routes lead to the [backends](super::kube::backends) of Services.
    Backends,
    /// A scheduled job has the time of its last success.
    LastSuccess,
    /// The Kubernetes API calls admission and conversion webhooks.
    Webhooks,
    /// The leader revokes the leaked certificates of routes.
    Revocations,
    /// The record of a backup says why its dump may be missing.
    BackupWarnings,
    /// Nodes probe the ports of a task that runs in the network namespace of another service.
    SharedPorts,
    /// A pod's container waits on its node for a missing ConfigMap or Secret, without a limit.
    AwaitedData,
    /// A pod on the node's network has a [relay](super::TaskSpec::has_host_relay) on the network of pods.
    HostRelays,
    /// An apply is a transaction, and no manager looks for its record.
    Transactions,
    /// The services of a stack wait for its pre-deploy steps.
    Phases,
    /// An update is judged by the answers of its tasks.
    JudgedAnswers,
    /// Standbys report the ages of their copies, and a volume remembers several failovers.
    MeasuredLoss,
    /// A failover restarts its stack, and judges a copy by its data and by the time in which the owner could write.
    Reboots,
    /// A member of a StatefulSet has one holder, and members keep their distance.
    Members,
    /// Tasks stay when only the order of their mounts changes.
    MountOrder,
    /// Recovery points have the objects of a namespace, and a volume remembers its last restore.
    NamespacePoints,
    /// Nodes learn that another one has booted, and abort their connections to its tasks.
    Boots,
    /// A stack has a second standby, and its data leaves a node whose disk is full or whose link keeps failing.
    SecondFaults,
    /// The gateway's settings have a base domain.
    BaseDomain,
    /// The leader prepares and removes previews, and the services of a stack can sleep together.
    Previews,
    /// A release holds its specs, and those that it has replaced.
    WholeReleases,
    /// Standbys report when their copies were verified, and what has differed.
    VerifiedCopies,
}

impl Feature {
    /// The cluster version that introduced the feature.
    pub const fn version(self) -> u32 {
        match self {
            Self::LateErrors => 1,
            Self::Documents => 2,
            Self::PodRestarts => 3,
            Self::Volumes | Self::MeshLink => 4,
            Self::StoredApplies => 5,
            Self::Moves => 6,
            Self::Protection | Self::GenerationRecords => 7,
            Self::Gateway => 8,
            Self::SharedSessions | Self::IndexReuse | Self::PodDetails => 9,
            Self::StatusCodes | Self::TaskOrder => 10,
            Self::Compose => 11,
            Self::SilentNodes => 12,
            Self::Lineages | Self::LargeDocuments => 13,
            Self::ObjectLifeCycle => 14,
            Self::AppliedPods | Self::Repositories | Self::RouteFilters => 15,
            Self::CheckedBackups
            | Self::Stacks
            | Self::RestartsInPlace
            | Self::StackProtection
            | Self::WayIn
            | Self::Rollouts
            | Self::Backends
            | Self::LastSuccess
            | Self::Webhooks
            | Self::Revocations
            | Self::BackupWarnings
            | Self::PathProbes => 16,
            Self::SharedPorts
            | Self::AwaitedData
            | Self::HostRelays
            | Self::Transactions
            | Self::Phases
            | Self::JudgedAnswers
            | Self::Members
            | Self::MeasuredLoss
            | Self::Reboots
            | Self::NamespacePoints
            | Self::Boots
            | Self::SecondFaults
            | Self::BaseDomain
            | Self::Previews
            | Self::WholeReleases
            | Self::MountOrder => 17,
            Self::VerifiedCopies => 18,
        }
    }

    /// For the `supports` of a node and of the cluster's state.
    pub const fn is_in(self, cluster_version: u32) -> bool {
        cluster_version >= self.version()
    }
}
