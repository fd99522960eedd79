//! Where the storage of stacks is.

use std::collections::BTreeMap;

use skep_proto::model::NodeId;
use skep_proto::model::document::{Kind, Unreadable};
use skep_proto::model::stack::Stack;
use skep_proto::model::stack::storage::{StackStorage, Storage};

use crate::view::View;

/// Those of the volumes that a stack has on another node than `own`, with that node's host name.
pub fn other_owners(state: &View, volumes: &[String], own: NodeId) -> BTreeMap<String, String> {
    let records = state.volumes();
    let owner = |volume: &String| {
        let [record] = records.iter().filter(|record| record.name() == volume).collect::<Vec<_>>()[..] else {
            return None;
        };
        let mut stacks =
            state.documents(&Kind::Stack.prefix()).into_iter().filter_map(|document| document.read::<Stack>().ok());
        let is_elsewhere =
            record.owner != own && stacks.any(|stack| stack.storage.entries.iter().any(|entry| entry.is_in(volume)));
        is_elsewhere.then(|| (volume.clone(), record.owner_name.clone()))
    };
    volumes.iter().filter_map(owner).collect()
}

/// The storage of all other stacks, also of removed ones.
pub fn of_others(state: &View, stack: &str) -> Vec<Storage> {
    let documents = state.documents(&Kind::Stack.prefix());
    // A document that cannot be read is a finding, and must not block other stacks.
    let stacks = documents.iter().filter_map(|document| document.read::<Stack>().ok());
    stacks.filter(|other| other.name != stack).flat_map(|other| other.storage.entries).collect()
}

/// What is stored, and what the services have now. Docker's clients change services without updating the record.
pub fn known(state: &View, stack: &str) -> Result<StackStorage, Unreadable> {
    let mut storage = state.stack(stack)?.storage;
    let services = state.services();
    let specs = services.iter().map(|service| &service.spec);
    storage.record(specs.filter(|spec| spec.storage.is_some() && spec.annotations.is_of(stack)));
    Ok(storage)
}
