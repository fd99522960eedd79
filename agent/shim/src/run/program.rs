//! Containers of another OCI runtime, such as runc or crun: its program creates and starts them in place of libcontainer
//! (runtime-spec, `runtime.md`, and the command line of runc).
//!
//! The program ends when the container exists. The shim is the subreaper, so the container's first process becomes its
//! child, and streams, signals, exec sessions and the end are as with libcontainer.

use std::fs;
use std::path::Path;
use std::process::{Command, Stdio};

use crate::protocol::Params;
use rustix::process::Pid;
use serde_json::Value;

use super::create::{CONSOLE_SOCKET, ChildStreams, STATE, read_spec, write_bundle};
use crate::seccomp;

/// The program's errors. Its standard error is the container's.
const LOG: &str = "runtime.log";
const PID_FILE: &str = "pid";
/// Some programs run others, such as nvidia-container-runtime.
const PATH: &str = "/usr/local/sbin:/usr/local/bin:/usr/sbin:/usr/bin:/sbin:/bin";

/// Creates the container from the files in `dir`; returns the pid of its first process.
///
/// # Errors
/// The program's message.
pub fn create(dir: &Path, params: &Params, streams: ChildStreams) -> Result<Pid, String> {
    if !params.secret_env.is_empty() {
        return Err("this runtime would write secret variables to the disk: mount the secrets as files".to_owned());
    }
    write_bundle(dir, &spec(dir, params)?)?;
    let mut command = command(dir, params, "create");
    command.arg("--bundle").arg(dir.join("bundle")).arg("--pid-file").arg(dir.join(PID_FILE));
    match streams {
        ChildStreams::Terminal => {
            // Short, because a socket's address is limited to 108 bytes, and absolute, because the program changes its
            // directory.
            let socket = format!("/proc/{}/cwd/{CONSOLE_SOCKET}", std::process::id());
            command.arg("--console-socket").arg(socket);
        }
        ChildStreams::Pipes([stdin, stdout, stderr]) => {
            command.stdin(stdin).stdout(stdout).stderr(stderr);
        }
    }
    command.arg(&params.id);
    run(dir, command)?;
    let created = || -> Result<Pid, String> {
        let text = fs::read_to_string(dir.join(PID_FILE)).map_err(|e| format!("reading the container's pid: {e}"))?;
        let pid = text.trim().parse().ok().and_then(Pid::from_raw).ok_or("the runtime wrote an invalid pid")?;
        params.limits.iter().try_for_each(crate::cgroup::write).map_err(|e| e.to_string())?;
        Ok(pid)
    };
    created().inspect_err(|_| delete(dir, params))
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
    let mut command = Command::new(program);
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

/// The container's configuration, with what the shim itself applies to containers of libcontainer.
fn spec(dir: &Path, params: &Params) -> Result<Value, String> {
    let mut spec = read_spec(dir)?;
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
