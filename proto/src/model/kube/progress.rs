//! What changes in a pod while its task keeps its state. It is the message of the task's status.

use std::collections::BTreeMap;
use std::fmt;

use crate::model::Timestamp;

const RESTARTS: &str = "; restarts:";
const ENDS: &str = "; ends:";
const OUT_OF_MEMORY: &str = ",oom";

#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct Progress {
    pub phase: Phase,
    /// For each container of the task.
    pub restarts: Vec<u32>,
    /// The last end of each container that is restarted in place, by its index.
    pub ends: BTreeMap<usize, End>,
}

/// The end of one run of a container.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct End {
    pub code: i32,
    pub is_out_of_memory: bool,
    pub started_at: Timestamp,
    pub finished_at: Timestamp,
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

impl End {
    /// Reads `INDEX,CODE,START,END[,oom]`.
    fn parse(text: &str) -> Option<(usize, Self)> {
        let plain = text.strip_suffix(OUT_OF_MEMORY);
        let parts: Vec<&str> = plain.unwrap_or(text).split(',').collect();
        let [index, code, started, finished] = parts.as_slice() else { return None };
        let end = Self {
            code: code.parse().ok()?,
            is_out_of_memory: plain.is_some(),
            started_at: Timestamp(started.parse().ok()?),
            finished_at: Timestamp(finished.parse().ok()?),
        };
        Some((index.parse().ok()?, end))
    }
}

impl Progress {
    /// `None` for any other message.
    pub fn parse(message: &str) -> Option<Self> {
        let (message, ends) = message.split_once(ENDS).unwrap_or((message, ""));
        let (phase, restarts) = message.split_once(RESTARTS).unwrap_or((message, ""));
        Some(Self {
            phase: Phase::ALL.into_iter().find(|known| known.as_str() == phase)?,
            restarts: restarts.split_whitespace().map(|count| count.parse().ok()).collect::<Option<_>>()?,
            ends: ends.split_whitespace().filter_map(End::parse).collect(),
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
        if !self.ends.is_empty() {
            f.write_str(ENDS)?;
        }
        self.ends.iter().try_for_each(|(index, end)| {
            let cause = if end.is_out_of_memory { OUT_OF_MEMORY } else { "" };
            write!(f, " {index},{},{},{}{cause}", end.code, end.started_at.0, end.finished_at.0)
        })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_message_is_read_as_it_was_written() {
        let end = End { code: 137, is_out_of_memory: true, started_at: Timestamp(5), finished_at: Timestamp(9) };
        let ends = [(0, End { code: -1, is_out_of_memory: false, ..end }), (2, end)].into();
        for progress in [Progress::default(), Progress { phase: Phase::BackingOff, restarts: vec![1, 0, 0], ends }] {
            assert_eq!(Progress::parse(&progress.to_string()), Some(progress));
        }
    }
}
