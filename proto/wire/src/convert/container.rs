//! Container specs.

use super::DecodeError;
use super::error::At;
use super::field::{Field, choice, message, record};
use crate::objects as wire;
use skep_proto::model::ContainerSpec;
use skep_proto::model::container::{
    BindOptions, ConfigReference, DnsConfig, FileTarget, Healthcheck, Mount, MountKind, Privileges, RegistryAuth,
    SecretReference, TmpfsOptions, Ulimit, VolumeOptions,
};
use skep_proto::model::host_options::HostOptions;
use skep_proto::model::isolation::DeviceMapping;
use skep_proto::model::sent_files::{SentFiles, SentPart};

record!(ContainerSpec {
    name,
    image,
    labels,
    command,
    args,
    hostname,
    env,
    dir,
    user,
    groups,
    init,
    stop_signal,
    stop_grace,
    tty,
    open_stdin,
    read_only,
    mounts,
    healthcheck,
    hosts,
    dns,
    secrets,
    configs,
    sysctls,
    cap_add,
    cap_drop,
    ulimits,
    privileges,
    registry_auth,
    pod,
    oom_score_adj,
    swap,
    swappiness,
    host_options,
});
record!(HostOptions {
    host_pid,
    host_ipc,
    host_uts,
    host_cgroups,
    system_paths_unconfined,
    device_rules,
    domainname,
    cpu_shares,
    cpuset,
    annotations
});
record!(Mount { kind, source, target, read_only, consistency, bind, volume, tmpfs });
choice!(MountKind { Bind, Volume, Tmpfs });
record!(BindOptions {
    propagation,
    non_recursive,
    create_mountpoint,
    read_only_non_recursive,
    read_only_force_recursive
});
record!(VolumeOptions { no_copy, subpath, labels, driver, scratch, pinned, gid, files });
record!(SentFiles { parts, node, original, import });
record!(SentPart { path, at, listing, image, overwrite, discard, keeps_untracked });
record!(TmpfsOptions { size, mode, options });
record!(Healthcheck { test, interval, timeout, start_period, start_interval, retries });
record!(DnsConfig { nameservers, search, options });
record!(FileTarget { name, uid, gid, mode });
record!(SecretReference { id, name, file });
record!(ConfigReference { id, name, file });
record!(Ulimit { name, soft, hard });
record!(Privileges { no_new_privileges, seccomp_unconfined, apparmor_unconfined, privileged, devices, selinux });
record!(DeviceMapping { host, container, access });

impl From<&RegistryAuth> for wire::RegistryAuth {
    fn from(value: &RegistryAuth) -> Self {
        Self { value: value.0.clone() }
    }
}

impl TryFrom<wire::RegistryAuth> for RegistryAuth {
    type Error = DecodeError;
    fn try_from(message: wire::RegistryAuth) -> Result<Self, DecodeError> {
        String::from_wire(message.value).at("value").map(Self)
    }
}

message!(RegistryAuth);
