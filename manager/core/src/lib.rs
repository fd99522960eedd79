//! The decisions of the managers, as pure functions of the cluster's state.
//!
//! Nothing here does I/O, reads a clock or draws a random number: time and ids are passed in. `skep-manager` feeds this
//! crate with the entries of the log and proposes its plans. A dry run and the tests do the same in memory.

pub mod admission;
pub mod allocator;
pub mod apply;
pub mod assignments;
pub mod autoscale;
pub mod cron;
pub mod gateway;
pub mod orchestrator;
pub mod placement;
mod pods;
pub mod reaper;
pub mod reconcile;
mod release;
pub mod scheduler;
pub mod stacks;
pub mod store;
mod trial;
pub mod view;
pub mod volumes;
pub mod world;
