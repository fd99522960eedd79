//! A task's status in the store: the changes that record it, and how it is read.
//!
//! The texts of a status are always stored. Codes are stored beside them.

use std::hash::{Hash, Hasher};

use serde::{Deserialize, Serialize};
use skep_proto::model::service::{PortConfig, PublishMode};
use skep_proto::model::status::{PodStatus, Reason, TaskPhase};
use skep_proto::model::{TaskState, TaskStatus, Timestamp};
use skep_proto::text::clip;
use skep_wire::convert::{self, WireForm};

use super::entry::Change;
use super::refs::{Reference, ServiceRef, TaskRef};
use super::row::{HostPort, TaskExtra, TaskRow, usual_message};
use super::state::State;

#[cfg(test)]
mod tests;

/// A reason or a pod's status as protobuf; empty for none. `apply` only compares and copies it, so a manager keeps the
/// codes of later releases unchanged.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Code(Box<[u8]>);

#[derive(Debug, Clone, Default, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub struct Codes {
    pub reason: Code,
    pub pod: Code,
}

/// Why tasks wait. An empty text means that they do not.
#[derive(Debug, Clone, Default, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub struct Explanation {
    pub text: String,
    pub code: Code,
}

impl Code {
    pub fn is_empty(&self) -> bool {
        self.0.is_empty()
    }
}

/// An empty code adds nothing, so that a state without codes has the digest that 0.3.0 computes.
impl Hash for Code {
    fn hash<H: Hasher>(&self, hasher: &mut H) {
        if !self.is_empty() {
            hasher.write(&self.0);
        }
    }
}

impl Codes {
    pub(super) fn is_ready(&self) -> bool {
        convert::decode_pod_status(&self.pod.0, "").is_some_and(|status| status.phase == TaskPhase::Ready)
    }

    pub fn is_empty(&self) -> bool {
        self.reason.is_empty() && self.pod.is_empty()
    }
}

impl Explanation {
    pub(super) fn without_code(text: &str) -> Self {
        Self { text: text.to_owned(), code: Code::default() }
    }
}

impl State {
    /// The change that records a node's report; `None` if the store would not change.
    pub fn report_status(&self, task: TaskRef, status: &TaskStatus) -> Option<Change> {
        let row = self.row(task)?;
        let none = TaskExtra::default();
        let state = status.state;
        let at_ms = status.at.0;
        let exit = status.exit_code;
        let message = status.description();
        let error = status.error();
        let message = if message == usual_message(state) { "" } else { clip(&message) }.to_owned();
        let error = clip(&error).to_owned();
        let codes = Codes { reason: Code::of(status.reason.as_ref()), pod: Code::of(status.pod.as_ref()) };
        let known = self.extra(task.handle()).map_or(&none, |extra| extra);
        let has_news = (status.reason.is_some() && (error != known.error || codes.reason != known.codes.reason))
            || (status.pod.is_some() && (message != known.message || codes.pod != known.codes.pod));
        if state < row.state || (state == row.state && !has_news) {
            return None;
        }
        let ports = status.host_ports.iter().filter_map(|port| {
            let published = port.published?;
            Some(HostPort { name: port.name.clone(), protocol: port.protocol, target: port.target, published })
        });
        let host_ports: Vec<HostPort> = ports.collect();
        Some(if !codes.is_empty() {
            Change::CodedReport { task, state, at_ms, exit, message, error, host_ports, codes: Box::new(codes) }
        } else if message.is_empty() && error.is_empty() && host_ports.is_empty() {
            Change::Status { task, state, at_ms, exit }
        } else {
            Change::Report { task, state, at_ms, exit, message, error, host_ports }
        })
    }

    /// The change that records why the tasks of a spec wait, or deletes that; `None` if the store would not change.
    pub fn explain_spec(&self, service: ServiceRef, spec_version: u64, reason: Option<&Reason>) -> Option<Change> {
        let explanation = explanation_of(reason);
        if self.explanation(service, spec_version).map_or(reason.is_none(), |known| **known == explanation) {
            return None;
        }
        Some(match explanation.code.is_empty() {
            true => Change::Explain { service, spec_version, text: explanation.text },
            false => Change::CodedExplain { service, spec_version, explanation },
        })
    }

    /// Like [`Self::explain_spec`], for one task.
    pub fn explain_task(&self, handle: u32, row: &TaskRow, reason: Option<&Reason>) -> Option<Change> {
        let explanation = explanation_of(reason);
        let is_same = |extra: &TaskExtra| extra.error == explanation.text && extra.codes.reason == explanation.code;
        if self.extra(handle).map_or(reason.is_none(), |extra| is_same(extra)) {
            return None;
        }
        let task = row.reference(handle);
        let if_version = row.version;
        Some(match explanation.code.is_empty() {
            true => Change::ExplainTask { task, if_version, text: explanation.text },
            false => Change::CodedExplainTask { task, if_version, explanation },
        })
    }

    /// The task's own reason, without the explanation of its spec.
    pub fn reason(&self, handle: u32) -> Option<Reason> {
        let extra = self.extra(handle)?;
        convert::decode_reason(&extra.codes.reason.0, &extra.error)
    }

    /// Whether a task runs, and is known to be ready.
    pub fn is_ready(&self, handle: u32) -> bool {
        let spec = self.row_at(handle).filter(|row| row.state == TaskState::Running).and_then(|row| self.spec_of(row));
        spec.is_some_and(|spec| PodStatus::is_ready(self.pod_status(handle).as_ref(), &spec.task))
    }

    /// The status of the container of a live task that restarts in place, once the container has been started.
    pub fn in_place(&self, handle: u32) -> Option<PodStatus> {
        let row = self.row_at(handle).filter(|row| !row.is_dead())?;
        self.spec_of(row)?.task.restarts_in_place.then(|| self.pod_status(handle))?
    }

    pub(super) fn status(&self, handle: u32, row: &TaskRow) -> TaskStatus {
        let extra = self.extra(handle);
        let pod = self.pod_status(handle);
        // The message of a pod is generated again from the pod's status.
        let has_own_message = pod.is_none() || row.state.is_terminal();
        let message = if has_own_message { extra.map(|extra| extra.message.as_str()) } else { None };
        let reason = self.reason(handle).or_else(|| {
            let service = row.service?;
            if row.state >= TaskState::Assigned || !row.is_live() {
                return None;
            }
            let explanation = self.explanation(service, row.spec_version)?;
            convert::decode_reason(&explanation.code.0, &explanation.text)
        });
        let address = |port: &HostPort| {
            let mut asked = super::host_ports(&self.spec_of(row)?.service.spec);
            let is_it = |asked: &&PortConfig| asked.published.is_none_or(|number| number == port.published);
            asked.find(|asked| (asked.protocol, asked.target) == (port.protocol, port.target) && is_it(asked))?.address
        };
        let port = |port: &HostPort| PortConfig {
            name: port.name.clone(),
            protocol: port.protocol,
            target: port.target,
            published: Some(port.published),
            mode: PublishMode::Host,
            address: address(port),
        };
        TaskStatus {
            state: row.state,
            at: Timestamp(row.status_ms),
            message: message.filter(|text| !text.is_empty()).unwrap_or(usual_message(row.state)).to_owned(),
            reason,
            pod,
            exit_code: row.exit_code(),
            host_ports: extra.iter().flat_map(|extra| &extra.host_ports).map(port).collect(),
        }
    }

    fn pod_status(&self, handle: u32) -> Option<PodStatus> {
        let extra = self.extra(handle)?;
        convert::decode_pod_status(&extra.codes.pod.0, &extra.message)
    }
}

fn explanation_of(reason: Option<&Reason>) -> Explanation {
    Explanation { text: reason.map(ToString::to_string).unwrap_or_default(), code: Code::of(reason) }
}

impl Code {
    pub(super) fn of<T: WireForm>(value: Option<&T>) -> Self {
        Self(convert::encode_code(value))
    }
}
