//! Finds specs that the cluster would refuse, so that they are reported with their location before anything is created.

use std::collections::{BTreeMap, BTreeSet};

use skep_docker_json::requests;
use skep_proto::model::FileKind;
use skep_proto::model::service::{EndpointMode, PortConfig, Protocol, PublishMode};
use skep_proto::model::validate;
use skep_proto::model::{ContainerSpec, ServiceMode, ServiceSpec};
use skep_proto::reference;
use skep_proto::settings::{self, mistakes};
use skep_proto::template::task;

use super::placement::{check_constraint, check_preference};
use super::problem::Problems;
use super::stack::{Parts, StackService};

/// Maximum length of names of services and networks: that of a DNS label (RFC 1035, section 2.3.4).
const MAX_NAME_LENGTH: usize = 63;
/// Maximum length of names of secrets and configs.
const MAX_FILE_NAME_LENGTH: usize = 64;
/// Maximum number of replicas.
const MAX_REPLICAS: u64 = 100_000;
/// Smallest memory in which a process starts, in bytes.
const MIN_MEMORY: i64 = 4 << 20;
/// In nano-CPUs.
const MIN_NANO_CPUS: i64 = 1_000_000;

/// Checks the objects of all files.
pub fn stack(parts: &Parts, problems: &mut Problems) {
    // Readers report some problems themselves, at the value.
    let reported: BTreeSet<String> = problems.all().iter().map(|problem| problem.message.clone()).collect();
    for service in &parts.services {
        for message in faults(&service.spec).into_iter().filter(|message| !reported.contains(message)) {
            problems.add(service.location, message);
        }
        for mistake in mistakes::of_service(&service.spec).filter(|mistake| mistake.is_unsafe) {
            problems.refuse_if_new(service.location, mistake.to_string());
        }
    }
    ports(&parts.services, problems);
    for file in &parts.files {
        let edge = |c: char| c.is_ascii_alphanumeric();
        let is_name = file.name.len() <= MAX_FILE_NAME_LENGTH
            && file.name.starts_with(edge)
            && file.name.ends_with(edge)
            && file.name.chars().all(|c| edge(c) || "-_.".contains(c));
        if !is_name {
            let word = file.kind.word();
            let name = &file.name;
            let text = format!(
                "the name {name:?} of the {word} is not valid: use at most {MAX_FILE_NAME_LENGTH} letters, digits, -, _ and ."
            );
            problems.add(file.location, text);
        }
    }
    for name in parts.networks.iter().map(|network| &network.annotations.name) {
        let Some(message) = network_name(name).filter(|message| !reported.contains(message)) else { continue };
        let uses = |service: &&StackService| service.spec.task.networks.iter().any(|used| used.target == *name);
        parts.services.iter().filter(uses).for_each(|service| problems.add(service.location, &message));
    }
}

/// Why a network cannot have this name.
pub fn network_name(name: &str) -> Option<String> {
    let is_name = name.len() <= MAX_NAME_LENGTH
        && name.starts_with(|c: char| c.is_ascii_alphanumeric())
        && name.ends_with(|c: char| c.is_ascii_alphanumeric())
        && name.chars().all(|c| c.is_ascii_alphanumeric() || "-_".contains(c));
    (!is_name).then(|| {
        format!("the name {name:?} of a network is not valid: use at most {MAX_NAME_LENGTH} letters, digits, - and _")
    })
}

/// Why a text is no image. A missing image is reported by its reader.
pub fn image(image: &str) -> Option<String> {
    let hint = if image.chars().any(|c| c.is_ascii_uppercase()) { ": names are in lower case" } else { "" };
    (!image.is_empty() && !reference::is_plausible(image))
        .then(|| format!("{image:?} is not a valid image, like nginx:1.27 or registry.example:5000/app{hint}"))
}

/// Problems of a spec that do not depend on the cluster's state.
fn faults(spec: &ServiceSpec) -> Vec<String> {
    let mut faults = Vec::new();
    let name = &spec.annotations.name;
    let edge = |c: char| c.is_ascii_alphanumeric();
    let is_name = name.len() <= MAX_NAME_LENGTH
        && name.starts_with(edge)
        && name.ends_with(edge)
        && name.chars().all(|c| edge(c) || c == '-' || c == '_');
    if !is_name {
        faults.push(format!(
            "the name {name:?} of the service is not valid: use at most {MAX_NAME_LENGTH} letters, digits, - and _, with a letter or digit at the end"
        ));
    }
    if let ServiceMode::Replicated { replicas } = spec.mode
        && replicas > MAX_REPLICAS
    {
        faults.push(format!("a service has at most {MAX_REPLICAS} tasks, not {replicas}"));
    }
    for container in &spec.task.containers {
        of_container(container, &mut faults);
    }
    if let Err(error) = task::check(&spec.annotations, &spec.task.containers) {
        faults.push(format!("{error}; write literal braces as {{{{\"{{{{\"}}}}"));
    }
    let resources = &spec.task.resources;
    let limits = resources.limits.clone().unwrap_or_default();
    let reservations = resources.reservations.clone().unwrap_or_default();
    for (what, cpus, memory) in
        [("limits", limits.nano_cpus, limits.memory), ("reservations", reservations.nano_cpus, reservations.memory)]
    {
        if cpus != 0 && cpus < MIN_NANO_CPUS {
            faults.push(format!("{what} of CPUs must be at least 0.001"));
        }
        if memory != 0 && memory < MIN_MEMORY {
            faults.push(format!("{what} of memory must be at least 4M: no process starts with less"));
        }
    }
    let endpoint = spec.endpoint.clone().unwrap_or_default();
    let is_meshed = endpoint.ports.iter().any(|port| port.mode == PublishMode::Ingress);
    if endpoint.mode == EndpointMode::DnsRoundRobin && is_meshed {
        faults.push(
            "endpoint_mode dnsrr has no virtual address for a published port: use mode: host for the port".into(),
        );
    }
    faults.extend(spec.task.placement.constraints.iter().filter_map(|text| check_constraint(text).err()));
    faults.extend(spec.task.placement.preferences.iter().filter_map(|text| check_preference(text).err()));
    faults.extend(skep_proto::model::protection::check::faults(spec));
    faults.extend(skep_proto::model::route::check(spec).err().map(|error| error.to_string()));
    faults.extend(spec.check_task_network().err().map(|error| error.to_string()));
    let mut networks = BTreeSet::new();
    for attachment in &spec.task.networks {
        if !networks.insert(&attachment.target) {
            faults.push(format!("the network {} is named twice", attachment.target));
        }
    }
    if networks.len() > 1 && networks.iter().any(|network| *network == "host") && !spec.task.has_host_relay() {
        faults.push("a service on the host's network has no other network".into());
    }
    if faults.is_empty() {
        faults.extend(settings::check_values(&spec.annotations.labels, None).err().map(|error| error.to_string()));
    }
    // The API's own check finds the remaining problems.
    let has_images = !spec.task.containers.is_empty() && spec.task.containers.iter().all(|c| !c.image.is_empty());
    if faults.is_empty() && has_images {
        let read = requests::read_service_spec(requests::service_spec(spec));
        faults.extend(read.and_then(|spec| Ok(validate::service(&spec)?)).err().map(|error| error.to_string()));
    }
    faults
}

fn of_container(container: &ContainerSpec, faults: &mut Vec<String>) {
    faults.extend(image(&container.image));
    let mut targets = BTreeSet::new();
    for mount in &container.mounts {
        if !targets.insert(mount.target.as_str()) {
            faults.push(format!("two volumes are mounted at {}", mount.target));
        }
    }
    for (kind, names) in [
        (FileKind::Secret, container.secrets.iter().filter_map(|s| s.file.as_ref()).collect::<Vec<_>>()),
        (FileKind::Config, container.configs.iter().filter_map(|c| c.file.as_ref()).collect()),
    ] {
        let mut targets = BTreeSet::new();
        for file in names {
            if !targets.insert(file.name.as_str()) {
                faults.push(format!("two {}s are at {}", kind.word(), file.name));
            }
            for owner in [&file.uid, &file.gid] {
                if !owner.is_empty() && owner.parse::<u32>().is_err() {
                    faults.push(format!("the owner of the {} {} is a number, not {owner:?}", kind.word(), file.name));
                }
            }
        }
    }
}

/// Two services cannot publish the same port.
fn ports(services: &[StackService], problems: &mut Problems) {
    let mut taken: BTreeMap<(Protocol, u16), Vec<(&PortConfig, &StackService)>> = BTreeMap::new();
    for service in services {
        for port in service.spec.endpoint.iter().flat_map(|endpoint| &endpoint.ports) {
            let Some(number) = port.published else { continue };
            let same = taken.entry((port.protocol, number)).or_default();
            let conflict = same.iter().find(|(known, other)| {
                // Ports in host mode conflict only on the same node.
                let is_meshed = [known.mode, port.mode].contains(&PublishMode::Ingress);
                is_meshed && known.overlaps(port) && other.spec.annotations.name != service.spec.annotations.name
            });
            match conflict {
                Some((_, other)) => {
                    let text = format!(
                        "the port {number} of the nodes is published by {}, too: give one of them another",
                        other.key
                    );
                    problems.add(service.location, text);
                }
                None => same.push((port, service)),
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::fake::{self, FakeDisk};

    #[test]
    fn image_references_are_checked() {
        for good in [
            "nginx",
            "nginx:1.27",
            "a/b_c/d-e:x.Y-1",
            "r.example:5000/app",
            "localhost/x",
            "Host.Example/x",
            "[::1]:5000/x",
            "x@sha256:0123456789abcdef0123456789abcdef0123456789abcdef0123456789abcdef",
        ] {
            assert!(image(good).is_none(), "{good}");
        }
        for wrong in ["nginx:", "Nginx", "a b", "nginx:1:2", "/x", "x/", "-x", "x@sha256:12", "https://x/y", "x:ü"] {
            assert!(image(wrong).is_some(), "{wrong}");
        }
    }

    /// Without the check, the cluster would refuse these after creating half of the stack.
    #[test]
    fn specs_that_the_cluster_would_refuse_are_problems_with_a_location() {
        for (services, because) in [
            ("{web: {image: 'nginx:${TAG}'}}", "or registry.example:5000/app; the variable TAG is not set"),
            ("{web: {image: x, networks: [n]}}\nnetworks: {n: {name: '${NET}'}}", "and _; the variable NET is not set"),
            ("{web: {image: x, volumes: ['v:/a']}}\nvolumes: {v: {name: v}}", "volume name is too short"),
            ("{web: {image: x, tmpfs: /a, volumes: ['/b:/a']}}", "two volumes are mounted at /a"),
            ("{web: {image: x, hostname: '{{.Task.Slto}}'}}", "write literal braces as {{\"{{\"}}"),
            ("{web: {image: x, mem_limit: 1M}}", "at least 4M"),
            ("{web: {image: x, ports: ['80:80'], deploy: {endpoint_mode: dnsrr}}}", "use mode: host"),
            (
                "{web: {image: x, deploy: {placement: {constraints: [node.roll == x]}}}}",
                "not an attribute for constraints",
            ),
            ("{web: {image: x, ports: ['80:80']}, b: {image: x, ports: ['80:81']}}", "published by web, too"),
            ("{web: {image: x, healthcheck: {test: a, interval: 1us}}}", "1ms"),
        ] {
            let text = format!("services: {services}\n");
            let error = fake::read(&[("f.yml", &text)], &fake::options(), &FakeDisk::default());
            let error = error.map_or_else(|problems| problems.to_string(), |_| "nothing".to_owned());
            assert!(error.contains(because) && error.starts_with("f.yml:"), "{text}: {error}");
            assert_eq!(error.matches("f.yml:").count(), 1, "{error}");
        }
    }
}
