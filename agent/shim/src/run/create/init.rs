//! The container's first process, from its fork to its program.

use std::fs;
use std::os::fd::OwnedFd;
use std::path::Path;

use rustix::fs::Mode;
use rustix::process::{DumpableBehavior, Resource, Signal, getrlimit, setrlimit, umask};

use super::hooks::{self, State};
use super::rootfs::Rootfs;
use super::shared_pids::SharedPids;
use super::spec::{Process, Spec};
use super::{During, namespaces};
use crate::apparmor::Profile;
use crate::launch::Confinement;
use crate::protocol::{Exec, Params, RLIMITS, Rlimit};
use crate::run::exec::{self, PidNamespace, Streams};
use crate::run::process::ChildEnds;
use crate::sys;

/// Sets up this process, waits for the start, and becomes the program. `shim` is the socket for reports.
///
/// # Errors
/// Those of the setup. Later ones end the process.
pub fn run(
    dir: &Path,
    params: &Params,
    spec: &Spec,
    streams: Option<ChildEnds>,
    empty_mounts: Option<OwnedFd>,
    shim: &OwnedFd,
) -> Result<!, String> {
    sys::reset_signals();
    end_with_shim();
    let exec = as_exec(&spec.process, params)?;
    let confinement = Confinement::new(params, &params.capabilities).map_err(|error| error.to_string())?;
    params.cgroups.iter().try_for_each(|dir| crate::cgroup::join(dir)).during("joining the container's cgroup")?;
    fs::write("/proc/self/oom_score_adj", params.oom_score_adj.to_string()).during("setting oom_score_adj")?;
    // Containers in the node's PID namespace must not inspect this process while it holds descriptors of the node.
    rustix::process::set_dumpable_behavior(DumpableBehavior::NotDumpable).during("hiding from the container")?;
    namespaces::enter_all(spec)?;
    let profile = Profile::open(&params.apparmor).during("choosing the AppArmor profile")?;
    let shared = SharedPids::open(&spec.linux).during("opening the shared PID namespace")?;

    let rootfs = assemble(spec, empty_mounts, shared.as_ref())?;
    if let Some(all) = &spec.hooks {
        let state = State::new(dir, params, "creating", wait(shim)?);
        all.create_container.iter().try_for_each(|hook| hooks::run(hook, &state))?;
    }
    let streams = match streams {
        Some(ends) if params.open_stdin => Streams::Pipes(ends),
        // Through the node's /dev/null, the container could change that file's mode.
        Some([_, stdout, stderr]) => {
            Streams::Pipes([rootfs.null.try_clone().during("opening /dev/null")?, stdout, stderr])
        }
        None => {
            let terminals = rootfs.terminals().during("opening /dev/pts")?;
            let terminal = exec::open_terminal(&terminals, &exec, shim).map_err(|error| error.to_string())?;
            rootfs.set_console(&terminal).during("creating /dev/console")?;
            Streams::Terminal(terminal)
        }
    };
    // Both after the hooks, which are programs of the node.
    profile.apply_on_exec().during("choosing the AppArmor profile")?;
    let pids = if shared.is_some() { PidNamespace::OfChildren } else { PidNamespace::Own };
    shared.map_or(Ok(()), SharedPids::enter_with_children).during("entering the shared PID namespace")?;
    rootfs.pivot(spec).during("changing the root directory")?;
    let program = exec::enter(&exec, streams, &confinement, pids, shim).map_err(|error| error.to_string())?;

    let pid = wait(shim)?;
    // Again, because the kernel clears it at a fork and at a change of user. Only now is the parent surely the shim.
    end_with_shim();
    let start = || {
        confinement.complete().map_err(|error| error.to_string())?;
        // These are programs of the image, so they run confined.
        for hook in spec.hooks.iter().flat_map(|all| &all.start_container) {
            hooks::run(hook, &State::new(dir, params, "created", pid))?;
        }
        program.exec().map_err(|error| error.to_string())
    };
    let Err(text) = start();
    // The container counts as started, so the error goes to its standard error, as with other runtimes.
    eprintln!("{text}");
    sys::exit_now(255)
}

fn assemble(spec: &Spec, empty_mounts: Option<OwnedFd>, shared: Option<&SharedPids>) -> Result<Rootfs, String> {
    // Each mount takes a descriptor until it is attached.
    let files = getrlimit(Resource::Nofile);
    let raised = rustix::process::Rlimit { current: files.maximum, ..files };
    setrlimit(Resource::Nofile, raised).during("raising the limit of open files")?;
    umask(Mode::empty());
    let rootfs = Rootfs::assemble(spec, empty_mounts, shared)?;
    rootfs.configure(spec)?;
    // The default of containers, whatever the daemon's is.
    umask(Mode::from_raw_mode(0o022));
    setrlimit(Resource::Nofile, files).during("restoring the limit of open files")?;
    Ok(rootfs)
}

/// The process as that of an exec session, whose last steps it shares.
fn as_exec(process: &Process, params: &Params) -> Result<Exec, String> {
    let mut limits = Vec::new();
    for limit in &process.rlimits {
        let name = limit.name.strip_prefix("RLIMIT_").unwrap_or_default();
        let known = (0..).zip(RLIMITS).find(|(_, known)| known.eq_ignore_ascii_case(name));
        let (resource, _) = known.ok_or_else(|| format!("unknown resource limit {}", limit.name))?;
        limits.push(Rlimit { resource, soft: limit.soft, hard: limit.hard });
    }
    let mut env = process.env.clone();
    for (name, path) in params.secret_env.iter().filter_map(|entry| entry.split_once('=')) {
        let value = fs::read(path).during(format_args!("reading the variable {name}"))?;
        env.retain(|entry| entry.split('=').next() != Some(name));
        env.push(format!("{name}={}", String::from_utf8_lossy(&value)));
    }
    Ok(Exec {
        args: process.args.clone(),
        has_default_home: !env.iter().any(|entry| entry.starts_with("HOME=")),
        env,
        dir: process.cwd.clone(),
        uid: process.user.uid,
        gid: process.user.gid,
        groups: process.user.additional_gids.clone(),
        limits,
        rows: params.rows,
        columns: params.columns,
        ..Exec::default()
    })
}

/// Waits until the shim lets this process proceed; returns its pid on the node.
fn wait(shim: &OwnedFd) -> Result<i32, String> {
    const STEP: &str = "waiting for the shim";
    rustix::io::write(shim, &[exec::WAITING]).during(STEP)?;
    let mut pid = [0; 4];
    match rustix::io::retry_on_intr(|| rustix::io::read(shim, &mut pid)).during(STEP)? {
        4 => Ok(i32::from_le_bytes(pid)),
        _ => Err("the shim has ended".to_owned()),
    }
}

/// Has the kernel kill this process when the shim ends.
fn end_with_shim() {
    // Fails only for an invalid signal.
    let _ = rustix::process::set_parent_process_death_signal(Some(Signal::KILL));
}
