//! Makes a recovery point: the parts at one moment, then the images, and last the point itself.
//!
//! | stage | step | then waits until |
//! |---|---|---|
//! | preparing | `begin_backup` | the stack is at rest |
//! | saving | `save_parts` | the nodes have saved the parts |
//! | | `complete` | |

use std::collections::BTreeSet;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

use skep_backend::repositories::Content;
use skep_core::release::Beginning;
use skep_core::view::View;
use skep_core::volumes::protection::points;
use skep_proto::model::Timestamp;
use skep_proto::model::backup::{SavedBackup, StateBackupRequest, repository_of};
use skep_proto::model::protection::Protection;
use skep_proto::model::protection::retention::expired;
use skep_proto::model::repository::{Backup, Retention};
use skep_proto::model::stack::points::{Found, Garbage, IMAGES, REPOSITORY, Stage, Summary};
use skep_proto::model::stack::policy::Policy;
use skep_proto::text::clip;

use super::{Next, Progress, Run, Wait, garbage};
use crate::StackError;
use crate::protection::point::Point;
use crate::protection::{failed, no_stack};
use crate::release::{self, StoredRelease};

/// How long a backup waits for the verdict on a release. One that never ends must not end the backups.
const RELEASE: Duration = Duration::from_secs(300);

/// The steps that follow a wait.
pub enum BackupStep {
    SaveParts {
        target: String,
        is_scheduled: bool,
    },
    /// `sequence` is that of the run in which the nodes save the parts.
    Complete {
        draft: Box<PointDraft>,
        sequence: u64,
    },
}

/// A point whose parts have no backups yet.
#[derive(Clone)]
pub struct PointDraft {
    point: Point,
    summary: Summary,
    /// The state that it describes.
    state: Arc<View>,
    policy: Policy,
    target: String,
    is_scheduled: bool,
}

struct SavedParts {
    /// The moment of their data.
    at: Timestamp,
    /// Their lineages.
    sources: BTreeSet<String>,
    warnings: Vec<String>,
}

impl Run {
    pub async fn begin_backup(&self, target: &str, is_scheduled: bool) -> Result<Progress, StackError> {
        let target = self.work()?.access(target, REPOSITORY)?.target;
        // Those of an earlier leader belong to a release that only it knew.
        self.cancel_parts().await?;
        let rest = Wait::Rest { verdict_by: self.now().after(RELEASE) };
        Ok(Progress::after(rest, Next::Backup(BackupStep::SaveParts { target, is_scheduled })))
    }

    pub async fn continue_backup(&self, step: &BackupStep, state: &View) -> Result<Progress, StackError> {
        match step {
            BackupStep::SaveParts { target, is_scheduled } => self.save_parts(target, *is_scheduled).await,
            BackupStep::Complete { draft, sequence } => {
                let mut draft = PointDraft::clone(draft);
                let saved = self.collect_parts(&mut draft, *sequence, state).await?;
                self.complete(draft, saved).await
            }
        }
    }

    async fn save_parts(&self, target: &str, is_scheduled: bool) -> Result<Progress, StackError> {
        let stack = &*self.stack;
        self.change_job(|job| job.stage = Stage::Saving).await?;
        let state = self.control.current_state().await?;
        let mut point = Point::of(&state, stack, |name| self.secret(name))?;
        let policy = state.policy(stack)?.unwrap_or_default();
        point.set_objects(self.save_objects(&state)?);
        if point.wanted.services.is_empty() && point.objects.is_none() {
            return Err(no_stack(stack));
        }
        let run = point.add_parts(&state, &policy, target);
        let summary = Summary { stack: stack.to_owned(), revision: point.revision, ..Summary::default() };
        let draft = PointDraft { point, summary, state, policy, target: target.to_owned(), is_scheduled };
        if draft.point.parts.is_empty() {
            let nothing = SavedParts { at: self.now(), sources: BTreeSet::new(), warnings: Vec::new() };
            return self.complete(draft, nothing).await;
        }
        let committed = AtomicU64::new(0);
        self.work()?
            .commit(&|state, env| {
                let (changes, sequence) = points::save(state, &run, env.rng)?;
                committed.store(sequence, Ordering::Relaxed);
                Ok(Some(changes))
            })
            .await?;
        let sequence = committed.into_inner();
        let complete = BackupStep::Complete { draft: Box::new(draft), sequence };
        Ok(Progress::after(Wait::SavedParts { sequence }, Next::Backup(complete)))
    }

    /// Adds the backups of the parts to the draft. They count as garbage until the stored point names them.
    async fn collect_parts(
        &self,
        draft: &mut PointDraft,
        sequence: u64,
        state: &View,
    ) -> Result<SavedParts, StackError> {
        let PointDraft { point, summary, target, .. } = draft;
        let records = state.volumes();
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
            garbage::add(points, Garbage { target: target.clone(), point: None, parts: summary.parts.clone() })
        })
        .await?;
        if let Some(why) = failure {
            return Err(failed(why));
        }
        for part in point.parts.iter_mut().filter(|part| part.folder.is_some()) {
            let access = self.control.access(target, &repository_of(&part.record))?;
            let all = self.control.repositories().list(&access, &part.backup).await.map_err(failed)?.backups;
            part.is_file =
                all.iter().any(|backup| backup.id == part.backup && Found::of(&backup.labels) == Found::File);
        }
        Ok(SavedParts { at, sources, warnings })
    }

    /// Whether a release or a rollout has begun between the state of a draft and the moment of its data.
    fn is_outdated(&self, draft: &PointDraft, at: Timestamp) -> bool {
        let stack = &*self.stack;
        let states = [&draft.state, &self.control.state()];
        let [before, after] = states.map(|state| release::beginnings(&StoredRelease::all(state, stack)));
        let has_changed = self.keeper.objects.as_ref().is_some_and(|objects| objects.has_changed(states, stack, at));
        let is_new = |one: &Beginning| !before.iter().any(|old| old.document == one.document && old.at == one.at);
        has_changed || after.iter().any(|one| one.at <= at && is_new(one))
    }

    /// Stores the images and the point, and removes the points that have expired.
    async fn complete(&self, draft: PointDraft, parts: SavedParts) -> Result<Progress, StackError> {
        let stack = &*self.stack;
        let SavedParts { at, sources, warnings } = parts;
        if self.is_outdated(&draft, at) {
            return Err(StackError::Conflict(stack.to_owned()));
        }
        let PointDraft { mut point, mut summary, state, policy, target, is_scheduled } = draft;
        let work = self.work()?;
        let access = work.access(&target, REPOSITORY)?;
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
                    .for_each(|old| garbage::add_point(points, &access.target, old));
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
        pruned.map_err(failed)?;
        Ok(Progress::Done)
    }

    /// Gives the managers' state the stack's schedule, unless somebody has decided on it.
    async fn schedule_state(&self, target: &str, policy: &Policy) -> Result<(), StackError> {
        let present = self.control.state().cluster().and_then(|cluster| cluster.state_backups.clone());
        if present.is_none_or(|backups| backups.history.decided_at.0 == 0) {
            let Protection { schedule, keep, .. } = policy.protection();
            self.control
                .back_up_managers(StateBackupRequest { target: target.to_owned(), schedule, keep: keep.to_string() })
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
