//! Chooses the index of a new node, from which its addresses are derived.

use ipnet::IpNet;

use super::entry::Refusal;
use super::state::State;

/// Prefix length of the default infrastructure range.
const DEFAULT_PREFIX: u8 = 10;

impl State {
    /// The next free index after the one assigned last, so that a released index is not reused at once. The first is 1.
    pub(super) fn free_node_index(&self) -> Result<u16, Refusal> {
        let infra = self.cluster().and_then(|cluster| cluster.infra);
        let highest = if self.rules().reuses_node_indexes { highest_index(infra) } else { u16::MAX };
        let after = (self.node_index..highest).map(|index| index + 1);
        let mut all = after.chain(1..=self.node_index.min(highest)).chain((highest..u16::MAX).map(|index| index + 1));
        let free = all.find(|index| !self.derived.node_indexes.contains(index));
        free.ok_or_else(|| Refusal::Invalid { reason: "a cluster has at most 65,535 nodes".into() })
    }
}

/// Returns the highest node index that fits into the infrastructure range. The range has a /22 for each index from 0,
/// and reserves 32 more /22 blocks for the addresses of the mesh and of WireGuard.
fn highest_index(infra: Option<IpNet>) -> u16 {
    let prefix = infra.map_or(DEFAULT_PREFIX, |range| range.prefix_len()).clamp(8, 16);
    (1 << (22 - prefix)) - 33
}

#[cfg(test)]
mod tests {
    use skep_proto::model::version::CLUSTER_VERSION;

    use super::*;
    use crate::store::Change;
    use crate::world::World;

    #[test]
    fn nodes_that_come_and_go_keep_getting_indexes_with_addresses() {
        assert_eq!(highest_index(None), 4063);
        let mut world = World::new();
        world.update_cluster(|cluster| cluster.infra = Some("100.64.0.0/16".parse().unwrap()));
        world.add_node("manager", |node| {
            let address = "10.0.0.1:2377".parse().unwrap();
            node.manager = Some(skep_proto::model::node::ManagerMembership { raft_id: 1, address });
            node.description.cluster_version = CLUSTER_VERSION;
        });
        let mut join = |stays: bool| {
            let id = world.add_node("worker", |_| ());
            let node = world.view().nodes().get(id).unwrap().clone();
            if !stays {
                world.apply(Change::delete(&*node));
            }
            node.index
        };
        assert_eq!((0..100).map(|_| join(false)).max(), Some(31));
        assert_eq!((0..40).map(|_| join(true)).max(), Some(41), "beyond the range only when it is full");
    }
}
