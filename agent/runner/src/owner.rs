//! Owners of sandboxes.

use std::fmt;

use skep_proto::model::engine::ContainerConfig;
use skep_proto::model::{ContainerId, TaskId};

/// The owner of a sandbox and of the containers in it. Its text names the sandbox in the network layer.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub enum Owner {
    /// A task, whose containers share one sandbox.
    Task(TaskId),
    /// A container that belongs to no task.
    Container(ContainerId),
}

impl Owner {
    pub fn of(config: &ContainerConfig) -> Self {
        match &config.task {
            Some(owner) => Self::Task(owner.task),
            None => Self::Container(config.id),
        }
    }

    /// Reads its text form; the ids of containers and tasks differ in length. `None` for a sandbox of another kind.
    pub fn parse(text: &str) -> Option<Self> {
        text.parse().map(Self::Container).or_else(|_| text.parse().map(Self::Task)).ok()
    }
}

impl fmt::Display for Owner {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Task(id) => id.fmt(f),
            Self::Container(id) => id.fmt(f),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn an_owner_is_read_back_from_the_name_of_its_sandbox() {
        for owner in [Owner::Task(TaskId(7)), Owner::Container(ContainerId([0xab; 32]))] {
            assert_eq!(Owner::parse(&owner.to_string()), Some(owner));
        }
        assert_eq!(Owner::parse("lab"), None);
    }
}
