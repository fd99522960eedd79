//! Finds nodes that cannot reach each other on any network, because their data paths have no IP version in common.
//! Pure.

use std::net::IpAddr;
use std::sync::Arc;

use skep_proto::model::{Node, NodeState};

use crate::store::State;

/// Unreachable nodes that are named; further ones are counted.
const NAMED: usize = 3;

/// The node, with a message in its status if other nodes cannot reach it. A message that is present is kept.
pub fn with_reachability(node: &Arc<Node>, state: &State) -> Arc<Node> {
    match unreachable_nodes(node, state.nodes().values().map(|other| &**other)) {
        Some(message) if node.message.is_empty() => Arc::new(Node { message, ..(**node).clone() }),
        Some(_) | None => node.clone(),
    }
}

/// Describes the ready nodes that `node` cannot reach.
fn unreachable_nodes<'a>(node: &Node, all: impl Iterator<Item = &'a Node>) -> Option<String> {
    let own = &node.description.data_path;
    let is_unreachable = |theirs: &[IpAddr]| {
        let shares = |a: &IpAddr| theirs.iter().any(|b| a.is_ipv4() == b.is_ipv4());
        !own.is_empty() && !theirs.is_empty() && !own.iter().any(shares)
    };
    let others = all.filter(|other| other.state == NodeState::Ready && is_unreachable(&other.description.data_path));
    let mut names: Vec<&str> = others.map(|other| other.description.hostname.as_str()).collect();
    if names.is_empty() || node.state != NodeState::Ready {
        return None;
    }
    names.sort_unstable();
    let more = match names.len().saturating_sub(NAMED) {
        0 => String::new(),
        more => format!(" and {more} more"),
    };
    names.truncate(NAMED);
    Some(format!(
        "its data path has no IP version in common with that of {}{more}: tasks on these nodes cannot reach each \
         other; give all nodes addresses of the same version (--data-path-addr)",
        names.join(", ")
    ))
}

#[cfg(test)]
mod tests {
    use skep_core::world::World;

    use super::*;

    #[test]
    fn nodes_without_a_common_ip_version_are_named() {
        let mut world = World::new();
        let four: IpAddr = "192.0.2.1".parse().unwrap();
        let six: IpAddr = "2001:db8::1".parse().unwrap();
        let a = world.add_node("a", |node| node.description.data_path = vec![four]);
        let both = world.add_node("both", |node| node.description.data_path = vec![four, six]);
        let message = |world: &World, id| {
            let state = world.view();
            with_reachability(state.nodes().get(id).unwrap(), &state).message.clone()
        };
        assert_eq!(message(&world, a), "");
        let s = world.add_node("s1", |node| node.description.data_path = vec![six]);
        assert!(message(&world, a).contains("in common with that of s1: "), "{}", message(&world, a));
        assert!(message(&world, s).contains("in common with that of a: "));
        assert_eq!(message(&world, both), "");
        for name in ["s2", "s3", "s4", "s5"] {
            world.add_node(name, |node| node.description.data_path = vec![six]);
        }
        assert!(message(&world, a).contains("that of s1, s2, s3 and 2 more: "));
        world.update_node(a, |node| {
            node.state = NodeState::Down;
            node.message = "heartbeat failure".into();
        });
        assert_eq!((message(&world, a).as_str(), message(&world, s).as_str()), ("heartbeat failure", ""));
    }
}
