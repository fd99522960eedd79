//! The answer to a dry run of a drain or a rebalance.

use serde::{Deserialize, Serialize};

/// What would become of one task.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct PlannedMove {
    pub service: String,
    /// 0 for a global service.
    pub slot: u32,
    /// The host name of its node.
    pub from: String,
    pub outcome: MoveOutcome,
}

#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case", tag = "kind")]
pub enum MoveOutcome {
    Moves {
        to: String,
    },
    MovesWithVolume {
        to: String,
    },
    /// It belongs to a global service.
    Stops,
    /// It is a job, and runs until it exits.
    Finishes,
    Stays {
        why: String,
    },
}
