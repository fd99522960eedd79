//! Looks in the targets for earlier data of the claims whose volumes have started empty. An apply asks before it starts
//! a service so, but kubectl and Helm cannot be asked: what is found here becomes a finding.

use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::Duration;

use async_trait::async_trait;
use skep_control::ControlPlane;
use skep_control::duties::{Duty, Outcome, Runs};
use skep_core::view::View;
use skep_proto::labels::STACK_LABEL;
use skep_proto::model::backup::BackupList;
use skep_proto::model::stack::points::{EarlierBackup, PART_LINEAGE, Points, has_started_empty};
use skep_proto::model::{ClusterVolume, Timestamp, VolumeId};
use tokio::sync::Semaphore;

use crate::StackError;

/// Between two questions to a target that does not answer.
const RETRY: Duration = Duration::from_secs(60);
/// Questions at a time.
const PARALLEL: usize = 4;

/// The leader's duty to ask each target once about each such volume.
pub struct EmptyStarts {
    control: Arc<dyn ControlPlane>,
    turns: Semaphore,
}

#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord)]
pub struct Question {
    record: VolumeId,
    name: String,
    created_at: Timestamp,
    namespace: String,
    target: String,
}

#[async_trait]
impl Duty for EmptyStarts {
    type Job = Question;
    type Note = ();
    const NAME: &'static str = "empty starts";

    fn jobs(&self, state: &Arc<View>) -> BTreeSet<Question> {
        let mut questions = BTreeSet::new();
        let Some(cluster) = state.cluster().filter(|cluster| !cluster.backup_targets.is_empty()) else {
            return questions;
        };
        for record in state.volumes().into_iter().filter(|record| has_started_empty(record, state.now())) {
            let Some(namespace) = namespace_of(&record, state) else { continue };
            for target in &cluster.backup_targets {
                questions.insert(Question {
                    record: record.id,
                    name: record.name().to_owned(),
                    created_at: record.meta.created_at,
                    namespace: namespace.clone(),
                    target: target.name.clone(),
                });
            }
        }
        questions
    }

    fn due_at(&self, _: &Arc<View>, _: &Question, runs: Runs<()>) -> Option<Timestamp> {
        runs.done.is_none().then_some(runs.retry_at(RETRY))
    }

    async fn run(self: Arc<Self>, question: Question, _: Runs<()>) -> Outcome<()> {
        let _turn = self.turns.acquire().await;
        let Err(error) = self.ask(&question).await else { return Outcome::Done(()) };
        tracing::debug!(volume = question.name, %error, "earlier backups of a new claim are not known");
        Outcome::Failed
    }
}

impl EmptyStarts {
    pub fn new(control: Arc<dyn ControlPlane>) -> Self {
        Self { control, turns: Semaphore::new(PARALLEL) }
    }

    async fn ask(&self, question: &Question) -> Result<(), StackError> {
        let name = question.name.as_str();
        for volume in with_predecessor(name) {
            let BackupList { backups, .. } = self.control.protect()?.backups(Some(&volume), &question.target).await?;
            let Some(last) = backups.iter().rfind(|backup| backup.at < question.created_at) else { continue };
            let target = question.target.clone();
            let id = last.id.clone();
            let is_part = last.lineage == PART_LINEAGE;
            let found = EarlierBackup { target, volume, id, is_part };
            let state = self.control.state();
            let mut new = state.volumes();
            new.retain(|record| has_started_empty(record, state.now()));
            let record = |points: &mut Points| {
                points.empty_starts.retain(|known, _| new.iter().any(|record| record.name() == known));
                points.empty_starts.insert(name.to_owned(), found.clone());
                Ok(())
            };
            return super::change(&*self.control, &question.namespace, record).await.map(drop);
        }
        Ok(())
    }
}

/// `None` unless a pod of kubectl uses the volume.
fn namespace_of(record: &ClusterVolume, state: &View) -> Option<String> {
    let mut users = record.users.iter().filter_map(|user| state.service_named(&user.service));
    users.find(|service| service.spec.is_of_kubectl())?.spec.annotations.labels.get(STACK_LABEL).cloned()
}

/// The names under which a target may have earlier data of this volume.
pub(crate) fn with_predecessor(volume: &str) -> impl Iterator<Item = String> + use<> {
    [volume.to_owned()].into_iter().chain(predecessor(volume))
}

/// The volume of the last claim with the same name: `shop_data` before `shop_data.2`, and that before `shop_data.3`.
fn predecessor(volume: &str) -> Option<String> {
    let (first, generation) = volume.rsplit_once('.')?;
    Some(match generation.parse::<u32>().ok()? {
        ..=2 => first.to_owned(),
        later => format!("{first}.{}", later - 1),
    })
}
