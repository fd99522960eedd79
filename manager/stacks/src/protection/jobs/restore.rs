//! Restores a recovery point. All is fetched and checked beside the running stack. Only then are its services removed,
//! the data and the objects of kubectl replaced, and the point's release applied.
//!
//! | stage | step | then waits until |
//! |---|---|---|
//! | fetching | `fetch` | the nodes have the data |
//! | replacing | `stop` | the services of kubectl's pods are removed |
//! | | `remove_services` | the tasks have ended |
//! | | `replace` | the nodes have put the data in place |
//! | starting | `start` | the services of the pods exist |
//! | | `apply_point` | |
//!
//! If no data could be replaced, the stack gets its last good release again, and the job fails.

use std::sync::Arc;
use std::time::Duration;

use skep_control::duties::AT_ONCE;
use skep_core::stacks::Step;
use skep_core::view::View;
use skep_operations::documents;
use skep_proto::ControlError;
use skep_proto::labels::BACKUP_TARGET_LABEL;
use skep_proto::model::container::Driver;
use skep_proto::model::secret::SecretData;
use skep_proto::model::stack::plan::{How, Loss, Prune, Refusal};
use skep_proto::model::stack::points::{Job, REPOSITORY, Restore, Snapshots, Stage, Work};
use skep_proto::model::stack::policy::Policy;
use skep_proto::model::stack::{self, Stack};
use skep_proto::model::{Annotations, ConfigSpec, FileKind, SecretSpec};

use super::run::is_temporary;
use super::{Next, Progress, Run, Wait, parts};
use crate::protection::point::Point;
use crate::protection::restoration::{Restoration, remarks};
use crate::protection::{failed, placement};
use crate::{Request, StackError, release};

/// Between two attempts to read the point while the stack is stopped.
const RETRY: Duration = Duration::from_secs(5);

/// The steps that follow a wait.
pub enum RestoreStep {
    /// Enters the stage from which there is no way back. The notes are for the user.
    Commit {
        notes: Vec<String>,
    },
    RemoveServices,
    Replace,
    CheckReplaced,
    ApplyPoint,
    /// Starts the stack with its present data, and fails the job.
    Undo {
        why: String,
    },
}

impl Run {
    pub async fn begin_restore(&self, restore: &Restore, job: &Job) -> Result<Progress, StackError> {
        let point = if let Some(snapshots) = &restore.snapshots {
            self.point_of(snapshots, &restore.point).await?
        } else {
            let work = self.work()?;
            match work.repositories().read(&work.access(&restore.target, REPOSITORY)?, &restore.point).await {
                Err(error) if job.stage > Stage::Fetching => {
                    tracing::warn!(stack = self.stack, error, "a restore waits for its target");
                    return Ok(Progress::after(Wait::Time(self.now().after(RETRY)), Next::Begin));
                }
                read => Point::decode(&read.map_err(failed)?)?,
            }
        };
        let state = self.control.current_state().await?;
        let restoration = Arc::new(Restoration::plan(point, restore, job, &state, &self.stack)?);
        match restoration.job.stage {
            Stage::Preparing | Stage::Saving | Stage::Fetching => self.fetch(&restoration, &state).await,
            Stage::Replacing => self.stop(&restoration).await,
            Stage::Starting | Stage::Ending | Stage::Ended => self.start(&restoration).await.map_err(without_services),
        }
    }

    pub async fn continue_restore(
        &self,
        restoration: &Arc<Restoration>,
        step: &RestoreStep,
        state: &View,
    ) -> Result<Progress, StackError> {
        match step {
            RestoreStep::Commit { notes } => {
                parts::check_fetched(state, &restoration.point.parts)?;
                self.change_job(|job| {
                    job.stage = Stage::Replacing;
                    job.notes.clone_from(notes);
                })
                .await?;
                self.stop(restoration).await
            }
            RestoreStep::RemoveServices => self.remove_services(restoration).await,
            RestoreStep::Replace => self.replace(restoration).await,
            RestoreStep::CheckReplaced => self.check_replaced(restoration, state).await,
            RestoreStep::ApplyPoint => {
                self.apply_point(restoration).await.map_err(without_services)?;
                if restoration.point.objects.is_some() {
                    self.check_pods().await?;
                }
                Ok(Progress::Done)
            }
            RestoreStep::Undo { why } => {
                if restoration.is_whole() {
                    self.apply_last_good().await?;
                }
                Err(failed(why))
            }
        }
    }

    /// Stores the decisions, makes sure that the stack could start, and has the nodes fetch the data.
    async fn fetch(&self, restoration: &Arc<Restoration>, state: &Arc<View>) -> Result<Progress, StackError> {
        let Restoration { request, point, job, notes, .. } = &**restoration;
        let mut notes = notes.clone();
        self.change_job(|stored| stored.clone_from(job)).await?;
        if restoration.is_whole() {
            placement::check(point, &job.nodes, state).map_err(failed)?;
            notes.extend(self.check_objects(state, point)?);
            notes.extend(self.create_externals(point).await?);
            notes.extend(remarks(restoration, state));
            self.restore_images(point, &request.target).await?;
            if !point.wanted.services.is_empty() {
                self.check(restoration.apply(), |loss| restoration.accepts(loss)).await?;
            }
        }
        let fetched = self.fetch_parts(&point.parts, request, &job.nodes).await?;
        Ok(then(fetched, restoration, RestoreStep::Commit { notes }))
    }

    async fn stop(&self, restoration: &Arc<Restoration>) -> Result<Progress, StackError> {
        if restoration.point.objects.is_none() {
            return self.remove_services(restoration).await;
        }
        let stopped = self.stop_pods().await?;
        Ok(then(stopped, restoration, RestoreStep::RemoveServices))
    }

    async fn remove_services(&self, restoration: &Arc<Restoration>) -> Result<Progress, StackError> {
        if !restoration.is_whole() {
            return self.replace(restoration).await;
        }
        self.keeper.stacks.cancel(&self.stack).await?;
        let mut own = self.control.current_state().await?.services();
        own.retain(|service| service.spec.annotations.is_of(&self.stack) && !service.spec.is_of_kubectl());
        for service in own {
            match self.work()?.remove_service(service.id).await {
                Ok(()) | Err(ControlError::NotFound { .. }) => {}
                Err(error) => return Err(error.into()),
            }
        }
        Ok(then(Wait::EndedTasks, restoration, RestoreStep::Replace))
    }

    async fn replace(&self, restoration: &Arc<Restoration>) -> Result<Progress, StackError> {
        let records: Vec<_> = restoration.point.parts.iter().map(|part| part.record.clone()).collect();
        match self.replace_parts(&records).await {
            // One has failed since it was fetched, so none is replaced.
            Err(ControlError::FailedPrecondition(_)) => self.cancel_parts().await?,
            begun => begun?,
        }
        self.check_replaced(restoration, &*self.control.current_state().await?).await
    }

    async fn check_replaced(&self, restoration: &Arc<Restoration>, state: &View) -> Result<Progress, StackError> {
        if let Some(replaced) = self.watch_replacing(state).await? {
            return Ok(then(replaced, restoration, RestoreStep::CheckReplaced));
        }
        let Restoration { point, job, .. } = &**restoration;
        let records = state.volumes();
        let failures: Vec<_> = point.parts.iter().filter_map(|part| parts::failure(&records, part)).collect();
        if failures.is_empty() {
            if let Some(saved) = &point.objects {
                self.restore_objects(saved, job.kept.clone()).await?;
            }
            self.change_job(|job| job.stage = Stage::Starting).await?;
            return self.start(restoration).await.map_err(without_services);
        }
        let why = failures.join("; ");
        if failures.len() < point.parts.len() {
            let services = if restoration.is_whole() { ", so the services stay stopped" } else { "" };
            return Err(failed(format!("only some of the data was replaced{services}: restore again ({why})")));
        }
        // An earlier restore may have replaced some of the data.
        let may_start_pods = point.objects.is_some() && !job.found_stopped;
        let pods_by = if may_start_pods { self.start_pods(None).await? } else { AT_ONCE };
        Ok(then(Wait::NextApply { pods_by }, restoration, RestoreStep::Undo { why }))
    }

    /// Gives the stack the settings, the images and the pods of the point.
    async fn start(&self, restoration: &Arc<Restoration>) -> Result<Progress, StackError> {
        if !restoration.is_whole() {
            return Ok(Progress::Done);
        }
        let Restoration { request, point, job, .. } = &**restoration;
        self.adopt_settings(point, request).await?;
        // They may have been lost with the leader before.
        if job.stage > Stage::Fetching {
            self.restore_images(point, &request.target).await?;
        }
        let pods_by = if point.objects.is_some() { self.start_pods(Some(point)).await? } else { AT_ONCE };
        Ok(then(Wait::NextApply { pods_by }, restoration, RestoreStep::ApplyPoint))
    }

    async fn apply_point(&self, restoration: &Restoration) -> Result<(), StackError> {
        let point = &restoration.point;
        if !point.wanted.services.is_empty() {
            self.apply(restoration.apply()).await?;
        }
        self.record_images(point).await
    }

    async fn apply_last_good(&self) -> Result<(), StackError> {
        let revisions = self.keeper.stacks.revisions(&self.stack).await?;
        let Some(good) = revisions.iter().rfind(|one| !one.failed).or(revisions.last()) else { return Ok(()) };
        self.apply(Request { how: How { force: true, prune: Prune::Owned }, ..Request::of_rollback(good, good) }).await
    }

    async fn point_of(&self, snapshots: &Snapshots, name: &str) -> Result<Point, StackError> {
        let state = self.control.current_state().await?;
        let mut point = Point::of(&state, &snapshots.stack, |name| self.secret(name))?;
        point.add_parts(&state, &Policy::default(), "");
        let others = point.parts.extract_if(.., |part| !snapshots.volumes.contains(&part.record));
        point.omitted.extend(others.map(|part| part.name));
        for part in &mut point.parts {
            part.backup = snapshots.names.get(&part.record).map_or(name, String::as_str).to_owned();
            part.node = snapshots.node.clone();
        }
        if point.parts.is_empty() {
            return Err(failed(format!("no service of {} mounts a volume with the snapshot {name}", snapshots.stack)));
        }
        Ok(point)
    }

    /// Those that exist belong to others too, and stay as they are. Returns notes.
    async fn create_externals(&self, point: &Point) -> Result<Vec<String>, StackError> {
        let state = self.control.current_state().await?;
        let mut notes = Vec::new();
        for (name, spec) in &point.external_networks {
            if state.networks().iter().all(|network| network.spec.annotations.name != *name) {
                self.control.transact(vec![Step::CreateNetwork(spec.clone())]).await?;
            }
        }
        let present = skep_core::apply::files(&state);
        for (file, content) in point.wanted.files.iter().zip(&point.contents).filter(|(file, _)| !file.has_content) {
            let annotations = Annotations { name: file.name.clone(), labels: content.labels.clone() };
            let data = content.data.0.clone().into();
            let templating = content.template_driver.clone().map(|name| Driver { name, ..Driver::default() });
            match (present.iter().find(|one| one.kind == file.kind && one.annotations.name == file.name), file.kind) {
                (Some(one), _) if one.has(content, &state) => {}
                (Some(_), kind) => notes.push(format!(
                    "the external {} {} has another content than in the backup, and keeps it",
                    kind.word(),
                    file.name
                )),
                (None, FileKind::Secret) => {
                    let spec = SecretSpec { annotations, data: SecretData(data), driver: None, templating };
                    self.control.transact(vec![Step::CreateSecret(spec)]).await?;
                }
                (None, FileKind::Config) => {
                    let spec = ConfigSpec { annotations, data, templating };
                    self.control.transact(vec![Step::CreateConfig(spec)]).await?;
                }
            }
        }
        Ok(notes)
    }

    async fn adopt_settings(&self, point: &Point, restore: &Restore) -> Result<(), StackError> {
        let adopt = |stored: Option<Stack>| {
            let present = stored.unwrap_or_else(|| Stack::new(&self.stack));
            let lacked_policy = present.protection.is_none();
            let mut stack = present.restored_from(&point.stack);
            if lacked_policy {
                // This cluster may have another name for it.
                stack
                    .protection
                    .iter_mut()
                    .filter_map(|policy| policy.settings.get_mut(BACKUP_TARGET_LABEL))
                    .for_each(|target| target.clone_from(&restore.target));
            }
            Ok(stack)
        };
        documents::change(&*self.control, (&self.stack, stack::NAME), adopt).await?;
        self.update(|points| {
            // The backups of the restored stack must not expire those of the time that it has undone.
            points.history.lineage.clear();
            if points.history.target.is_empty() {
                points.history.target.clone_from(&restore.target);
            }
        })
        .await
    }

    /// Makes sure that the cluster would accept the request. Returns it with the consent that it needs.
    async fn check(&self, mut request: Request, is_accepted: impl Fn(&Loss) -> bool) -> Result<Request, StackError> {
        request.last_revision = self.keeper.stacks.revisions(&self.stack).await?.last().map_or(0, |last| last.number);
        let plan = self.keeper.stacks.apply_now(Request { dry_run: true, ..request.clone() }).await?;
        let accepted: Vec<_> = plan.plan.losses.into_iter().filter(is_accepted).collect();
        request.accepted_losses = accepted.iter().map(|loss| loss.name.clone()).collect();
        let of_losses: Vec<_> = accepted.iter().map(Loss::refusal).collect();
        refuse(plan.refusals.into_iter().filter(|refusal| !of_losses.contains(refusal))).map(|()| request)
    }

    /// Returns when its services are written. The stack is stopped by now, so no loss holds it up.
    async fn apply(&self, request: Request) -> Result<(), StackError> {
        let author = match self.control.current_state().await?.points(&self.stack)?.job.map(|job| job.work) {
            Some(Work::Restore(restore)) => restore.author,
            _ => None,
        };
        let answer = self.keeper.stacks.by(author.as_deref()).apply_now(self.check(request, |_| true).await?).await?;
        refuse(answer.refusals.into_iter())?;
        let Some(number) = answer.accepted.and_then(|accepted| accepted.apply) else { return Ok(()) };
        let progress = release::progress(&*self.control.current_state().await?, &self.stack, Some(number));
        match progress.filter(|progress| !progress.failures.is_empty()) {
            Some(progress) => Err(failed(progress.failures.join("; "))),
            None => Ok(()),
        }
    }
}

fn then(wait: Wait, restoration: &Arc<Restoration>, step: RestoreStep) -> Progress {
    Progress::after(wait, Next::Restore(Arc::clone(restoration), step))
}

/// Explains a failure that follows the replacing of the data.
fn without_services(error: StackError) -> StackError {
    if is_temporary(&error) {
        return error;
    }
    failed(format!("the data is restored, but the services are not: {error}; restore or apply again"))
}

fn refuse(refusals: impl Iterator<Item = Refusal>) -> Result<(), StackError> {
    let messages: Vec<_> = refusals.map(|refusal| refusal.message).collect();
    if messages.is_empty() { Ok(()) } else { Err(failed(messages.join("; "))) }
}
