//! Consensus: one replicated log for all managers.
//!
//! ```text
//! Proposer ──entry──► openraft ──► LogStore ──► disk
//!    ▲                   │ ▲
//!    │                   │ └── network: one stream per follower, votes, snapshots
//!    └── own writes ──── StateMachine ──► Machine (the store), snapshots
//! ```
//! It must never acknowledge a write that is not on disk on a majority, never have two leaders in one term, and never
//! start from a log that may have lost acknowledged entries. It does not depend on the content of entries
//! ([`machine::Machine`]), the transport ([`network::Connector`]) or the disk ([`disk::Disk`]). See the README beside
//! this file.

mod compact;
pub mod config;
pub mod disk;
mod facade;
pub mod force_new_cluster;
mod forward;
mod growth;
mod inspect;
pub mod keys;
mod leadership;
pub mod log;
pub mod machine;
pub mod network;
mod node;
mod pace;
pub mod proposer;
pub mod quorum;
mod rivalry;
pub mod seal;
mod snapshot;
mod timers;
pub mod types;

pub use compact::Retention;
pub use config::Config;
pub use facade::{Member, Raft, RaftError, StartError};
pub use inspect::LogSummary;
pub use leadership::Leader;
pub use machine::{Halt, Machine, SnapshotSource};
pub use network::{ConnectError, Connector};
pub use pace::Ticks;
pub use proposer::{Applied, EntryCodec, Group, ProposeError, Proposer};
pub use types::{Peer, RaftId};
