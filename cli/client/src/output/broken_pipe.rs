//! Exits quietly when the reader of the program's output is gone, as after `| head`.

use std::io::{self, Write};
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

/// Why `println!` or `eprintln!` has failed, if the panic is theirs.
fn print_failure(payload: &(dyn std::any::Any + Send)) -> Option<&str> {
    let text = payload.downcast_ref::<String>()?.strip_prefix("failed printing to std")?;
    Some(text.split_once(": ")?.1)
}

/// Runs the program. It ends without a message when its output is closed, and with an error when its output cannot be
/// written for another reason, such as a full disk.
pub fn exit_quietly(run: impl FnOnce() -> ExitCode) -> ExitCode {
    let is_closed = |why: &str| why.contains("Broken pipe");
    let default_hook = panic::take_hook();
    panic::set_hook(Box::new(move |info| match print_failure(info.payload()) {
        Some(why) if is_closed(why) => {}
        Some(why) => _ = writeln!(io::stderr(), "skep: cannot write the output: {why}"),
        None => default_hook(info),
    }));
    panic::catch_unwind(AssertUnwindSafe(run)).unwrap_or_else(|payload| match print_failure(&*payload) {
        Some(why) if is_closed(why) => CODE.into(),
        Some(_) => ExitCode::FAILURE,
        None => panic::resume_unwind(payload),
    })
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
        let of_print = "failed printing to stdout: Broken pipe (os error 32)".to_owned();
        assert_eq!(print_failure(&of_print), Some("Broken pipe (os error 32)"));
        assert_eq!(print_failure(&"index out of bounds: the len is 0".to_owned()), None);
    }
}
