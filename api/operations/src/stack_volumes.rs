//! The name of a stack's volume means the cluster's volume, also for plain containers.

use skep_backend::state::ClusterState;
use skep_proto::model::NodeId;
use skep_proto::model::document::Kind;
use skep_proto::model::stack::Stack;

use crate::Backend;

impl Backend {
    /// The host name of the node with a stack's volume, if that is another one. Only a manager knows.
    pub fn other_owner(&self, volume: &str) -> Option<String> {
        other_owner(&*self.control().ok()?.state(), volume, self.node()?)
    }
}

fn other_owner(state: &dyn ClusterState, volume: &str, own: NodeId) -> Option<String> {
    let records = state.volumes().into_iter().filter(|record| record.name() == volume);
    let [record] = &Vec::from_iter(records)[..] else { return None };
    let mut stacks =
        state.documents(&Kind::Stack.prefix()).into_iter().filter_map(|document| document.read::<Stack>().ok());
    let is_elsewhere =
        record.owner != own && stacks.any(|stack| stack.storage.entries.iter().any(|entry| entry.is_in(volume)));
    is_elsewhere.then(|| record.owner_name.clone())
}
