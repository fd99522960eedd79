//! Isolation of a plain container from its node. The defaults are Docker's.

use std::collections::BTreeMap;

use serde::{Deserialize, Serialize};

use super::ContainerId;

/// Paths masked in containers by default (moby `oci/defaults.go`).
pub const MASKED_PATHS: [&str; 12] = [
    "/proc/asound",
    "/proc/acpi",
    "/proc/interrupts",
    "/proc/kcore",
    "/proc/keys",
    "/proc/latency_stats",
    "/proc/timer_list",
    "/proc/timer_stats",
    "/proc/sched_debug",
    "/proc/scsi",
    "/sys/firmware",
    "/sys/devices/virtual/powercap",
];

/// Paths that are read-only in containers by default (moby `oci/defaults.go`).
pub const READONLY_PATHS: [&str; 5] = ["/proc/bus", "/proc/fs", "/proc/irq", "/proc/sys", "/proc/sysrq-trigger"];

/// Deviations from the default isolation. Fields missing in older records have their defaults.
#[derive(Debug, Clone, PartialEq, Eq, Default, Serialize, Deserialize)]
#[serde(default)]
#[allow(clippy::struct_excessive_bools)] // Most are flags of Docker.
pub struct Isolation {
    /// Use the node's PID namespace (`--pid host`).
    pub host_pid: bool,
    /// Use the PID namespace of this container (`--pid container:X`).
    pub pid_of: Option<ContainerId>,
    /// Use the node's IPC namespace (`--ipc host`).
    pub host_ipc: bool,
    /// Use the IPC namespace and `/dev/shm` of this container (`--ipc container:X`).
    pub ipc_of: Option<ContainerId>,
    /// Other containers may use its IPC namespace (`--ipc shareable`).
    pub shareable_ipc: bool,
    /// Do not mount `/dev/shm` (`--ipc none`).
    pub no_shm: bool,
    /// The container does not inherit those labels of its image that have an effect outside of it.
    #[serde(skip_serializing_if = "std::ops::Not::not")]
    pub distrusts_image: bool,
    /// Use the node's UTS namespace, with its host name (`--uts host`).
    pub host_uts: bool,
    /// NIS domain name; also part of the host name (`--domainname`).
    pub domainname: String,
    /// `--cgroupns`: `Some(true)` for the node's cgroup namespace, `Some(false)` for a private one; `None` for the
    /// default.
    pub host_cgroups: Option<bool>,
    /// The container may change its cgroup (`--security-opt writable-cgroups`).
    pub writable_cgroups: bool,
    /// The init program is the node's default, not the client's choice.
    pub init_by_default: bool,
    /// Processes never gain privileges (`--security-opt no-new-privileges`).
    pub no_new_privileges: bool,
    /// `--security-opt seccomp=unconfined`.
    pub seccomp_unconfined: bool,
    /// Do not mask [`MASKED_PATHS`] and [`READONLY_PATHS`] (`--security-opt systempaths=unconfined`).
    pub system_paths_unconfined: bool,
    /// Paths to mask instead of [`MASKED_PATHS`].
    pub masked_paths: Option<Vec<String>>,
    /// Read-only paths instead of [`READONLY_PATHS`].
    pub readonly_paths: Option<Vec<String>>,
    /// The client's original options, for inspection.
    pub security_options: Vec<String>,
    /// Bytes of `/dev/shm`; 0 for Docker's 64 MiB.
    pub shm_size: u64,
    pub devices: Vec<DeviceMapping>,
    /// Additional devices that may be opened, like `c 1:3 rwm` (`--device-cgroup-rule`).
    pub device_rules: Vec<String>,
    /// Devices by their names in the node's CDI files, like `vendor.com/gpu=0` (`--gpus`, `--device`).
    pub cdi_devices: Vec<String>,
    /// For the OCI runtime (`--annotation`).
    pub annotations: BTreeMap<String, String>,
    /// Name of the OCI runtime (`--runtime`); empty for the node's default one.
    pub runtime: String,
    /// Limit on the container's own layer in bytes (`--storage-opt size=`); 0 for none.
    pub layer_size: u64,
}

/// A device of the node that a container gets.
#[derive(Debug, Clone, PartialEq, Eq, Default, Serialize, Deserialize)]
pub struct DeviceMapping {
    /// Path on the node: a device, or a directory of devices. A task may name a CDI device instead.
    pub host: String,
    /// Path in the container.
    pub container: String,
    /// Letters of `rwm`: read, write, mknod.
    pub access: String,
}

impl DeviceMapping {
    /// `name` is like `vendor.com/gpu=0`.
    pub fn of_cdi(name: String) -> Self {
        Self { host: name.clone(), container: name, access: "rwm".to_owned() }
    }

    pub fn is_cdi(&self) -> bool {
        is_cdi_name(&self.host)
    }
}

/// `vendor.com/class=name`.
pub fn is_cdi_name(name: &str) -> bool {
    !name.starts_with('/')
        && name.split_once('=').is_some_and(|(kind, device)| kind.contains('/') && !device.is_empty())
}
