//! `skep gateway serve`: the process that answers requests for routes, and outlives the daemon.

use std::os::fd::AsFd;
use std::os::unix::net::UnixListener;
use std::path::{Path, PathBuf};
use std::process::ExitCode;

use anyhow::Context;
use clap::Args;
use rustix::process::{self, Gid, Resource, Rlimit, Uid};
use rustix::thread;
use skep_engine::runtime::detached_cgroup;

/// The user and group of the process. No distribution assigns the number, so unlike `nobody` it is shared with nothing.
const USER: u32 = 65_533;
/// More would rather idle than share the work.
const MAX_THREADS: usize = 16;
const OPEN_FILES: u64 = 1 << 20;

/// Flags that the daemon passes, with the control socket as standard input.
#[derive(Debug, Args)]
pub struct ServeFlags {
    /// The gateway's directory
    #[arg(long)]
    dir: PathBuf,
    /// Directory of the cgroup to move to
    #[arg(long)]
    cgroup: Option<PathBuf>,
}

/// Call it before the process has a second thread.
///
/// # Errors
/// When it cannot give up its privileges, or its control socket fails.
pub fn run(flags: ServeFlags) -> anyhow::Result<ExitCode> {
    crate::log().init();
    if let Some(dir) = flags.cgroup
        && let Err(error) = detached_cgroup::add(&dir, std::process::id())
    {
        tracing::warn!(%error, dir = %dir.display(), "this process stays in the daemon's cgroup");
    }
    let socket = UnixListener::from(std::io::stdin().as_fd().try_clone_to_owned()?);
    socket.set_nonblocking(true)?;
    let threads = std::thread::available_parallelism().map_or(1, usize::from).min(MAX_THREADS);
    confine(&flags.dir.join("empty")).context("giving up the privileges")?;
    let runtime = tokio::runtime::Builder::new_multi_thread().worker_threads(threads).enable_all().build()?;
    let served = runtime.block_on(async { skep_gateway::serve(tokio::net::UnixListener::from_std(socket)?).await });
    runtime.shutdown_background();
    Ok(served.map(|()| ExitCode::SUCCESS)?)
}

/// The change of user also clears all capabilities, and keeps other processes from reading this one's keys.
fn confine(root: &Path) -> std::io::Result<()> {
    let allowed = process::getrlimit(Resource::Nofile).maximum;
    let limit = |files| process::setrlimit(Resource::Nofile, Rlimit { current: files, maximum: files });
    limit(Some(OPEN_FILES)).or_else(|_| limit(allowed))?;
    std::fs::create_dir_all(root)?;
    process::chroot(root)?;
    process::chdir("/")?;
    let user = Uid::from_raw(USER);
    let group = Gid::from_raw(USER);
    thread::set_thread_groups(&[])?;
    thread::set_thread_res_gid(group, group, group)?;
    thread::set_thread_res_uid(user, user, user)?;
    process::set_dumpable_behavior(process::DumpableBehavior::NotDumpable)?;
    Ok(thread::set_no_new_privs(true)?)
}
