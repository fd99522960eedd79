//! The specification of a container.

use std::collections::BTreeMap;
use std::fmt;
use std::net::IpAddr;
use std::time::Duration;

use serde::{Deserialize, Serialize};

use super::host_options::HostOptions;
use super::isolation::DeviceMapping;
use super::pod::PodContainer;
use super::sent_files::SentFiles;
use super::{ConfigId, Labels, SecretId};

/// Placeholder for the node's address in [`hosts`](ContainerSpec::hosts), as in Docker.
pub const HOST_GATEWAY: &str = "host-gateway";

/// One container of a task. An absent option means the default of the image or of Docker, and is also shown as absent.
#[derive(Debug, Clone, PartialEq, Eq, Default, Serialize, Deserialize)]
#[serde(default)]
pub struct ContainerSpec {
    /// Name in the task; empty for the only container of a Docker task.
    pub name: String,
    /// Reference with an optional digest: `registry/name:tag@sha256:…`.
    pub image: String,
    pub labels: Labels,
    /// Replaces the image's entry point unless empty (Docker: `Command`).
    pub command: Vec<String>,
    /// Replaces the image's command unless empty (Docker: `Args`).
    pub args: Vec<String>,
    /// Empty for the default.
    pub hostname: String,
    /// `NAME=value`; a later entry replaces an earlier one of the same name.
    pub env: Vec<String>,
    /// Working directory; empty for the image's.
    pub dir: String,
    /// `user[:group]`, names or numbers; empty for the image's.
    pub user: String,
    /// Supplementary groups.
    pub groups: Vec<String>,
    /// Run an init program as pid 1; `None` for the daemon's default (no).
    pub init: Option<bool>,
    /// `SIGTERM`, `15`, …; empty for the image's, or SIGTERM.
    pub stop_signal: String,
    /// Time between the stop signal and SIGKILL; `None` for Docker's 10 s.
    pub stop_grace: Option<Duration>,
    pub tty: bool,
    pub open_stdin: bool,
    /// Mount the root file system read-only.
    pub read_only: bool,
    pub mounts: Vec<Mount>,
    /// `None` for the image's.
    pub healthcheck: Option<Healthcheck>,
    /// Lines of `/etc/hosts` in the form `IP NAME [ALIAS…]` (Swarm's order, the reverse of `--add-host`).
    pub hosts: Vec<String>,
    /// `None` for the node's settings.
    pub dns: Option<DnsConfig>,
    pub secrets: Vec<SecretReference>,
    pub configs: Vec<ConfigReference>,
    /// Namespaced kernel parameters.
    pub sysctls: BTreeMap<String, String>,
    /// Capabilities added to the default ones (`CAP_NET_ADMIN` or `ALL`).
    pub cap_add: Vec<String>,
    /// Capabilities removed from the default ones.
    pub cap_drop: Vec<String>,
    pub ulimits: Vec<Ulimit>,
    /// `None` for the default.
    pub privileges: Option<Privileges>,
    /// Credentials for pulling the image, from the client's `X-Registry-Auth`. Encrypted in the log, and never shown.
    #[serde(skip)]
    pub registry_auth: Option<RegistryAuth>,
    /// Settings of a container in a task with several containers; `None` for Docker's single one.
    pub pod: Option<PodContainer>,
    /// Adjusts which process the kernel kills first when memory runs out, from -1000 to 1000.
    #[serde(skip_serializing_if = "is_default")]
    pub oom_score_adj: i32,
    /// Bytes of swap beside the memory limit; -1 for no limit, `None` for as many as the memory limit.
    #[serde(skip_serializing_if = "is_default")]
    pub swap: Option<i64>,
    /// How readily the kernel swaps its memory, from 0 to 100; `None` for the node's setting.
    #[serde(skip_serializing_if = "is_default")]
    pub swappiness: Option<u32>,
    #[serde(skip_serializing_if = "is_default")]
    pub host_options: Option<Box<HostOptions>>,
}

#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum EtcTextError {
    #[error("invalid {what} {text:?}: it must not contain control characters")]
    ControlCharacter { what: &'static str, text: String },
}

impl ContainerSpec {
    /// Checks the texts that become part of a line in the container's `/etc/hostname`, `/etc/hosts` or
    /// `/etc/resolv.conf`. `domainname` is that of a plain container.
    ///
    /// # Errors
    /// The message for a text with a control character, which could begin another line.
    pub fn check_etc_texts(&self, domainname: &str) -> Result<(), EtcTextError> {
        let names = [("host name", self.hostname.as_str()), ("domain name", domainname)];
        let hosts = self.hosts.iter().map(|line| ("host entry", line.as_str()));
        let search = self.dns.iter().flat_map(|dns| &dns.search).map(|text| ("DNS search domain", text.as_str()));
        let options = self.dns.iter().flat_map(|dns| &dns.options).map(|text| ("DNS option", text.as_str()));
        let mut all = names.into_iter().chain(hosts).chain(search).chain(options);
        match all.find(|(_, text)| text.contains(|c: char| c.is_control() && c != '\t')) {
            Some((what, text)) => Err(EtcTextError::ControlCharacter { what, text: text.to_owned() }),
            None => Ok(()),
        }
    }
}

fn is_default<T: Default + PartialEq>(value: &T) -> bool {
    *value == T::default()
}

impl ContainerSpec {
    /// Whether it comes from a Kubernetes manifest, whose rules differ from Docker's. Only those have names.
    pub fn is_of_pod(&self) -> bool {
        self.pod.is_some() && !self.name.is_empty()
    }

    /// The images with the files that an apply has sent for its mounts, as references with a digest.
    pub fn sent_images(&self) -> impl Iterator<Item = &str> {
        self.mounts.iter().filter_map(Mount::sent_files).flat_map(SentFiles::images)
    }
}

/// The value of an `X-Registry-Auth` header. Hidden by `Debug`.
#[derive(Clone, PartialEq, Eq)]
pub struct RegistryAuth(pub String);

impl fmt::Debug for RegistryAuth {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("RegistryAuth(…)")
    }
}

/// Label of volumes with a generated name, on which `docker volume prune` relies.
pub const ANONYMOUS_VOLUME: &str = "com.docker.volume.anonymous";

/// A file system mounted into a container.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Mount {
    pub kind: MountKind,
    /// Path on the node, or name of the volume; empty for a tmpfs and for an anonymous volume.
    pub source: String,
    /// Absolute path in the container.
    pub target: String,
    pub read_only: bool,
    /// `default`, `consistent`, `cached` or `delegated`. No effect on Linux; only for inspection.
    pub consistency: String,
    pub bind: Option<BindOptions>,
    pub volume: Option<VolumeOptions>,
    pub tmpfs: Option<TmpfsOptions>,
}

impl Mount {
    pub fn sent_files(&self) -> Option<&SentFiles> {
        self.volume.as_ref()?.files.as_deref()
    }
}

#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub enum MountKind {
    /// A path on the node.
    Bind,
    /// A volume of the node.
    Volume,
    /// A file system in memory.
    Tmpfs,
}

#[derive(Debug, Clone, PartialEq, Eq, Default, Serialize, Deserialize)]
#[serde(default)]
pub struct BindOptions {
    /// `private`, `rprivate`, `shared`, `rshared`, `slave` or `rslave`; empty for rprivate.
    pub propagation: String,
    /// Bind only the mount itself, without its submounts.
    pub non_recursive: bool,
    /// Create the source if it is missing.
    pub create_mountpoint: bool,
    /// Mounts below a read-only one stay writable.
    pub read_only_non_recursive: bool,
    /// Mounts below a read-only one are read-only, or the container does not start.
    pub read_only_force_recursive: bool,
}

#[derive(Debug, Clone, PartialEq, Eq, Default, Serialize, Deserialize)]
#[serde(default)]
pub struct VolumeOptions {
    /// Do not copy the image's content at the target into an empty volume.
    pub no_copy: bool,
    /// Mounted path in the volume; empty for its root.
    pub subpath: String,
    /// Labels for a volume that is created for this mount.
    pub labels: Labels,
    /// Driver and options for a volume that is created for this mount.
    pub driver: Option<Driver>,
    /// The volume belongs to the task: its containers share it, and it is removed when the task has ended.
    pub scratch: bool,
    /// Tasks that use the volume must run on the node that has it.
    pub pinned: bool,
    /// Group that owns the volume's root directory and may write to it; `None` to leave it unchanged.
    pub gid: Option<u32>,
    /// Stored since cluster version 11.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub files: Option<Box<SentFiles>>,
}

#[derive(Debug, Clone, PartialEq, Eq, Default, Serialize, Deserialize)]
#[serde(default)]
pub struct TmpfsOptions {
    /// Size in bytes; 0 for no limit except the container's memory.
    pub size: u64,
    /// Mode of the root directory; 0 for 1777.
    pub mode: u32,
    /// Additional options of mount(8): `exec`, `uid=1000`.
    pub options: Vec<String>,
}

/// A plug-in's name and options (log driver, volume driver, IPAM driver).
#[derive(Debug, Clone, PartialEq, Eq, Default, Serialize, Deserialize)]
#[serde(default)]
pub struct Driver {
    pub name: String,
    pub options: BTreeMap<String, String>,
}

/// A health check (Engine API, `HealthConfig`). Zero durations and counts mean "inherit".
#[derive(Debug, Clone, PartialEq, Eq, Default, Serialize, Deserialize)]
#[serde(default)]
pub struct Healthcheck {
    /// `[]` inherit, `["NONE"]` off, `["CMD", …]`, `["CMD-SHELL", line]`.
    pub test: Vec<String>,
    /// Time between two probes.
    pub interval: Duration,
    /// Time after which a probe fails.
    pub timeout: Duration,
    /// Time after the start during which failures do not count.
    pub start_period: Duration,
    /// Time between two probes during the start period.
    pub start_interval: Duration,
    /// Consecutive failures that make the container unhealthy.
    pub retries: u32,
}

/// Resolver settings of a container.
#[derive(Debug, Clone, PartialEq, Eq, Default, Serialize, Deserialize)]
#[serde(default)]
pub struct DnsConfig {
    /// Servers for names outside the cluster.
    pub nameservers: Vec<IpAddr>,
    pub search: Vec<String>,
    /// Options of resolv.conf.
    pub options: Vec<String>,
}

/// The file of a secret or config in a container.
#[derive(Debug, Clone, PartialEq, Eq, Default, Serialize, Deserialize)]
#[serde(default)]
pub struct FileTarget {
    /// File name; relative to `/run/secrets` for secrets, and to `/` for configs.
    pub name: String,
    /// Owner, as a number or name.
    pub uid: String,
    /// Group, as a number or name.
    pub gid: String,
    /// Permission bits.
    pub mode: u32,
}

/// A container's reference to a secret.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct SecretReference {
    pub id: SecretId,
    /// For display.
    pub name: String,
    pub file: Option<FileTarget>,
}

/// A container's reference to a config.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct ConfigReference {
    pub id: ConfigId,
    /// For display.
    pub name: String,
    pub file: Option<FileTarget>,
}

/// Security options of a task's container (Engine API, `ContainerSpec.Privileges`; the supported ones). `privileged`
/// and `devices` do not exist in Docker, and the node must allow them.
#[derive(Debug, Clone, PartialEq, Eq, Default, Serialize, Deserialize)]
#[serde(default)]
pub struct Privileges {
    /// Processes never gain privileges.
    pub no_new_privileges: bool,
    pub seccomp_unconfined: bool,
    pub apparmor_unconfined: bool,
    /// All capabilities and devices.
    pub privileged: bool,
    pub devices: Vec<DeviceMapping>,
    /// The SELinux context, as options of `--security-opt label=`: `disable`, `type:NAME`. Only for inspection:
    /// containers have no labels.
    #[serde(skip_serializing_if = "is_default")]
    pub selinux: Vec<String>,
}

/// A resource limit of the process (setrlimit(2)).
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Ulimit {
    /// Name without `RLIMIT_`, in lower case: `nofile`.
    pub name: String,
    /// -1 for unlimited.
    pub soft: i64,
    /// -1 for unlimited.
    pub hard: i64,
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn texts_for_files_in_etc_have_no_line_feeds() {
        let plain = ContainerSpec { hostname: "a.b".into(), hosts: vec!["10.0.0.1\tdb".into()], ..Default::default() };
        assert_eq!(plain.check_etc_texts("example.com"), Ok(()));
        let text = "invalid domain name \"a\\nb\": it must not contain control characters";
        assert_eq!(plain.check_etc_texts("a\nb").unwrap_err().to_string(), text);
        let wrong = || vec!["a\nnameserver 192.0.2.1".to_owned()];
        for spec in [
            ContainerSpec { hostname: "a\rb".into(), ..plain.clone() },
            ContainerSpec { hosts: wrong(), ..plain.clone() },
            ContainerSpec { dns: Some(DnsConfig { search: wrong(), ..Default::default() }), ..plain.clone() },
            ContainerSpec { dns: Some(DnsConfig { options: wrong(), ..Default::default() }), ..plain.clone() },
        ] {
            assert!(spec.check_etc_texts("").is_err(), "{spec:?}");
        }
    }
}
