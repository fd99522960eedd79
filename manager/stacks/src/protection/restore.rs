//! Restores a recovery point. All is fetched and checked beside the running stack. Only then are its services removed,
//! the data and the objects of kubectl replaced, and the point's release applied.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;

use skep_core::view::View;
use skep_core::volumes::parts::PartRestore;
use skep_operations::documents;
use skep_proto::ControlError;
use skep_proto::command_line::quote;
use skep_proto::labels::BACKUP_TARGET_LABEL;
use skep_proto::model::container::Driver;
use skep_proto::model::follow::Follow;
use skep_proto::model::recovery::Origin;
use skep_proto::model::secret::SecretData;
use skep_proto::model::stack::plan::{How, Loss, Prune, Refusal};
use skep_proto::model::stack::points::{Job, REPOSITORY, Restore, Snapshots, Stage};
use skep_proto::model::stack::policy::Policy;
use skep_proto::model::stack::{self, Stack};
use skep_proto::model::transfer::TransferStage;
use skep_proto::model::{Annotations, ClusterVolume, ConfigSpec, FileKind, NodeState, SecretSpec, Service};
use tokio::time::sleep;

use super::keeper::{Run, is_temporary};
use super::point::{Part, Point};
use super::{backup, copy, failed, guards, placement, services};
use crate::{Request, StackError, release};

/// Between two attempts to read the point while the stack is stopped.
const RETRY: Duration = Duration::from_secs(5);

impl Run {
    pub async fn restore(&self, restore: &Restore, job: &Job) -> Result<(), StackError> {
        let mut point = self.read_point(restore, job.stage).await?;
        let mut notes = Vec::new();
        let state = self.control.current_state().await?;
        let is_whole = restore.paths.is_empty();
        if !is_whole {
            select(&mut point, &restore.paths, &state, &self.stack)?;
            point.set_objects(None);
        } else if point.wanted.name != self.stack {
            notes = copy::rename(&mut point, &self.stack).map_err(failed)?;
        }
        let job = if job.stage == Stage::Preparing {
            decide(job, restore, &point, &state).map_err(failed)?
        } else {
            job.clone()
        };
        if is_whole {
            notes.extend(guards::keep(&mut point, &job.routes));
        }
        placement::adapt(&mut point, &job.nodes, &state);
        for Part { name, .. } in point.parts.extract_if(.., |part| job.shared.contains(&part.record)) {
            notes.push(format!(
                "{name} stays as it is, because a service outside the stack writes to it: --path restores it"
            ));
        }
        if job.stage == Stage::Fetching {
            self.change_job(|stored| stored.clone_from(&job)).await?;
            if is_whole {
                placement::check(&point, &job.nodes, &state).map_err(failed)?;
                notes.extend(self.check_objects(&state, &point)?);
                notes.extend(self.create_externals(&point).await?.into_iter().chain(remarks(&point, &state)));
                self.restore_images(&point, &restore.target).await?;
                if !point.wanted.services.is_empty() {
                    self.check(point.request(&restore.point)).await?;
                }
            }
            self.fetch(&point.parts, restore, &job.nodes).await?;
            self.change_job(|job| {
                job.stage = Stage::Replacing;
                job.notes = notes.clone();
            })
            .await?;
        }
        if job.stage <= Stage::Replacing {
            self.replace(&point, is_whole, job.found_stopped).await?;
            if let Some(saved) = &point.objects {
                self.restore_objects(saved, job.kept.clone()).await?;
            }
            self.change_job(|job| job.stage = Stage::Starting).await?;
        }
        if is_whole {
            let again = |error| {
                if is_temporary(&error) {
                    error
                } else {
                    failed(format!("the data is restored, but the services are not: {error}; restore or apply again"))
                }
            };
            self.start(&point, restore, job.stage > Stage::Fetching).await.map_err(again)?;
            if point.objects.is_some() {
                self.check_pods().await?;
            }
        }
        Ok(())
    }

    async fn read_point(&self, restore: &Restore, stage: Stage) -> Result<Point, StackError> {
        if let Some(snapshots) = &restore.snapshots {
            return self.point_of(snapshots, &restore.point).await;
        }
        loop {
            let work = self.work()?;
            match work.repositories().read(&work.access(&restore.target, REPOSITORY)?, &restore.point).await {
                Err(error) if stage > Stage::Fetching => {
                    tracing::warn!(stack = self.stack, error, "a restore waits for its target")
                }
                read => return Point::decode(&read.map_err(failed)?),
            }
            sleep(RETRY).await;
        }
    }

    async fn point_of(&self, snapshots: &Snapshots, name: &str) -> Result<Point, StackError> {
        let state = self.control.current_state().await?;
        let work = self.work()?;
        let mut point = Point::of(&state, &snapshots.stack, |name| work.secret(name))?;
        backup::plan(&mut point, &state, &Policy::default(), "");
        let others = point.parts.extract_if(.., |part| !snapshots.volumes.contains(&part.record));
        point.omitted.extend(others.map(|part| part.name));
        for part in &mut point.parts {
            part.backup = name.to_owned();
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
                self.control.create_network(spec.clone()).await?;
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
                    _ = self
                        .control
                        .create_secret(SecretSpec { annotations, data: SecretData(data), driver: None, templating })
                        .await?
                }
                (None, FileKind::Config) => {
                    _ = self.control.create_config(ConfigSpec { annotations, data, templating }).await?
                }
            }
        }
        Ok(notes)
    }

    pub(super) async fn fetch(
        &self,
        parts: &[Part],
        restore: &Restore,
        nodes: &BTreeMap<String, String>,
    ) -> Result<(), StackError> {
        for part in parts {
            let node = placement::node_of(part, nodes).ok_or_else(|| failed(format!("{} has no node", part.name)))?;
            let origin =
                Origin { volume: part.repository.clone(), target: restore.target.clone(), name: part.backup.clone() };
            let stack = self.stack.clone();
            let name = part.record.clone();
            let folder = part.folder.clone();
            let settings = part.settings.clone();
            self.work()?
                .fetch_part(&PartRestore {
                    stack,
                    name,
                    folder,
                    origin,
                    node,
                    node_is_off: restore.node_is_off,
                    settings,
                })
                .await?;
        }
        self.wait_for(|state| {
            let records = state.volumes();
            let mut is_complete = true;
            for part in parts {
                let Some((record, to)) = records
                    .iter()
                    .filter(|record| record.name() == part.record)
                    .find_map(|record| Some((record, record.recovery.as_ref()?.to?)))
                else {
                    return Some(Err(failed(
                        failure(&records, part).unwrap_or_else(|| format!("{} was removed", part.name)),
                    )));
                };
                is_complete &= state.node(to).is_some_and(|node| {
                    node.description
                        .transfer(record.name(), record.epoch)
                        .is_some_and(|report| report.stage == TransferStage::CaughtUp)
                });
            }
            is_complete.then_some(Ok(()))
        })
        .await?
    }

    async fn replace(&self, point: &Point, is_whole: bool, was_stopped: bool) -> Result<(), StackError> {
        let parts = &point.parts;
        if point.objects.is_some() {
            self.stop_pods().await?;
        }
        if is_whole {
            self.remove_services().await?;
        }
        let names: Vec<_> = parts.iter().map(|part| part.record.clone()).collect();
        match self.work()?.replace_parts(&names).await {
            // One has failed since it was fetched, so none is replaced.
            Err(ControlError::FailedPrecondition(_)) => self.work()?.cancel_parts(&self.stack).await?,
            begun => begun?,
        }
        let records = self.until_replaced().await?;
        let failures: Vec<_> = parts.iter().filter_map(|part| failure(&records, part)).collect();
        if failures.is_empty() {
            return Ok(());
        }
        let why = failures.join("; ");
        if failures.len() < parts.len() {
            let services = if is_whole { ", so the services stay stopped" } else { "" };
            return Err(failed(format!("only some of the data was replaced{services}: restore again ({why})")));
        }
        // An earlier restore may have replaced some of the data.
        if point.objects.is_some() && !was_stopped {
            self.start_pods(None).await?;
        }
        let revisions = self.stacks()?.revisions(&self.stack).await?;
        if is_whole && let Some(good) = revisions.iter().rfind(|one| !one.failed).or(revisions.last()) {
            self.apply(Request { how: How { force: true, prune: Prune::Owned }, ..Request::of_rollback(good, good) })
                .await?;
        }
        Err(failed(why))
    }

    /// Returns the records of all volumes. A lost node may have the only good copy by now, so it is waited for, until the
    /// user replaces the job.
    pub(super) async fn until_replaced(&self) -> Result<Vec<Arc<ClusterVolume>>, StackError> {
        let busy = |state: &View| {
            let recoveries = state.volumes().into_iter().filter_map(|record| record.recovery.clone());
            let own: Vec<_> = recoveries.filter(|recovery| recovery.held_for.as_ref() == Some(&self.stack)).collect();
            let mut nodes = own.iter().filter_map(|recovery| state.node(recovery.to?));
            let lost = nodes.find(|node| matches!(node.state, NodeState::Down | NodeState::Disconnected));
            (!own.is_empty(), lost.map(|node| node.description.hostname.clone()))
        };
        loop {
            let known = self.control.current_state().await?.points(&self.stack)?.job.and_then(|job| job.lost_node);
            let news = |state: &Arc<View>| {
                let (is_busy, lost) = busy(state);
                (!is_busy || lost != known).then(|| (is_busy, lost, state.volumes()))
            };
            let (is_busy, lost, records) = self.wait_for(news).await?;
            self.change_job(|job| job.lost_node.clone_from(&lost)).await?;
            if !is_busy {
                return Ok(records);
            }
        }
    }

    /// Returns when their tasks have ended, except on lost nodes.
    async fn remove_services(&self) -> Result<(), StackError> {
        self.stacks()?.cancel(&self.stack).await?;
        let is_own = |service: &Arc<Service>| service.spec.annotations.is_of(&self.stack);
        let all = self.control.current_state().await?.services();
        for service in all.into_iter().filter(|service| is_own(service) && !service.spec.is_of_kubectl()) {
            self.work()?;
            match self.control.remove_service(&service.id.to_string()).await {
                Ok(()) | Err(ControlError::NotFound { .. }) => {}
                Err(error) => return Err(error.into()),
            }
        }
        self.wait_for(|state| {
            let mut tasks = state
                .services_being_removed()
                .into_iter()
                .filter(is_own)
                .flat_map(|service| state.tasks_of(service.id));
            let is_up = |node| state.node(node).is_some_and(|node| node.state == NodeState::Ready);
            (!tasks.any(|task| !task.status.state.is_terminal() && task.node.is_some_and(is_up))).then_some(())
        })
        .await
    }

    async fn start(&self, point: &Point, restore: &Restore, is_resumed: bool) -> Result<(), StackError> {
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
        .await?;
        // They may have been lost with the leader before.
        if is_resumed {
            self.restore_images(point, &restore.target).await?;
        }
        if point.objects.is_some() {
            self.start_pods(Some(point)).await?;
        }
        if !point.wanted.services.is_empty() {
            self.apply(point.request(&restore.point)).await?;
        }
        self.record_images(point).await
    }

    /// Makes sure that the cluster would accept the request. Returns it with the consent that it needs: the user has
    /// agreed to replace the stack.
    async fn check(&self, mut request: Request) -> Result<Request, StackError> {
        request.last_revision = self.stacks()?.revisions(&self.stack).await?.last().map_or(0, |last| last.number);
        let plan = self.stacks()?.apply_now(Request { dry_run: true, ..request.clone() }).await?;
        request.accepted_losses = plan.plan.losses.iter().map(|loss| loss.name.clone()).collect();
        let of_losses: Vec<_> = plan.plan.losses.iter().map(Loss::refusal).collect();
        refuse(plan.refusals.into_iter().filter(|refusal| !of_losses.contains(refusal))).map(|()| request)
    }

    /// Returns when its services are written.
    async fn apply(&self, request: Request) -> Result<(), StackError> {
        self.wait_for(|state| (!release::is_changing(state, &self.stack)).then_some(())).await?;
        let answer = self.stacks()?.apply_now(self.check(request).await?).await?;
        refuse(answer.refusals.into_iter())?;
        let Some(number) = answer.accepted.and_then(|accepted| accepted.apply) else { return Ok(()) };
        let progress = release::progress(&*self.control.current_state().await?, &self.stack, Some(number));
        match progress.filter(|progress| !progress.failures.is_empty()) {
            Some(progress) => Err(failed(progress.failures.join("; "))),
            None => Ok(()),
        }
    }
}

/// Adds to the job what depends on the present services, which the restore removes.
fn decide(job: &Job, restore: &Restore, point: &Point, state: &View) -> Result<Job, String> {
    let nodes = placement::choose(point, state, restore.node_is_off)?;
    let mut shared = BTreeSet::new();
    for part in &point.parts {
        let tasks = placement::node_of(part, &nodes).into_iter().flat_map(|node| state.tasks_on(node));
        let running = tasks
            .filter(|task| !task.status.state.is_terminal() && !task.is_stopped())
            .filter_map(|task| state.service(task.service?));
        let mut users = running.filter(|service| part.is_mounted_by(&service.spec));
        if restore.paths.is_empty() {
            if users.any(|user| !user.spec.annotations.is_of(&point.wanted.name) && part.is_written_by(&user.spec)) {
                shared.insert(part.record.clone());
            }
        } else if let (Some(user), Some(_)) = (users.next(), &part.folder) {
            return Err(format!(
                "{} is a path of a node, and {} uses it: stop that first",
                part.name, user.spec.annotations.name
            ));
        }
    }
    Ok(Job { stage: Stage::Fetching, nodes, routes: guards::present(point, state)?, shared, ..job.clone() })
}

/// Leaves only the parts with these names.
fn select(point: &mut Point, paths: &BTreeSet<String>, state: &View, stack: &str) -> Result<(), StackError> {
    if point.wanted.name != stack {
        return Err(failed("a copy of a stack always has all its storage, so single paths cannot be chosen"));
    }
    if let Some(path) = paths.iter().find(|path| point.parts.iter().all(|part| part.name != **path)) {
        let names = point.parts.iter().map(|part| part.name.clone()).collect::<Vec<_>>().join(", ");
        return Err(failed(format!(
            "the backup has no storage {path}; it has: {names}. For single files, restore with --as, and use `skep \
             stack files get`"
        )));
    }
    point.parts.retain(|part| paths.contains(&part.name));
    let services = services(state, stack);
    match point
        .parts
        .iter()
        .find(|part| !services.is_empty() && !services.iter().any(|service| part.is_mounted_by(&service.spec)))
    {
        Some(part) => Err(failed(format!(
            "no service mounts {} where it was mounted at the time of the backup: restore the whole stack{}",
            part.name,
            if point.wanted.services.is_empty() { "" } else { ", or a copy with --as" }
        ))),
        None => Ok(()),
    }
}

/// What the user has to do beside the restore.
fn remarks(point: &Point, state: &View) -> Vec<String> {
    let stack = &point.wanted.name;
    let mut notes: Vec<_> = point.omitted.iter().map(|name| format!("{name} is not in the backup")).collect();
    let later = services(state, stack).into_iter().filter(|service| {
        !service.spec.is_of_kubectl() && !point.wanted.services.contains_key(&service.spec.annotations.name)
    });
    notes.extend(later.map(|service| {
        format!("{} is not in the backup, and is removed; its storage stays", service.spec.annotations.name)
    }));
    notes.extend(state.stack(stack).into_iter().flat_map(|present| returning_settings(&present, &point.stack)));
    if let (Some(url), None) = (&point.followed, state.document(&Follow::path(stack))) {
        notes.push(format!(
            "the stack followed a repository: `skep stack follow {stack} {}` follows it again",
            quote(url)
        ));
    }
    notes
}

fn returning_settings(present: &Stack, saved: &Stack) -> Vec<String> {
    let restored = present.clone().restored_from(saved);
    let rights: Vec<_> = (&restored.rights - &present.rights).iter().map(ToString::to_string).collect();
    let variables: Vec<_> =
        restored.variables.into_keys().filter(|name| !present.variables.contains_key(name)).collect();
    let named = [("rights", rights), ("variables", variables)].into_iter().filter(|(_, names)| !names.is_empty());
    let mut notes: Vec<_> =
        named.map(|(what, names)| format!("the backup's {what} are restored: {}", names.join(", "))).collect();
    if restored.protection != present.protection {
        notes.push(format!(
            "the backup's protection settings are restored: `skep stack protection {}` shows them",
            present.name
        ));
    }
    notes
}

pub(super) fn failure(records: &[Arc<ClusterVolume>], part: &Part) -> Option<String> {
    let failure = records
        .iter()
        .filter(|record| record.name() == part.record)
        .find_map(|record| record.recovery_failure.as_ref())?;
    Some(format!("{}: {}", part.name, failure.reason))
}

fn refuse(refusals: impl Iterator<Item = Refusal>) -> Result<(), StackError> {
    let messages: Vec<_> = refusals.map(|refusal| refusal.message).collect();
    if messages.is_empty() { Ok(()) } else { Err(failed(messages.join("; "))) }
}
