//! Converts Compose files and Kubernetes manifests to specs.
//!
//! Each document is parsed into a tree with the location of each value ([`yaml`]), and interpreted by the reader of its
//! format ([`compose`], [`kube`]). The result of all files is one [`Stack`] ([`reader`]). All problems of all files are
//! collected with their locations before any is reported. This crate accesses neither the disk nor a cluster: callers
//! pass in a [`reader::Disk`].

mod check;
pub mod compose;
pub mod decode;
pub mod export;
#[cfg(test)]
pub mod fake;
pub mod fuzz;
pub mod kube;
pub mod placement;
#[cfg(test)]
mod plan_tests;
pub mod problem;
pub mod reader;
pub mod sources;
pub mod stack;
mod wanted;
pub mod yaml;
mod yaml_text;

pub use problem::{Problem, ProblemKind, Problems};
pub use reader::{Disk, Input, Opened, Options, open, read};
pub use stack::Stack;
