//! Checks of the host: kernel, disks, memory and processes. `skep doctor` asks for them, and the daemon repeats them for
//! the findings.

use std::collections::BTreeMap;
use std::path::PathBuf;

use skep_engine::containers::budget::Folders;
use skep_proto::model::doctor::Check;

use self::disk_users::Kind;
use crate::NodeEngine;

mod budget;
mod copies;
mod disk;
mod disk_users;
mod kernel;
mod pauses;
mod programs;
mod records;

pub(crate) use self::disk_users::DiskUsers;
pub use self::kernel::kernel;
pub(crate) use self::programs::leader_programs;

/// Consumers that a check names.
const NAMED: usize = 3;

#[derive(Debug, Default)]
pub struct Resources {
    pub checks: Vec<Check>,
    /// Whom the checks blame. Their texts are outdated when this changes.
    pub culprits: Vec<String>,
    /// A disk has no room for another container.
    pub is_disk_full: bool,
    /// The share of the machine's memory that containers hold.
    pub used_memory_percent: u32,
}

impl NodeEngine {
    /// Blocks, for some seconds if a disk is nearly full.
    pub fn check_resources(&self) -> Resources {
        let root = &self.inner.facts.root;
        let containers = &self.runner.containers;
        let mut found = Resources::default();
        disk::check(root, |dir| self.inner.disk_users.of(dir, || self.written_folders()), &mut found);
        match containers.budget_use() {
            Ok(used) => {
                budget::check(&used, || containers.consumers(), &mut found);
                let percent = used.memory.containers.held.saturating_mul(100) / used.memory.total.max(1);
                found.used_memory_percent = u32::try_from(percent).unwrap_or(u32::MAX).min(100);
            }
            Err(error) => {
                found.checks.push(Check::warning("memory", format!("it cannot be read: {error}"), "mount /proc"))
            }
        }
        let has_clones = || skep_mirror::has_clones(&root.join("volumes"));
        found.checks.extend(pauses::judge_pauses(&self.runner.volumes.long_pauses(), has_clones));
        let losses = self.losses();
        found.checks.extend(records::judge_losses(&losses));
        found.culprits.extend(losses.iter().map(|loss| loss.path().display().to_string()));
        found.checks.extend(copies::check(&self.runner.volumes));
        found
    }

    fn written_folders(&self) -> BTreeMap<PathBuf, Kind> {
        let root = &self.inner.facts.root;
        let own = std::fs::read_dir(root).into_iter().flatten().flatten();
        let mut folders: BTreeMap<_, _> = own.map(|entry| (entry.path(), Kind::Own(entry.path()))).collect();
        folders.extend(["build", "content", "ingest", "layers"].map(|name| (root.join(name), Kind::Images)));
        for Folders { name, layer, own, binds } in self.runner.containers.folders() {
            folders.extend(
                binds.into_iter().filter(|path| !path.starts_with(root)).map(|path| (path.clone(), Kind::Bind(path))),
            );
            folders.extend([(layer, Kind::Layer(name.clone())), (own, Kind::Logs(name))]);
        }
        let volumes = self.runner.volumes.list().into_iter();
        folders.extend(volumes.map(|volume| (volume.mountpoint, Kind::Volume(volume.name))));
        folders
    }
}

/// The end of a check's text.
fn largest(consumers: impl Iterator<Item = String>) -> String {
    format!("; the largest are {}", consumers.take(NAMED).collect::<Vec<_>>().join(", "))
}
