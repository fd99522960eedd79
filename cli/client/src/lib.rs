//! The client's commands, in Docker's grammar. They reach a daemon through its API alone, and this crate depends on no
//! part of a node.

pub mod client;
pub mod commands;
pub mod output;
mod terminal;
