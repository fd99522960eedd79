//! `skep propose-commit`: confines the process to a checkout, and proposes it as a release (`daemon/src/repositories.rs`).

use std::path::PathBuf;

use anyhow::Context;
use clap::Args;
use rustix::process::{Gid, Uid};
use rustix::thread;
use skep_client::client::Client;
use skep_client::commands::{block_on, propose_commit};
use skep_daemon::repositories::{CHECKOUT, SOCKET};

const NOBODY: u32 = 65534;

#[derive(Debug, Args)]
pub struct ConfinedFlags {
    #[arg(long)]
    root: PathBuf,
}

pub fn run(flags: ConfinedFlags) -> anyhow::Result<()> {
    // The process has one thread so far, and later ones inherit its ids.
    let confine = || {
        rustix::process::chroot(&flags.root)?;
        rustix::process::chdir(format!("/{CHECKOUT}"))?;
        thread::set_thread_groups(&[])?;
        thread::set_thread_gid(Gid::from_raw(NOBODY))?;
        thread::set_thread_uid(Uid::from_raw(NOBODY))
    };
    confine().context("confining the process to its checkout")?;
    block_on(propose_commit(&Client::new(format!("/{SOCKET}"))))
}
