//! Output for users: tables, formats, error chains and exit codes.

pub mod broken_pipe;
pub mod format;
pub mod human;
pub mod table;

use std::io::IsTerminal;
use std::process::ExitCode;

/// Exit code for a command line that cannot be parsed, as with Docker's client.
pub const MISUSE: u8 = 125;

/// An error with an exit code of its own.
#[derive(Debug, thiserror::Error)]
#[error("{message}")]
pub struct Status {
    pub code: u8,
    pub message: String,
}

/// An error with its causes, on one line.
pub fn chain(error: &anyhow::Error) -> String {
    // It may quote the output of containers.
    skep_proto::chain(error.as_ref()).split('\n').map(skep_proto::text::printable).collect::<Vec<_>>().join("\n")
}

/// The exit code for an error.
pub fn exit_code(error: &anyhow::Error) -> ExitCode {
    error.downcast_ref::<Status>().map_or(ExitCode::FAILURE, |status| ExitCode::from(status.code))
}

/// Tells a person at a terminal of a consequence that is easy to overlook. Scripts would repeat it in every run.
pub fn advise(text: &str) {
    if std::io::stderr().is_terminal() {
        eprintln!("Note: {text}");
    }
}
