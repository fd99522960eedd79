//! Applies of stacks: a manager decides what changes and writes it, and the leader judges the release.
//!
//! ```text
//! skep apply, dashboard -> stacks.rs -> apply/:     admits, gathers, decides, completes and writes
//!                                       planner.rs: on the leader, asks the core for the verdict and the undo
//! skep stack rm, skep down, the end of a preview -> removal/
//! ```

mod apply;
mod credentials;
mod export;
pub mod files;
pub mod follow;
pub mod inventory;
mod kept_images;
mod life_cycles;
mod limit;
mod messages;
mod networks;
mod pins;
mod planner;
mod pods;
pub mod previews;
pub mod protection;
mod pulls;
pub mod release;
pub mod removal;
pub mod restore_plan;
pub mod revisions;
mod rollback;
pub mod sealed;
pub mod settings;
mod stacks;
mod storage;
mod takeover;
#[cfg(test)]
mod testing;
#[cfg(test)]
mod tests;
mod transactions;
mod unattended;
pub mod unsettled;
mod values;

use skep_proto::model::document::Unreadable;
use skep_proto::model::stack::rights;

pub use life_cycles::with_swarm_life_cycle;
pub use limit::StackLimit;
pub use messages::{Answer, CANCELLED, ExportFormat, Progress, Request, ResolveImage, RevisionResult};
pub use planner::Releases;
pub use rollback::Rollback;
pub use skep_core::apply::Accepted;
pub use skep_manifest::export::Exported;
pub use skep_manifest::kube::known::StackContext;
pub use skep_manifest::reader::is_stack_name;
use skep_proto::ControlError;
pub use skep_proto::model::stack::revision::Revision;
pub use stacks::Stacks;
pub use storage::backups::{empty_starts, empty_volumes};
pub use takeover::Takeovers;
pub use unattended::Unattended;
pub use values::amendment::Amendment;
pub use values::change::{Existing, VariablesAnswer, VariablesOutcome, VariablesRequest};
pub use values::conceal::without_stored_values;

/// Largest request in bytes: 64 MiB of files, and secrets and configs in base64.
pub const MAX_REQUEST_BYTES: usize = 128 << 20;

#[derive(Debug, thiserror::Error)]
pub enum StackError {
    #[error("{0}")]
    Invalid(String),
    #[error("{0}")]
    NotFound(String),
    #[error("{0}")]
    Forbidden(String),
    #[error("the repository needs rights that no admin has approved: {}", rights::flags(.0))]
    NeedsRights(rights::Rights),
    #[error("another apply of the stack {0} came first; nothing was changed: apply again")]
    Conflict(String),
    #[error(transparent)]
    Control(#[from] ControlError),
}

impl From<Unreadable> for StackError {
    fn from(error: Unreadable) -> Self {
        Self::Invalid(error.to_string())
    }
}
