//! Overlays whose subnet hides a network of a node from their tasks.

use std::collections::BTreeMap;

use skep_proto::model::doctor::Outcome;
use skep_proto::model::finding::{Advice, Code, Finding};

use super::about_node;
use crate::overview::Overview;

/// One finding for each overlay, about the first node that has such a network.
pub fn find(overview: &Overview) -> Vec<Finding> {
    let mut of_nodes = BTreeMap::new();
    for node in &overview.nodes {
        for network in &node.node.description.networks {
            of_nodes.entry(*network).or_insert(node);
        }
    }
    let mut found = Vec::new();
    for overlay in &overview.networks {
        let name = &overlay.spec.annotations.name;
        let overlap = overlay.subnets.iter().map(|subnet| subnet.subnet).find_map(|subnet| {
            let (hidden, node) = of_nodes.iter().find(|(own, _)| own.contains(&subnet) || subnet.contains(*own))?;
            Some(Finding {
                outcome: Outcome::Warning,
                topic: format!("overlay-{name}"),
                problem: format!("The network {name} ({subnet}) overlaps {hidden} of node {}", node.name()),
                cause: format!("Tasks on {name} cannot reach the node's other hosts in {subnet}."),
                advice: vec![Advice::text("If they need to, create the network again, with another subnet or none")],
                ..about_node(Code::OverlayHidesNetwork, node)
            })
        });
        found.extend(overlap);
    }
    found
}
