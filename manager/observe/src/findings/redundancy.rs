//! Services that one fault would hit harder than it has to.

use std::collections::BTreeSet;
use std::time::Duration;

use skep_proto::command_line::quote;
use skep_proto::model::doctor::Outcome;
use skep_proto::model::finding::{Advice, Code, Finding};
use skep_proto::quantity::count;
use skep_proto::text::listed;

use super::{about_node, about_service};
use crate::overview::{Overview, ServiceOverview};

/// Tasks that have just moved, as after the loss of a node, are left alone for this long.
const GRACE: Duration = Duration::from_secs(60);
/// Names of services in one sentence.
const MAX_NAMES: usize = 5;

pub fn replicas_together(overview: &Overview, service: &ServiceOverview) -> Option<Finding> {
    let found = overview.together.iter().find(|one| one.service == service.service.id)?;
    let place = match &found.domain {
        Some(domain) => format!("in the zone {domain:?}"),
        None => format!("on node {}", overview.node_of(found.node)?.name()),
    };
    let free = overview.node_of(found.free)?.name();
    (overview.now.since(found.since) >= GRACE).then(|| Finding {
        outcome: Outcome::Warning,
        problem: format!("{}: all replicas run {place}", service.name()),
        cause: format!("One fault would stop them all. Node {free} could take one of them."),
        advice: vec![Advice::command("Spread them", format!("skep service rebalance {}", quote(service.name())))],
        since: found.since,
        ..about_service(Code::ReplicasTogether, service)
    })
}

pub fn unknown_neighbour(overview: &Overview, service: &ServiceOverview) -> Option<Finding> {
    let unknown = overview.unknown_neighbours.iter().find(|one| one.of == service.service.id)?;
    Some(Finding {
        outcome: Outcome::Warning,
        topic: "neighbour".to_owned(),
        problem: format!("{}: there is no service {:?}", service.name(), unknown.name),
        cause: format!("Its label {} has that name.", unknown.label),
        advice: vec![Advice::text("Correct the name, or remove it from the label")],
        ..about_service(Code::NeighbourUnknown, service)
    })
}

pub fn no_spare_room(overview: &Overview) -> Option<Finding> {
    let shortage = overview.shortage.as_ref()?;
    let node = overview.node_of(shortage.node)?;
    let names: Vec<_> =
        shortage.services.iter().cloned().collect::<BTreeSet<_>>().into_iter().take(MAX_NAMES).collect();
    Some(Finding {
        outcome: Outcome::Warning,
        topic: "spare-room".to_owned(),
        problem: format!("Without node {}, {} would find no room", node.name(), count(shortage.services.len(), "task")),
        cause: format!("The other nodes have too little left for the reservations of {}.", listed(&names, "and")),
        advice: vec![
            Advice::command("Show which tasks would stay", format!("skep node drain --dry-run {}", quote(node.name()))),
            Advice::text("Reserve less, or add a node"),
        ],
        ..about_node(Code::NoSpareRoom, node)
    })
}
