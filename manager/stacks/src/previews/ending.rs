//! The leader's duty that ends previews at their age, and repeats each removal until nothing remains.

use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::Duration;

use async_trait::async_trait;
use skep_control::duties::{AT_ONCE, Duty, Outcome, Runs};
use skep_core::view::View;
use skep_io::backoff::Backoff;
use skep_operations::Backend;
use skep_proto::model::Timestamp;
use skep_proto::model::document::Kind;
use skep_proto::model::stack::previews::Previews;
use skep_proto::text::clip;

use super::removal;

/// Between two attempts. Containers stop within seconds, and a lost node may stay away for days.
const FIRST_PAUSE: Duration = Duration::from_millis(250);
const LONGEST_PAUSE: Duration = Duration::from_secs(10);
/// The pause has stopped growing after so many failures.
const MAX_FAILURES: u32 = 8;

pub struct PreviewEnds(pub Backend);

#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord)]
pub struct PreviewName {
    project: String,
    stack: String,
}

#[async_trait]
impl Duty for PreviewEnds {
    type Job = PreviewName;
    type Note = ();
    const NAME: &'static str = "previews";
    const PLAN_INTERVAL: Duration = FIRST_PAUSE;
    /// After a removal has forgotten its preview, it still offers the place to the waiting branches.
    const CAN_CANCEL: bool = false;

    fn jobs(&self, state: &Arc<View>) -> BTreeSet<PreviewName> {
        let mut jobs = BTreeSet::new();
        for document in state.documents(&Kind::Previews.prefix()) {
            // One that cannot be read is a finding.
            let Ok(previews) = document.read::<Previews>() else { continue };
            for stack in previews.stacks.into_keys() {
                jobs.insert(PreviewName { project: document.namespace().to_owned(), stack });
            }
        }
        jobs
    }

    fn due_at(&self, state: &Arc<View>, job: &PreviewName, runs: Runs<()>) -> Option<Timestamp> {
        removal_at(&state.previews(&job.project).ok()?, &job.stack, runs)
    }

    async fn run(self: Arc<Self>, job: PreviewName, _: Runs<()>) -> Outcome<()> {
        let backend = &self.0;
        let PreviewName { project, stack } = job;
        let Err(error) = removal::attempt(backend, &project, &stack).await else { return Outcome::Done(()) };
        let why = clip(&error.to_string()).to_owned();
        let record = async { super::update(&*backend.control()?, &stack, |one| one.remains = Some(why.clone())).await };
        if let Err(error) = record.await {
            tracing::info!(stack, %error, "the removal of a preview is repeated");
        }
        Outcome::Failed
    }
}

fn removal_at(previews: &Previews, stack: &str, runs: Runs<()>) -> Option<Timestamp> {
    let preview = previews.stacks.get(stack)?;
    let ends_at = if preview.is_ending { AT_ONCE } else { previews.ends_at(preview) };
    let mut backoff = Backoff::new(FIRST_PAUSE, LONGEST_PAUSE);
    let mut pause = Duration::ZERO;
    for _ in 0..runs.failures.min(MAX_FAILURES) {
        pause = backoff.next_pause();
    }
    Some(ends_at.max(runs.retry_at(pause)))
}

#[cfg(test)]
mod tests {
    use skep_proto::model::stack::previews::Preview;

    use super::*;

    #[test]
    fn a_preview_is_removed_at_its_age_or_on_request_and_failures_are_repeated_ever_later() {
        let now = Timestamp(1_000_000);
        let mut previews = Previews::default();
        previews.settings.age = 60;
        previews.stacks.insert("young".into(), Preview { renewed_at: now, ..Preview::default() });
        previews.stacks.insert("ending".into(), Preview { renewed_at: now, is_ending: true, ..Preview::default() });
        assert_eq!(removal_at(&previews, "young", Runs::default()), Some(now.after(Duration::from_secs(60))));
        assert_eq!(removal_at(&previews, "ending", Runs::default()), Some(AT_ONCE));
        let pause = |failures| {
            let runs = Runs { done: None, failed_at: Some(now), failures };
            removal_at(&previews, "ending", runs).unwrap().since(now)
        };
        assert_eq!([1, 2, 1000].map(pause), [FIRST_PAUSE, FIRST_PAUSE * 2, LONGEST_PAUSE]);
    }
}
