//! Stops and starts the daemon through systemd.

use std::fs;
use std::path::Path;
use std::process::Command;

use anyhow::Context;

use super::output;

/// Whether systemd runs the daemon of this root, and not only another one on the same host.
pub fn runs_on(root: &Path) -> anyhow::Result<bool> {
    if !Path::new("/run/systemd/system").try_exists()? {
        return Ok(false);
    }
    let process = output(Command::new("systemctl").args(["show", "--value", "-p", "MainPID", "skep"]))?;
    if process == "0" {
        return Ok(false);
    }
    let lock = fs::canonicalize(root)?.join("lock");
    let files = fs::read_dir(format!("/proc/{process}/fd")).context("reading the open files of the daemon")?;
    // The daemon closes other files in the meantime.
    Ok(files.flatten().any(|file| fs::read_link(file.path()).is_ok_and(|target| target == lock)))
}

pub fn control(verb: &str) -> anyhow::Result<()> {
    output(Command::new("systemctl").args([verb, "skep"])).map(drop)
}
