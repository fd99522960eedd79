//! Makes a task wait while tasks of removed services write to its storage. It may be their successor under a new name.

use std::collections::BTreeSet;

use skep_proto::labels::STACK_LABEL;
use skep_proto::model::mount_source::{MountSource, allows_other_writers};
use skep_proto::model::{NodeState, Service, TaskSpec};

use crate::store::{State, TaskRow};

/// The storage that tasks of removed services still write to, each with the stack of that service.
pub struct RemovedWriters<'a>(BTreeSet<(Option<&'a String>, MountSource)>);

impl<'a> RemovedWriters<'a> {
    pub fn of(state: &'a State) -> Self {
        // A node that is down may never report. If it has the storage, the task waits for that node anyway.
        let is_up = |row: &TaskRow| {
            let node = row.node.and_then(|node| state.nodes().lookup(node));
            node.is_some_and(|node| matches!(node.state, NodeState::Ready | NodeState::Unknown))
        };
        let mut all = BTreeSet::new();
        for (reference, service) in state.services().iter().filter(|(_, service)| service.pending_delete) {
            let rows = state.rows_of_service(reference).filter(|(_, row)| row.occupies_node() && is_up(row));
            let written = rows.filter_map(|(_, row)| state.spec_of(row)).flat_map(|spec| spec.task.written());
            all.extend(written.map(|source| (stack(service), source)));
        }
        Self(all)
    }

    pub fn hold_back(&self, service: &Service, spec: &TaskSpec) -> bool {
        !allows_other_writers(&service.spec.annotations.labels)
            && self.0.iter().any(|(of, source)| *of == stack(service) && spec.writes_to(source))
    }
}

fn stack(service: &Service) -> Option<&String> {
    service.spec.annotations.labels.get(STACK_LABEL)
}
