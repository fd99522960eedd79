//! Applies what nodes report about their tasks. A report that is out of date changes nothing.

use std::net::IpAddr;

use skep_proto::model::TaskState;
use skep_proto::model::status::legacy;

use super::{Context, Extra};
use crate::store::refs::{Reference, TaskRef};
use crate::store::row::{HostPort, TaskRow};
use crate::store::state::State;
use crate::store::status::Codes;

/// An observed state of a task.
#[derive(Default)]
pub(super) struct Observed<'a> {
    pub message: &'a str,
    pub error: &'a str,
    pub host_ports: &'a [HostPort],
    pub codes: Codes,
}

impl State {
    /// The routing mesh supports IPv4 only.
    pub(super) fn set_mesh_address(&mut self, context: &mut Context<'_>, task: TaskRef, address: Option<IpAddr>) {
        let Some(mut row) = self.row(task).copied() else { return };
        let address = match address {
            Some(IpAddr::V4(address)) => Some(address),
            Some(IpAddr::V6(_)) | None => None,
        };
        if row.mesh == address || row.state < TaskState::Assigned || row.state.is_terminal() {
            return;
        }
        row.mesh = address;
        row.version = context.index;
        row.updated_ms = context.at.0;
        self.write(context, task.handle(), Some(row), Extra::Keep);
    }

    pub(super) fn observe(
        &mut self,
        context: &mut Context<'_>,
        task: TaskRef,
        state: TaskState,
        at_ms: u64,
        exit: Option<i32>,
        observed: &Observed<'_>,
    ) {
        let Some(mut row) = self.row(task).copied() else { return };
        let from_nowhere = row.state < TaskState::Assigned && state != TaskState::Orphaned;
        if state == row.state && !from_nowhere && !state.is_terminal() {
            self.update_error(context, task, row, observed);
            self.update_pod_status(context, task, row, observed);
        }
        if state <= row.state || from_nowhere {
            return;
        }
        // An update needs to know how long a failed task had run, and its last status only contains the time of
        // failure.
        let started_ms = match (row.state, state) {
            (TaskState::Running, TaskState::Failed) => row.status_ms,
            _ => 0,
        };
        row.state = state;
        row.exit = exit.unwrap_or(row.exit);
        row.version = context.index;
        row.updated_ms = context.at.0;
        row.status_ms = at_ms;
        let Observed { message, error, host_ports, ref codes } = *observed;
        let is_plain = message.is_empty() && error.is_empty() && host_ports.is_empty() && codes.is_empty();
        let extra = if is_plain && started_ms == 0 {
            self.without_text(task.handle())
        } else {
            let mut extra = self.extra_of(task.handle());
            extra.message = message.to_owned();
            extra.error = error.to_owned();
            extra.codes = codes.clone();
            extra.started_ms = started_ms;
            if !host_ports.is_empty() {
                extra.host_ports = host_ports.to_vec();
            }
            Extra::Set(extra)
        };
        self.write(context, task.handle(), Some(row), extra);
    }

    /// Records a new reason for a task whose state does not change.
    fn update_error(&mut self, context: &mut Context<'_>, task: TaskRef, mut row: TaskRow, observed: &Observed<'_>) {
        let mut extra = self.extra_of(task.handle());
        let is_known = observed.error == extra.error && observed.codes.reason == extra.codes.reason;
        if observed.error.is_empty() || is_known || !self.rules().records_late_errors {
            return;
        }
        extra.error = observed.error.to_owned();
        extra.codes.reason = observed.codes.reason.clone();
        row.version = context.index;
        self.write(context, task.handle(), Some(row), Extra::Set(extra));
    }

    /// Records the status of a pod's containers, for a task whose state does not change.
    fn update_pod_status(
        &mut self,
        context: &mut Context<'_>,
        task: TaskRef,
        mut row: TaskRow,
        observed: &Observed<'_>,
    ) {
        let mut extra = self.extra_of(task.handle());
        let is_known = observed.message == extra.message && observed.codes.pod == extra.codes.pod;
        // Stored entries may have no codes.
        let is_of_pod = || !observed.codes.pod.is_empty() || legacy::pod_status(observed.message).is_some();
        if !self.rules().records_pod_statuses || is_known || !is_of_pod() {
            return;
        }
        // A rollout counts from the time at which a pod became ready.
        if self.rules().dates_readiness && !self.is_ready(task.handle()) && observed.codes.is_ready() {
            row.updated_ms = context.at.0;
        }
        extra.message = observed.message.to_owned();
        extra.codes.pod = observed.codes.pod.clone();
        if self.spec_of(&row).is_some_and(|spec| spec.task.restarts_in_place) {
            // A task that restarts in place loses its reason when it is ready again, and an update monitors it from
            // that time.
            extra.error = observed.error.to_owned();
            extra.codes.reason = observed.codes.reason.clone();
            row.updated_ms = context.at.0;
        }
        row.version = context.index;
        self.write(context, task.handle(), Some(row), Extra::Set(extra));
    }
}
