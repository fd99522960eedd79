//! Programs of others that a machine may lack.

use std::io::Write;
use std::path::PathBuf;

/// Reports that a test, or a part of one, does not run because `what` is missing.
///
/// # Panics
/// With `CI=true`, where every test must run.
pub fn left_out(what: &str) {
    let is_ci = std::env::var_os("CI").is_some_and(|value| value == "true");
    assert!(!is_ci, "{what} is missing, and with CI=true every test must run; deploy/test fetches it");
    // The test harness would hide `eprintln!` of a test that passes.
    let _ = writeln!(std::io::stderr(), "left out: a test that needs {what}");
}

/// The path that an environment variable names; else as [`left_out`].
pub fn optional(variable: &str) -> Option<PathBuf> {
    let found = std::env::var_os(variable).map(PathBuf::from);
    if found.is_none() {
        left_out(&format!("${variable}"));
    }
    found
}
