//! Creates, renames and removes containers, and waits for their end.

use std::collections::BTreeMap;
use std::fs;
use std::path::{Path, PathBuf};
use std::sync::Arc;

use skep_io::task::boxed;
use skep_proto::model::ContainerId;
use skep_proto::model::engine::{ContainerConfig, ContainerStatus, NetworkMode};
use skep_shim::protocol::{Op, Shutdown};

use super::entry::{Background, Entry, RunCleanup, RunState};
use super::etc::{default_etc, write_etc};
use super::record::Record;
use super::run::{self, Paths};
use super::shim::Connection;
use super::stop::KILL_TIMEOUT;
use super::{ContainerError, Containers, Departed, EventKind, NewContainer, WaitCondition, blocking, copy_up};
use crate::log_drivers::with_default;
use crate::runtime::mounts;
use crate::runtime::quota;
use crate::runtime::rootfs;
use crate::runtime::spec;
use crate::runtime::sysctl;

/// Name prefix of directories that are being deleted.
pub(super) const TRASH: &str = "removed-";

/// How long the exit code of a container is known after its automatic removal.
const REMEMBERED: std::time::Duration = std::time::Duration::from_secs(5);

impl Containers {
    /// Creates a container: its directory, its record, and the content of its new volumes.
    ///
    /// # Errors
    /// [`ContainerError::Conflict`] when the id or name is taken, [`ContainerError::Invalid`] for an invalid
    /// configuration.
    #[boxed]
    pub async fn create(&self, mut new: NewContainer) -> Result<(), ContainerError> {
        let invalid = |e: spec::SpecError| ContainerError::Invalid(e.to_string());
        let process = spec::resolve_process(&new.config, &new.image.config).map_err(invalid)?;
        spec::capabilities(&new.config.spec, new.config.privileged).map_err(invalid)?;
        spec::limits(&new.config.spec.ulimits).map_err(invalid)?;
        sysctl::sysctls(&new.config, new.config.network == NetworkMode::Host).map_err(invalid)?;
        crate::runtime::seccomp::check(&new.config).map_err(ContainerError::Invalid)?;
        let rules = &new.config.isolation.device_rules;
        if let Some(wrong) = rules.iter().find(|rule| crate::runtime::devices::parse_rule(rule).is_none()) {
            return Err(ContainerError::Invalid(format!("invalid device cgroup rule format: '{wrong}'")));
        }
        self.inner.config.runtimes.find(&new.config.isolation.runtime).map_err(ContainerError::Invalid)?;
        mounts::check_targets(&new.mounts).map_err(invalid)?;
        let id = new.config.id;
        let name = new.config.name.clone();
        let paths = Paths { dir: self.inner.config.root.join(id.to_string()) };
        let now = (self.inner.config.clock)();
        new.config.log = with_default(new.config.log, self.inner.config.log.as_ref());
        // As Docker: a namespace of its own on cgroup version 2, the node's on version 1.
        new.config.isolation.host_cgroups.get_or_insert(self.inner.cgroups.version() == 1);
        let has_layers = !new.image.layers.is_empty();
        if !has_layers {
            new.image.layers.push(paths.empty_layer());
        }
        let record = Record::new(new.config, process, &new.image, &new.mounts, now);
        record.log_settings()?;
        record.log_attributes()?;
        let entry = Arc::new(Entry::new(record, paths.clone()));
        // Holds the operation lock until everything is on disk, so that an incomplete container cannot be started.
        let mut run_state = entry.run_state.lock().await;
        self.insert(&entry, &name)?;
        let written = entry.clone();
        let all = self.inner.config.root.clone();
        let permit = self.inner.permits.acquire().await;
        let made = blocking(move || {
            let failed = |e| ContainerError::internal("writing the container's files", e);
            paths.make().map_err(failed)?;
            if !has_layers {
                fs::create_dir(paths.empty_layer()).map_err(failed)?;
            }
            let record = written.record();
            limit_layer(&paths, &record.config, &all)?;
            write_etc(&paths, &default_etc(&record.process.hostname)).map_err(failed)?;
            copy_up::fill_volumes(&record, &paths).map_err(|e| ContainerError::internal("filling volumes", e))?;
            record.save_new(&paths.dir).map_err(failed)
        })
        .await;
        drop(permit);
        if let Err(e) = made {
            run_state.removed = true;
            self.remove_from_index(&entry);
            // Leftover files are removed at the next `open`, which deletes directories without a record.
            let _ = skep_archive::remove::remove_tree(&entry.paths.dir);
            return Err(e);
        }
        self.publish(id, EventKind::Create);
        Ok(())
    }

    fn insert(&self, entry: &Arc<Entry>, name: &str) -> Result<(), ContainerError> {
        let mut index = self.inner.index.write();
        if let Some(other) = index.by_name.get(name) {
            return Err(ContainerError::Conflict(format!(
                "Conflict. The container name \"/{name}\" is already in use by container \"{other}\". You have to remove \
                 (or rename) that container to be able to reuse that name."
            )));
        }
        if index.by_id.contains_key(&entry.id) {
            return Err(ContainerError::Conflict(format!(
                "Conflict. The container id {} is already in use.",
                entry.id
            )));
        }
        index.by_name.insert(name.to_owned(), entry.id);
        index.by_id.insert(entry.id, entry.clone());
        Ok(())
    }

    /// The path to which a removed container's directory moves until it is deleted, at the next `open` at the latest.
    fn trash(&self, id: &str) -> Paths {
        let number = self.inner.removals.fetch_add(1, std::sync::atomic::Ordering::Relaxed);
        Paths { dir: self.inner.config.root.join(format!("{TRASH}{}-{number}-{id}", std::process::id())) }
    }

    fn remove_from_index(&self, entry: &Entry) {
        let mut index = self.inner.index.write();
        index.by_id.remove(&entry.id);
        index.by_name.retain(|_, id| *id != entry.id);
    }

    /// Cleans up after the run in the background, because unmounting and removing cgroups wait for the kernel.
    pub(super) fn clean_up(&self, entry: &Arc<Entry>, run_state: &mut RunState, shim_is_left: bool) {
        let inner = self.inner.clone();
        let id = entry.id.to_string();
        let paths = entry.paths.clone();
        let gone = tokio::sync::oneshot::channel();
        let cgroups = self.cgroups_of(entry);
        let files = entry.paths.clone();
        let unmounting = run_state.unmounting.take();
        let root = entry.replace_root(None);
        let processes = skep_io::task::spawn(async move {
            if shim_is_left && let Ok(mut shim) = Connection::open(&paths.run()).await {
                // The shim's answer is that it exits.
                let _ = tokio::time::timeout(KILL_TIMEOUT, shim.ask(Op::Shutdown(Shutdown {}))).await;
            }
            let _permit = inner.permits.acquire().await;
            let ended = on_thread(move || run::end_processes(&cgroups, &id)).await;
            // The other task waits for nothing else.
            let _ = gone.0.send(());
            ended
        });
        let inner = self.inner.clone();
        let files = skep_io::task::spawn(async move {
            // Also continues if the other task panicked.
            let _ = gone.1.await;
            // A failed unmount is repeated below.
            let _ = join(unmounting).await;
            let _permit = inner.permits.acquire().await;
            on_thread(move || {
                drop(root);
                run::end_files(&files)
            })
            .await
        });
        run_state.cleanup = Some(RunCleanup { processes, files });
    }

    /// # Errors
    /// [`ContainerError::Conflict`] when the name is taken.
    pub fn rename(&self, id: ContainerId, name: &str) -> Result<(), ContainerError> {
        let entry = self.entry(id)?;
        let mut index = self.inner.index.write();
        if let Some(other) = index.by_name.get(name) {
            return Err(ContainerError::Conflict(format!(
                "Conflict. The container name \"/{name}\" is already in use by container \"{other}\". You have to remove \
                 (or rename) that container to be able to reuse that name."
            )));
        }
        index.by_name.retain(|_, other| *other != id);
        index.by_name.insert(name.to_owned(), id);
        let old = entry.record().config.name;
        entry.update(|record| {
            name.clone_into(&mut record.config.name);
            if let Some(identity) = &mut record.config.identity {
                name.clone_into(&mut identity.name);
            }
        });
        drop(index);
        self.publish(id, EventKind::Rename { old });
        Ok(())
    }

    /// Bytes on disk in the container's writable layer.
    ///
    /// # Errors
    /// [`ContainerError::NotFound`].
    pub async fn size(&self, id: ContainerId) -> Result<u64, ContainerError> {
        let upper = self.entry(id)?.paths.upper();
        let written = move || crate::disk::used(&upper).saturating_sub(rootfs::size_of_marks(&upper));
        Ok(skep_io::task::spawn_blocking(written).await.unwrap_or_default())
    }

    /// Records where the mounts with these targets have their sources at the next start.
    ///
    /// # Errors
    /// [`ContainerError::NotFound`].
    pub fn set_mount_sources(
        &self,
        id: ContainerId,
        sources: &BTreeMap<String, PathBuf>,
    ) -> Result<(), ContainerError> {
        self.entry(id)?.update(|record| record.set_mount_sources(sources));
        Ok(())
    }

    /// Sets whether the container is removed when it ends.
    ///
    /// # Errors
    /// [`ContainerError::NotFound`].
    pub fn set_auto_remove(&self, id: ContainerId, remove: bool) -> Result<(), ContainerError> {
        self.entry(id)?.update(|record| record.config.auto_remove = remove);
        Ok(())
    }

    /// Removes a container, with `force` also while it runs. Its volumes are left to the caller.
    ///
    /// # Errors
    /// [`ContainerError::Conflict`] for a running one without `force`.
    #[boxed]
    pub async fn remove(&self, id: ContainerId, force: bool) -> Result<(), ContainerError> {
        let entry = self.entry(id)?;
        let status = entry.state().status;
        if matches!(status, ContainerStatus::Running | ContainerStatus::Paused | ContainerStatus::Restarting) {
            if !force {
                let word = status.as_str();
                return Err(ContainerError::Conflict(format!(
                    "You cannot remove a {word} container {id}. Stop the container before attempting removal or force remove"
                )));
            }
            self.end(id, Some(libc::SIGKILL), Some(KILL_TIMEOUT)).await?;
        }
        let mut run_state = entry.run_state.lock().await;
        if run_state.removed {
            return Err(entry.not_found());
        }
        if entry.state().pid != 0 {
            let text = format!("container {id} was started while it was to be removed; stop it and try again");
            return Err(ContainerError::Conflict(text));
        }
        entry.views.revoke();
        // A new container may use this id at once: its cgroup and directory are free when this returns. Unmounting is
        // left to the background, because it waits for the kernel.
        let (processes, files) = run_state.cleanup.take().map(|cleanup| (cleanup.processes, cleanup.files)).unzip();
        if let Some(Err(error)) = join(processes).await {
            tracing::warn!(container.id = %id, %error, "ending the processes of the last run");
        }
        let cgroups = self.cgroups_of(&entry);
        let paths = entry.paths.clone();
        let name = id.to_string();
        let trash = self.trash(&name);
        let moved = trash.clone();
        let inner = self.inner.clone();
        let log = inner
            .history
            .get()
            .and_then(|history| entry.read(|record| record.live_log(&trash)).filter(|log| history.keeps(&log.origin)));
        let flushed_copy = Arc::clone(&entry.flushed_copy);
        // The agent removes the container of a task again if it returns.
        let must_stay_removed = entry.read(|record| record.is_lasting() && record.config.task.is_none());
        let released = blocking(move || {
            let failed = |e| ContainerError::internal("removing the container", e);
            // Repeated, because an earlier attempt may have failed.
            run::end_processes(&cgroups, &name).map_err(failed)?;
            flushed_copy.cancel();
            let rename = || fs::rename(&paths.dir, &moved.dir);
            let released = match log {
                Some(log) => inner.removed_logs.add(log, rename).map_err(failed)?,
                None => rename().map(|()| None).map_err(failed)?,
            };
            if must_stay_removed && let Err(error) = skep_io::file::flush_name(&paths.dir) {
                tracing::error!(container.id = %id, %error, "flushing the removal of a container");
            }
            Ok::<_, ContainerError>(released)
        })
        .await?;
        let removed = entry.clone();
        skep_io::task::spawn(async move {
            // The task may have looked for the mount before or after the directory moved.
            let _ = join(files).await;
            removed.log_forwarded().await;
            if let Err(error) = super::history::remove_files(trash, released).await {
                tracing::warn!(
                    container.id = %id, %error, "removing a container's files; tried again at the next start"
                );
            }
        });
        run_state.removed = true;
        drop(entry.take_queued_clients());
        if entry.read(|record| record.config.auto_remove) {
            self.note_departure(id, entry.progress.borrow().last.0);
        }
        self.remove_from_index(&entry);
        self.remove_execs(id);
        entry.progress.send_modify(|p| p.removed = true);
        self.publish(id, EventKind::Destroy);
        Ok(())
    }

    fn note_departure(&self, id: ContainerId, exit_code: i32) {
        let mut index = self.inner.index.write();
        let expired = index.departed.partition_point(|departed| departed.at.elapsed() > REMEMBERED);
        index.departed.drain(..expired);
        index.departed.push_back(Departed { id, at: std::time::Instant::now(), exit_code });
    }

    /// The exit code of a container that has just removed itself. Clients such as Ansible wait for a container only
    /// after its start, and count on the time that Docker needs for the removal.
    pub fn exit_code_of_departed(&self, id: ContainerId) -> Option<i32> {
        let index = self.inner.index.read();
        let departed =
            index.departed.iter().find(|departed| departed.id == id && departed.at.elapsed() <= REMEMBERED)?;
        Some(departed.exit_code)
    }

    /// Waits until `condition` holds. The subscription exists when this returns; the future returns exit code and error
    /// text.
    ///
    /// # Errors
    /// [`ContainerError::NotFound`].
    pub fn wait(
        &self,
        id: ContainerId,
        condition: WaitCondition,
    ) -> Result<impl Future<Output = (i32, String)> + Send + 'static, ContainerError> {
        let mut progress = self.entry(id)?.progress.subscribe();
        let exits = progress.borrow().exits;
        Ok(async move {
            let over = |p: &super::entry::Progress| match condition {
                // An end counts even if a restart follows it.
                WaitCondition::NotRunning => p.removed || p.exits > exits || (!p.running && !p.restarting),
                WaitCondition::NextExit => p.removed || p.exits > exits,
                WaitCondition::Removed => p.removed,
            };
            match progress.wait_for(over).await {
                // As Docker: the error is that of the removal, and clients log it.
                Ok(p) if condition == WaitCondition::Removed => (p.last.0, String::new()),
                Ok(p) => p.last.clone(),
                // All senders are dropped only when the daemon stops.
                Err(_) => (-1, "the engine is being shut down".to_owned()),
            }
        })
    }
}

/// Unmounts a running container's file systems on the node, in the background.
pub(super) fn unmount_on_node(entry: &Entry, run_state: &mut RunState) {
    let paths = entry.paths.clone();
    run_state.unmounting = Some(skep_io::task::spawn(on_thread(move || run::unmount_on_node(&paths))));
}

/// Waits until the last run is cleaned up.
pub(super) async fn finish_cleanup(run_state: &mut RunState) -> std::io::Result<()> {
    let (processes, files) = run_state.cleanup.take().map(|cleanup| (cleanup.processes, cleanup.files)).unzip();
    let processes = join(processes).await;
    let files = join(files).await;
    processes.unwrap_or(Ok(())).and(files.unwrap_or(Ok(())))
}

async fn join(task: Option<Background>) -> Option<std::io::Result<()>> {
    Some(task?.await.unwrap_or_else(|e| Err(std::io::Error::other(e))))
}

async fn on_thread(work: impl FnOnce() -> std::io::Result<()> + Send + 'static) -> std::io::Result<()> {
    skep_io::thread::blocking(work).await
}

/// Limits the container's own layer, if that was asked for.
fn limit_layer(paths: &Paths, config: &ContainerConfig, all: &Path) -> Result<(), ContainerError> {
    let size = config.isolation.layer_size;
    if size == 0 {
        return Ok(());
    }
    let others = fs::read_dir(all).into_iter().flatten().flatten().map(|entry| Paths { dir: entry.path() }.upper());
    let others: Vec<PathBuf> = others.filter(|upper| *upper != paths.upper()).collect();
    let seed = u32::from_be_bytes([config.id.0[0], config.id.0[1], config.id.0[2], config.id.0[3]]);
    quota::limit(&[&paths.upper(), &paths.work()], size, seed, &others).map_err(|error| {
        ContainerError::Invalid(format!(
            "--storage-opt size: the file system of {} cannot limit directories ({error}): it needs xfs mounted with \
             pquota, or ext4 with the features quota and project, mounted with prjquota",
            all.display()
        ))
    })
}
