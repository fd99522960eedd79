//! The cluster.

use super::field::record;
use crate::objects as wire;
use skep_proto::model::cluster::{JoinTokens, RootCa, RootRotation, Unlock};
use skep_proto::model::gateway::{DnsSettings, GatewaySettings};
use skep_proto::model::way_in::{FloatingAddress, RecordSettings};
use skep_proto::model::{Cluster, ClusterSpec};

record!(Cluster {
    id,
    meta,
    spec,
    root_ca,
    join_tokens,
    address_pools,
    subnet_size,
    data_path_port,
    format,
    unlock,
    rotation,
    ingress_removed,
    infra,
    backup_targets,
    state_backups,
    gateway,
});
record!(GatewaySettings {
    http_port,
    https_port,
    nodes,
    trusted_proxies,
    proxy_protocol,
    access_log,
    acme_directory,
    acme_email,
    acme_root,
    acme_profile,
    dns,
    records,
    floating,
    domain,
});
record!(RecordSettings { ttl_seconds, private_addresses });
record!(FloatingAddress { address, command });
record!(DnsSettings { provider, secret, zones, wait_seconds, all_hosts });
record!(RootRotation { root, cross_signed, join_tokens });
record!(Unlock { key });
record!(ClusterSpec {
    annotations,
    task_history,
    snapshot_interval,
    keep_old_snapshots,
    log_entries_for_slow_followers,
    heartbeat_tick,
    election_tick,
    heartbeat_period,
    cert_expiry,
    autolock,
    force_rotate,
});
record!(RootCa { certificates, key });
record!(JoinTokens { worker, manager });
