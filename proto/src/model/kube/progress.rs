//! What changes in a pod while its task keeps its state. It is the message of the task's status.

use std::fmt;

const RESTARTS: &str = "; restarts:";

#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct Progress {
    pub phase: Phase,
    /// For each container of the task.
    pub restarts: Vec<u32>,
}

#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub enum Phase {
    #[default]
    Ready,
    Initializing,
    Unready,
    /// A container has ended, and waits for its restart.
    BackingOff,
}

impl Phase {
    const ALL: [Self; 4] = [Self::Ready, Self::Initializing, Self::Unready, Self::BackingOff];

    fn as_str(self) -> &'static str {
        match self {
            Self::Ready => "ready",
            Self::Initializing => "initializing",
            Self::Unready => "not ready",
            Self::BackingOff => "waiting for a restart",
        }
    }
}

impl Progress {
    /// `None` for any other message.
    pub fn parse(message: &str) -> Option<Self> {
        let (phase, restarts) = message.split_once(RESTARTS).unwrap_or((message, ""));
        Some(Self {
            phase: Phase::ALL.into_iter().find(|known| known.as_str() == phase)?,
            restarts: restarts.split_whitespace().map(|count| count.parse().ok()).collect::<Option<_>>()?,
        })
    }

    /// Whether a running task with this message is ready.
    pub fn is_ready(message: &str) -> bool {
        Self::parse(message).is_none_or(|progress| progress.phase == Phase::Ready)
    }
}

impl fmt::Display for Progress {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(self.phase.as_str())?;
        if self.restarts.iter().any(|count| *count > 0) {
            f.write_str(RESTARTS)?;
            self.restarts.iter().try_for_each(|count| write!(f, " {count}"))?;
        }
        Ok(())
    }
}
