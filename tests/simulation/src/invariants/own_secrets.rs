//! A node gets only the secrets of its own tasks. That it forgets them is part of `no_leftovers`.

use std::collections::BTreeSet;

use anyhow::ensure;
use futures_util::FutureExt;
use skep_proto::model::NodeId;
use skep_proto::model::session::FileId;

use super::Invariant;
use crate::machine::Machine;
use crate::machine::containers::secrets_of;
use crate::observed::Observed;
use crate::world::World;

#[derive(Default)]
pub struct OwnSecrets {
    needed: BTreeSet<(NodeId, FileId)>,
}

impl Invariant for OwnSecrets {
    fn name(&self) -> &'static str {
        "a node has only its own tasks' secrets"
    }

    fn on_state(&mut self, world: &World, _: &Observed, state: &Observed) -> anyhow::Result<()> {
        for task in state.tasks() {
            self.needed.extend(task.node.into_iter().flat_map(|node| secrets_of(&task.spec).map(move |id| (node, id))));
        }
        for (machine, node) in world.members() {
            for secret in held(machine, state) {
                ensure!(self.needed.contains(&(node, secret)), "{} has {secret:?}", machine.name);
            }
        }
        Ok(())
    }
}

/// The secrets of the cluster whose content a machine has.
pub fn held(machine: &Machine, state: &Observed) -> Vec<FileId> {
    let files = machine.containers.files();
    let all = state.secrets().values().map(|secret| FileId::Secret(secret.id));
    all.filter(|id| files.get(&[*id]).now_or_never().is_some_and(|found| found.is_ok())).collect()
}
