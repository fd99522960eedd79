//! Creates the container: its cgroup, and a first process that waits for its start (runtime-spec, "Lifecycle").
//!
//! The shim forks that process, which sets itself up (`init`) and reports on a socket, as an exec session does.

mod cgroups;
mod dev;
mod hooks;
mod init;
mod mounts;
mod namespaces;
mod paths;
mod rootfs;
mod shared_pids;
mod spec;

use std::fmt::Display;
use std::os::fd::OwnedFd;
use std::path::Path;

use rustix::net::SendFlags;
use rustix::process::{Pid, Signal, WaitOptions, kill_process, waitpid};

pub use self::spec::Spec;
use super::process::{ChildEnds, Report, read_report};
use super::{exec, program};
use crate::protocol::Params;
use crate::sys::{self, Fork};

/// A container whose first process has not started its program yet.
pub struct Created {
    pub pid: Pid,
    /// The master side of its terminal.
    pub terminal: Option<OwnedFd>,
    /// For [`proceed`]; `None` with another runtime.
    pub waiting: Option<OwnedFd>,
}

/// Creates the container. `streams` are `None` for a terminal; `empty_mounts` is the namespace of
/// [`Params::empty_mounts`].
///
/// # Errors
/// An OCI runtime's message.
pub fn create(
    dir: &Path,
    params: &Params,
    spec: &Spec,
    streams: Option<ChildEnds>,
    empty_mounts: Option<OwnedFd>,
) -> Result<Created, String> {
    cgroups::create(params, &spec.linux)?;
    if spec.hooks.is_some() {
        // Hooks look up the root file system there.
        program::write_bundle(dir, params)?;
    }
    // In the shim, so that exec sessions inherit the same one.
    sys::new_session_keyring().during("creating a session keyring")?;
    let (ours, theirs) = exec::report_sockets().during("creating a socket")?;
    let mut pid = match namespaces::fork(&spec.linux).during("starting the container's first process")? {
        Fork::Parent(pid) => pid,
        Fork::Child => {
            drop(ours);
            let Err(text) = init::run(dir, params, spec, streams, empty_mounts, &theirs);
            exec::report_error(&theirs, &text);
            sys::exit_now(255)
        }
    };
    drop((theirs, streams));
    let terminal = complete(dir, params, spec, &mut pid, &ours).inspect_err(|_| {
        // Fails if the process has ended.
        let _ = kill_process(pid, Signal::KILL);
    })?;
    Ok(Created { pid, terminal, waiting: Some(ours) })
}

/// Waits for the setup of the first process, and does the parts that belong outside of the container. `pid`
/// changes if that process hands over to a child in a shared PID namespace.
fn complete(
    dir: &Path,
    params: &Params,
    spec: &Spec,
    pid: &mut Pid,
    init: &OwnedFd,
) -> Result<Option<OwnedFd>, String> {
    let mut terminal = None;
    let first = *pid;
    let mut wait = || loop {
        match read_report(init) {
            Some(Report::Waiting) => return Ok(()),
            Some(Report::Terminal(master)) => terminal = Some(master),
            Some(Report::Failed(text)) => return Err(text),
            Some(Report::End) => return Err("the container's first process died during its setup".to_owned()),
            Some(Report::Pid(child)) => *pid = child,
            None => {}
        }
    };
    if let Some(all) = &spec.hooks {
        wait()?;
        let state = hooks::State::new(dir, params, "creating", first.as_raw_nonzero().get());
        all.prestart.iter().chain(&all.create_runtime).try_for_each(|hook| hooks::run(hook, &state))?;
        proceed(init, first)?;
    }
    wait()?;
    if *pid != first {
        // From its end on, the child is the shim's.
        rustix::io::retry_on_intr(|| waitpid(Some(first), WaitOptions::empty())).during("waiting for the setup")?;
    }
    // Last, so that the setup does not count against them.
    params.limits.iter().try_for_each(crate::cgroup::write).map_err(|error| error.to_string())?;
    Ok(terminal)
}

/// Lets the waiting first process continue. It is sent its pid on the node, which hooks need.
///
/// # Errors
/// When it has died.
pub fn proceed(init: &OwnedFd, pid: Pid) -> Result<(), String> {
    let sent = rustix::net::send(init, &pid.as_raw_nonzero().get().to_le_bytes(), SendFlags::NOSIGNAL);
    sent.map(drop).during("starting the container")
}

/// Names the step in which an error occurred.
trait During<T> {
    fn during(self, step: impl Display) -> Result<T, String>;
}

impl<T, E: Display> During<T> for Result<T, E> {
    fn during(self, step: impl Display) -> Result<T, String> {
        self.map_err(|error| format!("{step}: {error}"))
    }
}
