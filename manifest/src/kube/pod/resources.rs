//! Resource requests and limits.

use std::collections::BTreeMap;

use skep_proto::model::ContainerSpec;
use skep_proto::model::pod::Role;
use skep_proto::model::task::{Limits, Reservations, Resources};

use super::super::uses::Uses;
use super::quantity;
use crate::decode::{entries, parsed, unknown_key};
use crate::problem::Problems;
use crate::yaml::Node;

/// Resources of a container.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct Amount {
    pub nano_cpus: i64,
    pub memory: i64,
    /// By kind.
    pub generic: BTreeMap<String, u64>,
}

/// Smallest memory in which a process starts, in bytes.
const MIN_MEMORY: i64 = 4 << 20;

/// Exports write generic resources without a domain as extended resources in this one.
pub const PLAIN_DOMAIN: &str = "skep/";

/// The kind of generic resource for an extended resource. Kinds have no slashes.
fn kind_of(name: &str) -> String {
    name.trim_prefix(PLAIN_DOMAIN).replace('/', "-")
}

/// The resources of a container.
#[derive(Clone, Default)]
pub struct Amounts {
    pub requests: Amount,
    pub limits: Amount,
}

/// Reads `resources`. Missing requests equal the limits, except with Docker's defaults.
pub fn read(node: &Node, is_docker: bool, problems: &mut Problems) -> Amounts {
    let mut requests = None;
    let mut limits = Amount::default();
    for field in entries(node, "resources", problems) {
        match field.key.as_str() {
            "requests" => requests = Some(amount(&field.value, "requests", problems)),
            "limits" => limits = amount(&field.value, "limits", problems),
            "claims" => {
                problems.add(field.location, "claims of devices are not supported by skep: use generic resources")
            }
            _ => unknown_key(field, "resources", &["requests", "limits"], problems),
        }
    }
    let mut requests: Amount = requests.unwrap_or_default();
    // Extended resources cannot be shared: in Kubernetes they need a limit, which must equal the request.
    for (kind, amount) in std::mem::take(&mut limits.generic) {
        if requests.generic.insert(kind.clone(), amount).is_some_and(|requested| requested != amount) {
            problems.add(node.location, format!("the request and the limit of {kind} differ: they must be equal"));
        }
    }
    if is_docker {
        return Amounts { requests, limits };
    }
    if requests.nano_cpus == 0 {
        requests.nano_cpus = limits.nano_cpus;
    }
    if requests.memory == 0 {
        requests.memory = limits.memory;
    }
    Amounts { requests, limits }
}

fn amount(node: &Node, what: &str, problems: &mut Problems) -> Amount {
    let mut amount = Amount::default();
    for field in entries(node, what, problems) {
        let value = &field.value;
        match field.key.as_str() {
            "cpu" => amount.nano_cpus = quantity::read(value, "cpu", problems).map_or(0, quantity::nano),
            "memory" => amount.memory = quantity::read(value, "memory", problems).map_or(0, quantity::units),
            "ephemeral-storage" => {
                problems.warn(field.location, "ephemeral-storage is left out: what a container writes is not limited");
            }
            other if other.starts_with("hugepages-") => {
                problems.add(field.location, format!("the resource {other} is not supported by skep: remove it"));
            }
            // Devices that the nodes announce.
            other if other.contains('/') => {
                let count = parsed(value, other, "a whole number", problems).unwrap_or(0);
                amount.generic.insert(kind_of(other), count);
            }
            _ => unknown_key(field, what, &["cpu", "memory"], problems),
        }
    }
    let location = |key: &str| node.get(key).map_or(node.location, |value| value.location);
    // Requests are only counted, so they have no minimum.
    if what == "limits" && amount.memory != 0 && amount.memory < MIN_MEMORY {
        problems.add(location("memory"), "a memory limit must be at least 4Mi: no process starts with less");
    }
    if amount.nano_cpus != 0 && amount.nano_cpus < 1_000_000 {
        problems.add(location("cpu"), "cpu is 1m at least");
    }
    amount
}

pub fn limits(amount: &Amount) -> Option<Limits> {
    let limits = Limits { nano_cpus: amount.nano_cpus, memory: amount.memory, pids: 0 };
    (limits != Limits::default()).then_some(limits)
}

/// The reservation of a task: the sum of its main containers and sidecars, or its largest init container if that needs
/// more (kubelet, "resource sharing within containers").
pub fn whole(containers: &[ContainerSpec], uses: &Uses) -> Resources {
    let mut together = Amount::default();
    let mut largest = Amount::default();
    for (container, request) in containers.iter().zip(&uses.requests) {
        if container.pod.as_ref().is_some_and(|pod| pod.role == Role::Init) {
            largest.nano_cpus = largest.nano_cpus.max(request.nano_cpus);
            largest.memory = largest.memory.max(request.memory);
            for (kind, count) in &request.generic {
                let known = largest.generic.entry(kind.clone()).or_default();
                *known = (*known).max(*count);
            }
        } else {
            together.nano_cpus = together.nano_cpus.saturating_add(request.nano_cpus);
            together.memory = together.memory.saturating_add(request.memory);
            for (kind, count) in &request.generic {
                let known = together.generic.entry(kind.clone()).or_default();
                *known = known.saturating_add(*count);
            }
        }
    }
    let mut generic = together.generic;
    for (kind, count) in largest.generic {
        let known = generic.entry(kind).or_default();
        *known = (*known).max(count);
    }
    let reservations = Reservations {
        nano_cpus: together.nano_cpus.max(largest.nano_cpus),
        memory: together.memory.max(largest.memory),
        generic,
    };
    // The scheduler's minimum for a task.
    let memory = if reservations.memory > 0 { reservations.memory.max(MIN_MEMORY) } else { 0 };
    let reservations = Reservations { memory, ..reservations };
    Resources { limits: None, reservations: (reservations != Reservations::default()).then_some(reservations) }
}
