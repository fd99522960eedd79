//! The decisions of the managers, as pure functions of the cluster's state.
//!
//! Nothing here does I/O, reads a clock or draws a random number: time and ids are passed in. `skep-manager` feeds this
//! crate with the entries of the log and proposes its plans. A dry run and the tests do the same in memory.
//! APIs read the state through a [`view::View`], and call the functions of this crate directly.

pub mod admission;
pub mod allocator;
pub mod apply;
pub mod assignments;
pub mod autoscale;
pub mod cron;
pub mod exposure;
pub mod gateway;
pub mod namespace_objects;
pub mod orchestrator;
pub mod ownership;
pub mod placement;
pub mod pod_network;
mod pods;
pub mod reaper;
pub mod reconcile;
pub mod release;
pub mod scheduler;
pub mod stack_storage;
pub mod stacks;
pub mod store;
pub mod trial;
pub mod view;
pub mod volumes;
pub mod what_if;
pub mod world;
