//! Saves volumes to their repositories, verifies those, and fetches the data of restores.

use std::collections::BTreeMap;
use std::path::PathBuf;
use std::sync::Arc;

use futures_util::future::OptionFuture;
use skep_backend::repositories::Repositories;
use skep_backup::{Error, Job, Outcome, Save, Stability};
use skep_containers::capture::Cancel;
use skep_engine::volumes::{Shelf, Volumes};
use skep_mirror::{LocalCopy, Pass};
use skep_proto::chain;
use skep_proto::model::Labels;
use skep_proto::model::backup::{BackupOrder, OrderedBackup, RepositoryAccess, SavedBackup, Verification};
use skep_proto::model::protection::is_label;
use skep_proto::model::recovery::RestoreOrder;
use skep_proto::model::repository::{check_latest, check_not_emptied};
use skep_proto::model::transfer::{MoveProgress, TransferReport, TransferStage};
use skep_proto::text::clip;
use tokio::time::Instant;

use super::copies::NodeCopies;
use super::hooks::{After, Hooked, skipped_dump};
use super::mirrors::{self, Source};
use super::repository::{JobError, fixed};
use super::store::{blocking, is_in_use, permanent};
use crate::TransferError;
use crate::protection::Barrier;

/// Publishes the progress of a job while it exists.
struct Shown<'a> {
    volumes: &'a Volumes,
    name: &'a str,
    began: Instant,
}

impl Shown<'_> {
    fn update(&self, bytes: u64, size: u64) {
        let milliseconds = u64::try_from(self.began.elapsed().as_millis()).unwrap_or(0).max(1);
        let bytes_per_second = bytes.saturating_mul(1000) / milliseconds;
        self.volumes
            .show_progress(self.name, Some(MoveProgress { bytes, size, bytes_per_second, pass_milliseconds: None }));
    }
}

impl Drop for Shown<'_> {
    fn drop(&mut self) {
        self.volumes.show_progress(self.name, None);
    }
}

impl NodeCopies {
    pub(super) async fn run_backup(&self, order: &BackupOrder, barrier: Barrier) -> Vec<TransferReport> {
        // Two backups on several nodes could each have its turn on one, and wait for the other. They take it for the upload.
        let _turn = OptionFuture::from(order.moment.is_none().then(|| self.turn(order))).await;
        let mut mirrors = Vec::new();
        // They are sorted, so two runs cannot wait for each other.
        for volume in &order.volumes {
            mirrors.push(self.mirrors.lock(volume.name.clone()).await);
        }
        let mirrors = Arc::new(mirrors);
        let mut warnings = Vec::new();
        let mut results = match order.verification {
            Some(verification) => self.verify(order, verification).await,
            None => self
                .save_all(order, barrier, Arc::clone(&mirrors), &mut warnings)
                .await
                .unwrap_or_else(|why| vec![(None, Err(why)); order.volumes.len()]),
        };
        for backup in results.iter_mut().filter_map(|(backup, _)| backup.as_mut()) {
            clip(&warnings.join("; ")).clone_into(&mut backup.warning);
        }
        let report = |(volume, (backup, result)): (&OrderedBackup, (_, Result<(), String>))| {
            let done = TransferReport::new(&volume.name, order.sequence, TransferStage::Done);
            TransferReport {
                backup,
                ..result.map_or_else(|why| TransferReport::failed(&volume.name, order.sequence, &why), |()| done)
            }
        };
        order.volumes.iter().zip(results).map(report).collect()
    }

    /// A node runs one backup for each target at a time.
    async fn turn(&self, order: &BackupOrder) -> impl Send + use<> {
        self.targets
            .lock(order.volumes.first().map(|volume| volume.repository.target.clone()).unwrap_or_default())
            .await
    }

    async fn verify(&self, order: &BackupOrder, Verification { part, parts }: Verification) -> Vec<Saved> {
        let mut results = Vec::new();
        for volume in &order.volumes {
            let verified = self.job(&volume.name, &volume.repository, &Job::Verify { part, parts }).await;
            results.push((None, verified.map(drop).map_err(|error| error.to_string())));
        }
        results
    }

    /// `held` is kept by threads that outlast a cancellation.
    async fn save_all(
        &self,
        order: &BackupOrder,
        barrier: Barrier,
        held: Arc<impl Send + Sync + 'static>,
        warnings: &mut Vec<String>,
    ) -> Result<Vec<Saved>, String> {
        let runner = &self.volumes.runner;
        let sources =
            order.volumes.iter().map(|ordered| Source::of(runner, order, ordered)).collect::<Result<Vec<_>, _>>()?;
        let save = |(source, ordered): (&Source, &OrderedBackup)| Save {
            lineage: ordered.lineage.clone(),
            keep: ordered.keep,
            ..fixed(&source.content, order.sequence, source.labels.clone())
        };
        let mut saves: Vec<_> = sources.iter().zip(&order.volumes).map(save).collect();
        // A volume at rest needs no copy, unless a container starts during the backup.
        if let ([volume], [save]) = (&order.volumes[..], &saves[..])
            && order.moment.is_none()
            && volume.folder.is_none()
            && !is_in_use(runner, &volume.name)
        {
            match self.save(volume, save.clone()).await {
                Err(JobError::Job(error)) if error.is_changed() => {}
                saved => {
                    warnings.extend(order.hooks.iter().filter_map(skipped_dump));
                    return Ok(vec![saved.unwrap_or_else(failed)]);
                }
            }
        }
        let mut after = After::default();
        let mut dumps = self.run_hooks(order, &mut after, warnings).await?;
        let runner = runner.clone();
        let limit = order.capture.max_pause;
        let cancel = Cancel::default();
        let progress = Arc::clone(&cancel.0);
        let capture = blocking(move || {
            let _held = held;
            mirrors::capture(&runner, &sources, limit, &barrier, &progress)
        });
        let (at, copies) = capture.await.map_err(|error| error.to_string())?;
        for (save, copy) in saves.iter_mut().zip(copies) {
            match copy {
                Some(copy) => save.folder = copy,
                None => save.stability = Stability::Live,
            }
        }
        if !order.capture.is_live {
            after.run().await?;
        }
        let _turn = OptionFuture::from(order.moment.is_some().then(|| self.turn(order))).await;
        let mut results = Vec::new();
        for (volume, save) in order.volumes.iter().zip(saves) {
            let dump = dumps.remove(&volume.name);
            let saved =
                self.save(volume, Save { at, dump: dump.as_ref().map(|file| file.to_path_buf()), ..save }).await;
            results.push(saved.unwrap_or_else(failed));
        }
        let ended = after.run().await;
        Ok(results.into_iter().map(|(backup, result)| (backup, result.and(ended.clone()))).collect())
    }

    /// Runs the commands before a backup. Returns the dumps, by volume.
    async fn run_hooks(
        &self,
        order: &BackupOrder,
        after: &mut After,
        warnings: &mut Vec<String>,
    ) -> Result<BTreeMap<String, tempfile::TempPath>, String> {
        let runner = &self.volumes.runner;
        let mut dumps = BTreeMap::new();
        for hooks in &order.hooks {
            let Some(mut hooked) = Hooked::find(Arc::clone(&self.engine), runner, hooks, &order.volumes)? else {
                warnings.extend(skipped_dump(hooks));
                continue;
            };
            warnings.extend(hooked.unchecked_pipeline().await);
            self.finish_interrupted_backups().await;
            hooked.store_after(self.pending_hooks.clone()).await;
            after.0.push(hooked.clone());
            hooked.before().await?;
            if !hooks.dump.is_empty() {
                let dir = runner.volumes.use_copy(Shelf::Mirrors, &hooked.volume).map_err(|error| chain(&error))?;
                let file = tempfile::TempPath::try_from_path(dir.join("dump")).map_err(|error| error.to_string())?;
                hooked.dump(&file).await?;
                if dumps.insert(hooked.volume.clone(), file).is_some() {
                    return Err(format!("several services make a dump of {}, and a backup holds one", hooked.volume));
                }
            }
        }
        Ok(dumps)
    }

    async fn save(&self, volume: &OrderedBackup, save: Save) -> Result<Saved, JobError> {
        let shown = Shown { volumes: &self.volumes.runner.volumes, name: &volume.name, began: Instant::now() };
        let (backup, forgotten) =
            self.workers.save(&volume.repository, save, |bytes, size| shown.update(bytes, size)).await?;
        Ok((Some(SavedBackup::of(backup, &volume.repository.target)), forgotten))
    }

    async fn job(&self, name: &str, repository: &RepositoryAccess, job: &Job) -> Result<Outcome, JobError> {
        let shown = Shown { volumes: &self.volumes.runner.volumes, name, began: Instant::now() };
        self.workers.run(repository, job, |bytes, size| shown.update(bytes, size)).await
    }

    /// Makes the volume's replica the data of the restore.
    pub(super) async fn fetch_origin(&self, order: &RestoreOrder) -> Result<(), TransferError> {
        let lock = Arc::new(self.volumes.locks.lock(order.name.clone()).await);
        let volumes = self.volumes.runner.volumes.clone();
        let name = order.name.clone();
        let epoch = order.epoch;
        let dir = volumes.copy_dir(Shelf::Replicas, &name).map_err(permanent)?;
        if volumes.sealed_at(&name) == Some(epoch) || volumes.is_complete_copy(&dir, epoch) {
            return Ok(());
        }
        super::paths::check_only_tasks(&self.volumes.runner, &name)?;
        let held = Arc::clone(&lock);
        let cleared = volumes.clone();
        let cleared_name = name.clone();
        let clear = blocking(move || {
            let _held = held;
            cleared.remove_copy(Shelf::Replicas, &cleared_name).map_err(permanent)?;
            cleared.use_copy(Shelf::Replicas, &cleared_name).map_err(permanent)
        });
        let dir = clear.await?;
        let labels = match &order.repository {
            Some(repository) => self.fetch_backup(order, repository, dir.join("_data")).await,
            None if order.origin.target.is_empty() => {
                copy_snapshot(&volumes, order, dir.clone(), Arc::clone(&lock)).await
            }
            None => Err(TransferError::Permanent("the backup target was removed".into())),
        };
        // A copy under another name belongs to no stack, and gets no schedule or standby.
        let is_copy = order.name != order.origin.volume;
        let labels = labels.map(|all| {
            all.into_iter().filter(|(key, _)| !(is_copy && (is_label(key) || key.starts_with("com.docker.")))).collect()
        });
        blocking(move || {
            let _lock = lock;
            let completed = labels.and_then(|labels| volumes.complete_copy(&dir, epoch, labels).map_err(permanent));
            // The disk may be full.
            completed.inspect_err(|_| drop(volumes.remove_copy(Shelf::Replicas, &name)))
        })
        .await
    }

    pub(super) async fn fetch_backup(
        &self,
        order: &RestoreOrder,
        repository: &RepositoryAccess,
        into: PathBuf,
    ) -> Result<Labels, TransferError> {
        let mut backup = order.origin.name.clone();
        if backup.is_empty() {
            let none =
                || TransferError::Permanent(format!("{} has no backup of {}", repository.target, order.origin.volume));
            let mut all = self.workers.list(repository, "").await.map_err(TransferError::Permanent)?;
            let command = format!(
                "skep volume restore {} --target {} --as {} --from",
                order.origin.volume, repository.target, order.name
            );
            check_latest(all.backups.last(), &all.damaged, &command)
                .map_err(|error| TransferError::Permanent(error.to_string()))?;
            check_not_emptied(&all.backups, &command).map_err(|error| TransferError::Permanent(error.to_string()))?;
            backup = all.backups.pop().ok_or_else(none)?.id;
        }
        let job = Job::Restore { backup, into };
        let mut restored = self.job(&order.name, repository, &job).await;
        if matches!(restored, Err(JobError::Job(Error::NoRoom { .. }))) {
            // The next backup makes the mirror again.
            self.remove_mirror(order.origin.volume.clone()).await?;
            restored = self.job(&order.name, repository, &job).await;
        }
        match restored.map_err(permanent)? {
            Outcome::Restored(backup) => Ok(backup.labels),
            Outcome::Done | Outcome::Listed(_) | Outcome::Saved(_) | Outcome::SavedOnly(..) => {
                Err(permanent(JobError::Unexpected))
            }
        }
    }
}

/// What a run has saved of a volume, and whether it has succeeded.
type Saved = (Option<SavedBackup>, Result<(), String>);

fn failed(error: JobError) -> Saved {
    (None, Err(error.to_string()))
}

async fn copy_snapshot(
    volumes: &Volumes,
    order: &RestoreOrder,
    dir: PathBuf,
    held: Arc<impl Send + Sync + 'static>,
) -> Result<Labels, TransferError> {
    let volumes = volumes.clone();
    let origin = order.origin.clone();
    let cancel = Cancel::default();
    let progress = Arc::clone(&cancel.0);
    let copy = blocking(move || {
        let _held = held;
        let (content, labels) = volumes.open_snapshot(&origin.volume, &origin.name).map_err(permanent)?;
        let mut copy = LocalCopy::open(&content, &dir, &progress).map_err(permanent)?;
        // A last pass fails if the snapshot is removed during it.
        copy.pass(Pass::Last, &progress).and_then(|_| copy.close(false, &progress)).map_err(permanent)?;
        volumes.open_snapshot(&origin.volume, &origin.name).map(|_| labels).map_err(permanent)
    });
    copy.await
}
