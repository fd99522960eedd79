//! Adopts containers at the daemon's start: connects to running shims, and handles exits that the daemon missed.

use std::fs;
use std::path::PathBuf;
use std::sync::Arc;

use skep_proto::model::Timestamp;
use skep_proto::model::engine::ContainerStatus;
use skep_shim::protocol::{Answer, Op, Watch};

use super::entry::Entry;
use super::lifecycle::{TRASH, finish_cleanup, unmount_on_node};
use super::record::{LoadError, Record};
use super::run::{self, Paths};
use super::shim::Connection;
use super::{ContainerError, Containers, blocking};
use crate::runtime::rootfs;

/// The kernel's id of this boot. After a reboot no process of a container exists, whatever its record says.
pub fn boot_id() -> String {
    fs::read_to_string("/proc/sys/kernel/random/boot_id").unwrap_or_default().trim().to_owned()
}

impl Containers {
    pub(super) async fn adopt_all(&self) -> Result<(), ContainerError> {
        let failed = |e| ContainerError::internal("reading the containers' directory", e);
        let mut adopted = Vec::new();
        for dir in fs::read_dir(&self.inner.config.root).map_err(failed)? {
            let dir = dir.map_err(failed)?.path();
            let paths = Paths { dir: dir.clone() };
            let is_removed = dir.file_name().is_some_and(|n| n.to_string_lossy().starts_with(TRASH));
            match Record::load(&dir) {
                Ok(record) if is_removed => self.finish_removal(&record, paths),
                _ if is_removed => sweep(&paths),
                Ok(record) => {
                    let entry = Arc::new(Entry::new(record, paths));
                    self.index(&entry);
                    let containers = self.clone();
                    adopted.push(skep_io::task::spawn(async move { containers.adopt(entry).await }));
                }
                Err(LoadError::Missing) => sweep(&paths),
                // With a shim the damage is not that of a power cut, and the files are in use.
                Err(LoadError::Disposable) if Connection::open(&paths.run()).await.is_err() => sweep(&paths),
                Err(error) => {
                    tracing::error!(
                        path = %dir.display(), %error, "a container's record cannot be read; its files are kept"
                    );
                    self.inner.index.write().unreadable.push(dir);
                }
            }
        }
        for adoption in adopted {
            if let Err(error) = adoption.await {
                tracing::error!(%error, "adopting a container");
            }
        }
        Ok(())
    }

    /// The directories of the containers whose record could not be read at the daemon's start.
    pub fn unreadable(&self) -> Vec<PathBuf> {
        let index = self.inner.index.read();
        let mut dirs = index.unreadable.clone();
        // A task creates its container again, with the same id.
        dirs.retain(|dir| index.by_id.values().all(|entry| entry.paths.dir != *dir));
        dirs
    }

    /// The log of a task's container may have lines that the archive lacks.
    fn finish_removal(&self, record: &Record, paths: Paths) {
        let log = record.live_log(&paths);
        let Some(Ok(released @ Some(_))) = log.map(|log| self.inner.removed_logs.add(log, || Ok(()))) else {
            return sweep(&paths);
        };
        skep_io::task::spawn(async move {
            if let Err(error) = super::history::remove_files(paths, released).await {
                tracing::warn!(%error, "removing the leftover files of a container");
            }
        });
    }

    fn index(&self, entry: &Arc<Entry>) {
        let mut index = self.inner.index.write();
        index.by_name.insert(entry.record().config.name, entry.id);
        index.by_id.insert(entry.id, entry.clone());
    }

    async fn adopt(&self, entry: Arc<Entry>) {
        let stored = Arc::clone(&entry);
        if let Err(error) = blocking(move || stored.record().complete_files(&stored.paths.dir)).await {
            tracing::error!(container.id = %entry.id, %error, "flushing the container's record");
        }
        entry.forward_log();
        let record = entry.record();
        let last_status = record.state.status;
        if let Some(FoundShim { watch, pid, started_at_nanos }) = find_shim(&entry).await {
            let mut run_state = entry.run_state.lock().await;
            if record.state.pid != pid {
                self.record_running(&entry, pid, started_at_nanos);
            }
            run_state.options.network = record.network.clone();
            match rootfs::hold(&PathBuf::from(format!("/proc/{pid}/root"))) {
                Ok(root) => {
                    entry.replace_root(Some(root));
                    unmount_on_node(&entry, &mut run_state);
                }
                // The container has just ended; the shim's next event reports it.
                Err(error) => tracing::debug!(container.id = %entry.id, %error, "opening a root file system"),
            }
            run_state.supervisor = Some(self.supervise(entry.clone(), watch));
            run_state.prober = self.resume_probes(&entry);
            return;
        }
        let exit = entry.paths.exit_record();
        if record.state.pid != 0 {
            entry.update(|r| r.was_stopped |= exit.is_none() || r.boot != boot_id());
            if record.boot == boot_id() {
                // The caller restarts containers, because only it can create their networks: see `to_restart`.
                return self.ended(entry, exit, false).await;
            }
            // Docker's exit state of containers that a reboot ended.
            entry.ended(255, false, "", (self.inner.config.clock)(), false);
        }
        let mut run_state = entry.run_state.lock().await;
        if matches!(last_status, ContainerStatus::Restarting | ContainerStatus::Removing) {
            entry.update(|r| r.state.status = ContainerStatus::Exited);
        }
        // A daemon that died during a start leaves a shim whose container was created but never started.
        if let Some(exit) = exit
            && entry.paths.run().exists()
            && record.state.pid == 0
        {
            entry.update(|r| r.state.finished_at = Some(Timestamp(exit.at_nanos / 1_000_000)));
        }
        self.clean_up(&entry, &mut run_state, true);
        if let Err(error) = finish_cleanup(&mut run_state).await {
            tracing::warn!(container.id = %entry.id, %error, "cleaning up after an earlier run");
        }
    }
}

/// The shim of a running container.
struct FoundShim {
    watch: Connection,
    /// The container's process, not the shim's.
    pid: u32,
    started_at_nanos: u64,
}

async fn find_shim(entry: &Entry) -> Option<FoundShim> {
    let mut watch = Connection::open(&entry.paths.run()).await.ok()?;
    match watch.ask(Op::Watch(Watch {})).await.ok()? {
        Answer::Status(status) if status.started && status.pid != 0 => {
            Some(FoundShim { watch, pid: status.pid, started_at_nanos: status.started_at_nanos })
        }
        _ => None,
    }
}

/// Removes the files of a removed container, or of one whose creation did not finish.
fn sweep(paths: &Paths) {
    if paths.dir.is_dir()
        && let Err(error) = run::remove_files(paths)
    {
        tracing::warn!(path = %paths.dir.display(), %error, "removing the leftover files of a container");
    }
}
