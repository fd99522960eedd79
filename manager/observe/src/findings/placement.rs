//! Why the scheduler finds no node for a task, and what would help.

use std::collections::BTreeSet;

use skep_proto::command_line::quote;
use skep_proto::model::action::Action;
use skep_proto::model::finding::Advice;
use skep_proto::model::status::{Filter, Reason, Rejections};
use skep_proto::model::{Availability, ServiceMode, TaskState};

use crate::overview::{CpuAndMemory, NodeOverview, Overview, ServiceOverview};
use skep_proto::quantity::{bytes, count, cpus};

/// The reason in a few words, more about it in sentences, and advice.
pub struct Diagnosis {
    pub short: String,
    pub cause: String,
    pub advice: Vec<Advice>,
}

pub fn explain(overview: &Overview, service: &ServiceOverview, reason: &Reason) -> Diagnosis {
    let rejections = match reason {
        Reason::VolumeUnavailable { volume, problem, .. } => return super::volumes::explain(overview, volume, problem),
        Reason::NoSuitableNode { rejections } => Some(rejections).filter(|found| !found.counts.is_empty()),
        _ => None,
    };
    let was_refused_by = |filter| rejections.is_some_and(|found| found.has(filter));
    let cause = format!("Scheduler: {reason}.");
    if was_refused_by(Filter::HostPaths)
        && let Some(reason) = super::volumes::explain_host_paths(overview, service, &cause)
    {
        return reason;
    }
    if was_refused_by(Filter::Constraints)
        && let Some(reason) = missing_label(overview, service, &cause)
    {
        return reason;
    }
    if was_refused_by(Filter::Resources) {
        return too_large(overview, service, cause);
    }
    if !overview.nodes.iter().any(NodeOverview::is_available) {
        let drained = overview.nodes.iter().find(|n| n.is_ready() && n.node.spec.availability != Availability::Active);
        let activate = |node: &NodeOverview| {
            let action = Action::SetAvailability { node: node.name().to_owned(), availability: Availability::Active };
            Advice::action("Let a node take tasks again", action)
        };
        let advice = drained.map(activate).into_iter().collect();
        return Diagnosis { short: "no node is available".into(), cause, advice };
    }
    let mut advice = Vec::new();
    for (filter, word) in [(Filter::Privileged, "privileged"), (Filter::Device, "device"), (Filter::Socket, "socket")] {
        if was_refused_by(filter) {
            let text = "If you trust the service with control of a node, allow it there";
            advice.push(Advice::command(text, format!("skep node policy NODE --allow {word}")));
        }
    }
    Diagnosis { short: rejections.map_or_else(|| reason.to_string(), Rejections::list), cause, advice }
}

/// A constraint on a label that no node has.
fn missing_label(overview: &Overview, service: &ServiceOverview, cause: &str) -> Option<Diagnosis> {
    service.service.spec.task.placement.constraints.iter().find_map(|constraint| {
        let (key, value) = constraint.split_once("==")?;
        let key = key.trim().strip_prefix("node.labels.")?;
        let value = value.trim();
        let value_of = |node: &NodeOverview| node.node.spec.annotations.labels.get(key).cloned();
        if overview.nodes.iter().any(|node| value_of(node).is_some_and(|found| found == value)) {
            return None;
        }
        let mut others: Vec<String> =
            overview.nodes.iter().filter_map(value_of).map(|v| format!("{key}={v}")).collect();
        others.sort();
        others.dedup();
        let others = if others.is_empty() { String::new() } else { format!(" Nodes have {}.", others.join(", ")) };
        let node = overview.nodes.iter().rfind(|node| node.is_available()).map_or("NODE", NodeOverview::name);
        let label = quote(&format!("{key}={value}"));
        Some(Diagnosis {
            short: format!("no node has the label {key}={value}"),
            cause: format!("{cause}{others}"),
            advice: vec![
                Advice::command("Label a node", format!("skep node update --label-add {label} {}", quote(node))),
                Advice::command(
                    "Or remove the constraint",
                    format!("skep service update --constraint-rm {} {}", quote(constraint), quote(service.name())),
                ),
            ],
        })
    })
}

fn too_large(overview: &Overview, service: &ServiceOverview, cause: String) -> Diagnosis {
    let wanted = service.service.spec.task.resources.reservations.clone().unwrap_or_default();
    let size = |n: i64| bytes(u64::try_from(n).unwrap_or(0));
    // A task of a global service can use only its own node.
    let is_global = service.service.spec.mode == ServiceMode::Global;
    let waiting =
        service.tasks.iter().filter(|task| task.status.state == TaskState::Pending && task.status.reason.is_some());
    let lacking: BTreeSet<_> = waiting.filter_map(|task| task.node).collect();
    let is_concerned = |node: &NodeOverview| node.is_available() && (!is_global || lacking.contains(&node.node.id));
    let available = overview.nodes.iter().filter(|node| is_concerned(node));
    // By what is scarce for this service.
    let most = available.max_by_key(|node| {
        let CpuAndMemory { nano_cpus: cpu, memory } = node.free();
        if wanted.nano_cpus > cpu { (cpu, memory) } else { (memory, cpu) }
    });
    let largest = most.map(|node| {
        let CpuAndMemory { nano_cpus: cpu, memory } = node.free();
        format!(" {} has the most left: {} CPUs and {}.", node.name(), cpus(cpu), size(memory))
    });
    let mut needs = Vec::new();
    if wanted.nano_cpus > 0 {
        needs.push(format!("{} CPUs", cpus(wanted.nano_cpus)));
    }
    if wanted.memory > 0 {
        needs.push(size(wanted.memory));
    }
    needs.extend(wanted.generic.iter().map(|(kind, n)| count(usize::try_from(*n).unwrap_or(usize::MAX), kind)));
    let name = quote(service.name());
    let reserve = if wanted.memory > 0 {
        format!("--reserve-memory {}M", (wanted.memory >> 21).clamp(1, 256))
    } else {
        format!("--reserve-cpu {}", cpus((wanted.nano_cpus / 2).clamp(10_000_000, 500_000_000)))
    };
    let needs = needs.join(" and ");
    let short = match most {
        Some(node) if is_global => format!("node {} has less than {needs} left", node.name()),
        Some(_) | None => format!("no node has {needs} left"),
    };
    Diagnosis {
        short,
        cause: format!("{cause}{}", largest.unwrap_or_default()),
        advice: vec![
            Advice::command("Reserve less", format!("skep service update {reserve} {name}")),
            Advice::command("Or add a node", "skep swarm join-token worker"),
        ],
    }
}

#[cfg(test)]
mod tests {
    use skep_core::world::sample::no_suitable_node;
    use skep_proto::model::task::{Reservations, Resources};

    use super::*;
    use crate::overview::testing::{Observed, Sample};

    fn reason(world: &Sample, filter: Filter, nodes: u64) -> Diagnosis {
        let overview = world.overview();
        explain(&overview, &overview.services[0], &no_suitable_node(filter, nodes))
    }

    #[test]
    fn a_missing_label_is_named_with_the_commands_that_help() {
        let mut world = Sample::new(&["m1", "w1"]);
        world.node("w1").spec.annotations.labels.insert("disk".into(), "hdd".into());
        world
            .add_service("search", 2)
            .with(|s| s.spec.task.placement.constraints = vec!["node.labels.disk == ssd".into()]);
        let found = reason(&world, Filter::Constraints, 2);
        assert_eq!(found.short, "no node has the label disk=ssd");
        assert!(found.cause.ends_with("Nodes have disk=hdd."), "{}", found.cause);
        let commands: Vec<&str> = found.advice.iter().map(|advice| advice.command.as_str()).collect();
        assert_eq!(
            commands,
            [
                "skep node update --label-add disk=ssd w1",
                "skep service update --constraint-rm 'node.labels.disk == ssd' search"
            ]
        );
    }

    #[test]
    fn a_reservation_that_fits_nowhere_is_compared_with_the_node_that_has_most() {
        let mut world = Sample::new(&["m1"]);
        let reservations = Reservations { memory: 16 << 30, ..Reservations::default() };
        let resources = Resources { limits: None, reservations: Some(reservations) };
        world.add_service("big", 1).with(|s| s.spec.task.resources = resources);
        let found = reason(&world, Filter::Resources, 1);
        assert_eq!(found.short, "no node has 16 GiB left");
        assert!(found.cause.ends_with("m1 has the most left: 4 CPUs and 8 GiB."), "{}", found.cause);
    }

    #[test]
    fn a_missing_allowance_is_named_with_its_command() {
        let mut world = Sample::new(&["m1"]);
        world.add_service("proxy", 1);
        assert_eq!(reason(&world, Filter::Socket, 1).advice[0].command, "skep node policy NODE --allow socket");
    }

    #[test]
    fn drained_nodes_can_be_activated() {
        let mut world = Sample::new(&["m1"]);
        world.node("m1").spec.availability = Availability::Drain;
        world.add_service("web", 1);
        let found = reason(&world, Filter::Ready, 1);
        assert_eq!(found.advice[0].command, "skep node update --availability active m1");
    }
}
