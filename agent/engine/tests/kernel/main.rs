//! Tests of the engine on a real kernel, in one binary to save linking time.

#[path = "../support/mod.rs"]
mod support;

mod budget;
mod containers;
mod files;
mod freeze;
mod images;
mod isolation;
mod memory;
mod mounts;
mod policies;
mod resources;
mod restart;
mod runtimes;
mod setup;
mod streams;
mod upload;
mod volumes;
