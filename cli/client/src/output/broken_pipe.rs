//! Exits quietly when the reader of the program's output is gone, as after `| head`.

use std::io;
use std::panic::{self, AssertUnwindSafe};
use std::process::ExitCode;

/// Exit code that a shell reports for a program killed by `SIGPIPE` (128 + 13).
pub const CODE: u8 = 141;

/// The reader of our own output is gone. A connection that the daemon closes is a broken pipe too, but another error.
#[derive(Debug, thiserror::Error)]
#[error("the output is closed")]
struct Closed;

/// Marks an error from writing our own output.
pub fn mark(error: io::Error) -> io::Error {
    if error.kind() == io::ErrorKind::BrokenPipe { io::Error::new(error.kind(), Closed) } else { error }
}

/// Whether an error was caused by a closed output.
pub fn is_cause(error: &anyhow::Error) -> bool {
    let is_closed = |error: &io::Error| error.get_ref().is_some_and(|inner| inner.is::<Closed>());
    error.chain().any(|cause| cause.downcast_ref::<io::Error>().is_some_and(is_closed))
}

/// Whether a panic is that of `println!` or `eprintln!` for a closed output.
fn is_print_panic(payload: &(dyn std::any::Any + Send)) -> bool {
    let text = payload.downcast_ref::<String>().map(String::as_str).unwrap_or_default();
    text.starts_with("failed printing to std") && text.contains("Broken pipe")
}

/// Runs the program, and ends it without a message when its output is closed.
pub fn exit_quietly(run: impl FnOnce() -> ExitCode) -> ExitCode {
    let default_hook = panic::take_hook();
    panic::set_hook(Box::new(move |info| {
        if !is_print_panic(info.payload()) {
            default_hook(info);
        }
    }));
    match panic::catch_unwind(AssertUnwindSafe(run)) {
        Ok(code) => code,
        Err(payload) if is_print_panic(&*payload) => CODE.into(),
        Err(payload) => panic::resume_unwind(payload),
    }
}

#[cfg(test)]
mod tests {
    use anyhow::Context;

    use super::*;

    #[test]
    fn only_a_closed_output_of_our_own_ends_the_program_quietly() {
        let broken = || io::Error::from(io::ErrorKind::BrokenPipe);
        let own = Err::<(), _>(mark(broken())).context("printing").unwrap_err();
        let of_daemon = Err::<(), _>(broken()).context("asking the daemon").unwrap_err();
        assert!(is_cause(&own) && !is_cause(&of_daemon));
        assert!(is_print_panic(&"failed printing to stdout: Broken pipe (os error 32)".to_owned()));
        assert!(!is_print_panic(&"index out of bounds".to_owned()));
    }
}
