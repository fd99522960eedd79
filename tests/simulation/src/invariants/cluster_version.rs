//! The cluster version never falls: what a version has stored needs that version's rules.

use anyhow::ensure;
use skep_proto::model::version::OLDEST_VERSION;

use super::Invariant;
use crate::observed::Observed;
use crate::world::World;

pub struct ClusterVersion;

impl Invariant for ClusterVersion {
    fn name(&self) -> &'static str {
        "the cluster version never falls"
    }

    fn on_state(&mut self, _: &World, before: &Observed, after: &Observed) -> anyhow::Result<()> {
        let before = before.cluster_version();
        let after = after.cluster_version();
        ensure!(before <= after, "it was {before:?}, and is {after:?}");
        ensure!(after.is_none_or(|version| version >= OLDEST_VERSION), "it is {after:?}");
        Ok(())
    }
}
