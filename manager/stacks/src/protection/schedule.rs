//! The leader's duty for the schedules of stacks: it records that a schedule begins or ends, and stores the job of a
//! backup that is due. The [keeper](super::Keeper) runs that job.

use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::Duration;

use async_trait::async_trait;
use skep_control::Documents;
use skep_control::duties::{AT_ONCE, Duty, Outcome, Runs};
use skep_core::namespace_objects::NamespaceObjects;
use skep_core::view::View;
use skep_core::volumes::protection::schedule;
use skep_proto::model::Timestamp;
use skep_proto::model::backup::{BackupTurn, restored_path};
use skep_proto::model::document::Kind;
use skep_proto::model::kube::namespace;
use skep_proto::model::stack::Stack;
use skep_proto::model::stack::points::{Points, Work};

use super::{change, failed, has_content, target_of};
use crate::StackError;

/// Pause after a write that has failed.
const RETRY: Duration = Duration::from_secs(1);

pub struct Schedules {
    pub documents: Arc<dyn Documents>,
    /// `None` where there is no Kubernetes API.
    pub objects: Option<Arc<dyn NamespaceObjects>>,
}

struct Scheduled {
    before: Points,
    after: Points,
    /// When the next backup is due, if none is now.
    next_at: Option<Timestamp>,
}

#[async_trait]
impl Duty for Schedules {
    /// The name of a stack.
    type Job = String;
    type Note = ();
    const NAME: &'static str = "schedules of backups";

    fn jobs(&self, state: &Arc<View>) -> BTreeSet<String> {
        stacks(state)
    }

    fn due_at(&self, state: &Arc<View>, stack: &String, runs: Runs<()>) -> Option<Timestamp> {
        let at = match plan(state, stack, self.objects.as_deref()) {
            Ok(Scheduled { before, after, .. }) if before != after => AT_ONCE,
            Ok(Scheduled { next_at, .. }) => next_at?,
            // The run logs it.
            Err(_) => return (runs.failures == 0).then_some(AT_ONCE),
        };
        Some(at.max(runs.retry_at(RETRY)))
    }

    async fn run(self: Arc<Self>, stack: String, _: Runs<()>) -> Outcome<()> {
        let Err(error) = self.write(&stack).await else { return Outcome::Done(()) };
        tracing::debug!(stack, %error, "no backup of the stack is begun");
        Outcome::Failed
    }
}

impl Schedules {
    async fn write(&self, stack: &str) -> Result<(), StackError> {
        let Scheduled { before, after, .. } = plan(&self.documents.state(), stack, self.objects.as_deref())?;
        if before == after {
            return Ok(());
        }
        let if_unchanged = |stored: &mut Points| {
            if *stored == before {
                stored.clone_from(&after);
            }
            Ok(())
        };
        change(&*self.documents, stack, if_unchanged).await.map(drop)
    }
}

/// The stacks and namespaces that have a schedule, or may get one.
fn stacks(state: &View) -> BTreeSet<String> {
    let kinds: &[Kind] = if may_write(state) { &[Kind::Stack, Kind::Namespace, Kind::Points] } else { &[Kind::Points] };
    let documents = kinds.iter().flat_map(|kind| state.documents(&kind.prefix()));
    let mut stacks: BTreeSet<_> = documents.map(|document| document.namespace().to_owned()).collect();
    stacks.extend(state.documents(&format!("{}/", namespace::RESOURCE)).iter().map(|one| one.name().to_owned()));
    stacks
}

/// Applies the core's rule for scheduled backups, which volumes follow too.
///
/// In addition, a stack's first backup is due as soon as its schedule begins. A namespace that only the default covers
/// waits for its time, because it may have just been created for a restore, which takes the latest backup.
fn plan(state: &Arc<View>, stack: &str, objects: Option<&dyn NamespaceObjects>) -> Result<Scheduled, StackError> {
    let before = state.points(stack)?;
    let mut after = before.clone();
    if before.running().is_some() {
        return Ok(Scheduled { before, after, next_at: None });
    }
    let now = state.now();
    let is_planned = || objects.is_none_or(|objects| objects.is_planned(state, stack));
    after.interruption.take_if(|interruption| !interruption.is_stopped && is_planned());
    // Data that a restore has only partly replaced is not worth a backup.
    let may_save = || may_write(state) && !before.is_stopped() && has_content(state, stack);
    let policy = state.policy(stack)?.filter(|policy| policy.is_on && may_save());
    let protection = policy.map(|policy| policy.protection()).unwrap_or_default();
    let calendar = schedule::calendar(&protection.schedule, &protection.time_zone).map_err(failed)?;
    let turn = schedule::turn(&before.history, calendar.as_ref(), now);
    after.history.record(turn, now);
    let is_first = turn == BackupTurn::Begin && state.document(&Stack::path(stack)).is_some();
    if is_first || turn == BackupTurn::Due {
        after.begin(Work::Backup { target: target_of(state, stack, "")?, is_scheduled: true });
    }
    let next_at = if let BackupTurn::Wait(at) = turn { at } else { None };
    Ok(Scheduled { before, after, next_at })
}

/// A cluster that was restored from a backup writes to no target until an operator says so.
fn may_write(state: &View) -> bool {
    state.cluster().is_some_and(|cluster| !cluster.backup_targets.is_empty())
        && state.document(&restored_path()).is_none()
}

#[cfg(test)]
mod tests {
    use skep_proto::model::NodeId;
    use skep_proto::model::backup::{BackupTarget, NodeFolder, Place};
    use skep_proto::model::document::Stored;
    use skep_proto::model::stack::points::Stage;

    use super::*;
    use crate::testing::{Cluster, STACK};

    fn planned(cluster: &Cluster) -> Scheduled {
        plan(&cluster.state(), STACK, None).unwrap()
    }

    #[test]
    fn a_stack_is_saved_once_it_has_a_target_and_then_at_the_times_of_its_schedule() {
        let mut cluster = Cluster::new();
        cluster.apply("services: {web: {image: 'web:1'}}\nx-protect: {backup: '@hourly'}");
        assert_eq!(planned(&cluster).after, Points::default());

        let place = Place::Folder(NodeFolder { node: NodeId(1), hostname: "n1".into(), path: "/backups".into() });
        let target = BackupTarget { name: "far".into(), place, password: Default::default() };
        cluster.world.update_cluster(|own| own.backup_targets = vec![target]);
        assert!(stacks(&cluster.state()).contains(STACK));
        let mut points = planned(&cluster).after;
        assert!(matches!(points.running().unwrap().work, Work::Backup { is_scheduled: true, .. }));
        cluster.put(&Points::path(STACK), points.content());
        assert_eq!(planned(&cluster).after, points);

        points.job.as_mut().unwrap().stage = Stage::Ended;
        cluster.put(&Points::path(STACK), points.content());
        let waiting = planned(&cluster);
        assert_eq!(waiting.after, points);
        cluster.world.now = waiting.next_at.unwrap();
        assert_eq!(planned(&cluster).after.running().unwrap().number, 2);

        cluster.remove_services();
        assert_eq!(planned(&cluster).after.history.scheduled_since, Timestamp(0));
    }
}
