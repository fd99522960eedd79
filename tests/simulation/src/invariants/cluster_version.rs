//! The cluster version never falls: what a version has stored needs that version's rules.

use anyhow::ensure;

use super::Invariant;
use crate::observed::Observed;
use crate::world::World;

pub struct ClusterVersion;

impl Invariant for ClusterVersion {
    fn name(&self) -> &'static str {
        "the cluster version never falls"
    }

    fn on_state(&mut self, world: &World, before: &Observed, after: &Observed) -> anyhow::Result<()> {
        let (before, after) = (before.cluster_version(), after.cluster_version());
        ensure!(before <= after, "it was {before}, and is {after}");
        ensure!(before > 0 || world.forgotten == 0, "a recovered cluster has begun with version 0");
        Ok(())
    }
}
