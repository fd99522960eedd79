//! Hooks, which devices of vendors bring (runtime-spec, "POSIX-platform Hooks").

use std::fs::File;
use std::io::{self, Read, Seek, Write};
use std::os::unix::process::CommandExt;
use std::path::Path;
use std::process::Child;
use std::time::Duration;

use rustix::event::{PollFd, PollFlags, Timespec, poll};
use rustix::fs::{MemfdFlags, memfd_create};
use rustix::process::{Pid, PidfdFlags, pidfd_open};
use serde_json::json;

use super::During;
use super::spec::Hook;
use crate::protocol::Params;
use crate::run::program::BUNDLE;

/// Bytes of a failed hook's output that its error quotes.
const MAX_OUTPUT: u64 = 2048;

/// What a hook reads from its standard input (runtime-spec, "State").
pub struct State(String);

impl State {
    pub fn new(dir: &Path, params: &Params, status: &str, pid: i32) -> Self {
        let bundle = dir.join(BUNDLE).display().to_string();
        Self(
            json!({"ociVersion": "1.0.2", "id": params.id, "status": status, "pid": pid, "bundle": bundle}).to_string(),
        )
    }
}

/// Runs a hook to its end.
pub fn run(hook: &Hook, state: &State) -> Result<(), String> {
    try_run(hook, state).during(format_args!("the hook {} failed", hook.path))
}

fn try_run(hook: &Hook, state: &State) -> io::Result<()> {
    // Unlike pipes, these never block.
    let file = |name| memfd_create(name, MemfdFlags::CLOEXEC).map(File::from);
    let mut input = file("state")?;
    let mut output = file("output")?;
    input.write_all(state.0.as_bytes())?;
    input.rewind()?;
    let mut command = crate::sys::command(&hook.path);
    if let Some((name, args)) = hook.args.split_first() {
        command.arg0(name).args(args);
    }
    command.env_clear().envs(hook.env.iter().filter_map(|entry| entry.split_once('=')));
    let mut child = command.stdin(input).stdout(output.try_clone()?).stderr(output.try_clone()?).spawn()?;
    if let Some(seconds) = hook.timeout.filter(|seconds| *seconds > 0)
        && !ends_within(&child, Duration::from_secs(seconds.into()))?
    {
        child.kill()?;
        child.wait()?;
        return Err(io::Error::other(format!("it did not end within {seconds} s")));
    }
    let status = child.wait()?;
    if status.success() {
        return Ok(());
    }
    let mut text = Vec::new();
    output.rewind()?;
    output.take(MAX_OUTPUT).read_to_end(&mut text)?;
    Err(io::Error::other(format!("{status}: {}", String::from_utf8_lossy(&text).trim())))
}

fn ends_within(child: &Child, limit: Duration) -> io::Result<bool> {
    let process = pidfd_open(Pid::from_child(child), PidfdFlags::empty())?;
    let limit = Timespec::try_from(limit).map_err(io::Error::other)?;
    Ok(rustix::io::retry_on_intr(|| poll(&mut [PollFd::new(&process, PollFlags::IN)], Some(&limit)))? > 0)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_hook_reads_the_state_and_its_failure_has_its_output() {
        let state = State::new(Path::new("/run"), &Params { id: "c1".into(), ..Params::default() }, "creating", 7);
        let sh = |script: &str, timeout| {
            let args = ["sh", "-c", script].map(str::to_owned).into();
            run(&Hook { path: "/bin/sh".into(), args, env: vec!["A=b=c".into()], timeout }, &state)
        };
        assert_eq!(sh(r#"read -r s; case "$A $s" in 'b=c '*'"pid":7'*) ;; *) exit 1; esac"#, None), Ok(()));
        assert_eq!(sh("echo no >&2; exit 3", Some(60)), Err("the hook /bin/sh failed: exit status: 3: no".into()));
        assert_eq!(sh("exec /bin/sleep 60", Some(1)), Err("the hook /bin/sh failed: it did not end within 1 s".into()));
    }
}
