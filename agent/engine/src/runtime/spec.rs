//! Translates a container's configuration to its OCI configuration (runtime-spec 1.0). Pure.
//!
//! Values are Docker's defaults; where one differs from moby's `oci/defaults.go` the reason is beside it.

use std::collections::BTreeMap;
use std::path::{Path, PathBuf};

use serde_json::{Value, json};
use skep_proto::labels::FOREIGN_PREFIXES;
use skep_proto::model::container::Ulimit;
use skep_proto::model::engine::{ContainerConfig, EtcFiles, ImageConfig, ResolvedMount, ResolvedProcess};
use skep_proto::model::isolation::{MASKED_PATHS, READONLY_PATHS};
use skep_proto::settings;
use skep_shim::protocol::RLIMITS;

pub use super::capabilities::capabilities;
use super::devices::{self, Device};
pub use super::environment::{DEFAULT_PATH, process_env};
use super::environment::{has_default_home, merge_env, removed};
use super::namespaces::{Joined, Netns};
use super::sysctl::sysctls;
use super::users::User;
use super::{health, mounts, namespaces};

/// Path of the init program in containers with `--init`, as in Docker.
pub(super) const INIT: &str = "/sbin/docker-init";

/// A setting that is invalid or not allowed.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum SpecError {
    /// Neither the image nor the configuration names a command.
    #[error("no command specified")]
    NoCommand,
    #[error("invalid capability: {0:?}: see capabilities(7)")]
    Capability(String),
    /// A kernel parameter that is not namespaced, and so would change the node.
    #[error("sysctl {name:?} is not allowed: {reason}")]
    Sysctl { name: String, reason: &'static str },
    #[error("invalid ulimit type: {0}")]
    Ulimit(String),
    /// A limit that only a daemon with `CAP_SYS_RESOURCE` may set.
    #[error(
        "ulimit {name}={wanted} exceeds the daemon's own hard limit of {allowed}: lower it, or raise the limit of the \
         daemon (LimitNOFILE= and the like in its unit)"
    )]
    UlimitTooHigh {
        name: &'static str,
        /// The container's hard limit.
        wanted: u64,
        /// The daemon's hard limit.
        allowed: u64,
    },
    #[error("invalid signal: {0}")]
    Signal(String),
    #[error("{0:?} cannot be mounted because it is inside /proc")]
    InsideProc(String),
}

/// Everything that the OCI configuration is derived from.
#[derive(Debug, Clone, Copy)]
pub struct Input<'a> {
    pub config: &'a ContainerConfig,
    /// From [`resolve_process`].
    pub process: &'a ResolvedProcess,
    /// From [`super::users::Accounts::resolve`].
    pub user: &'a User,
    pub mounts: &'a [ResolvedMount],
    /// Files on the node, with their paths in the container: mounted read-only, after all other mounts.
    pub files: &'a [(PathBuf, String)],
    /// Devices of the node, in addition to the default ones.
    pub devices: &'a [Device],
    /// Variables that come with the devices.
    pub device_env: &'a [String],
    /// Variables that describe linked containers.
    pub linked_env: &'a [String],
    /// Mounts that come with the devices, as in the OCI configuration.
    pub device_mounts: &'a [Value],
    /// The program that runs as pid 1 and starts the container's command (`--init`).
    pub init: Option<&'a Path>,
    pub etc: &'a EtcFiles,
    pub joined: &'a Joined,
    /// An absolute cgroup path.
    pub cgroup: &'a str,
    /// Whether the machine has only cgroup version 2.
    pub unified: bool,
    /// Masked paths in addition to the default ones.
    pub hidden: &'a [String],
    /// On cgroup version 1, the directories to mount in the container, by controller.
    pub controllers: &'a [(&'a str, PathBuf)],
    /// The mounted root file system.
    pub rootfs: &'a Path,
}

/// Combines the configuration with the image's defaults as Docker does.
///
/// # Errors
/// [`SpecError::NoCommand`] and [`SpecError::Signal`].
pub fn resolve_process(config: &ContainerConfig, image: &ImageConfig) -> Result<ResolvedProcess, SpecError> {
    let spec = &config.spec;
    let entrypoint = match &spec.command[..] {
        [] => image.entrypoint.clone(),
        // An empty string removes the image's entry point: the arguments are the command.
        [only] if only.is_empty() => Vec::new(),
        given => given.to_vec(),
    };
    let command = match (&spec.args, &spec.command) {
        (args, _) if !args.is_empty() => args.clone(),
        // The image's command holds arguments for the image's entry point, not for another one.
        (_, command) if !command.is_empty() => Vec::new(),
        _ => image.command.clone(),
    };
    let mut words = entrypoint.iter().chain(&command).cloned();
    let path = words.next().ok_or(SpecError::NoCommand)?;
    let mut labels = image.labels.clone();
    if config.isolation.distrusts_image {
        let is_foreign = |key: &str| FOREIGN_PREFIXES.iter().any(|prefix| key.to_ascii_lowercase().starts_with(prefix));
        labels.retain(|key, _| !is_foreign(key) && !settings::PREFIXES.iter().any(|prefix| key.starts_with(prefix)));
    }
    labels.extend(spec.labels.clone());
    let stop_signal = [&spec.stop_signal, &image.stop_signal].into_iter().find(|s| !s.is_empty());
    Ok(ResolvedProcess {
        path,
        args: words.collect(),
        env: merge_env(&spec.env, &image.env),
        dir: first(&[&spec.dir, &image.dir, "/"]),
        user: match spec.user.strip_prefix(':') {
            // Kubernetes' `runAsGroup` keeps the image's user. In a plain container the user is root, as with Docker.
            Some(group) if config.task.is_some() => {
                format!("{}:{group}", image.user.split(':').next().unwrap_or_default())
            }
            Some(_) | None => first(&[&spec.user, &image.user]),
        },
        hostname: first(&[&spec.hostname, &short_id(config)]),
        entrypoint,
        command,
        labels,
        stop_signal: stop_signal.map_or(Ok(libc::SIGTERM), |s| parse_signal(s))?,
        healthcheck: health::merge(spec.healthcheck.as_ref(), image.healthcheck.as_ref()),
        shell: image.shell.clone(),
    })
}

fn first(values: &[&str]) -> String {
    values.iter().find(|v| !v.is_empty()).map_or_else(String::new, |v| (*v).to_owned())
}

fn short_id(config: &ContainerConfig) -> String {
    config.id.to_string().chars().take(12).collect()
}

/// Parses signal names (`SIGTERM`, `TERM`, `RTMIN+3`) and numbers.
///
/// # Errors
/// [`SpecError::Signal`].
pub fn parse_signal(text: &str) -> Result<i32, SpecError> {
    const NAMES: [&str; 31] = [
        "HUP", "INT", "QUIT", "ILL", "TRAP", "ABRT", "BUS", "FPE", "KILL", "USR1", "SEGV", "USR2", "PIPE", "ALRM",
        "TERM", "STKFLT", "CHLD", "CONT", "STOP", "TSTP", "TTIN", "TTOU", "URG", "XCPU", "XFSZ", "VTALRM", "PROF",
        "WINCH", "IO", "PWR", "SYS",
    ];
    let upper = text.to_ascii_uppercase();
    let name = upper.trim_prefix("SIG");
    let offset = |base: i32, rest: &str| rest.parse::<i32>().ok().map(|n| base + n);
    let number = match name {
        "RTMIN" => Some(34),
        "RTMAX" => Some(64),
        "POLL" => Some(29),
        "IOT" => Some(6),
        _ if name.starts_with("RTMIN+") => offset(34, &name[6..]),
        _ if name.starts_with("RTMAX-") => name[6..].parse::<i32>().ok().map(|n| 64 - n),
        _ => NAMES.iter().position(|n| *n == name).and_then(|at| i32::try_from(at + 1).ok()).or(upper.parse().ok()),
    };
    number.filter(|n| (1..=64).contains(n)).ok_or_else(|| SpecError::Signal(text.to_owned()))
}

/// A resource limit of setrlimit(2).
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct ProcessLimit {
    pub soft: u64,
    pub hard: u64,
}

/// Resource limits of the container's processes, by the kernel's number. Other limits are inherited from
/// the daemon's unit, as with Docker.
///
/// # Errors
/// [`SpecError::Ulimit`].
pub fn limits(ulimits: &[Ulimit]) -> Result<BTreeMap<u32, ProcessLimit>, SpecError> {
    let mut limits = BTreeMap::new();
    for limit in ulimits {
        let at = RLIMITS.iter().position(|n| n.eq_ignore_ascii_case(&limit.name));
        let number = at.and_then(|at| u32::try_from(at).ok()).ok_or_else(|| SpecError::Ulimit(limit.name.clone()))?;
        let value = |n: i64| u64::try_from(n).unwrap_or(u64::MAX);
        limits.insert(number, ProcessLimit { soft: value(limit.soft), hard: value(limit.hard) });
    }
    Ok(limits)
}

/// Refuses limits that cannot be set, because the kernel's error would not name the limit: a process without
/// `CAP_SYS_RESOURCE` cannot raise its hard limits (setrlimit(2)). `own` returns the daemon's hard limit by the
/// kernel's number; shims inherit it.
///
/// # Errors
/// [`SpecError::UlimitTooHigh`].
pub fn can_be_set(
    limits: &BTreeMap<u32, ProcessLimit>,
    may_raise: bool,
    own: impl Fn(u32) -> Option<u64>,
) -> Result<(), SpecError> {
    if may_raise {
        return Ok(());
    }
    for (number, ProcessLimit { hard, .. }) in limits {
        if let Some(allowed) = own(*number).filter(|own| own < hard) {
            return Err(SpecError::UlimitTooHigh { name: RLIMITS[*number as usize], wanted: *hard, allowed });
        }
    }
    Ok(())
}

/// Builds the OCI configuration.
///
/// # Errors
/// Unknown names of capabilities and limits, and refused kernel parameters.
pub fn oci_spec(input: &Input<'_>) -> Result<Value, SpecError> {
    let Input { config, process, user, .. } = *input;
    let spec = &config.spec;
    let caps = capabilities(spec, config.privileged)?;
    let rlimits: Vec<Value> = limits(&spec.ulimits)?
        .into_iter()
        .map(|(number, ProcessLimit { soft, hard })| {
            let name = format!("RLIMIT_{}", RLIMITS[number as usize].to_ascii_uppercase());
            json!({"type": name, "soft": soft, "hard": hard})
        })
        .collect();
    let init: &[&str] = if input.init.is_some() { &[INIT, "--"] } else { &[] };
    let own = std::iter::once(&process.path).chain(&process.args).map(String::as_str);
    let args: Vec<&str> = init.iter().copied().chain(own).collect();
    let ClosedPaths { masked, readonly } = closed_paths(config, input.hidden);
    let isolation = &config.isolation;
    let extra: Vec<String> = removed(spec, process).chain(input.device_env).cloned().collect();
    let mut env = process_env(process, spec.tty, &user.home, input.linked_env, &extra);
    if has_default_home(process, &extra) {
        env.retain(|entry| !entry.starts_with("HOME="));
    }
    let mut oci = json!({
        "ociVersion": "1.0.2",
        "process": {
            "terminal": spec.tty,
            "user": {"uid": user.uid, "gid": user.gid, "additionalGids": user.groups},
            "args": args,
            "env": env,
            "cwd": process.dir,
            "capabilities": {"bounding": caps, "effective": caps, "permitted": caps},
            "rlimits": rlimits,
            // Always set, so that the container does not inherit the shim's score.
            "oomScoreAdj": config.cgroup.oom_score_adj,
        },
        "root": {"path": input.rootfs, "readonly": spec.read_only},
        "hostname": process.hostname,
        "annotations": isolation.annotations,
        "mounts": mounts::mounts(input),
        "linux": {
            "sysctl": sysctls(config, input.joined.netns == Netns::Host)?,
            // The shim sets the limits.
            "resources": {"devices": device_rules(input)},
            "devices": input.devices.iter().map(Device::node).collect::<Vec<_>>(),
            "cgroupsPath": input.cgroup,
            "namespaces": namespaces::namespaces(input),
            "rootfsPropagation": mounts::root_propagation(input.mounts),
            "maskedPaths": masked,
            "readonlyPaths": readonly,
        },
    });
    if isolation.host_uts {
        // The node's host name must not change.
        oci.as_object_mut().expect("just made one").remove("hostname");
    } else if !isolation.domainname.is_empty() {
        oci["domainname"] = json!(isolation.domainname);
    }
    Ok(oci)
}

struct ClosedPaths<'a> {
    masked: Vec<&'a str>,
    readonly: Vec<&'a str>,
}

/// `hidden` are masked in addition to the default ones.
fn closed_paths<'a>(config: &'a ContainerConfig, hidden: &'a [String]) -> ClosedPaths<'a> {
    let isolation = &config.isolation;
    if config.privileged || isolation.system_paths_unconfined {
        return ClosedPaths { masked: Vec::new(), readonly: Vec::new() };
    }
    let given = |paths: &'a Option<Vec<String>>| -> Option<Vec<&'a str>> {
        paths.as_ref().map(|paths| paths.iter().map(String::as_str).collect())
    };
    let masked = given(&isolation.masked_paths);
    ClosedPaths {
        masked: masked.unwrap_or_else(|| MASKED_PATHS.into_iter().chain(hidden.iter().map(String::as_str)).collect()),
        readonly: given(&isolation.readonly_paths).unwrap_or_else(|| READONLY_PATHS.to_vec()),
    }
}

/// Only the default and configured devices may be opened. Nodes of any device may be created, as `CAP_MKNOD` is a
/// default.
fn device_rules(input: &Input<'_>) -> Value {
    if input.config.privileged {
        return json!([{"allow": true, "access": "rwm"}]);
    }
    let open = |major: i64, minor: Option<i64>| {
        let mut rule = json!({"allow": true, "type": "c", "major": major, "access": "rwm"});
        if let Some(minor) = minor {
            rule["minor"] = minor.into();
        }
        rule
    };
    let mut rules = vec![
        json!({"allow": false, "access": "rwm"}),
        json!({"allow": true, "type": "c", "access": "m"}),
        json!({"allow": true, "type": "b", "access": "m"}),
    ];
    // null, zero, full, random, urandom, tty, console, ptmx, tun (as runc), then pseudo-terminals.
    rules.extend(
        [(1, 3), (1, 5), (1, 7), (1, 8), (1, 9), (5, 0), (5, 1), (5, 2), (10, 200)].map(|(a, b)| open(a, Some(b))),
    );
    rules.push(open(136, None));
    rules.extend(input.devices.iter().map(Device::rule));
    rules.extend(input.config.isolation.device_rules.iter().filter_map(|rule| devices::parse_rule(rule)));
    Value::Array(rules)
}

#[cfg(test)]
#[path = "spec_tests.rs"]
mod tests;
