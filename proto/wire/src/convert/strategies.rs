//! Strategies for arbitrary values of the whole model, small enough for good shrinking.

use std::collections::BTreeMap;
use std::net::{IpAddr, SocketAddr};
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use ipnet::IpNet;
use proptest::prelude::*;

use skep_proto::model::awaited_ports::*;
use skep_proto::model::backup::*;
use skep_proto::model::canary::Canary;
use skep_proto::model::cluster::{JoinTokens, RootCa, RootRotation, Unlock};
use skep_proto::model::container::*;
use skep_proto::model::gateway::{DnsSettings, GatewaySettings};
use skep_proto::model::host_options::HostOptions;
use skep_proto::model::isolation::DeviceMapping;
use skep_proto::model::kube::budget::Amount;
use skep_proto::model::kube::details::{
    DataRef, Folder, PodDetails, PodField, Projection, ProjectionKind, TerminationMessage, Variable,
};
use skep_proto::model::kube::order::{Members, Order, Pace};
use skep_proto::model::kube::placement::{PodTerm, Toleration};
use skep_proto::model::kube::selector::{Operator, Requirement, Selector};
use skep_proto::model::listener::Listener;
use skep_proto::model::network::{IpamConfig, Subnet};
use skep_proto::model::node::{Departure, ManagerMembership, NodeHealth, NodeProblem, NodeTrust, WireGuard};
use skep_proto::model::pod::*;
use skep_proto::model::pre_deploy::*;
use skep_proto::model::protection::{Capture, Hooks};
use skep_proto::model::recovery::*;
use skep_proto::model::repository::*;
use skep_proto::model::secret::SecretData;
use skep_proto::model::sent_files::{SentFiles, SentPart};
use skep_proto::model::service::Decision;
use skep_proto::model::service::*;
use skep_proto::model::service_labels::ServiceLabels;
use skep_proto::model::service_storage::{RelativeMount, ServiceStorage};
use skep_proto::model::session::*;
use skep_proto::model::standby::*;
use skep_proto::model::status::*;
use skep_proto::model::task::*;
use skep_proto::model::transfer::*;
use skep_proto::model::view::*;
use skep_proto::model::volume::{LostSpan, VolumeLabels};
use skep_proto::model::way_in::{FloatingAddress, RecordSettings};
use skep_proto::model::*;

/// A type with a strategy for arbitrary values.
pub trait Arb: Sized + std::fmt::Debug + 'static {
    fn arb() -> BoxedStrategy<Self>;
}

fn arb<T: Arb>() -> BoxedStrategy<T> {
    T::arb()
}

macro_rules! from_proptest {
    ($($type:ty),+) => {$(
        impl Arb for $type {
            fn arb() -> BoxedStrategy<Self> {
                any::<$type>().boxed()
            }
        }
    )+};
}
from_proptest!(bool, u8, u16, u32, u64, i32, i64, u128, [u8; 16], [u8; 32], IpAddr);

impl Arb for Amount {
    fn arb() -> BoxedStrategy<Self> {
        prop_oneof![any::<u64>().prop_map(Self::Pods), any::<u8>().prop_map(Self::Percent)].boxed()
    }
}

impl Arb for f32 {
    fn arb() -> BoxedStrategy<Self> {
        (0.0f32..=1.0).boxed()
    }
}

impl Arb for String {
    fn arb() -> BoxedStrategy<Self> {
        ".{0,6}".boxed()
    }
}

impl Arb for Bytes {
    fn arb() -> BoxedStrategy<Self> {
        prop::collection::vec(any::<u8>(), 0..20).prop_map(Bytes::from).boxed()
    }
}

impl Arb for Duration {
    fn arb() -> BoxedStrategy<Self> {
        (any::<u64>(), 0..1_000_000_000u32).prop_map(|(seconds, nanos)| Duration::new(seconds, nanos)).boxed()
    }
}

impl Arb for IpNet {
    fn arb() -> BoxedStrategy<Self> {
        (any::<IpAddr>(), 0..=128u8)
            .prop_map(|(address, prefix)| {
                let max = if address.is_ipv4() { 32 } else { 128 };
                IpNet::new(address, prefix.min(max)).unwrap()
            })
            .boxed()
    }
}

impl Arb for SocketAddr {
    fn arb() -> BoxedStrategy<Self> {
        any::<(IpAddr, u16)>().prop_map(SocketAddr::from).boxed()
    }
}

impl<T: Arb> Arb for Option<T> {
    fn arb() -> BoxedStrategy<Self> {
        prop::option::of(T::arb()).boxed()
    }
}

impl<T: Arb> Arb for Vec<T> {
    fn arb() -> BoxedStrategy<Self> {
        prop::collection::vec(T::arb(), 0..3).boxed()
    }
}

impl<K: Arb + Ord, V: Arb> Arb for BTreeMap<K, V> {
    fn arb() -> BoxedStrategy<Self> {
        prop::collection::btree_map(K::arb(), V::arb(), 0..3).boxed()
    }
}

impl<T: Arb> Arb for Box<T> {
    fn arb() -> BoxedStrategy<Self> {
        T::arb().prop_map(Box::new).boxed()
    }
}

impl<T: Arb> Arb for Arc<T> {
    fn arb() -> BoxedStrategy<Self> {
        T::arb().prop_map(Arc::new).boxed()
    }
}

impl<A: Arb, B: Arb> Arb for (A, B) {
    fn arb() -> BoxedStrategy<Self> {
        (A::arb(), B::arb()).boxed()
    }
}

impl Arb for Annotations<ServiceLabels> {
    fn arb() -> BoxedStrategy<Self> {
        arb::<Annotations>().prop_map(|Annotations { name, labels }| Self { name, labels: labels.into() }).boxed()
    }
}

macro_rules! newtype {
    ($($name:ident),+) => {$(
        impl Arb for $name {
            fn arb() -> BoxedStrategy<Self> {
                arb().prop_map($name).boxed()
            }
        }
    )+};
}
newtype!(
    ClusterId,
    NodeId,
    ServiceId,
    TaskId,
    NetworkId,
    SecretId,
    ConfigId,
    DocumentId,
    VolumeId,
    ContainerId,
    Timestamp,
    Version,
    RegistryAuth,
    SecretData
);

macro_rules! nested {
    () => { Just(()) };
    ($first:ident $(, $rest:ident)*) => { ({ stringify!($first); arb() }, nested!($($rest),*)) };
}
macro_rules! nested_pattern {
    () => { () };
    ($first:ident $(, $rest:ident)*) => { ($first, nested_pattern!($($rest),*)) };
}
macro_rules! structs {
    ($($name:ident { $($field:ident),+ })+) => {$(
        impl Arb for $name {
            fn arb() -> BoxedStrategy<Self> {
                nested!($($field),+).prop_map(|nested_pattern!($($field),+)| $name { $($field),+ }).boxed()
            }
        }
    )+};
}
macro_rules! enums {
    ($($name:ident { $($variant:ident),+ })+) => {$(
        impl Arb for $name {
            fn arb() -> BoxedStrategy<Self> {
                prop_oneof![$(Just($name::$variant)),+].boxed()
            }
        }
    )+};
}

structs! {
    Annotations { name, labels }
    Meta { version, created_at, updated_at }
    Driver { name, options }
    Service {
        id, meta, spec, spec_version, previous, endpoint, update_status, pending_delete, runs, canary, decision, clearance
    }
    Clearance { is_cleared, pre_deploy, has_completed }
    PreDeployRun { step, task, has_failed }
    PreDeployStep { command, args, image, user, dir, env, privileged }
    AwaitedPorts { ports, timeout, published, pages }
    Page { route, port, host, path, is_secure }
    Canary { stable, began, step, since }
    Decision { at, text }
    GatewaySettings {
        http_port, https_port, nodes, trusted_proxies, proxy_protocol, access_log, acme_directory, acme_email, acme_root,
        acme_profile, dns, records, floating, domain
    }
    RecordSettings { ttl_seconds, private_addresses }
    FloatingAddress { address, command }
    DnsSettings { provider, secret, zones, wait_seconds, all_hosts }
    ScheduledRuns { decided_at, last_at, iteration, succeeded_at }
    ServiceSpec { annotations, task, mode, update, rollback, endpoint, order, storage }
    ServiceStorage { volumes, anonymous, beside, nodes, home, relative }
    RelativeMount { target, path, import }
    Order { members, partition, deadline, failures, pace, is_in_mesh }
    Pace { surge, unavailable, min_ready, deadline, waits_out_failures }
    PreviousSpec { spec, spec_version }
    UpdateConfig { parallelism, delay, failure_action, monitor, max_failure_ratio, order, awaited_ports, awaited_pages }
    UpdateStatus { state, started_at, completed_at, message }
    EndpointSpec { mode, ports, redirects }
    PortConfig { name, protocol, target, published, mode, address }
    Endpoint { spec, ports, virtual_ips }
    VirtualIp { network, address }
    TaskSpec {
        containers, resources, restart, placement, networks, log_driver, force_update, pre_deploy, restarts_in_place
    }
    Resources { limits, reservations }
    Limits { nano_cpus, memory, pids }
    Reservations { nano_cpus, memory, generic }
    RestartPolicy { condition, delay, max_attempts, window }
    Placement { constraints, preferences, max_replicas, platforms }
    Platform { architecture, os }
    NetworkAttachmentSpec { target, aliases, driver_options }
    Rejections { counts }
    FilterCount { filter, nodes, drivers }
    MissingDriver { kind, name }
    NodeNames { names, has_more }
    PodStatus { phase, containers }
    PodContainerStatus { state, is_started, is_ready, restarts, last_run, message }
    ContainerRun { exit_code, is_out_of_memory, started_at, finished_at }
    NetworkAttachment { network, addresses, aliases }
    ContainerSpec {
        name, image, labels, command, args, hostname, env, dir, user, groups, init, stop_signal, stop_grace, tty,
        open_stdin, read_only, mounts, healthcheck, hosts, dns, secrets, configs, sysctls, cap_add, cap_drop, ulimits,
        privileges, registry_auth, pod, oom_score_adj, swap, swappiness, host_options
    }
    HostOptions {
        host_pid, host_ipc, host_uts, host_cgroups, system_paths_unconfined, device_rules, domainname, cpu_shares,
        cpuset, annotations
    }
    PodContainer { role, startup, readiness, liveness, pre_stop, post_start, limits, pull, details }
    PodDetails {
        namespace, account, domain, variables, folders, non_root, host_pid, host_ipc, shares_processes, affinity,
        tolerations, stdin_once, pod_affinity, pod_anti_affinity, termination
    }
    TerminationMessage { path, falls_back_to_log }
    PodField { pod, path }
    PodTerm { pods, namespaces, namespace_selector, topology_key, same_revision }
    Variable { name, value, from }
    DataRef { is_secret, name, optional, is_attached }
    Folder { target, sub_path, gid, files }
    Projection { kind, path, mode, value, from, seconds, field }
    Selector { requirements }
    Requirement { key, operator, values }
    Toleration { key, value, effect }
    Probe { action, initial_delay, period, timeout, successes, failures }
    HttpGet { host, port, path, tls, headers }
    Header { name, value }
    PortRedirect { protocol, port, target }
    Mount { kind, source, target, read_only, consistency, bind, volume, tmpfs }
    BindOptions { propagation, non_recursive, create_mountpoint, read_only_non_recursive, read_only_force_recursive }
    VolumeOptions { no_copy, subpath, labels, driver, scratch, pinned, gid, files }
    SentFiles { parts, node, original, import }
    SentPart { path, at, listing, image, overwrite, discard, keeps_untracked }
    TmpfsOptions { size, mode, options }
    Healthcheck { test, interval, timeout, start_period, start_interval, retries }
    DnsConfig { nameservers, search, options }
    FileTarget { name, uid, gid, mode }
    SecretReference { id, name, file }
    ConfigReference { id, name, file }
    Ulimit { name, soft, hard }
    Privileges { no_new_privileges, seccomp_unconfined, apparmor_unconfined, privileged, devices, selinux }
    DeviceMapping { host, container, access }
    Node { id, meta, spec, index, description, state, message, address, manager }
    NodeSpec { annotations, role, availability }
    NodeDescription {
        hostname, platform, nano_cpus, memory, generic, engine_version, engine_labels, plugins, data_path,
        named_generic, trust, volumes, wireguard, ipv4_only, local_volumes, cluster_version, health, empty_volumes,
        transfers, volume_epochs, volume_labels, gateway_error, listeners, departure, boot, networks
    }
    Listener { protocol, port, address, program }
    VolumeLabels { name, labels }
    TransferReport { name, epoch, stage, error, copy, backup, lag, check }
    MoveFailure { reason, at, to, attempts, requested }
    Capture { is_live, max_pause }
    Hooks { service, container, before, dump, after, timeout }
    Bucket { name, prefix, endpoint, region, access_key, secret_key, certificates }
    RepositoryKey { master, file }
    Retention { last, hourly, daily, weekly, monthly, yearly }
    BackupTarget { name, place, password }
    NodeFolder { node, hostname, path }
    StateBackups { target, schedule, keep, history }
    BackupHistory { decided_at, scheduled_since, last, failure, verified_at, next_part, damage, lineage, target, restored_at }
    SavedBackup { id, sequence, target, at, size, added, warning }
    BackupRun { sequence, target, requested, verification, hooks, moment, stack, live }
    Verification { part, parts }
    RepositoryAccess { target, place, node_index, path, key }
    BackupOrder { sequence, volumes, verification, hooks, capture, moment }
    OrderedBackup { name, repository, keep, lineage, labels, folder, is_live }
    ServedFolder { target, path, clients }
    FolderClient { node, repository }
    Standby { node, epoch, earliest, is_current }
    PrimaryOrder { volumes, standbys, is_leased, max_pause }
    StandbyPeer { peer, epoch }
    StandbyOrder { volumes, epoch, owner, interval, is_leased, images, fence, is_promoted, last_round }
    LostSpan { from, to }
    StandbyCopy { epoch, age, missing, contact }
    Contact { epoch, granted_for }
    Lag { bound, worst }
    CopyCheck { verified_at, difference }
    CopyDifference { at, what, is_repaired }
    Recovery { group, origin, to, is_last, since, requested, accepts_loss, is_node_off, last_round, held_for, lost }
    Origin { volume, target, name }
    RestoreOrder { name, epoch, origin, repository, is_last, folder }
    VolumeOrders { volumes, primaries, standbys, backups, restores, folders, scheduled }
    AssignedVolume { name, epoch, role, peer, is_last, images }
    TransferPeer { node, index }
    TaskImage { reference, auth, pull }
    NodeHealth { problems, disk_full, certificate_expires, unready, host_answers, used_memory_percent }
    NodeProblem { check, failed, seen, advice, peers }
    WireGuard { port, key, next }
    NodeTrust { roots, issuer }
    ManagerMembership { raft_id, address }
    Network { id, meta, spec, vni, subnets, pending_delete }
    NetworkSpec { annotations, driver, ipv6, internal, ingress, attachable, ipam, ipam_options }
    IpamConfig { subnet, range, gateway, reserved }
    Subnet { subnet, range, gateway }
    Cluster { id, meta, spec, root_ca, join_tokens, address_pools, subnet_size, data_path_port, format, unlock, rotation, ingress_removed, infra, backup_targets, state_backups, gateway }
    Unlock { key }
    RootRotation { root, cross_signed, join_tokens }
    ClusterSpec {
        annotations, task_history, snapshot_interval, keep_old_snapshots, log_entries_for_slow_followers,
        heartbeat_tick, election_tick, heartbeat_period, cert_expiry, autolock, force_rotate
    }
    RootCa { certificates, key }
    JoinTokens { worker, manager }
    Secret { id, meta, spec }
    SecretSpec { annotations, data, driver, templating }
    Config { id, meta, spec }
    Document { id, meta, path, content }
    ConfigSpec { annotations, data, templating }
    Hello { description, last_index, instance, positions }
    Position { service, digest }
    StatusReport { task, status, vitals, mesh, unready }
    TaskVitals { pid, container, health }
    Welcome { session, heartbeat, index, data_path_port, mesh_removed, infra }
    ManagerPeer { node, address }
    Assignments { index, complete, changes, prune_specs, positions, kept }
    SpecKey { service, version }
    AssignedSpec { key, service_name, service_labels, task, ports }
    AssignedTask { id, spec, slot, desired, observed, attachments, pod, recorded_volumes, awaited, owns_names, distrusts_images }
    AssignedFile { id, content }
    FileContent { data, template }
    OpenStream { manager, nonce }
    Peer { node, index, data_path, wireguard, ipv4_only, serves_api, boot }
    OverlayNetwork { id, name, vni, subnets, internal, encrypted, mtu, port }
    ServiceView { id, name, mode, virtual_ips, aliases, ports, redirects }
    EndpointView { task, service, node, name, addresses, mesh, serving, is_canary, is_starting, spec_version }
    EndpointAddress { network, address, aliases, names }
}

enums! {
    FailureAction { Pause, Continue, Rollback }
    Members { Ordered, Parallel }
    UpdateOrder { StopFirst, StartFirst }
    UpdateState { Updating, Paused, Completed, RollbackStarted, RollbackPaused, RollbackCompleted }
    EndpointMode { Vip, DnsRoundRobin }
    Protocol { Tcp, Udp, Sctp }
    PublishMode { Ingress, Host }
    Role { Main, Init, Sidecar }
    TaskPhase { Ready, Initializing, Unready, BackingOff, Stopped }
    ProjectionKind { Text, Data, Token, Roots }
    Operator { In, NotIn, Exists, Absent, Greater, Less }
    Pull { Always, IfNotPresent, Never }
    RestartCondition { None, OnFailure, Any }
    MountKind { Bind, Volume, Tmpfs }
    TransferStage { CaughtUp, Received, Retired, Failed, Fenced, Done }
    Departure { Restart, Shutdown }
    LastRound { Stopping, Sending, Sent }
    Moment { Preparing, Freezing, Thawing }
    VolumeRole { Own, Send, Receive, Retire, Discard, SetAside, Seal }
    NodeRole { Worker, Manager }
    Availability { Active, Pause, Drain }
    NodeState { Unknown, Down, Ready, Disconnected }
}

impl Arb for TaskState {
    fn arb() -> BoxedStrategy<Self> {
        prop::sample::select(&TaskState::ALL[..]).boxed()
    }
}

impl Arb for TaskStatus {
    fn arb() -> BoxedStrategy<Self> {
        let all = (arb::<TaskState>(), arb(), arb(), arb(), arb::<Option<PodStatus>>(), arb(), arb());
        all.prop_map(|(state, at, message, reason, pod, exit_code, host_ports)| {
            // The sentence of a pod's status takes the place of the message.
            let message = if pod.is_some() && !state.is_terminal() { String::new() } else { message };
            Self { state, at, message, reason, pod, exit_code, host_ports }
        })
        .boxed()
    }
}

impl Arb for Filter {
    fn arb() -> BoxedStrategy<Self> {
        prop::sample::select(&Filter::ALL[..]).boxed()
    }
}

macro_rules! variants {
    ($name:ident: $($variant:ident { $($field:ident),* })+) => {
        impl Arb for $name {
            fn arb() -> BoxedStrategy<Self> {
                prop::strategy::Union::new([$(
                    nested!($($field),*).prop_map(|nested_pattern!($($field),*)| Self::$variant { $($field),* }).boxed()
                ),+])
                .boxed()
            }
        }
    };
}

variants! { Reason:
    NotAllocated { detail }
    NoSuitableNode { rejections }
    VolumeUnavailable { volume, problem, is_pinned }
    VolumeMoving { volume, from, to }
    VolumeMoveInterrupted { volume, node }
    VolumeRecovering { volume, is_failover }
    DisruptionBudget { budget, desired, healthy }
    ImageUnavailable { image, detail }
    BindSourceMissing { path }
    VolumeMissing { volume }
    DataMissing { is_secret, name, key }
    RunsAsRoot { user_name }
    StartFailed { exit_code, detail }
    Exited { exit_code, is_out_of_memory, detail }
    Unhealthy { is_out_of_memory, detail }
    NotListening { port, seconds, has_ended }
    BadAnswer { route, status }
    Other { detail }
}
variants! { VolumeProblem:
    NodesUnsuitable { nodes, rejections, move_failure }
    NodeRemoved { node }
    Lost { node }
    RecoveryFailed { node, detail }
    Ambiguous { nodes }
    Split { nodes, other_volume, other_nodes }
}
variants! { PodContainerState: Waiting {} Running { started_at } BackingOff {} Ended { run } }

impl Arb for ServiceMode {
    fn arb() -> BoxedStrategy<Self> {
        prop_oneof![
            any::<u64>().prop_map(|replicas| Self::Replicated { replicas }),
            Just(Self::Global),
            any::<(u64, u64)>().prop_map(|(max_concurrent, total_completions)| {
                Self::ReplicatedJob { max_concurrent, total_completions }
            }),
            Just(Self::GlobalJob),
        ]
        .boxed()
    }
}

impl Arb for AgentMessage {
    fn arb() -> BoxedStrategy<Self> {
        prop_oneof![
            arb().prop_map(Self::Hello),
            arb().prop_map(|at| Self::Heartbeat { at }),
            arb().prop_map(Self::Statuses),
            arb().prop_map(Self::Describe),
            Just(Self::Leaving),
        ]
        .boxed()
    }
}

impl Arb for ManagerMessage {
    fn arb() -> BoxedStrategy<Self> {
        prop_oneof![
            arb().prop_map(Self::Welcome),
            arb().prop_map(Self::Assignments),
            arb().prop_map(Self::Managers),
            arb().prop_map(Self::OpenStream),
            arb().prop_map(|role| Self::RenewCertificate { role }),
            arb().prop_map(|to| Self::Redirect { to }),
            arb().prop_map(|key| Self::KeyKnown { key }),
        ]
        .boxed()
    }
}

impl Arb for Confidential {
    fn arb() -> BoxedStrategy<Self> {
        arb().prop_map(Self).boxed()
    }
}

impl Arb for Place {
    fn arb() -> BoxedStrategy<Self> {
        prop_oneof![arb().prop_map(Self::Bucket), arb().prop_map(Self::Folder)].boxed()
    }
}

impl Arb for AssignmentChange {
    fn arb() -> BoxedStrategy<Self> {
        prop_oneof![
            arb().prop_map(Self::PutSpec),
            arb().prop_map(Self::PutTask),
            arb().prop_map(Self::RemoveTask),
            arb().prop_map(Self::PutPeer),
            arb().prop_map(Self::RemovePeer),
            arb().prop_map(Self::PutNetwork),
            arb().prop_map(Self::RemoveNetwork),
            arb().prop_map(Self::PutService),
            arb().prop_map(Self::RemoveService),
            arb().prop_map(Self::PutEndpoint),
            arb().prop_map(Self::RemoveEndpoint),
            arb().prop_map(Self::PutFile),
            arb().prop_map(Self::RemoveFile),
            arb().prop_map(Self::SetVolumes),
        ]
        .boxed()
    }
}

impl Arb for Action {
    fn arb() -> BoxedStrategy<Self> {
        prop_oneof![
            arb().prop_map(|command| Self::Exec { command }),
            arb().prop_map(Self::HttpGet),
            arb().prop_map(|(host, port)| Self::TcpSocket { host, port }),
            arb().prop_map(|time| Self::Sleep { time }),
        ]
        .boxed()
    }
}

impl Arb for FileId {
    fn arb() -> BoxedStrategy<Self> {
        prop_oneof![arb().prop_map(Self::Secret), arb().prop_map(Self::Config)].boxed()
    }
}
