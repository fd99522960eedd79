//! Where the storage of stacks is.

use std::collections::BTreeMap;

use skep_proto::model::NodeId;
use skep_proto::model::document::Kind;
use skep_proto::model::stack::Stack;

use crate::state::ClusterState;

/// Those of the volumes that a stack has on another node than `own`, with that node's host name.
pub fn other_owners(state: &dyn ClusterState, volumes: &[String], own: NodeId) -> BTreeMap<String, String> {
    let records = state.volumes();
    let owner = |volume: &String| {
        let [record] = Vec::from_iter(records.iter().filter(|record| record.name() == volume))[..] else { return None };
        let mut stacks =
            state.documents(&Kind::Stack.prefix()).into_iter().filter_map(|document| document.read::<Stack>().ok());
        let is_elsewhere =
            record.owner != own && stacks.any(|stack| stack.storage.entries.iter().any(|entry| entry.is_in(volume)));
        is_elsewhere.then(|| (volume.clone(), record.owner_name.clone()))
    };
    volumes.iter().filter_map(owner).collect()
}
