//! Keys that plain containers have and Swarm's tasks lack.

use skep_proto::labels::{CONTAINER_NAME_LABEL, EXPOSE_LABEL, REACHABLE_LABEL};
use skep_proto::model::host_options::HostOptions;
use skep_proto::model::identity::exposed_range;
use skep_proto::model::{ContainerSpec, ServiceSpec};

use super::is_default;
use crate::Problems;
use crate::decode::{bytes, pairs, parsed, text, texts};
use crate::yaml::Entry;

/// The kernel's period for `cpu_quota`, in microseconds.
const CPU_PERIOD: i64 = 100_000;

pub const KEYS: [&str; 11] = [
    "annotations",
    "cgroup",
    "cpu_shares",
    "cpuset",
    "device_cgroup_rules",
    "domainname",
    "ipc",
    "mem_swappiness",
    "pid",
    "userns_mode",
    "uts",
];

/// Reads one of [`KEYS`].
pub fn read(field: &Entry, container: &mut ContainerSpec, problems: &mut Problems) {
    let key = field.key.as_str();
    let value = &field.value;
    // Earlier releases accepted and ignored these, so reading them now would replace tasks.
    if is_default(value) {
        let advice = match (key, value.as_text()) {
            ("mem_swappiness", Some("0")) => "to forbid swap, set memswap_limit to mem_limit",
            ("cpuset", Some("0")) => "write 0-0 for the first CPU",
            _ => return,
        };
        return problems.warn(field.location, format!("{key}: 0 has no effect: {advice}"));
    }
    let options = container.host_options.get_or_insert_default();
    match key {
        "annotations" => options.annotations = pairs(value, key, problems),
        "cpu_shares" => options.cpu_shares = parsed(value, key, "a number", problems).unwrap_or(0),
        "cpuset" => {
            options.cpuset = text(value, key, problems);
            if !options.cpuset.split([',', '-']).all(|cpu| cpu.parse::<u16>().is_ok()) {
                problems.add(value.location, format!("cpuset is a list like 0-2,4, not {:?}", options.cpuset));
            }
        }
        "device_cgroup_rules" => options.device_rules = texts(value, key, problems),
        "domainname" => options.domainname = text(value, key, problems),
        "mem_swappiness" => match parsed::<i64>(value, key, "a number from 0 to 100", problems) {
            Some(number @ 0..=100) => container.swappiness = u32::try_from(number).ok(),
            Some(-1) | None => {}
            Some(other) => problems.add(value.location, format!("{key} is a number from 0 to 100, not {other}")),
        },
        _ => match (key, text(value, key, problems).as_str()) {
            ("pid", "host") => options.host_pid = true,
            ("ipc", "host") => options.host_ipc = true,
            ("uts", "host") => options.host_uts = true,
            ("cgroup", "host") => options.host_cgroups = true,
            // Containers are in the node's user namespace.
            ("userns_mode", "host") | ("ipc", "shareable") | ("pid" | "ipc" | "cgroup", "private") => {}
            (_, other) => {
                problems
                    .add(value.location, format!("{key} {other:?} is not supported by skep: use host, or remove it"));
            }
        },
    }
    container.host_options.take_if(|options| **options == HostOptions::default());
}

/// Reads the keys that depend on the rest of the service.
pub fn finish(spec: &mut ServiceSpec, service: &Entry, problems: &mut Problems) {
    let given = |key: &str| service.value.get(key).filter(|node| !is_default(node));
    // Any change of a job runs it again, and earlier releases did not set the label.
    if let Some(name) = given("container_name").and_then(|node| node.as_text())
        && !spec.mode.is_job()
    {
        spec.annotations.labels.insert(CONTAINER_NAME_LABEL.to_owned(), name.to_owned());
    }
    if let Some(node) = given("expose")
        && !spec.mode.is_job()
    {
        // As in Compose, `HOST:CONTAINER` stands for the container's port.
        let ports = crate::decode::texts(node, "expose", problems);
        let ports: Vec<_> = ports.iter().filter_map(|port| port.rsplit(':').next()).collect();
        for wrong in ports.iter().filter(|port| exposed_range(port).is_none()) {
            problems.add(node.location, format!("expose: {wrong:?} is not a port: write 3000, 3000-3005 or 53/udp"));
        }
        if !ports.is_empty() {
            spec.annotations.labels.insert(EXPOSE_LABEL.to_owned(), ports.join(","));
        }
    }
    // On a bridge, names lead to containers that are not healthy yet. Health checks use their own service's name.
    if given("healthcheck").is_some() && !spec.mode.is_job() {
        spec.annotations.labels.entry(REACHABLE_LABEL.to_owned()).or_insert_with(|| "started".to_owned());
    }
    if let Some(node) = given("cpu_quota") {
        let period = given("cpu_period").and_then(|node| parsed::<i64>(node, "cpu_period", "a number", problems));
        let quota = parsed::<i64>(node, "cpu_quota", "a number", problems).unwrap_or(0);
        if quota > 0 {
            let limits = spec.task.resources.limits.get_or_insert_default();
            if limits.nano_cpus != 0 {
                problems.add(node.location, "cpu_quota and cpus exclude each other: keep cpus");
            }
            limits.nano_cpus = quota.saturating_mul(1_000_000_000) / period.unwrap_or(CPU_PERIOD).max(1);
        }
    }
    let memory = spec.task.resources.limits.as_ref().map_or(0, |limits| limits.memory);
    let Some(container) = spec.task.containers.first_mut() else { return };
    // It is the sum of memory and swap.
    if let Some(node) = given("memswap_limit") {
        match if node.as_text() == Some("-1") { -1 } else { bytes(node, "memswap_limit", problems) } {
            _ if memory == 0 => problems.warn(node.location, "memswap_limit: it has no effect without mem_limit"),
            -1 => container.swap = Some(-1),
            total if total >= memory => container.swap = Some(total - memory),
            _ => problems.add(node.location, "memswap_limit includes the memory, so it is at least mem_limit"),
        }
    }
}
