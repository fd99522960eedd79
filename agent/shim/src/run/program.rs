//! Containers of another OCI runtime, such as runc or crun: its program creates and starts them in place of `create`
//! (runtime-spec, `runtime.md`, and the command line of runc).
//!
//! The program ends when the container exists. The shim is the subreaper, so the container's first process becomes its
//! child, and streams, signals, exec sessions and the end are as without it.

use std::os::fd::OwnedFd;
use std::os::unix::net::UnixListener;
use std::path::Path;
use std::process::{Command, Stdio};
use std::{fs, io};

use rustix::process::{Pid, Uid};
use rustix::pty::{OpenptFlags, ioctl_tiocgptpeer};
use serde_json::Value;

use super::create::Created;
use super::exec;
use super::process::{self, ChildEnds};
use crate::protocol::{Params, SPEC};
use crate::seccomp;

/// The directory with `config.json`.
pub const BUNDLE: &str = "bundle";
const STATE: &str = "state";
/// The socket on which the program sends the terminal's master side.
const CONSOLE_SOCKET: &str = "console.sock";
/// The program's errors. Its standard error is the container's.
const LOG: &str = "runtime.log";
const PID_FILE: &str = "pid";
/// Some programs run others, such as nvidia-container-runtime.
const PATH: &str = "/usr/local/sbin:/usr/local/bin:/usr/sbin:/usr/bin:/sbin:/bin";

/// Creates the container from the files in `dir`. `streams` are `None` for a terminal, which `user` then owns.
///
/// # Errors
/// The program's message.
pub fn create(dir: &Path, params: &Params, streams: Option<ChildEnds>, user: Uid) -> Result<Created, String> {
    if !params.secret_env.is_empty() {
        return Err("this runtime would write secret variables to the disk: mount the secrets as files".to_owned());
    }
    write_bundle(dir, params)?;
    // For exec sessions, which the shim starts itself.
    crate::sys::new_session_keyring().map_err(|e| format!("creating a session keyring: {e}"))?;
    let text = |e: io::Error| format!("preparing the container's terminal: {e}");
    let console = streams.is_none().then(|| UnixListener::bind(CONSOLE_SOCKET)).transpose().map_err(text)?;
    let mut command = command(dir, params, "create");
    command.arg("--bundle").arg(dir.join(BUNDLE)).arg("--pid-file").arg(dir.join(PID_FILE));
    match streams {
        None => {
            // Short, because a socket's address is limited to 108 bytes, and absolute, because the program changes its
            // directory.
            let socket = format!("/proc/{}/cwd/{CONSOLE_SOCKET}", std::process::id());
            command.arg("--console-socket").arg(socket);
        }
        Some([stdin, stdout, stderr]) => {
            command.stdin(stdin).stdout(stdout).stderr(stderr);
        }
    }
    command.arg(&params.id);
    run(dir, command)?;
    let created = || -> Result<Created, String> {
        let pid = fs::read_to_string(dir.join(PID_FILE)).map_err(|e| format!("reading the container's pid: {e}"))?;
        let pid = pid.trim().parse().ok().and_then(Pid::from_raw).ok_or("the runtime wrote an invalid pid")?;
        params.limits.iter().try_for_each(crate::cgroup::write).map_err(|e| e.to_string())?;
        let terminal = console.map(|console| receive_terminal(&console, params, user)).transpose().map_err(text)?;
        Ok(Created { pid, terminal, waiting: None })
    };
    created().inspect_err(|_| delete(dir, params))
}

fn receive_terminal(console: &UnixListener, params: &Params, user: Uid) -> io::Result<OwnedFd> {
    let terminal = process::receive_terminal(console)?;
    if params.rows > 0 && params.columns > 0 {
        exec::set_size(&terminal, params.rows, params.columns)?;
    }
    if !user.is_root() {
        let flags = OpenptFlags::RDWR | OpenptFlags::NOCTTY | OpenptFlags::CLOEXEC;
        process::give(&ioctl_tiocgptpeer(&terminal, flags)?, user)?;
    }
    Ok(terminal)
}

/// Writes the configuration for other programs.
pub fn write_bundle(dir: &Path, params: &Params) -> Result<(), String> {
    let bundle = dir.join(BUNDLE);
    let spec = spec(dir, params)?;
    let written = fs::create_dir_all(&bundle).and_then(|()| fs::write(bundle.join("config.json"), spec.to_string()));
    written.map_err(|e| format!("writing the container's configuration: {e}"))
}

/// Starts the created container.
///
/// # Errors
/// The program's message.
pub fn start(dir: &Path, params: &Params) -> Result<(), String> {
    let mut command = command(dir, params, "start");
    command.arg(&params.id);
    run(dir, command)
}

/// Lets the program clean up after the container.
pub fn delete(dir: &Path, params: &Params) {
    let mut command = command(dir, params, "delete");
    command.arg("--force").arg(&params.id);
    // The daemon removes cgroup and files in any case.
    let _ = run(dir, command);
}

fn command(dir: &Path, params: &Params, verb: &str) -> Command {
    let (program, arguments) = params.runtime.split_first().map_or(("", &[][..]), |(name, rest)| (name.as_str(), rest));
    let mut command = crate::sys::command(program);
    command.args(arguments).arg("--root").arg(dir.join(STATE)).arg("--log").arg(dir.join(LOG));
    command.args(["--log-format", "json", verb]).env_clear().env("PATH", PATH);
    command.stdin(Stdio::null()).stdout(Stdio::null()).stderr(Stdio::null());
    command
}

/// Waits for the program's end.
fn run(dir: &Path, mut command: Command) -> Result<(), String> {
    let program = command.get_program().to_string_lossy().into_owned();
    let status = command.status().map_err(|e| format!("the runtime {program} cannot be started: {e}"))?;
    if status.success() {
        return Ok(());
    }
    let log = fs::read_to_string(dir.join(LOG)).unwrap_or_default();
    Err(last_error(&log).unwrap_or_else(|| format!("the runtime {program} failed: {status}")))
}

/// The last error in a log of JSON lines, in runc's words where clients look for them.
fn last_error(log: &str) -> Option<String> {
    let lines = log.lines().rev().filter_map(|line| serde_json::from_str::<Value>(line).ok());
    let text = lines.into_iter().find(|line| line["level"] == "error")?["msg"].as_str()?.to_owned();
    // crun's words for a program that does not exist.
    if let Some(name) = text.strip_prefix("executable file `").and_then(|rest| rest.split('`').next()) {
        return Some(format!("exec: {name:?}: executable file not found in $PATH"));
    }
    Some(text.find("exec: \"").map_or(text.as_str(), |at| &text[at..]).to_owned())
}

/// The container's configuration, with what the shim itself applies to the containers that it creates.
fn spec(dir: &Path, params: &Params) -> Result<Value, String> {
    let spec = fs::read(dir.join(SPEC)).and_then(|text| Ok(serde_json::from_slice(&text)?));
    let mut spec: Value = spec.map_err(|e| format!("reading the container's configuration: {e}"))?;
    spec["process"]["noNewPrivileges"] = params.no_new_privileges.into();
    if !params.apparmor.is_empty() {
        spec["process"]["apparmorProfile"] = params.apparmor.as_str().into();
    }
    if params.seccomp {
        let given = &params.seccomp_profile;
        spec["linux"]["seccomp"] = if given.is_empty() {
            seccomp::document(&params.capabilities)
        } else {
            serde_json::from_str(given).map_err(|e| format!("reading the seccomp profile: {e}"))?
        };
    }
    Ok(spec)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn errors_are_found_in_the_logs_of_runc_and_crun() {
        let runc = r#"{"level":"warning","msg":"a","time":""}
{"level":"error","msg":"runc create failed: unable to start container process: exec: \"no\": executable file not found in $PATH","time":""}"#;
        assert_eq!(last_error(runc).unwrap(), "exec: \"no\": executable file not found in $PATH");
        let crun =
            r#"{"msg":"executable file `no` not found in $PATH: No such file or directory","level":"error","time":""}"#;
        assert_eq!(last_error(crun).unwrap(), "exec: \"no\": executable file not found in $PATH");
        assert_eq!(last_error("not JSON\n"), None);
    }
}
