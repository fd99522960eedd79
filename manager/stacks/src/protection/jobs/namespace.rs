//! The share of kubectl's objects and pods in a backup and a restore.
//!
//! The planner of the namespace owns the services of its pods. A restore has it stop them by an [`Interruption`], replaces
//! the data and the objects, and lets it start them again.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;

use skep_core::namespace_objects::{NamespaceObjects, Review, SavedObjects};
use skep_core::ownership::PORTS;
use skep_core::stacks::Step;
use skep_core::view::View;
use skep_proto::ControlError;
use skep_proto::model::document::Kind;
use skep_proto::model::document::records::WorkloadProblem;
use skep_proto::model::service::{PortConfig, PublishMode};
use skep_proto::model::stack::points::Interruption;
use skep_proto::model::{ServiceSpec, Timestamp};
use skep_proto::text::clip;

use super::{Run, Wait};
use crate::StackError;
use crate::protection::point::Point;
use crate::protection::{failed, services};

/// For the creation of all services. A step that the cluster refuses is planned again for ever.
const PLANNED: Duration = Duration::from_secs(60);
/// In the notes of a job.
const MAX_PROBLEMS: usize = 10;

impl Run {
    pub fn save_objects(&self, state: &Arc<View>) -> Result<Option<SavedObjects>, StackError> {
        match &self.keeper.objects {
            Some(objects) => Ok(objects.save(state, &self.stack)?),
            None => Ok(None),
        }
    }

    /// Refuses a restore after which the pods could not start. Returns notes.
    pub fn check_objects(&self, state: &Arc<View>, point: &Point) -> Result<Vec<String>, StackError> {
        let Some(saved) = &point.objects else { return Ok(Vec::new()) };
        self.objects()?.check(state, saved)?;
        let key = |port: &PortConfig| {
            if port.mode == PublishMode::Ingress { Some((port.protocol, port.published?)) } else { None }
        };
        let wanted: Vec<_> = point.pods.values().flat_map(ServiceSpec::ports).filter_map(key).collect();
        let mut notes = Vec::new();
        for other in state.services().iter().filter(|service| !service.spec.annotations.is_of(&self.stack)) {
            for (_, port) in other.endpoint.ports.iter().filter_map(key).filter(|port| wanted.contains(port)) {
                let taken =
                    format!("the backup publishes the port {port}, which {} has now", other.spec.annotations.name);
                if !PORTS.contains(&port) {
                    return Err(failed(format!("{taken}: free it, or restore only the data with --path")));
                }
                notes.push(format!("{taken}, so its Service gets another node port"));
            }
        }
        Ok(notes)
    }

    pub async fn stop_pods(&self) -> Result<Wait, StackError> {
        let present = services(&*self.control.current_state().await?, &self.stack);
        let images = images_of(present.iter().map(|service| &service.spec).filter(|spec| spec.is_of_kubectl()));
        self.update(|points| {
            let first = || Interruption { is_stopped: true, images: images.clone() };
            points.interruption.get_or_insert_with(first).is_stopped = true;
        })
        .await?;
        Ok(Wait::StoppedPods)
    }

    /// `decided` is [`Job::kept`](skep_proto::model::stack::points::Job::kept). It is stored before the first write,
    /// because the writes change what it depends on.
    pub async fn restore_objects(
        &self,
        saved: &SavedObjects,
        decided: Option<BTreeSet<String>>,
    ) -> Result<(), StackError> {
        let mut settled = match decided {
            Some(kept) => kept,
            None => {
                let Review { kept, notes } = self.objects()?.review(&self.control.current_state().await?, saved)?;
                self.change_job(|job| {
                    job.kept = Some(kept.clone());
                    job.notes.extend_from_slice(&notes);
                })
                .await?;
                kept
            }
        };
        'plan: loop {
            for step in self.objects()?.restore(&self.control.current_state().await?, saved, &settled)? {
                self.work()?;
                // What a controller changes after the write stays, or a busy object would never be done.
                let path = if let Step::Put(draft) = &step { Some(draft.path.clone()) } else { None };
                match self.control.transact(vec![step]).await {
                    Ok(()) => settled.extend(path),
                    Err(
                        ControlError::OutOfSequence | ControlError::NameConflict(_) | ControlError::NotFound { .. },
                    ) => {
                        continue 'plan;
                    }
                    Err(error) => return Err(error.into()),
                }
            }
            return Ok(());
        }
    }

    /// With the images of a restored point, or else with those that they had. Returns how long the job is to wait
    /// for their services.
    pub async fn start_pods(&self, restored: Option<&Point>) -> Result<Timestamp, StackError> {
        self.update(|points| {
            let before = points.interruption.take().unwrap_or_default();
            let images = restored.map_or(before.images, |point| images_of(point.pods.values()));
            points.interruption = Some(Interruption { is_stopped: false, images });
        })
        .await?;
        Ok(self.now().after(PLANNED))
    }

    /// Fails if the planner has left an object without effect.
    pub async fn check_pods(&self) -> Result<(), StackError> {
        let problems = self.control.current_state().await?.documents(&Kind::Problem.path(&self.stack, ""));
        let problems = problems.iter().filter_map(|document| document.read::<WorkloadProblem>().ok());
        let (workloads, others): (Vec<_>, Vec<_>) =
            problems.partition(|problem| !["Ingress", "HorizontalPodAutoscaler"].contains(&&*problem.kind));
        let text =
            |one: &WorkloadProblem| format!("the {} {} is not in effect: {}", one.kind, one.name, clip(&one.message));
        self.change_job(|job| job.notes.extend(others.iter().take(MAX_PROBLEMS).map(text))).await?;
        match workloads.first() {
            Some(problem) => Err(failed(format!("the data and the objects are restored, but {}", text(problem)))),
            None => Ok(()),
        }
    }

    fn objects(&self) -> Result<&dyn NamespaceObjects, StackError> {
        self.keeper.objects.as_deref().ok_or_else(|| failed("this manager has no Kubernetes API"))
    }
}

fn images_of<'a>(pods: impl Iterator<Item = &'a ServiceSpec>) -> BTreeMap<String, BTreeSet<String>> {
    pods.map(|spec| (spec.annotations.name.clone(), spec.task.images().map(str::to_owned).collect())).collect()
}
