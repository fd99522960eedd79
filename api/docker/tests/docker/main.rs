//! The Docker API over a manager and fake engines: recorded exchanges, streams byte by byte, and the stock CLI.

#![expect(clippy::unwrap_used, reason = "clippy exempts only functions marked as tests, and this whole crate is one")]

mod cli;
mod clients;
mod face;
mod fake;
mod image_transfer;
mod recorded;
mod recreate;
mod reference;
mod refusals;
mod streams;
