//! A node is marked down only for a fault of its own or of its links. A failover of the managers is none.

use std::time::Duration;

use anyhow::ensure;
use skep_proto::model::NodeState;

use super::Invariant;
use crate::observed::Observed;
use crate::world::World;

/// A node may need this long to notice a dead connection and open another.
const RECOVERY: Duration = Duration::from_secs(30);

pub struct SoundNodes;

impl Invariant for SoundNodes {
    fn name(&self) -> &'static str {
        "a sound node is not marked down"
    }

    fn on_state(&mut self, world: &World, before: &Observed, after: &Observed) -> anyhow::Result<()> {
        for old in before.nodes().values().filter(|node| node.state != NodeState::Down) {
            let Some(new) = after.nodes().get(old.id).filter(|new| new.state == NodeState::Down) else { continue };
            let name = &old.description.hostname;
            // A node that has never had a session has no name yet.
            ensure!(name.is_empty() || world.was_troubled(name, RECOVERY), "{name} is down: {}", new.message);
        }
        Ok(())
    }
}
