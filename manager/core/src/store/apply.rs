//! Applies entries: deterministic, without clock or randomness, and without failure. A change that is not possible is
//! refused with a reason. Only an entry that this build cannot read stops the node.

use std::sync::Arc;

use skep_proto::model::{TaskId, TaskState, Timestamp};
use skep_wire::convert;

use self::reports::Observed;
use super::derived::Parts;
use super::digest::{self, Domain};
use super::entry::{Change, Entry, Group, Kind, NodeReason, Outcome, Refusal};
use super::refs::{NodeRef, Reference, ServiceRef, TaskRef};
use super::row::{TaskExtra, TaskRow};
use super::state::{AnsweredRequest, State, generation_after};
use super::status::{Codes, Explanation};
use super::touched::{Touched, TouchedAuthor, TouchedTask};

mod placement;
mod reports;

/// How long a client's request is remembered.
const REQUEST_MEMORY_MS: u64 = 10 * 60 * 1000;

/// What all changes of an entry need.
pub(super) struct Context<'a> {
    pub index: u64,
    pub at: Timestamp,
    pub touched: &'a mut Touched,
}

/// A task to be created.
pub(super) struct NewTask<'a> {
    pub id: TaskId,
    pub service: ServiceRef,
    pub spec_version: u64,
    slot: u32,
    node: Option<NodeRef>,
    desired: TaskState,
    start_ms: u64,
    pub restarts: &'a [u64],
    pub after: Option<TaskRef>,
}

/// What happens to a task's rare part ([`TaskExtra`]) when its row is written.
pub(super) enum Extra {
    Keep,
    Set(TaskExtra),
}

impl State {
    /// Applies an entry. Returns the outcomes of its groups, in order.
    pub fn apply(&mut self, index: u64, entry: &Entry, touched: &mut Touched) -> Vec<Outcome> {
        self.index = index;
        self.now = self.now.max(Timestamp(entry.at_ms));
        let mut context = Context { index, at: self.now, touched };
        self.forget_requests();
        self.forget_removed();
        entry.groups.iter().map(|group| self.group(&mut context, group)).collect()
    }

    /// The version that would follow if the group were the next entry.
    ///
    /// # Errors
    /// The refusal that the group would get.
    pub fn after(&self, group: Group) -> Result<Self, Refusal> {
        let mut next = Self { index: self.index + 1, ..self.clone() };
        let mut context = Context { index: next.index, at: self.now, touched: &mut Touched::default() };
        match next.group(&mut context, &group) {
            Outcome::Applied { .. } => Ok(next),
            Outcome::Refused(refusal) => Err(refusal),
        }
    }

    fn group(&mut self, context: &mut Context<'_>, group: &Group) -> Outcome {
        if let Some(known) = group.request.and_then(|id| self.requests.get(&id)) {
            return known.outcome.clone();
        }
        let mut created = Vec::new();
        let result = match group.changes.as_slice() {
            // Each change is checked completely before it is written, so a single change needs no copy of the state for
            // a rollback.
            [one] => self.change(context, one, &mut created),
            many => {
                let before = self.clone();
                let mark = context.touched.mark();
                let result = many.iter().try_for_each(|change| self.change(context, change, &mut created));
                if result.is_err() {
                    *self = before;
                    context.touched.rewind(mark);
                }
                result
            }
        };
        let outcome = match result {
            Ok(()) => Outcome::Applied { version: context.index, created },
            Err(refusal) => Outcome::Refused(refusal),
        };
        if let Some(id) = group.request {
            self.remember_request(id, AnsweredRequest { at_ms: context.at.0, outcome: outcome.clone() });
        }
        outcome
    }

    fn change(
        &mut self,
        context: &mut Context<'_>,
        change: &Change,
        created: &mut Vec<TaskRef>,
    ) -> Result<(), Refusal> {
        match change {
            Change::CreateTask { id, service, spec_version, slot, node, desired, start_ms, restarts, after } => {
                let task = NewTask {
                    id: *id,
                    service: *service,
                    spec_version: *spec_version,
                    slot: *slot,
                    node: *node,
                    desired: *desired,
                    start_ms: *start_ms,
                    restarts,
                    after: *after,
                };
                created.push(self.create_task(context, &task)?);
                Ok(())
            }
            Change::Allocate { task, if_version, addresses } => self.allocate(context, *task, *if_version, addresses),
            Change::Assign { task, if_version, node } => self.assign(context, *task, *if_version, *node),
            Change::Status { task, state, at_ms, exit } => {
                self.observe(context, *task, *state, *at_ms, *exit, &Observed::default());
                Ok(())
            }
            Change::Report { task, state, at_ms, exit, message, error, host_ports } => {
                let observed = Observed { message, error, host_ports, codes: Codes::default() };
                self.observe(context, *task, *state, *at_ms, *exit, &observed);
                Ok(())
            }
            Change::CodedReport { task, state, at_ms, exit, message, error, host_ports, codes } => {
                let observed = Observed { message, error, host_ports, codes: (**codes).clone() };
                self.observe(context, *task, *state, *at_ms, *exit, &observed);
                Ok(())
            }
            Change::Desire { task, if_version, to } => self.desire(context, *task, *if_version, *to),
            Change::DeleteTask { task, if_version } => {
                let row = self.row_as_read(*task, *if_version)?;
                if !row.is_dead() {
                    return Err(Refusal::TaskChanged { current: row.version });
                }
                self.write(context, task.handle(), None, Extra::Keep);
                Ok(())
            }
            Change::Explain { service, spec_version, text } => {
                self.explain(context, *service, *spec_version, Explanation::without_code(text))
            }
            Change::CodedExplain { service, spec_version, explanation } => {
                self.explain(context, *service, *spec_version, explanation.clone())
            }
            Change::ExplainTask { task, if_version, text } => {
                self.set_task_explanation(context, *task, *if_version, Explanation::without_code(text))
            }
            Change::CodedExplainTask { task, if_version, explanation } => {
                self.set_task_explanation(context, *task, *if_version, explanation.clone())
            }
            Change::Put { kind, id, if_version, bytes } => {
                self.put(context, *kind, *id, *if_version, bytes)?;
                let author = convert::author(bytes);
                if !author.is_empty() {
                    context.touched.authors.push(TouchedAuthor { kind: *kind, id: *id, name: author });
                }
                Ok(())
            }
            Change::Delete { kind, id, if_version } => self.delete(context, *kind, *id, *if_version),
            Change::Mesh { task, address } => {
                self.set_mesh_address(context, *task, *address);
                Ok(())
            }
            Change::Attach { id, node, attached } => {
                created.push(self.attach(context, *id, *node, attached)?);
                Ok(())
            }
            Change::RenameAttached { task, name, aliases } => {
                self.rename_attached(context, *task, name, aliases);
                Ok(())
            }
            Change::AttachAt { id, node, attached, address6 } => {
                let task = self.attach(context, *id, *node, attached)?;
                self.ask_address6(task.handle(), *address6);
                created.push(task);
                Ok(())
            }
        }
    }

    fn create_task(&mut self, context: &mut Context<'_>, new: &NewTask<'_>) -> Result<TaskRef, Refusal> {
        let invalid = |reason: &str| Err(Refusal::Invalid { reason: reason.into() });
        if !matches!(new.desired, TaskState::Ready | TaskState::Running) {
            return invalid("the desired state of a new task must be ready or running");
        }
        if (new.slot == 0) != new.node.is_some() {
            return invalid("a new task must have either a slot, or the node of a global service");
        }
        let service = self.services.lookup(new.service).filter(|s| !s.pending_delete);
        if service.is_none() || !self.specs.contains_key(&(new.service.handle(), new.spec_version)) {
            return Err(Refusal::SpecGone);
        }
        if new.node.is_some_and(|node| self.nodes.lookup(node).is_none()) {
            return Err(Refusal::NodeRefuses { reason: NodeReason::Gone });
        }
        if self.reference(new.id).is_some() {
            return invalid("a task with this id exists");
        }
        let handle = self.rows.next_handle();
        let row = TaskRow {
            id: new.id,
            version: context.index,
            created_index: context.index,
            created_ms: context.at.0,
            updated_ms: context.at.0,
            status_ms: context.at.0,
            spec_version: new.spec_version,
            service: Some(new.service),
            node: new.node,
            attachment: None,
            mesh: None,
            slot: new.slot,
            generation: generation_after(self.rows.get(handle).map(|freed| freed.generation)),
            exit: TaskRow::NO_EXIT,
            desired: new.desired,
            state: TaskState::New,
        };
        if self.newest_in_slot(new.service, row.slot_key()) != new.after {
            return Err(Refusal::SlotTaken { slot: new.slot });
        }
        let extra = TaskExtra { start_ms: new.start_ms, restarts: new.restarts.to_vec(), ..TaskExtra::default() };
        let pod = self.pod_of(new, context.at);
        self.write(context, handle, Some(row), Extra::Set(extra));
        if let Some(pod) = pod {
            self.put_pod(handle, pod);
        }
        Ok(row.reference(handle))
    }

    fn desire(
        &mut self,
        context: &mut Context<'_>,
        task: TaskRef,
        if_version: u64,
        to: TaskState,
    ) -> Result<(), Refusal> {
        let mut row = self.row_as_read(task, if_version)?;
        if !matches!(to, TaskState::Running | TaskState::Shutdown | TaskState::Remove) {
            return Err(Refusal::Invalid { reason: "the desired state must be running, shutdown or remove".into() });
        }
        if to <= row.desired {
            return Ok(());
        }
        row.desired = to;
        row.version = context.index;
        row.updated_ms = context.at.0;
        let extra = match self.extras.get(&task.handle()) {
            Some(extra) if extra.start_ms > 0 => Extra::Set(TaskExtra { start_ms: 0, ..(**extra).clone() }),
            _ => Extra::Keep,
        };
        self.write(context, task.handle(), Some(row), extra);
        Ok(())
    }

    fn explain(
        &mut self,
        context: &mut Context<'_>,
        service: ServiceRef,
        spec_version: u64,
        explanation: Explanation,
    ) -> Result<(), Refusal> {
        let key = (service.handle(), spec_version);
        let object = self.services.lookup(service).ok_or(Refusal::SpecGone)?;
        if !self.specs.contains_key(&key) {
            return Err(Refusal::SpecGone);
        }
        let id = object.id.0;
        self.set_blocked(key, (!explanation.text.is_empty()).then_some(explanation));
        context.touch(Kind::Service, id, service.handle());
        Ok(())
    }

    fn set_task_explanation(
        &mut self,
        context: &mut Context<'_>,
        task: TaskRef,
        if_version: u64,
        explanation: Explanation,
    ) -> Result<(), Refusal> {
        let mut row = self.row_as_read(task, if_version)?;
        if row.state >= TaskState::Assigned {
            return Err(Refusal::TaskChanged { current: row.version });
        }
        let mut extra = self.extra_of(task.handle());
        extra.error = explanation.text;
        extra.codes.reason = explanation.code;
        row.version = context.index;
        row.updated_ms = context.at.0;
        self.write(context, task.handle(), Some(row), Extra::Set(extra));
        Ok(())
    }

    pub(super) fn set_blocked(&mut self, key: (u32, u64), explanation: Option<Explanation>) {
        if let Some(old) = self.blocked.remove(&key) {
            self.digest ^= digest::of(Domain::Blocked, key, &*old);
        }
        if let Some(explanation) = explanation {
            self.digest ^= digest::of(Domain::Blocked, key, &explanation);
            self.blocked.insert(key, Arc::new(explanation));
        }
    }

    fn row_as_read(&self, task: TaskRef, if_version: u64) -> Result<TaskRow, Refusal> {
        let row = self.row(task).ok_or(Refusal::TaskGone)?;
        if row.version == if_version { Ok(*row) } else { Err(Refusal::TaskChanged { current: row.version }) }
    }

    fn extra_of(&self, handle: u32) -> TaskExtra {
        self.extras.get(&handle).map(|extra| (**extra).clone()).unwrap_or_default()
    }

    fn without_text(&self, handle: u32) -> Extra {
        match self.extras.get(&handle) {
            Some(extra) if !extra.message.is_empty() || !extra.error.is_empty() || !extra.codes.is_empty() => {
                Extra::Set(TaskExtra {
                    message: Default::default(),
                    error: Default::default(),
                    codes: Codes::default(),
                    ..(**extra).clone()
                })
            }
            _ => Extra::Keep,
        }
    }

    /// The only function that writes tasks. It updates rows, rare parts, digest, indexes, sums and spec counts
    /// together.
    pub(super) fn write(&mut self, context: &mut Context<'_>, handle: u32, new: Option<TaskRow>, extra: Extra) {
        let old = self.row_at(handle).copied();
        let old_extra = old.and_then(|_| self.extras.get(&handle).cloned());
        let new_extra = match extra {
            _ if new.is_none() => None,
            Extra::Keep => old_extra.clone(),
            Extra::Set(extra) => (!extra.is_empty()).then(|| Arc::new(extra)),
        };
        let Some(any) = new.as_ref().or(old.as_ref()) else { return };
        let key = any.service.map(|s| (s.handle(), any.spec_version));
        let spec = key.and_then(|key| self.specs.get(&key));
        let address6 = self.addresses6.get(&handle).copied();
        self.derived.task(
            handle,
            old.as_ref().map(|row| Parts { row, address6, extra: old_extra.as_deref() }),
            new.as_ref().map(|row| Parts { row, address6, extra: new_extra.as_deref() }),
            spec,
        );
        context.touched.tasks.push(TouchedTask {
            handle,
            service: any.service.map(Reference::handle),
            old_node: old.and_then(|row| row.node).map(Reference::handle),
            new_node: new.and_then(|row| row.node).map(Reference::handle),
        });
        for row in [&old, &new].into_iter().flatten() {
            self.digest ^= digest::of(Domain::Row, handle, row);
        }
        if old_extra != new_extra {
            for extra in [&old_extra, &new_extra].into_iter().flatten() {
                self.digest ^= digest::of(Domain::Extra, handle, &**extra);
            }
            match new_extra {
                Some(extra) => drop(self.extras.insert(handle, extra)),
                None => drop(self.extras.remove(&handle)),
            }
        }
        if new.is_none()
            && let Some(gone) = self.attached.remove(&handle)
        {
            self.digest ^= digest::of(Domain::Attached, handle, &*gone);
            self.forget_address6(handle);
        }
        match (old.is_some(), new) {
            (true, Some(row)) => *self.rows.get_mut(handle).expect("the row was just read") = row,
            (false, Some(row)) => {
                let given = self.rows.insert(row);
                debug_assert_eq!(given, handle, "a new row takes the next handle");
                self.count_spec(key, 1);
            }
            (_, None) => {
                self.remove_address6(handle);
                self.remove_pod(handle);
                self.rows.remove(handle);
                self.count_spec(key, -1);
            }
        }
    }

    fn count_spec(&mut self, key: Option<(u32, u64)>, by: i32) {
        let Some(key) = key else { return };
        if let Some(spec) = self.specs.get_mut(&key) {
            spec.tasks = spec.tasks.saturating_add_signed(by);
            if spec.tasks == 0 {
                self.delete_unused_specs(key.0);
            }
        }
    }

    /// Removes a node from its tasks, and marks the tasks that are not dead as orphaned.
    pub(super) fn orphan_tasks_of(&mut self, context: &mut Context<'_>, node: NodeRef) {
        let handles: Vec<u32> = self.rows_on_node(node).map(|(handle, _)| handle).collect();
        for handle in handles {
            let Some(mut row) = self.row_at(handle).copied() else { continue };
            if !row.is_dead() {
                row.state = TaskState::Orphaned;
                row.status_ms = context.at.0;
            }
            row.node = None;
            row.version = context.index;
            row.updated_ms = context.at.0;
            self.write(context, handle, Some(row), Extra::Keep);
        }
    }

    fn remember_request(&mut self, id: u128, request: AnsweredRequest) {
        self.digest ^= digest::of(Domain::Request, id, request.at_ms);
        self.request_times.insert((request.at_ms, id));
        self.requests.insert(id, Arc::new(request));
    }

    fn forget_requests(&mut self) {
        let limit = self.now.0.saturating_sub(REQUEST_MEMORY_MS);
        while let Some((at_ms, id)) = self.request_times.get_min().copied().filter(|(at_ms, _)| *at_ms < limit) {
            self.request_times.remove(&(at_ms, id));
            self.requests.remove(&id);
            self.digest ^= digest::of(Domain::Request, id, at_ms);
        }
    }
}
