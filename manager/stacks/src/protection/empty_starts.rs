//! Looks in the targets for earlier data of the claims whose volumes have started empty. An apply asks before it starts
//! a service so, but kubectl and Helm cannot be asked: what is found here becomes a finding.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use skep_backend::ControlPlane;
use skep_backend::state::ClusterState;
use skep_proto::labels::STACK_LABEL;
use skep_proto::model::backup::BackupList;
use skep_proto::model::stack::points::{EarlierBackup, PART_LINEAGE, Points, has_started_empty};
use skep_proto::model::{ClusterVolume, VolumeId};
use tokio::sync::Semaphore;
use tokio::time::sleep;
use tokio_util::task::AbortOnDropHandle;

use crate::StackError;

/// Between two questions to a target that does not answer.
const RETRY: Duration = Duration::from_secs(60);
/// Questions at a time.
const PARALLEL: usize = 4;

pub struct EmptyStarts {
    /// By the volume and the name of the target. One that has its answer stays, so that it is not asked again.
    questions: BTreeMap<(VolumeId, String), AbortOnDropHandle<()>>,
    turns: Arc<Semaphore>,
}

impl Default for EmptyStarts {
    fn default() -> Self {
        Self { questions: BTreeMap::new(), turns: Arc::new(Semaphore::new(PARALLEL)) }
    }
}

impl EmptyStarts {
    pub fn look(&mut self, control: &Arc<dyn ControlPlane>, state: &dyn ClusterState) {
        let mut earlier = std::mem::take(&mut self.questions);
        let Some(cluster) = state.cluster().filter(|cluster| !cluster.backup_targets.is_empty()) else { return };
        for record in state.volumes().into_iter().filter(|record| has_started_empty(record, state.now())) {
            let Some(namespace) = namespace_of(&record, state) else { continue };
            for target in &cluster.backup_targets {
                let key = (record.id, target.name.clone());
                let question = earlier.remove(&key).unwrap_or_else(|| {
                    let control = Arc::clone(control);
                    let turns = Arc::clone(&self.turns);
                    let record = Arc::clone(&record);
                    let question = Question { control, record, namespace: namespace.clone(), target: key.1.clone() };
                    AbortOnDropHandle::new(skep_io::task::spawn(question.until_answered(turns)))
                });
                self.questions.insert(key, question);
            }
        }
    }
}

struct Question {
    control: Arc<dyn ControlPlane>,
    record: Arc<ClusterVolume>,
    namespace: String,
    target: String,
}

impl Question {
    async fn until_answered(self, turns: Arc<Semaphore>) {
        loop {
            let turn = turns.acquire().await;
            let Err(error) = self.ask().await else { return };
            tracing::debug!(volume = self.record.name(), %error, "earlier backups of a new claim are not known");
            drop(turn);
            sleep(RETRY).await;
        }
    }

    async fn ask(&self) -> Result<(), StackError> {
        let name = self.record.name();
        for volume in [name.to_owned()].into_iter().chain(predecessor(name)) {
            let BackupList { backups, .. } = self.control.protect()?.backups(Some(&volume), &self.target).await?;
            let Some(last) = backups.iter().rfind(|backup| backup.at < self.record.meta.created_at) else { continue };
            let target = self.target.clone();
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
            return super::change(&*self.control, &self.namespace, record).await.map(drop);
        }
        Ok(())
    }
}

/// `None` unless a pod of kubectl uses the volume.
fn namespace_of(record: &ClusterVolume, state: &dyn ClusterState) -> Option<String> {
    let mut users = record.users.iter().filter_map(|user| state.service_named(&user.service));
    users.find(|service| service.spec.is_of_kubectl())?.spec.annotations.labels.get(STACK_LABEL).cloned()
}

/// The volume of the last claim with the same name: `shop_data` before `shop_data.2`, and that before `shop_data.3`.
fn predecessor(volume: &str) -> Option<String> {
    let (first, generation) = volume.rsplit_once('.')?;
    Some(match generation.parse::<u32>().ok()? {
        ..=2 => first.to_owned(),
        later => format!("{first}.{}", later - 1),
    })
}
