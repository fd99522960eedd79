//! `docker run --init`: a pid 1 that starts the container's program, forwards signals to it, and reaps orphans. The
//! kernel applies no default signal actions to pid 1, and makes it the parent of every orphan.
//!
//! Docker's is tini, so entry points call `docker-init` with tini's options and variables.

use std::ffi::OsString;
use std::io::{self, ErrorKind};
use std::os::unix::process::CommandExt;
use std::process::{Command, ExitCode};

use rustix::process::{
    Pid, Signal, WaitOptions, WaitStatus, getpid, set_child_subreaper, set_parent_process_death_signal, setpgid, wait,
};

use crate::sys::{self, AllSignals, Fork};

const USAGE: &str = "usage: docker-init [-s] [-g] [-w] [-v] [-p SIGNAL] [-e CODE]... [--] PROGRAM [ARGUMENT]...";

/// Those that `-p` takes.
const SIGNALS: [(&str, Signal); 7] = [
    ("SIGHUP", Signal::HUP),
    ("SIGINT", Signal::INT),
    ("SIGQUIT", Signal::QUIT),
    ("SIGKILL", Signal::KILL),
    ("SIGUSR1", Signal::USR1),
    ("SIGUSR2", Signal::USR2),
    ("SIGTERM", Signal::TERM),
];

#[derive(Debug, Default, PartialEq, Eq)]
struct Options<'a> {
    is_subreaper: bool,
    signals_group: bool,
    reports_orphans: bool,
    parent_death: Option<Signal>,
    /// Exit codes of the program that become 0.
    successes: Vec<u8>,
    /// At least one word.
    command: &'a [OsString],
}

/// Runs the command that follows the options in `words`, and returns its exit code.
pub fn main(words: &[OsString]) -> ExitCode {
    if words == ["--version"] {
        println!("skep-shim version {}", env!("CARGO_PKG_VERSION"));
        return ExitCode::SUCCESS;
    }
    let Some(mut options) = parse(words) else {
        eprintln!("{USAGE}");
        return ExitCode::FAILURE;
    };
    options.is_subreaper |= std::env::var_os("TINI_SUBREAPER").is_some();
    options.signals_group |= std::env::var_os("TINI_KILL_PROCESS_GROUP").is_some();
    match run(&options) {
        Ok(code) if options.successes.contains(&code) => ExitCode::SUCCESS,
        Ok(code) => ExitCode::from(code),
        Err(error) => {
            eprintln!("init: starting the program: {error}");
            ExitCode::FAILURE
        }
    }
}

fn parse(mut words: &[OsString]) -> Option<Options<'_>> {
    let mut options = Options::default();
    while let Some(mut letters) = words.first()?.to_str().and_then(|word| word.strip_prefix('-')) {
        words = &words[1..];
        if letters == "-" {
            break;
        }
        while !letters.is_empty() {
            let letter;
            (letter, letters) = letters.split_at_checked(1)?;
            let mut value = || match std::mem::take(&mut letters) {
                "" => words.split_off_first()?.to_str(),
                rest => Some(rest),
            };
            match letter {
                "s" => options.is_subreaper = true,
                "g" => options.signals_group = true,
                "w" | "v" => options.reports_orphans = true,
                "e" => options.successes.push(value()?.parse().ok()?),
                "p" => {
                    let name = value()?;
                    options.parent_death = Some(SIGNALS.iter().find(|(known, _)| *known == name)?.1);
                }
                _ => return None,
            }
        }
    }
    (!words.is_empty()).then_some(Options { command: words, ..options })
}

fn run(options: &Options<'_>) -> io::Result<u8> {
    let signals = AllSignals::block();
    if options.is_subreaper {
        set_child_subreaper(Some(getpid()))?;
    }
    if options.parent_death.is_some() {
        set_parent_process_death_signal(options.parent_death)?;
    }
    match sys::fork()? {
        Fork::Child => sys::exit_now(become_program(options.command)),
        Fork::Parent(child) => {
            // The group must exist for the first signal. Fails if the child was faster.
            let _ = setpgid(Some(child), Some(child));
            Ok(supervise(child, &signals, options))
        }
    }
}

/// Returns a shell's exit code for a failure; does not return on success.
fn become_program(words: &[OsString]) -> i32 {
    // The program gets its own process group in the terminal's foreground, so that only it receives signals from the
    // keyboard. Without a terminal these calls fail, which is harmless.
    let _ = setpgid(None, None);
    let _ = rustix::termios::tcsetpgrp(rustix::stdio::stdin(), getpid());
    sys::reset_signals();
    // By execvp(3), which gives a script without `#!` to the shell.
    let error = Command::new(&words[0]).args(&words[1..]).exec();
    eprintln!("init: exec {}: {error}", words[0].display());
    match error.kind() {
        ErrorKind::NotFound => 127,
        ErrorKind::PermissionDenied => 126,
        _ => 1,
    }
}

/// Forwards signals and reaps processes until `child` ends; returns its exit code.
fn supervise(child: Pid, signals: &AllSignals, options: &Options<'_>) -> u8 {
    let number = child.as_raw_nonzero().get();
    loop {
        match signals.wait() {
            Some(libc::SIGCHLD) => {
                while let Ok(Some((pid, status))) = wait(WaitOptions::NOHANG) {
                    match code(status) {
                        Some(code) if pid == child => return code,
                        _ if options.reports_orphans => eprintln!("init: reaped the orphan {}", pid.as_raw_nonzero()),
                        _ => {}
                    }
                }
            }
            // Job control signals to this process, which uses the terminal neither for input nor for output.
            Some(libc::SIGTTIN | libc::SIGTTOU) | None => {}
            // Fails if the child has just ended; the next SIGCHLD reports that.
            Some(signal) => drop(sys::kill(if options.signals_group { -number } else { number }, signal)),
        }
    }
}

fn code(status: WaitStatus) -> Option<u8> {
    let code = status.exit_status().or_else(|| status.terminating_signal().map(|signal| 128 + signal))?;
    Some(u8::try_from(code).unwrap_or(u8::MAX))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn options_are_read_as_by_getopt_and_end_at_the_command() {
        let words = |line: &str| line.split_whitespace().map(OsString::from).collect::<Vec<_>>();
        let expected = Options {
            is_subreaper: true,
            signals_group: true,
            reports_orphans: false,
            parent_death: Some(Signal::TERM),
            successes: vec![143, 2],
            command: &words("ls -w"),
        };
        for line in ["-sge143 -e 2 -p SIGTERM -- ls -w", "-s -g -e 143 -e2 -pSIGTERM ls -w"] {
            assert_eq!(parse(&words(line)).as_ref(), Some(&expected), "{line}");
        }
        for wrong in ["", "--", "-s", "-e", "-e 256 ls", "-p NONE ls", "-x ls", "-ä ls"] {
            assert_eq!(parse(&words(wrong)), None, "{wrong}");
        }
    }
}
