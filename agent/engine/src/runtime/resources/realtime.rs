//! CPU time for real-time processes, on cgroup version 1.

use std::fs;
use std::io;
use std::path::Path;

use crate::runtime::cgroups::Cgroups;

const RUNTIME: &str = "cpu.rt_runtime_us";

/// Gives the parent cgroups of a container the node's whole budget: a cgroup has none of its own by default, and the
/// kernel takes a container's share from its parent. Docker's daemon has an option for this (`--cpu-rt-runtime`).
///
/// # Errors
/// When the kernel refuses, because other cgroups have the budget.
pub fn grant(cgroups: &Cgroups) -> io::Result<()> {
    if cgroups.version() != 1 {
        return Ok(());
    }
    let Some(root) = cgroups.root("cpu") else { return Ok(()) };
    let budget = fs::read_to_string(root.join(RUNTIME))?;
    let mut dir = root.to_owned();
    for part in Path::new(cgroups.parent().trim_matches('/')).components() {
        dir.push(part);
        fs::create_dir_all(&dir)?;
        if fs::read_to_string(dir.join(RUNTIME))?.trim() == "0" {
            fs::write(dir.join(RUNTIME), budget.trim())?;
        }
    }
    Ok(())
}
