//! The name server of sandboxes: zones, messages, and the tasks that serve queries on 127.0.0.11.
//!
//! ```text
//! datagram or stream -> fast_path::Question::read -> resolve::find -> reply
//!               else -> message::parse -> resolve::decide -> reply, or forward::Forwarder -> reply
//! ```
//! `zone`, `patch`, `message`, `fast_path` and `resolve` do no I/O.

mod exercise;
pub mod fast_path;
pub mod forward;
pub mod message;
pub mod patch;
pub mod record;
pub mod resolve;
pub mod server;
pub mod upstream;
pub mod zone;

pub use exercise::exercise_message;
