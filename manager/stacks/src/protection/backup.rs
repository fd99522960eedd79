//! Makes a recovery point: the parts at one moment, then the images, and last the point itself.

use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::Duration;

use skep_backend::repositories::Content;
use skep_core::exposure::data::{Copies, Place};
use skep_core::view::View;
use skep_core::volumes::parts::PointRun;
use skep_proto::model::backup::{SavedBackup, StateBackupRequest, repository_of};
use skep_proto::model::protection::Protection;
use skep_proto::model::protection::retention::expired;
use skep_proto::model::repository::{Backup, Retention};
use skep_proto::model::stack::points::{Found, Garbage, IMAGES, REPOSITORY, Stage, Summary};
use skep_proto::model::stack::policy::Policy;
use skep_proto::model::{ClusterVolume, Timestamp};
use skep_proto::text::clip;
use tokio::time::timeout;

use super::keeper::Run;
use super::point::{Part, Point};
use super::{failed, no_stack, services};
use crate::StackError;
use crate::release::{self, StoredRelease};

/// How long a backup waits for the verdict on a release. One that never ends must not end the backups.
const RELEASE: Duration = Duration::from_secs(300);

struct SavedParts {
    /// The moment of their data.
    at: Timestamp,
    /// Their lineages.
    sources: BTreeSet<String>,
    warnings: Vec<String>,
}

impl Run {
    pub async fn back_up(&self, target: &str, is_scheduled: bool) -> Result<(), StackError> {
        let work = self.work()?;
        let stack = &*self.stack;
        let access = work.access(target, REPOSITORY)?;
        // Those of an earlier leader belong to a release that only it knew.
        work.cancel_parts(stack).await?;
        self.wait_for_rest().await?;
        self.change_job(|job| job.stage = Stage::Saving).await?;
        let state = self.control.current_state().await?;
        let mut point = Point::of(&state, stack, |name| work.secret(name))?;
        let policy = state.policy(stack)?.unwrap_or_default();
        point.set_objects(self.save_objects(&state)?);
        if point.wanted.services.is_empty() && point.objects.is_none() {
            return Err(no_stack(stack));
        }
        let run = plan(&mut point, &state, &policy, &access.target);
        let mut summary = Summary { stack: stack.to_owned(), revision: point.revision, ..Summary::default() };
        let SavedParts { at, sources, warnings } = self.save_parts(&run, &mut point, &mut summary).await?;
        let states = [&state, &self.control.state()];
        let [before, after] = states.map(|state| release::beginnings(&StoredRelease::all(state, stack)));
        let has_changed = self.keeper.objects.as_ref().is_some_and(|objects| objects.has_changed(states, stack, at));
        let is_new = |one: &skep_core::release::Beginning| {
            !before.iter().any(|old| old.document == one.document && old.at == one.at)
        };
        if has_changed || after.iter().any(|one| one.at <= at && is_new(one)) {
            return Err(StackError::Conflict(stack.to_owned()));
        }

        let _shared = self.keeper.shared.lock().await;
        let known = state.points(stack)?;
        let latest = known.history.last.clone().unwrap_or_default().id;
        let mut all = work.repositories().list(&access, &latest).await.map_err(failed)?.backups;
        let sequence = self.now().0.max(all.last().map_or(0, |last| last.sequence + 1));
        if let Some(blobs) = self.save_images(&mut point, &access.target, sequence).await? {
            summary.size += blobs.size;
            summary.added += blobs.added;
            summary.parts.insert(IMAGES.to_owned(), point.blobs.insert(blobs.id).clone());
        }
        // The backups of an empty start must not expire those of the data before it.
        let continues = !known.history.lineage.is_empty() && known.sources.is_subset(&sources);
        let lineage = if continues { known.history.lineage } else { format!("{stack}.{sequence}") };
        let backup = Backup {
            sequence,
            at,
            labels: summary.labels(),
            lineage: if is_scheduled { lineage.clone() } else { String::new() },
            ..Backup::default()
        };
        let (backup, pruned) = self
            .work()?
            .repositories()
            .store(&access, Content::Secret(point.encode()), backup, Retention::default())
            .await
            .map_err(failed)?;
        let saved = SavedBackup {
            size: summary.size,
            added: summary.added,
            warning: clip(&warnings.join("; ")).to_owned(),
            ..SavedBackup::of(backup.clone(), &access.target)
        };
        all.push(backup);
        self.update(|points| {
            points.history.conclude(Some(saved.clone()), None, !is_scheduled, self.now());
            points.history.lineage = lineage.clone();
            points.sources = sources.clone();
            if is_scheduled || points.history.target.is_empty() {
                points.history.target.clone_from(&access.target);
            }
            points.garbage.retain(|garbage| {
                garbage.parts.iter().all(|(repository, id)| summary.parts.get(repository) != Some(id))
            });
            if is_scheduled {
                expired(&policy.protection().keep, &lineage, &all)
                    .into_iter()
                    .for_each(|old| super::garbage::add_point(points, &access.target, old));
            }
            points.job.iter_mut().for_each(|job| {
                job.notes = point.omitted.iter().map(|name| format!("{name} is not in the backup")).collect::<Vec<_>>();
                job.notes.extend_from_slice(&warnings);
            });
        })
        .await?;
        if is_scheduled {
            self.schedule_state(&access.target, &policy).await?;
            self.verify(&access.target, point.blobs.is_some()).await?;
        }
        self.collect(&summary.parts)
            .await
            .map_err(|error| failed(format!("the backup was saved, but old ones were not removed: {error}")))?;
        pruned.map_err(failed)
    }

    async fn wait_for_rest(&self) -> Result<(), StackError> {
        let stack = &*self.stack;
        let has_verdict = self.wait_for(|state| {
            let is_changing = self.keeper.objects.as_ref().is_some_and(|objects| objects.is_changing(state, stack));
            (!is_changing && StoredRelease::all(state, stack).iter().all(|one| !one.release.state.is_open()))
                .then_some(())
        });
        timeout(RELEASE, has_verdict).await.unwrap_or(Ok(()))?;
        self.wait_for(|state| {
            let state = &**state;
            let data = Copies::of(state).data(stack, services(state, stack).iter().map(|service| &service.spec));
            let is_own = |name: &str| data.iter().any(|one| one.place.source().is_some_and(|(own, _)| own == name));
            let is_busy = state
                .volumes()
                .iter()
                .any(|record| (record.is_busy() || record.backup_run.is_some()) && is_own(record.name()));
            (!is_busy && !release::is_changing(state, stack)).then_some(())
        })
        .await
    }

    /// The saved parts count as garbage until the point names them.
    async fn save_parts(
        &self,
        run: &PointRun,
        point: &mut Point,
        summary: &mut Summary,
    ) -> Result<SavedParts, StackError> {
        if point.parts.is_empty() {
            return Ok(SavedParts { at: self.now(), sources: BTreeSet::new(), warnings: Vec::new() });
        }
        let sequence = self.work()?.save_parts(run).await?;
        let is_saving =
            |record: &Arc<ClusterVolume>| record.backup_run.as_ref().is_some_and(|own| own.sequence == sequence);
        let records =
            self.wait_for(|state| Some(state.volumes()).filter(|records| !records.iter().any(is_saving))).await?;
        let mut at = Timestamp(0);
        let mut sources = BTreeSet::new();
        let mut failure = None;
        let mut warnings = Vec::new();
        for part in &mut point.parts {
            let record = records.iter().find(|record| record.name() == part.record);
            let history = record.and_then(|record| record.backups.clone()).unwrap_or_default();
            let Some(saved) = history.last.filter(|last| last.sequence == sequence) else {
                failure.get_or_insert_with(|| {
                    history.failure.map_or_else(|| format!("{} was removed", part.name), |failure| failure.reason)
                });
                continue;
            };
            at = at.max(saved.at);
            summary.size += saved.size;
            summary.added += saved.added;
            summary.parts.insert(repository_of(&part.record), saved.id.clone());
            sources.insert(history.lineage);
            if !saved.warning.is_empty() && !warnings.contains(&saved.warning) {
                warnings.push(saved.warning);
            }
            part.backup = saved.id;
            part.settings = record.map(|record| record.settings.clone()).unwrap_or_default();
        }
        self.update(|points| {
            super::garbage::add(
                points,
                Garbage { target: run.target.clone(), point: None, parts: summary.parts.clone() },
            )
        })
        .await?;
        if let Some(why) = failure {
            return Err(failed(why));
        }
        for part in point.parts.iter_mut().filter(|part| part.folder.is_some()) {
            let all = self.control.protect()?.backups(Some(&part.record), &run.target).await?.backups;
            part.is_file =
                all.iter().any(|backup| backup.id == part.backup && Found::of(&backup.labels) == Found::File);
        }
        Ok(SavedParts { at, sources, warnings })
    }

    /// Gives the managers' state the stack's schedule, unless somebody has decided on it.
    async fn schedule_state(&self, target: &str, policy: &Policy) -> Result<(), StackError> {
        let present = self.control.state().cluster().and_then(|cluster| cluster.state_backups.clone());
        if present.is_none_or(|backups| backups.history.decided_at.0 == 0) {
            let Protection { schedule, keep, .. } = policy.protection();
            self.control
                .protect()?
                .back_up_state(StateBackupRequest { target: target.to_owned(), schedule, keep: keep.to_string() })
                .await?;
        }
        Ok(())
    }

    /// Reads the shared repositories if that is due. The parts are verified as any backups of volumes.
    async fn verify(&self, target: &str, has_images: bool) -> Result<(), StackError> {
        if self.control.state().points(&self.stack)?.history.next_verification().is_none_or(|at| at > self.now()) {
            return Ok(());
        }
        let work = self.work()?;
        let mut damage = None;
        for repository in [REPOSITORY].into_iter().chain(has_images.then_some(IMAGES)) {
            damage = damage.or(work.repositories().verify(&work.access(target, repository)?).await.err());
        }
        self.update(|points| {
            points.history.verified_at = self.now();
            points.history.damage = clip(damage.as_deref().unwrap_or_default()).to_owned();
        })
        .await
    }
}

/// Adds the parts to the point, still without their backups.
pub(super) fn plan(point: &mut Point, state: &View, policy: &Policy, target: &str) -> PointRun {
    let stack = point.wanted.name.clone();
    let (volumes, folders, live) = Default::default();
    let mut run = PointRun { stack, target: target.to_owned(), volumes, folders, live };
    for data in Copies::of(state).data(&run.stack, point.specs()) {
        let (record, node, folder) = match (data.place, policy.exclude.contains(&data.name)) {
            (Place::Volume { name, node }, false) => {
                run.volumes.push(name.clone());
                (name, node, None)
            }
            (Place::Folder { name, path, node }, false) => {
                run.folders.push((path.clone(), node));
                (name, node, Some(path))
            }
            (Place::PerNode | Place::Elsewhere | Place::Unnamed, _) | (_, true) => {
                point.omitted.push(data.name);
                continue;
            }
        };
        if policy.live.contains(&data.name) {
            run.live.push(record.clone());
        }
        let node = state.node(node).map(|node| node.description.hostname.clone()).unwrap_or_default();
        point.parts.push(Part { name: data.name, repository: record.clone(), record, folder, node, ..Part::default() });
    }
    point.omitted.dedup();
    run
}
