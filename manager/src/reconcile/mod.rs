//! The driver that runs the planners of [`skep_core::reconcile`] on the replicated log.

mod driver;
mod duties;
#[cfg(test)]
mod tests;

pub use driver::{Reconciler, Round, drive, run};
pub use duties::{Duties, DutyDriver};
pub use skep_core::reconcile::*;
pub use skep_proto::model::Clock;
