//! Ephemeral containers. Each runs as a task of its own, a guest, in namespaces of the task that it debugs.

use std::fmt;

use crate::model::{ContainerId, Labels, TaskId};

/// The annotation of a guest's pod, and the label of its service.
pub const LABEL: &str = crate::labels::GUEST_LABEL;

/// Written as `TASK`, or `TASK/TARGET`.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct EphemeralContainer {
    pub host: TaskId,
    /// The position of the container whose processes it sees.
    pub target: Option<usize>,
}

impl EphemeralContainer {
    pub fn of(labels: &Labels) -> Option<Self> {
        Self::parse(labels.get(LABEL)?)
    }

    pub fn parse(text: &str) -> Option<Self> {
        let (host, target) = text.split_once('/').map_or((text, None), |(host, target)| (host, Some(target)));
        Some(Self { host: host.parse().ok()?, target: target.map(str::parse).transpose().ok()? })
    }

    pub fn network_of(self) -> ContainerId {
        ContainerId::of_task(self.host, self.target.unwrap_or(0))
    }

    pub fn processes_of(self) -> Option<ContainerId> {
        self.target.map(|_| self.network_of())
    }
}

impl fmt::Display for EphemeralContainer {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}", self.host)?;
        self.target.map_or(Ok(()), |target| write!(f, "/{target}"))
    }
}
