//! A snapshot for `skep top`.

use skep_proto::model::top::{Top, TopNode, TopService};
use skep_proto::model::{Availability, ContainerId, NodeState, TaskState};

use crate::findings;
use crate::observer::Snapshot;
use crate::overview::{Condition, NodeOverview, ServiceOverview};

pub fn top(snapshot: &Snapshot) -> Top {
    let overview = &snapshot.overview;
    let mut services: Vec<&ServiceOverview> = overview.services.iter().collect();
    services.sort_by_key(|service| service.condition.min(Condition::Running));
    Top {
        summary: findings::summary(overview, &snapshot.findings),
        findings: snapshot.findings.clone(),
        services: services.into_iter().map(|service| of_service(snapshot, service)).collect(),
        nodes: overview.nodes.iter().map(|node| of_node(snapshot, node)).collect(),
    }
}

fn of_service(snapshot: &Snapshot, service: &ServiceOverview) -> TopService {
    let running = service.tasks.iter().filter(|task| task.status.state == TaskState::Running);
    let points = running
        .filter_map(|task| snapshot.loads.containers.get(&ContainerId::of_task(task.id, 0).to_string()).copied());
    let (cpu, memory) = points.fold((0, 0), |(cpu, memory), point| (cpu + u64::from(point.cpu), memory + point.memory));
    TopService {
        name: service.name().to_owned(),
        condition: service.condition.as_str().to_owned(),
        running: service.counts.running,
        desired: service.counts.desired,
        unknown: service.tasks.iter().filter(|task| findings::may_serve(&snapshot.overview, task)).count() as u64,
        completed: service.counts.completed,
        image: service.image().to_owned(),
        cpu,
        memory,
    }
}

fn of_node(snapshot: &Snapshot, node: &NodeOverview) -> TopNode {
    let positive = |n: i64| u64::try_from(n).unwrap_or(0);
    let last = snapshot.loads.of_node(node.node.id).last();
    TopNode {
        name: node.name().to_owned(),
        role: role(node).to_owned(),
        state: state(node),
        tasks: node.tasks as u64,
        cpu: last.map(|point| u64::from(point.cpu)),
        cpus: positive(node.node.description.nano_cpus) / 1_000_000,
        memory_used: last.map(|point| point.memory),
        memory: positive(node.node.description.memory),
        reserved_cpus: positive(node.reserved.nano_cpus) / 1_000_000,
        reserved_memory: positive(node.reserved.memory),
    }
}

fn role(node: &NodeOverview) -> &'static str {
    match node.manager {
        Some(manager) if manager.leader => "leader",
        Some(_) => "manager",
        None => "worker",
    }
}

fn state(node: &NodeOverview) -> String {
    let state = match node.node.state {
        NodeState::Unknown => "unknown",
        NodeState::Down => "down",
        NodeState::Ready => "ready",
        NodeState::Disconnected => "disconnected",
    };
    match node.node.spec.availability {
        Availability::Active => state.to_owned(),
        availability => format!("{state}, {}", availability.as_str()),
    }
}
