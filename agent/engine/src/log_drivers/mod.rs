//! Log drivers: what `--log-driver` and `--log-opt` mean, and how lines reach a receiver.
//!
//! ```text
//!  container -> shim -> log files -> Forwarder (this module, in the daemon) -> syslog, journald, GELF, Fluentd
//!                           '-----> docker logs
//! ```
//!
//! The shim writes the same files for every driver, so that `docker logs` always works and no receiver can stop a
//! container. The forwarder reads these files and remembers on disk how far it has sent them.
//!
//! `syslog`, `journald`, `gelf` and `fluentd` read options and format lines without I/O; `connection` and
//! `forwarder` act.

mod address;
mod attributes;
mod connection;
mod error;
mod fluentd;
mod forwarder;
mod gelf;
mod journald;
mod options;
mod position_file;
mod receiver;
mod sys;
mod syslog;
mod tag;
mod tls;

pub use self::attributes::Subject;
pub use self::error::OptionError;
pub use self::forwarder::{Forwarder, Phase};
pub use self::options::{DEFAULT_LOG, LogFiles, LogLimits, Settings, with_default};
pub use self::receiver::{Receiver, check};

/// The drivers that [`Settings::read`] knows, besides `none`.
pub const DRIVERS: [&str; 6] = ["fluentd", "gelf", "journald", "json-file", "local", "syslog"];
