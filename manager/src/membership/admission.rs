//! Decides whether a node may become a manager. Pure.
//!
//! The cluster version is the lowest one among the managers. It must never fall: the state already has fields that
//! the previous release would drop.

use skep_proto::model::Node;
use skep_proto::model::node::ManagerMembership;
use skep_proto::model::version::CLUSTER_VERSION;

use crate::store::{Change, Group, State};

#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum Refusal {
    #[error(
        "node {name} runs an earlier release than the managers (cluster version {supported}, not {needed}): upgrade \
         it before it becomes a manager"
    )]
    EarlierRelease { name: String, supported: u32, needed: u32 },
    #[error("this node has not reported its release yet: see its daemon's log, and try again")]
    UnknownRelease,
}

/// Whether the node's agent has reported its description.
pub fn is_described(node: &Node) -> bool {
    !node.description.hostname.is_empty()
}

/// # Errors
/// When `node` would lower the cluster version as a manager.
pub fn check(state: &State, node: &Node) -> Result<(), Refusal> {
    if !is_described(node) {
        return Err(Refusal::UnknownRelease);
    }
    let supported = node.description.cluster_version;
    let needed = state.cluster_version().unwrap_or_default();
    if supported < needed {
        return Err(Refusal::EarlierRelease { name: node.description.hostname.clone(), supported, needed });
    }
    Ok(())
}

/// The changes that record the membership of `node`.
///
/// # Errors
/// As [`check`].
pub fn admit(state: &State, node: &Node, membership: ManagerMembership) -> Result<Group, Refusal> {
    let mut changes = vec![Change::update(&Node { manager: Some(membership), ..node.clone() })];
    if node.manager.is_none() {
        check(state, node)?;
        // The version may rise before this is committed. The record of the earliest manager has then changed, so
        // writing it again makes the group fail.
        let managers = state.managers();
        let earliest = managers.min_by_key(|other| other.description.cluster_version);
        let may_rise = earliest.filter(|earliest| earliest.description.cluster_version < CLUSTER_VERSION);
        changes.extend(may_rise.map(|earliest| Change::update(&**earliest)));
    }
    Ok(changes.into())
}

#[cfg(test)]
mod tests {
    use skep_core::world::World;
    use skep_proto::model::NodeId;

    use super::*;
    use crate::store::Outcome;

    fn membership(raft_id: u64) -> ManagerMembership {
        ManagerMembership { raft_id, address: "10.0.0.1:2377".parse().unwrap() }
    }

    fn cluster(version: u32) -> (World, NodeId) {
        let mut world = World::new();
        let manager = world.add_node("m1", |node| {
            node.manager = Some(membership(1));
            node.description.cluster_version = version;
        });
        (world, manager)
    }

    fn admission(world: &mut World, name: &str, version: u32) -> Result<Group, Refusal> {
        let id = world.add_node(name, |node| node.description.cluster_version = version);
        let state = world.view();
        admit(&state, state.nodes().get(id).unwrap(), membership(2))
    }

    #[test]
    fn a_node_that_would_lower_the_cluster_version_is_refused() {
        let (mut world, _) = cluster(18);
        let earlier = Refusal::EarlierRelease { name: "n1".into(), supported: 17, needed: 18 };
        assert_eq!(admission(&mut world, "n1", 17), Err(earlier));
        assert_eq!(admission(&mut world, "", 0), Err(Refusal::UnknownRelease));
        assert!(admission(&mut world, "n2", 18).is_ok());
    }

    #[test]
    fn the_earlier_release_is_admitted_while_a_manager_runs_it() {
        let (mut world, _) = cluster(17);
        let group = admission(&mut world, "n1", 17).unwrap();
        assert!(matches!(world.propose(vec![group])[..], [Outcome::Applied { .. }]));
    }

    #[test]
    fn an_admission_fails_if_the_version_has_risen_since() {
        let (mut world, manager) = cluster(17);
        let group = admission(&mut world, "n1", 17).unwrap();
        world.update_node(manager, |node| node.description.cluster_version = 18);
        assert!(matches!(world.propose(vec![group])[..], [Outcome::Refused(_)]));
        assert_eq!(world.view().cluster_version(), Some(18));
    }
}
