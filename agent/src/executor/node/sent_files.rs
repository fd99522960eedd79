//! Mounts with files that an apply has sent. Their images are fetched when a task is prepared. They are written just
//! before its container starts, since its predecessor may run until then.
//!
//! A mount without a volume's name gets an anonymous volume, so each container has the version of its spec.

use std::collections::BTreeSet;
use std::io;
use std::path::{Path, PathBuf};

use skep_engine::images::{ImageRef, SentImage};
use skep_engine::sent_files::{self, Delivery, Scope, Trees};
use skep_proto::labels::{PRE_DEPLOY_LABEL, STACK_LABEL};
use skep_proto::model::container::{Mount, MountKind};
use skep_proto::model::engine::Container;
use skep_proto::model::sent_files::{CONTENT, SentFiles};
use skep_proto::model::status::Reason;
use skep_proto::model::{ContainerSpec, NodeId};
use skep_proto::path::{clean_absolute, clean_relative};
use skep_runner::{Owner, RunError, is_live};
use tracing::warn;

use super::{NodeExecutor, Prepared};
use crate::executor::{ExecutorError, TaskUnit};

/// A mount with sent files, and what it needs before a start.
struct Work {
    volume: PathBuf,
    subpath: String,
    target: String,
    is_read_only: bool,
    /// The volume belongs to this container alone.
    is_copy: bool,
    import: Option<PathBuf>,
    /// It was taken over from a node, where containers could write to it.
    is_data: bool,
    deliveries: Vec<(Delivery, SentImage)>,
}

/// Decides how this node mounts each copy: as a bind if it has the original.
pub(super) async fn place_copies(spec: &mut ContainerSpec, node: NodeId) {
    for mount in spec.mounts.iter_mut().filter(|mount| mount.source.is_empty()) {
        let Some(files) = mount.sent_files() else { continue };
        if files.node == Some(node) && tokio::fs::metadata(&files.original).await.is_ok() {
            let source = files.original.clone();
            mount.kind = MountKind::Bind;
            mount.source = source;
            mount.volume = None;
        } else if let Some(volume) = &mut mount.volume {
            volume.subpath = CONTENT.to_owned();
            volume.no_copy = true;
        }
        mount.read_only = true;
    }
}

impl NodeExecutor {
    /// Fetches and holds the images that the start of this container will need.
    pub(super) async fn fetch_sent_files(
        &self,
        unit: &TaskUnit,
        spec: &ContainerSpec,
    ) -> Result<Vec<ImageRef>, ExecutorError> {
        let mut held = Vec::new();
        for mount in spec.mounts.iter().filter(|mount| mount.sent_files().is_some()) {
            let volume = self.runner.volumes.get(&mount.source).ok().map(|volume| volume.mountpoint);
            held.extend(self.due(unit, mount, volume).await?.into_iter().map(|(_, image)| image.0));
        }
        Ok(held)
    }

    /// Whether `skep stack files reset` has removed files that a container had before its restart.
    pub(super) async fn was_reset(&self, unit: &TaskUnit, spec: &ContainerSpec) -> bool {
        let mut all = Vec::new();
        for mount in spec.mounts.iter().filter(|mount| mount.sent_files().is_some()) {
            let Ok(volume) = self.runner.volumes.get(&mount.source) else { continue };
            all.push((
                volume.mountpoint,
                mount.subpath(),
                deliveries(&unit.spec.service_name, mount).unwrap_or_default(),
            ));
        }
        let lacks = |(volume, subpath, parts): &(PathBuf, String, Vec<Delivery>)| {
            !volume.join(subpath).exists()
                || parts.iter().any(|part| sent_files::is_forgotten(volume, part).unwrap_or(false))
        };
        !all.is_empty() && skep_io::task::spawn_blocking(move || all.iter().any(lacks)).await.unwrap_or(false)
    }

    /// Before the start of container number `index`.
    pub(super) async fn write_sent_files(
        &self,
        unit: &TaskUnit,
        prepared: &Prepared,
        index: usize,
    ) -> Result<(), ExecutorError> {
        let (spec, secrets) = &prepared.containers[index];
        if spec.mounts.iter().all(|mount| mount.sent_files().is_none()) {
            return Ok(());
        }
        let container = self.runner.containers.inspect(unit.container_id(index)).map_err(RunError::from)?;
        // A move of the volume waits for the task's stop, and that for this lock.
        let lock = self.runner.lock(Owner::Task(unit.task.id)).await;
        let names: BTreeSet<String> = skep_runner::volumes_of(&container).map(str::to_owned).collect();
        let guards = (lock, self.runner.share_volumes(names).await);
        let mut all = Vec::new();
        for mount in &spec.mounts {
            let resolved = container.mounts.iter().find(|resolved| resolved.target == mount.target);
            let Some((files, resolved)) = mount.sent_files().zip(resolved) else { continue };
            let volume = self.runner.volumes.mount(&resolved.name).await.map_err(RunError::from)?;
            let subpath = mount.subpath();
            let target = clean_absolute(&mount.target);
            let import = self.due_import(&container, files, &volume).await?;
            let is_data = !files.import.is_empty()
                && !mount.read_only
                && files.parts.first().is_none_or(|own| own.image.is_empty());
            let deliveries = self.due(unit, mount, Some(volume.clone())).await?;
            let is_read_only = mount.read_only;
            let is_copy = mount.source.is_empty();
            all.push(Work { volume, subpath, target, is_read_only, is_copy, import, is_data, deliveries });
        }
        // A folder comes before the paths below it.
        all.sort_by_key(|work| work.subpath.len());
        let secrets: Vec<String> = secrets.iter().map(|file| file.target.clone()).collect();
        let trees = self.runner.volumes.trees();
        let work = move || {
            let _guards = guards;
            write(&all, &container, secrets, &trees)
        };
        skep_io::task::spawn_blocking(work).await.map_err(|_| RunError::Stopping)?
    }

    /// After a pre-deploy step that has failed or was stopped, the running tasks of its service get their files again.
    pub(super) async fn undo_files_of_step(&self, unit: &TaskUnit) {
        let is_step = |spec: &ContainerSpec| spec.labels.contains_key(PRE_DEPLOY_LABEL);
        let Some(step) = unit.spec.task.containers.first().filter(|spec| is_step(spec)) else { return };
        let others = self.runner.containers.select(|config| {
            config.task.as_ref().is_some_and(|owner| owner.service == unit.task.spec.service) && !is_step(&config.spec)
        });
        let running = others.iter().filter(|other| is_live(other.state.status));
        let Some(newest) = running.max_by_key(|other| other.state.started_at) else { return };
        for mount in newest.config.spec.mounts.iter().filter(|mount| !mount.source.is_empty()) {
            let is_same = |own: &&Mount| own.source == mount.source && own.subpath() == mount.subpath();
            if let Some(own) = step.mounts.iter().find(is_same).filter(|own| own.sent_files() != mount.sent_files())
                && let Err(error) = self.deliver_again(unit, mount, own).await
            {
                warn!(task.id = %unit.task.id, %error, "the files of a failed pre-deploy step stay");
            }
        }
    }

    async fn deliver_again(&self, unit: &TaskUnit, earlier: &Mount, of_step: &Mount) -> Result<(), ExecutorError> {
        let shared = self.runner.share_volumes([earlier.source.clone()].into()).await;
        let volume = self.runner.volumes.mount(&earlier.source).await.map_err(RunError::from)?;
        // The step has written nothing, or a later release has replaced that.
        if !self.due(unit, of_step, Some(volume.clone())).await?.is_empty() {
            return Ok(());
        }
        let due = self.due(unit, earlier, Some(volume.clone())).await?;
        let work = move || {
            let _shared = shared;
            due.iter()
                .try_for_each(|(delivery, image)| sent_files::deliver(&volume, delivery, &image.open()?).map(drop))
        };
        let written = skep_io::task::spawn_blocking(work).await.map_err(|_| RunError::Stopping)?;
        written.map_err(|error| failed(&earlier.target, &error))
    }

    pub(super) async fn collect_trees(&self) {
        let trees = self.runner.volumes.trees();
        if let Ok(Err(error)) = skep_io::task::spawn_blocking(move || trees.collect()).await {
            warn!(%error, "cannot remove unused copies of sent files");
        }
    }

    /// The parts that the volume has not had yet, with their images.
    async fn due(
        &self,
        unit: &TaskUnit,
        mount: &Mount,
        volume: Option<PathBuf>,
    ) -> Result<Vec<(Delivery, SentImage)>, ExecutorError> {
        let mut deliveries =
            deliveries(&unit.spec.service_name, mount).map_err(|error| failed(&mount.target, &error))?;
        if let Some(volume) = volume {
            let look = move || {
                deliveries.retain(|delivery| !sent_files::is_delivered(&volume, delivery).unwrap_or(false));
                deliveries
            };
            deliveries = skep_io::task::spawn_blocking(look).await.map_err(|_| RunError::Stopping)?;
        }
        let mut due = Vec::new();
        for delivery in deliveries {
            let image = self.sent_image(&delivery.part.image).await.ok_or_else(|| {
                let detail = format!("no node has the files of {}: run `skep apply` again", delivery.part.path);
                ExecutorError::Temporary(Reason::Other { detail })
            })?;
            due.push((delivery, image));
        }
        Ok(due)
    }

    /// The path to take over, unless that is done. Waits while a container may still write there.
    async fn due_import(
        &self,
        own: &Container,
        files: &SentFiles,
        volume: &Path,
    ) -> Result<Option<PathBuf>, ExecutorError> {
        if files.import.is_empty() {
            return Ok(None);
        }
        let volume = volume.to_owned();
        let source = PathBuf::from(&files.import);
        let is_done = skep_io::task::spawn_blocking(move || sent_files::is_imported(&volume).unwrap_or(false));
        if is_done.await.map_err(|_| RunError::Stopping)? {
            return Ok(None);
        }
        let stack = |container: &Container| container.config.spec.labels.get(STACK_LABEL).cloned();
        // A monitor that has `/` mounted does not count.
        let writes = |other: &Container| {
            let mut binds = other.mounts.iter().filter(|mount| mount.kind == "bind" && mount.writable);
            let is_related = stack(other) == stack(own);
            binds.any(|bind| bind.source.starts_with(&source) || (is_related && source.starts_with(&bind.source)))
        };
        match self.runner.containers.list(true).iter().find(|other| is_live(other.state.status) && writes(other)) {
            Some(other) => Err(ExecutorError::temporary(format!(
                "{} is imported when the container {} no longer has it mounted",
                files.import, other.config.name
            ))),
            None => Ok(Some(source)),
        }
    }
}

fn deliveries(service: &str, mount: &Mount) -> io::Result<Vec<Delivery>> {
    let Some(files) = mount.sent_files() else { return Ok(Vec::new()) };
    let sent = files.parts.iter().filter(|part| !part.image.is_empty());
    sent.map(|part| {
        let below = files.parts.iter().filter_map(|other| Path::new(&other.at).strip_prefix(&part.at).ok()?.to_str());
        let location = format!("{}/{}", mount.subpath(), part.at);
        let scope = Scope::new(location.trim_end_matches('/'), below.filter(|path| !path.is_empty()))?;
        Ok(Delivery { service: service.to_owned(), part: part.clone(), scope })
    })
    .collect()
}

/// Blocks. `secrets` are the targets of the container's secrets and configs.
fn write(all: &[Work], container: &Container, secrets: Vec<String>, trees: &Trees) -> Result<(), ExecutorError> {
    // Whether what is mounted at each target is a file.
    let mut targets: Vec<(String, bool)> = secrets.into_iter().map(|target| (target, true)).collect();
    for work in all {
        if let Some(source) = &work.import {
            sent_files::import(&work.volume, source).map_err(|error| {
                ExecutorError::permanent(format!("cannot import {} for {}: {error}", source.display(), work.target))
            })?;
        }
        if work.is_data {
            sent_files::set_data(&work.volume, &work.subpath, true).map_err(|error| failed(&work.target, &error))?;
        }
        deliver(work, trees).map_err(|error| failed(&work.target, &error))?;
        let is_file = sent_files::ensure_exists(&work.volume, &work.subpath, false);
        targets.push((work.target.clone(), is_file.map_err(|error| failed(&work.target, &error))?));
    }
    let others = container.mounts.iter().map(|mount| (clean_absolute(&mount.target), &mount.source));
    let others = others.filter(|(target, _)| all.iter().all(|work| work.target != *target));
    targets.extend(others.map(|(target, source)| (target, source.metadata().is_ok_and(|found| !found.is_dir()))));
    // The runtime cannot create mount points in what is read-only.
    for (target, is_file) in &targets {
        let above = targets.iter().filter(|(other, _)| other != target && Path::new(target).starts_with(other));
        let Some((nearest, _)) = above.max_by_key(|(other, _)| other.len()) else { continue };
        if let Some(work) = all.iter().find(|work| work.is_read_only && work.target == *nearest) {
            let point = format!("{}/{}", work.subpath, clean_relative(&target[nearest.len()..]));
            sent_files::ensure_exists(&work.volume, &point, *is_file).map_err(|error| failed(target, &error))?;
        }
    }
    Ok(())
}

fn deliver(work: &Work, trees: &Trees) -> io::Result<()> {
    let parts = work.deliveries.iter().map(|(delivery, image)| Ok((delivery, image.open()?)));
    let parts = parts.collect::<io::Result<Vec<_>>>()?;
    if work.is_copy {
        return sent_files::copy(&work.volume, &parts, trees);
    }
    for (delivery, layers) in parts {
        if !sent_files::deliver(&work.volume, delivery, &layers)? {
            let service = &delivery.service;
            let path = &delivery.part.path;
            // The delivery is recorded, so only this start fails: the release reports it, and the service can return.
            if sent_files::is_outdated(&work.volume, delivery)? {
                return Err(io::Error::other(format!(
                    "containers have changed sent files in {path}: apply again with `--send-files {path}` or \
                     `--keep-data {path}`"
                )));
            }
            warn!(service, path, "sent files are not written: containers have changed the folder");
        }
    }
    Ok(())
}

fn failed(target: &str, error: &io::Error) -> ExecutorError {
    ExecutorError::permanent(format!("cannot write the sent files of {target}: {error}"))
}
