//! What the program `skep` does: client commands in Docker's grammar, and the daemon that serves them.

use std::process::ExitCode;

use skep_client::output;

mod commands;
#[cfg(node)]
mod lab;

use commands::Invocation;

const COMMIT: &str = env!("SKEP_COMMIT");
const VERSION: &str = concat!(env!("CARGO_PKG_VERSION"), " (", env!("SKEP_COMMIT"), ")");

/// Runs the command that the arguments of this process name.
pub fn main() -> ExitCode {
    output::broken_pipe::exit_quietly(run)
}

fn run() -> ExitCode {
    let mut command = commands::help::command();
    // `skep` alone prints the help.
    if std::env::args_os().len() == 1 {
        print!("{}", command.render_help());
        return ExitCode::SUCCESS;
    }
    let invocation = match command.try_get_matches().and_then(|given| Invocation::from_matches(&given)) {
        Ok(invocation) => invocation,
        Err(error) => {
            // Printing fails when the output is closed, and then there is no way to report it.
            let _ = error.print();
            return if error.use_stderr() { ExitCode::from(output::MISUSE) } else { ExitCode::SUCCESS };
        }
    };
    match invocation.run() {
        Ok(code) => code,
        Err(error) if output::broken_pipe::is_cause(&error) => output::broken_pipe::CODE.into(),
        Err(error) => {
            eprintln!("skep: {}", output::chain(&error));
            #[cfg(node)]
            if error.is::<skep_daemon::config::UsageError>() {
                // Invalid settings of the daemon (sysexits.h, `EX_USAGE`).
                return 64.into();
            }
            output::exit_code(&error)
        }
    }
}
