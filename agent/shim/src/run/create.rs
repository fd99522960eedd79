//! Creates the container with libcontainer, in a short-lived child process.
//!
//! libcontainer changes the process that calls it (dumpable flag, score adjustment, working directory), so it never
//! runs in the shim itself. [`Confinement::exec`] replaces its last steps: libcontainer can load a seccomp filter only
//! with a C library, and not at all for exec sessions.

use std::collections::HashMap;
use std::fs::{self, File};
use std::io::{Read, Write};
use std::os::fd::{AsFd, OwnedFd};
use std::path::Path;

use crate::protocol::{Params, SCRATCH, SPEC};
use libcontainer::container::builder::ContainerBuilder;
use libcontainer::oci_spec::runtime::Spec;
use libcontainer::syscall::syscall::SyscallType;
use libcontainer::workload::{Executor, ExecutorError, ExecutorSetEnvsError, ExecutorValidationError};
use rustix::pipe::{PipeFlags, pipe_with};
use rustix::process::{Pid, WaitOptions, waitpid};
use rustix::thread::ThreadNameSpaceType;
use serde_json::Value;

use super::{bound_dev, staging};
use crate::launch::{Confinement, find};
use crate::sys::{self, Fork};

/// libcontainer's id of the container. It only needs to be unique in the shim, and a short name keeps socket paths
/// short.
const NAME: &str = "c";
/// libcontainer's state directory, which contains [`START_SOCKET`].
pub const STATE: &str = "state";
/// The created container waits for a connection to this socket before it starts the program.
pub const START_SOCKET: &str = "state/c/notify.sock";
/// The socket on which libcontainer sends the terminal's master side.
pub const CONSOLE_SOCKET: &str = "console.sock";

/// The container's ends of its streams.
pub enum ChildStreams {
    /// A terminal, whose master side arrives on [`CONSOLE_SOCKET`].
    Terminal,
    /// Standard input, output and error.
    Pipes([OwnedFd; 3]),
}

/// Creates the container from the files in `dir`; returns the pid of its init, a child of this process. `empty_mounts`
/// is the namespace of [`Params::empty_mounts`].
///
/// # Errors
/// An OCI runtime's message.
pub fn create(
    dir: &Path,
    params: &Params,
    streams: ChildStreams,
    empty_mounts: Option<OwnedFd>,
) -> Result<Pid, String> {
    let text = |e: std::io::Error| format!("starting a helper process: {e}");
    let (read, write) = pipe_with(PipeFlags::CLOEXEC).map_err(|e| text(e.into()))?;
    match sys::fork().map_err(text)? {
        Fork::Child => {
            sys::reset_signals();
            let answer = match build(dir, params, streams, empty_mounts) {
                Ok(pid) => format!("+{pid}"),
                Err(text) => format!("-{text}"),
            };
            // Fails if the shim has died.
            let _ = File::from(write).write_all(answer.as_bytes());
            sys::exit_now(0)
        }
        Fork::Parent(child) => {
            drop((write, streams));
            // The container's init inherits the pipe's writing end, so end of file never comes: read once after the
            // child has ended.
            while let Err(rustix::io::Errno::INTR) = waitpid(Some(child), WaitOptions::empty()) {}
            let mut buffer = vec![0; 16 * 1024];
            let len = match rustix::fs::fcntl_setfl(&read, rustix::fs::OFlags::NONBLOCK) {
                Ok(()) => File::from(read).read(&mut buffer).unwrap_or(0),
                Err(_) => 0,
            };
            let answer = String::from_utf8_lossy(&buffer[..len]);
            match answer.strip_prefix('+').and_then(|p| p.parse().ok()).and_then(Pid::from_raw) {
                Some(pid) => Ok(pid),
                None if answer.is_empty() => Err("the helper process that creates the container died".to_owned()),
                None => Err(answer.trim_start_matches('-').to_owned()),
            }
        }
    }
}

fn build(dir: &Path, params: &Params, streams: ChildStreams, empty_mounts: Option<OwnedFd>) -> Result<Pid, String> {
    let confinement = Confinement::new(params, &params.capabilities).map_err(|e| e.to_string())?;
    let secret_env = secret_env(params)?;
    let mut spec = without_confinement(read_spec(dir)?);
    let has_bound_dev = bound_dev::set_aside(&mut spec);
    let staged = empty_mounts.map_or(Ok(None), |empty| staging::enter(empty, &spec, dir, &params.cgroups));
    let staged = staged.map_err(|e| format!("preparing the container's mounts: {e}"))?;
    let (spec, dir, scratch) = match &staged {
        Some(staged) => (&staged.spec, staged.run.as_path(), Path::new(SCRATCH)),
        None => (&spec, dir, dir),
    };
    write_bundle(scratch, spec)?;
    let builder = ContainerBuilder::new(NAME.to_owned(), SyscallType::default())
        .with_root_path(dir.join(STATE))
        .map_err(|e| describe(&e))?
        .with_executor(Launch { confinement, has_bound_dev, secret_env });
    let builder = match streams {
        ChildStreams::Terminal => builder.with_console_socket(Some(dir.join(CONSOLE_SOCKET))),
        ChildStreams::Pipes([stdin, stdout, stderr]) => {
            builder.with_stdin(stdin).with_stdout(stdout).with_stderr(stderr)
        }
    };
    let built = builder.as_init(scratch.join("bundle")).with_systemd(false).as_sibling(true).with_detach(true).build();
    // The second part is the terminal of a container in the foreground, which this one is not.
    let (container, _) = built.map_err(|e| describe(&e))?;
    let pid = container.pid().ok_or("the runtime returned no pid for the container")?;
    let pid = Pid::from_raw(pid.as_raw()).ok_or("the runtime returned an invalid pid")?;
    complete(spec, params, pid).inspect_err(|_| {
        // The init waits for its start, which must not happen.
        let _ = rustix::process::kill_process(pid, rustix::process::Signal::KILL);
    })?;
    Ok(pid)
}

/// Does what libcontainer omits: sets the limits, attaches device rules on cgroup version 2, and enables the loopback
/// interface.
fn complete(spec: &Value, params: &Params, init: Pid) -> Result<(), String> {
    params.limits.iter().try_for_each(crate::cgroup::write).map_err(|e| e.to_string())?;
    if !params.device_cgroup.is_empty() {
        crate::devices::attach_rules(spec, Path::new(&params.device_cgroup)).map_err(|e| {
            format!(
                "the container is not started, because its device rules cannot be enforced: loading a BPF program: {e}"
            )
        })?;
    }
    let namespaces = spec.pointer("/linux/namespaces").and_then(|n| n.as_array());
    if namespaces.is_some_and(|all| all.iter().any(|n| n["type"] == "network" && n.get("path").is_none())) {
        let up = || -> std::io::Result<()> {
            let init = rustix::process::pidfd_open(init, rustix::process::PidfdFlags::empty())?;
            rustix::thread::move_into_thread_name_spaces(init.as_fd(), ThreadNameSpaceType::NETWORK)?;
            sys::loopback_up()
        };
        up().map_err(|e| format!("enabling the loopback interface: {e}"))?;
    }
    Ok(())
}

pub fn read_spec(dir: &Path) -> Result<Value, String> {
    let text = |e: &dyn std::fmt::Display| format!("reading the container's configuration: {e}");
    let spec = fs::read(dir.join(SPEC)).map_err(|e| text(&e))?;
    serde_json::from_slice(&spec).map_err(|e| text(&e))
}

/// Removes the settings that [`Confinement`] applies.
fn without_confinement(mut spec: Value) -> Value {
    if let Some(process) = spec.get_mut("process").and_then(|p| p.as_object_mut()) {
        process.remove("capabilities");
    }
    if let Some(linux) = spec.get_mut("linux").and_then(|l| l.as_object_mut()) {
        linux.remove("seccomp");
    }
    spec
}

/// Writes the configuration for the runtime.
pub fn write_bundle(dir: &Path, spec: &Value) -> Result<(), String> {
    let bundle = dir.join("bundle");
    let written = fs::create_dir_all(&bundle).and_then(|()| fs::write(bundle.join("config.json"), spec.to_string()));
    written.map_err(|e| format!("writing the container's configuration: {e}"))
}

/// The error and its causes in one line; only the OCI runtime's message if the program could not be started.
fn describe(error: &dyn std::error::Error) -> String {
    let mut text = error.to_string();
    let mut cause = error.source();
    while let Some(e) = cause {
        let part = e.to_string();
        if !text.contains(&part) {
            text = format!("{text}: {part}");
        }
        cause = e.source();
    }
    match text.find("exec: \"") {
        Some(at) => text[at..].trim_end_matches(['"', ')']).to_owned(),
        None => text,
    }
}

/// Starts the program in place of libcontainer's own executor.
#[derive(Clone)]
struct Launch {
    confinement: Confinement,
    has_bound_dev: bool,
    /// `NAME=VALUE`, in place of variables of the same names.
    secret_env: Vec<String>,
}

fn secret_env(params: &Params) -> Result<Vec<String>, String> {
    let read = |(name, path): (&str, &str)| {
        let value = fs::read(path).map_err(|e| format!("reading the variable {name}: {e}"))?;
        Ok(format!("{name}={}", String::from_utf8_lossy(&value)))
    };
    params.secret_env.iter().filter_map(|entry| entry.split_once('=')).map(read).collect()
}

impl Executor for Launch {
    fn exec(&self, spec: &Spec) -> Result<(), ExecutorError> {
        let (args, mut env) = words(spec);
        env.retain(|entry| !self.secret_env.iter().any(|secret| secret.split('=').next() == entry.split('=').next()));
        env.extend_from_slice(&self.secret_env);
        // Again, because the kernel clears it at a change of user.
        end_with_shim();
        match self.confinement.exec(&args, &env) {
            Ok(never) => match never {},
            Err(e) => {
                // The container counts as started, so the error goes to its standard error, as with other runtimes.
                eprintln!("{e}");
                sys::exit_now(255)
            }
        }
    }

    fn validate(&self, spec: &Spec) -> Result<(), ExecutorValidationError> {
        let (args, env) = words(spec);
        let name = args.first().map_or("", String::as_str);
        // The process waits for its start from here on. If the shim is killed meanwhile, nothing else would end it.
        end_with_shim();
        share_tmpfs(spec).map_err(|e| ExecutorValidationError::ArgValidationError(format!("sharing a tmpfs: {e}")))?;
        if self.has_bound_dev {
            let failed = |e| ExecutorValidationError::ArgValidationError(format!("mounting /dev: {e}"));
            bound_dev::put_in_place().map_err(failed)?;
        }
        find(name, &env).map(|_| ()).map_err(|e| ExecutorValidationError::ArgValidationError(e.to_string()))
    }

    /// Does nothing: the environment is passed to execve(2).
    fn setup_envs(&self, _: HashMap<String, String>) -> Result<(), ExecutorSetEnvsError> {
        Ok(())
    }
}

/// Applies the propagation `shared` of a tmpfs, which libcontainer ignores. The other kinds are the same as `private`
/// for a new file system.
fn share_tmpfs(spec: &Spec) -> rustix::io::Result<()> {
    for mount in spec.mounts().iter().flatten().filter(|mount| mount.typ().as_deref() == Some("tmpfs")) {
        let mut propagations = mount.options().iter().flatten().map(|option| option.trim_start_matches('r'));
        if propagations.rfind(|option| ["shared", "private", "slave"].contains(option)) == Some("shared") {
            rustix::mount::mount_change(mount.destination(), rustix::mount::MountPropagationFlags::SHARED)?;
        }
    }
    Ok(())
}

/// Has the kernel kill this process when the shim ends.
fn end_with_shim() {
    // Fails only for an invalid signal.
    let _ = rustix::process::set_parent_process_death_signal(Some(rustix::process::Signal::KILL));
}

fn words(spec: &Spec) -> (Vec<String>, Vec<String>) {
    let process = spec.process().as_ref();
    let args = process.and_then(|p| p.args().clone()).unwrap_or_default();
    let env = process.and_then(|p| p.env().clone()).unwrap_or_default();
    (args, env)
}
