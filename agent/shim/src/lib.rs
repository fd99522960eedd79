//! The parent and reaper of one container, and the program of the built-in image. [`main`] is the program `skep-shim`;
//! the daemon uses only [`protocol`], [`cgroup`] and [`clock`].
//!
//! ```text
//! skep-shim run DIR          the shim of the container whose run directory is DIR
//! docker-init -- WORD…       pid 1 of a container with `--init`: starts the command, reaps orphans
//! skep-shim compress         compresses standard input, a rotated log file, to standard output
//! skep-shim guard            kills a leased container when its shim dies
//! skep-shim whoami [...]     an HTTP server that reports its own identity and its client
//! sh -c 'whoami ...'         the same, in the built-in image
//! ```

mod apparmor;
pub mod cgroup;
pub mod clock;
mod devices;
mod home;
mod init;
mod launch;
pub mod protocol;
mod run;
mod seccomp;
mod sys;
mod whoami;

use std::ffi::OsString;
use std::path::Path;
use std::process::ExitCode;

/// Exit code for a wrong command line (sysexits.h).
const EX_USAGE: u8 = 64;

/// Runs the mode that the arguments of this process name.
pub fn main() -> ExitCode {
    let mut words = std::env::args_os();
    let program = words.next().unwrap_or_default();
    let words: Vec<OsString> = words.collect();
    match Path::new(&program).file_name().and_then(|name| name.to_str()) {
        Some("sh") => return whoami::shell(&words),
        Some("docker-init") => return init::main(&words),
        _ => {}
    }
    let outcome = match words.split_first() {
        Some((mode, [dir])) if mode == "run" => run::run(Path::new(dir)).map_err(|e| e.to_string()),
        Some((mode, [])) if mode == "compress" => run::compress().map_err(|e| e.to_string()),
        Some((mode, [])) if mode == "guard" => run::guard().map_err(|e| e.to_string()),
        Some((mode, words)) if mode == "init" => return init::main(words),
        Some((mode, options)) if mode == "whoami" => return whoami::main(options),
        _ => {
            eprintln!("usage: skep-shim run DIR | skep-shim init -- WORD... | skep-shim whoami [OPTION]...");
            return ExitCode::from(EX_USAGE);
        }
    };
    match outcome {
        Ok(()) => ExitCode::SUCCESS,
        Err(text) => {
            eprintln!("skep-shim: {text}");
            ExitCode::FAILURE
        }
    }
}
