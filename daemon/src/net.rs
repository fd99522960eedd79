//! `skep net`: the process that answers DNS queries of this node's containers, and outlives the daemon.

use std::path::PathBuf;
use std::process::ExitCode;

use clap::Args;
use skep_engine::runtime::detached_cgroup;
use skep_network::netd::{self, NetdConfig};
use tokio_util::sync::CancellationToken;

use crate::memory;

/// Flags that the daemon passes to `skep net`.
#[derive(Debug, Args)]
pub struct NetFlags {
    /// Directory of the control socket and records
    #[arg(long)]
    dir: PathBuf,
    /// Directory of the cgroup to move to
    #[arg(long)]
    cgroup: Option<PathBuf>,
}

/// Runs `skep net` until its control socket receives a request to stop.
///
/// # Errors
/// When the directory or socket cannot be used.
pub fn run(flags: NetFlags) -> anyhow::Result<ExitCode> {
    memory::configure();
    crate::log().init();
    if let Some(dir) = flags.cgroup
        && let Err(error) = detached_cgroup::add(&dir, std::process::id())
    {
        tracing::warn!(%error, dir = %dir.display(), "this process stays in the daemon's cgroup");
    }
    // One thread suffices for the load, and saves memory.
    let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build()?;
    // It ends with the runtime.
    runtime.spawn(memory::trim(CancellationToken::new()));
    runtime.block_on(netd::run(NetdConfig::new(flags.dir)))?;
    Ok(ExitCode::SUCCESS)
}
