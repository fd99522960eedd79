//! The two programs as cargo builds them.

use std::process::Command;

#[test]
fn the_version_names_the_release_and_the_commit() {
    let output = Command::new(env!("CARGO_BIN_EXE_skep")).arg("--version").output().unwrap();
    let expected = format!("skep {} ({})\n", env!("CARGO_PKG_VERSION"), env!("SKEP_COMMIT"));
    assert_eq!(String::from_utf8(output.stdout).unwrap(), expected);
}

#[test]
fn the_shim_needs_no_dynamic_linker() {
    // A dynamic linker would list the libraries and exit with 0 instead of starting the program (ld.so(8)).
    let output = Command::new(env!("CARGO_BIN_EXE_skep-shim")).env("LD_TRACE_LOADED_OBJECTS", "1").output().unwrap();
    assert_eq!((output.status.code(), output.stdout.as_slice()), (Some(64), &b""[..]));
    assert!(output.stderr.starts_with(b"usage: skep-shim"));
}

#[test]
fn output_to_a_full_disk_is_an_error_and_no_panic() {
    let full = std::fs::File::create("/dev/full").unwrap();
    let output = Command::new(env!("CARGO_BIN_EXE_skep")).stdout(full).output().unwrap();
    let said = String::from_utf8(output.stderr).unwrap();
    assert_eq!(said, "skep: cannot write the output: No space left on device (os error 28)\n");
    assert_eq!(output.status.code(), Some(1));
}
