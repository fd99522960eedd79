//! Rules for whole specs, with Swarm's messages (swarmkit `manager/controlapi`). The manager checks what depends on the
//! cluster's state, such as names and ports in use.

use std::collections::BTreeSet;
use std::fmt::Display;

use crate::model::container::{BindOptions, ContainerSpec, Mount, MountKind};
use crate::model::service::{EndpointMode, EndpointSpec, PublishMode, ServiceMode, ServiceSpec};
use crate::model::task::{Limits, Reservations, TaskSpec};
use crate::reference;

/// Smallest CPU limit that can be enforced, in nano-CPUs.
const MIN_NANO_CPUS: i64 = 1_000_000;
/// Smallest memory in which a process can start, in bytes.
const MIN_MEMORY: i64 = 4 << 20;

/// The rule that a spec breaks. Docker's clients match some of these texts.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
#[error("{0}")]
pub struct InvalidSpec(pub String);

impl InvalidSpec {
    pub fn new(message: impl Display) -> Self {
        Self(message.to_string())
    }

    /// With the prefix that Swarm's messages have.
    pub fn of_swarm(message: impl Display) -> Self {
        Self(format!("rpc error: code = InvalidArgument desc = {message}"))
    }
}

/// # Errors
/// With Swarm's message for the first broken rule.
pub fn service(spec: &ServiceSpec) -> Result<(), InvalidSpec> {
    dns_name("service", &spec.annotations.name)?;
    task(&spec.task)?;
    if let Some(endpoint) = &spec.endpoint {
        self::endpoint(endpoint)?;
    }
    let job = matches!(spec.mode, ServiceMode::ReplicatedJob { .. } | ServiceMode::GlobalJob);
    if job && (spec.update.is_some() || spec.rollback.is_some()) {
        return Err(InvalidSpec::of_swarm("Jobs may not have an update config"));
    }
    Ok(())
}

/// # Errors
/// With Docker's message, if the options do not fit a mount that is `read_only` or not.
pub fn bind_options(options: &BindOptions, read_only: bool) -> Result<(), InvalidSpec> {
    let has_both = options.read_only_non_recursive && options.read_only_force_recursive;
    let has_one = options.read_only_non_recursive || options.read_only_force_recursive;
    if has_both || (has_one && (!read_only || options.non_recursive)) {
        let text = "invalid mount config for type \"bind\": ReadOnlyNonRecursive and ReadOnlyForceRecursive are for \
                    read-only mounts with those below them, one of the two at a time";
        return Err(InvalidSpec::new(text));
    }
    Ok(())
}

/// # Errors
/// If swap is limited and memory is not.
pub fn swap(bytes: Option<i64>, limits: Option<&Limits>) -> Result<(), InvalidSpec> {
    let has_memory_limit = limits.is_some_and(|limits| limits.memory > 0);
    if bytes.is_some_and(|bytes| bytes >= 0) && !has_memory_limit {
        let text = "memory swap provided, but no memory-limit was set: add --limit-memory";
        return Err(InvalidSpec::of_swarm(text));
    }
    Ok(())
}

/// Checks a name that is also used as a DNS label (RFC 1123, section 2.1).
///
/// # Errors
/// With Swarm's message.
pub fn dns_name(_kind: &str, name: &str) -> Result<(), InvalidSpec> {
    let alphanumeric = |c: Option<char>| c.is_some_and(|c| c.is_ascii_alphanumeric());
    if name.is_empty() {
        return Err(InvalidSpec::of_swarm("meta: name must be provided"));
    }
    if name.len() > 63 {
        return Err(InvalidSpec::of_swarm("name must be 63 characters or fewer"));
    }
    let inner = name.chars().all(|c| c.is_ascii_alphanumeric() || c == '-' || c == '_');
    if !inner || !alphanumeric(name.chars().next()) || !alphanumeric(name.chars().last()) {
        return Err(InvalidSpec::of_swarm("name must be valid as a DNS name component"));
    }
    Ok(())
}

/// Checks the name of a secret or config.
///
/// # Errors
/// With Swarm's message.
pub fn file_name(name: &str) -> Result<(), InvalidSpec> {
    let edge = |c: Option<char>| c.is_some_and(|c| c.is_ascii_alphanumeric());
    let inner = name.chars().all(|c| c.is_ascii_alphanumeric() || ['-', '_', '.'].contains(&c));
    if name.len() > 64 || !inner || !edge(name.chars().next()) || !edge(name.chars().last()) {
        return Err(InvalidSpec::of_swarm(
            "invalid name, only 64 [a-zA-Z0-9-_.] characters allowed, and the start and end character must be [a-zA-Z0-9]",
        ));
    }
    Ok(())
}

fn task(task: &TaskSpec) -> Result<(), InvalidSpec> {
    for container in &task.containers {
        self::container(container)?;
    }
    if let Some(Limits { nano_cpus, memory, pids }) = &task.resources.limits {
        resource(*nano_cpus, *memory)?;
        if *pids < 0 {
            return Err(InvalidSpec::of_swarm(format!("invalid pids limit {pids}: must not be negative")));
        }
    }
    if let Some(Reservations { nano_cpus, memory, .. }) = &task.resources.reservations {
        resource(*nano_cpus, *memory)?;
    }
    for expression in &task.placement.constraints {
        constraint(expression)?;
    }
    let targets: BTreeSet<&str> = task.networks.iter().map(|n| n.target.as_str()).collect();
    if targets.len() != task.networks.len() {
        return Err(InvalidSpec::of_swarm("networks must be unique: a service joins a network once"));
    }
    Ok(())
}

fn resource(nano_cpus: i64, memory: i64) -> Result<(), InvalidSpec> {
    if nano_cpus != 0 && nano_cpus < MIN_NANO_CPUS {
        #[allow(clippy::cast_precision_loss)] // for people only
        let cpus = nano_cpus as f64 / 1e9;
        return Err(InvalidSpec::of_swarm(format!("invalid cpu value {cpus}: Must be at least 0.001")));
    }
    if memory != 0 && memory < MIN_MEMORY {
        return Err(InvalidSpec::of_swarm(format!("invalid memory value {memory}: Must be at least 4MiB")));
    }
    Ok(())
}

fn container(spec: &ContainerSpec) -> Result<(), InvalidSpec> {
    image_reference(&spec.image)?;
    mounts(&spec.mounts).map_err(|text| InvalidSpec::of_swarm(format!("ContainerSpec: {text}")))?;
    spec.check_etc_texts(spec.host_options.as_ref().map_or("", |options| &options.domainname))
        .map_err(|text| InvalidSpec::of_swarm(format!("ContainerSpec: {text}")))?;
    if !spec.stop_signal.is_empty() && crate::signal::parse(&spec.stop_signal).is_none() {
        return Err(InvalidSpec::of_swarm(format!("ContainerSpec: invalid stop signal {}", spec.stop_signal)));
    }
    unique_targets("secret", spec.secrets.iter().map(|s| (s.name.as_str(), s.file.as_ref().map(|f| f.name.as_str()))))?;
    unique_targets("config", spec.configs.iter().map(|c| (c.name.as_str(), c.file.as_ref().map(|f| f.name.as_str()))))
}

fn unique_targets<'a>(
    kind: &str,
    references: impl Iterator<Item = (&'a str, Option<&'a str>)>,
) -> Result<(), InvalidSpec> {
    let mut seen: std::collections::BTreeMap<&str, &str> = Default::default();
    for (name, target) in references {
        let Some(target) = target else {
            return Err(InvalidSpec::of_swarm(format!("malformed {kind} reference, no target provided")));
        };
        if let Some(other) = seen.insert(target, name) {
            return Err(InvalidSpec::of_swarm(format!(
                "{kind} references '{other}' and '{name}' have a conflicting target: '{target}'"
            )));
        }
    }
    Ok(())
}

/// Checks the format of an image reference: `[HOST[:PORT]/]PATH[:TAG][@DIGEST]`.
///
/// # Errors
/// With Swarm's message.
pub fn image_reference(image: &str) -> Result<(), InvalidSpec> {
    if image.is_empty() {
        return Err(InvalidSpec::of_swarm("ContainerSpec: image reference must be provided"));
    }
    if !reference::is_plausible(image) {
        return Err(InvalidSpec::of_swarm(format!("ContainerSpec: \"{image}\" is not a valid repository/tag")));
    }
    Ok(())
}

/// Checks that targets are absolute and unique, and that sources match the type.
///
/// # Errors
/// Docker's message.
pub fn mounts(mounts: &[Mount]) -> Result<(), String> {
    let mut targets = BTreeSet::new();
    for mount in mounts {
        if !mount.target.starts_with('/') {
            return Err(format!("invalid mount target, must be an absolute path: {}", mount.target));
        }
        let wrong = match mount.kind {
            MountKind::Bind if !mount.source.starts_with('/') => {
                Some(format!("invalid bind mount source, must be an absolute path: {}", mount.source))
            }
            MountKind::Volume if mount.source.starts_with('/') => {
                Some(format!("invalid volume mount source, must not be an absolute path: {}", mount.source))
            }
            // The node adds the task's id to the name.
            MountKind::Volume if mount.source.len() == 1 && mount.volume.as_ref().is_some_and(|v| v.scratch) => None,
            // A template can only be checked after its expansion.
            MountKind::Volume if !mount.source.is_empty() && !mount.source.contains("{{") => {
                wrong_volume_name(&mount.source)
            }
            MountKind::Tmpfs if !mount.source.is_empty() => Some("invalid tmpfs source, source must be empty".into()),
            MountKind::Bind | MountKind::Volume | MountKind::Tmpfs => None,
        };
        if let Some(text) = wrong {
            return Err(text);
        }
        if !targets.insert(mount.target.trim_end_matches('/')) {
            return Err(format!("duplicate mount point: {}", mount.target));
        }
    }
    Ok(())
}

/// Docker's message when a volume cannot have this name.
fn wrong_volume_name(name: &str) -> Option<String> {
    if name.len() < 2 {
        return Some("volume name is too short, names should be at least two alphanumeric characters".into());
    }
    let is_valid = name.starts_with(|c: char| c.is_ascii_alphanumeric())
        && name.chars().all(|c| c.is_ascii_alphanumeric() || "_.-".contains(c));
    (!is_valid).then(|| {
        format!(
            "create {name}: \"{name}\" includes invalid characters for a local volume name, only \
             \"[a-zA-Z0-9][a-zA-Z0-9_.-]\" are allowed. If you intended to pass a host directory, use absolute path"
        )
    })
}

/// Checks the format of a constraint: `KEY==VALUE` or `KEY!=VALUE` (swarmkit `manager/constraint`).
fn constraint(expression: &str) -> Result<(), InvalidSpec> {
    let (key, value) = expression
        .split_once("!=")
        .or_else(|| expression.split_once("=="))
        .ok_or_else(|| InvalidSpec::of_swarm("constraint expected one operator from ==, !="))?;
    let key = key.trim();
    let value = value.trim();
    let in_key = |c: char| c.is_ascii_alphanumeric() || ['-', '_', '.', '/'].contains(&c);
    if !key.starts_with(|c: char| c.is_ascii_alphabetic() || c == '_') || !key.chars().all(in_key) {
        return Err(InvalidSpec::of_swarm(format!("key '{key}' is invalid")));
    }
    let in_value = |c: char| c.is_ascii_alphanumeric() || "-_.:/\\+@$*^|()?!%~, &<>{}[]=\"'#".contains(c);
    if value.is_empty() || !value.chars().all(in_value) {
        return Err(InvalidSpec::of_swarm(format!("value '{value}' is invalid")));
    }
    Ok(())
}

fn endpoint(endpoint: &EndpointSpec) -> Result<(), InvalidSpec> {
    let mut published = std::collections::BTreeMap::new();
    for port in &endpoint.ports {
        if endpoint.mode == EndpointMode::DnsRoundRobin && port.mode == PublishMode::Ingress {
            return Err(InvalidSpec::of_swarm(
                "EndpointSpec: port published with ingress mode can't be used with dnsrr mode",
            ));
        }
        // Docker's clients send a port on two addresses back as two equal ones. The manager decides on those.
        if let Some(number) = port.published
            && *published.entry((port.protocol, number, port.mode, port.address)).or_insert(port.target) != port.target
        {
            return Err(InvalidSpec::of_swarm("EndpointSpec: duplicate published ports provided"));
        }
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    #[test]
    fn names_must_be_dns_labels() {
        for good in ["web", "a", "st_web", "A-1"] {
            assert_eq!(dns_name("service", good), Ok(()), "{good}");
        }
        for bad in ["", "-a", "a-", "a.b", "ä", &"x".repeat(64)] {
            assert!(dns_name("service", bad).is_err(), "{bad}");
        }
    }

    #[test]
    fn references_have_a_path_and_optionally_host_tag_and_digest() {
        let digest = format!("sha256:{}", "a".repeat(64));
        for good in ["nginx", "nginx:1.2", "10.99.0.1:5055/bb:1", "a/b/c", "localhost/x", &format!("a@{digest}")] {
            assert_eq!(image_reference(good), Ok(()), "{good}");
        }
        for bad in ["", "Upper", "a:", "a//b", "a@sha256", "a b", "/a", "a:b:c", "-a"] {
            assert!(image_reference(bad).is_err(), "{bad}");
        }
    }

    #[test]
    fn volume_names_are_valid_on_nodes() {
        for good in ["data", "a1", "shop_db.old-1"] {
            assert_eq!(wrong_volume_name(good), None, "{good}");
        }
        for bad in ["v", "_a", "a/b", "a b"] {
            assert!(wrong_volume_name(bad).is_some(), "{bad}");
        }
    }

    #[test]
    fn a_constraint_has_an_operator_a_key_and_a_value() {
        for good in ["node.role==manager", "node.labels.zone != b", "engine.labels.os==debian 12"] {
            assert_eq!(constraint(good), Ok(()), "{good}");
        }
        let error = constraint("node.role=manager").unwrap_err();
        assert_eq!(
            error.to_string(),
            "rpc error: code = InvalidArgument desc = constraint expected one operator from ==, !="
        );
        assert!(constraint("==x").is_err() && constraint("node.id==").is_err());
    }

    proptest! {
        #[test]
        fn arbitrary_text_never_panics(text in ".{0,80}") {
            let _ = image_reference(&text);
            let _ = constraint(&text);
            let _ = dns_name("service", &text);
            let _ = file_name(&text);
        }
    }
}
