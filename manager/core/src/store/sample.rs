//! Builds a state from the objects of a test. Like a snapshot, and unlike the log, it keeps their versions and times.

use std::num::NonZeroU32;
use std::sync::Arc;

use skep_proto::model::{Service, Task};

use super::put::object_hash;
use super::refs::Reference;
use super::row::{TaskExtra, TaskRow};
use super::spec::SharedSpec;
use super::state::State;
use super::status::{Code, Codes};
use super::table::{Object, Table};
use crate::world::sample::Sample;

impl State {
    pub(crate) fn of_sample(sample: &Sample) -> Self {
        let mut state = Self { index: 1, now: sample.now, ..Self::default() };
        fill(&mut state.nodes, &sample.nodes);
        fill(&mut state.networks, &sample.networks);
        fill(&mut state.services, &sample.services);
        fill(&mut state.documents, sample.documents.iter().map(Arc::as_ref));
        // Codes depend on the cluster's version, which is derived from the nodes.
        state.rebuild_derived();
        sample.tasks.iter().zip(1..).for_each(|(task, index)| state.add_task(task, index));
        state.rebuild_derived();
        state
    }

    fn add_task(&mut self, task: &Task, created_index: u64) {
        let service = task.service.and_then(|id| self.services.reference(id));
        let status = &task.status;
        if let Some((reference, present)) = service.zip(task.service.and_then(|id| self.services.get(id))) {
            let mut then = Service { spec_version: task.spec_version, ..Service::clone(present) };
            if task.spec_version != present.spec_version {
                then.spec.task.clone_from(&task.spec);
            }
            self.specs.insert((reference.handle(), task.spec_version), SharedSpec::of(&Arc::new(then)));
        }
        let handle = self.rows.insert(TaskRow {
            id: task.id,
            version: task.meta.version.0,
            created_index,
            created_ms: task.meta.created_at.0,
            updated_ms: task.meta.updated_at.0,
            status_ms: status.at.0,
            spec_version: task.spec_version,
            service,
            node: task.node.and_then(|id| self.nodes.reference(id)),
            attachment: None,
            mesh: None,
            slot: task.slot,
            generation: NonZeroU32::MIN,
            exit: status.exit_code.unwrap_or(TaskRow::NO_EXIT),
            desired: task.desired,
            state: status.state,
        });
        let codes = Codes { reason: Code::of(status.reason.as_ref()), pod: Code::of(status.pod.as_ref()) };
        let extra =
            TaskExtra { message: status.description().into(), error: status.error(), codes, ..TaskExtra::default() };
        self.extras.insert(handle, Arc::new(extra));
    }
}

fn fill<'a, T: Object + Clone>(table: &mut Table<T>, objects: impl IntoIterator<Item = &'a T>) {
    for object in objects {
        table.put(object.clone(), object_hash(T::KIND));
    }
}
