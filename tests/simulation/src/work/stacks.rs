//! `skep apply` and `skep stack rollback` of an application with a database, from two checkouts.

use std::sync::Arc;
use std::time::Duration;

use clap::ValueEnum;
use rand::RngExt;
use skep_manifest::reader::Isolated;
use skep_manifest::{Input, Options};
use skep_proto::ControlError;
use skep_proto::model::stack::plan::{How, Prune};
use skep_stack::{Answer, Request, Revision, StackError, Stacks};

use super::Client;
use super::project::{Flaw, Project};
use super::specs::{STACK, pick};
use crate::machine::disk;
use crate::situation::Situation;
use crate::trace;

/// Longer than a leader waits for the rest of an apply, or for an object that is in use.
const APPLY_TIMEOUT: Duration = Duration::from_secs(90);

impl Client {
    /// Releases follow each other, so that they meet in all states.
    pub(super) async fn apply_stack(&mut self) -> Result<(), ControlError> {
        let label = self.label.clone();
        for _ in 0..self.rng.random_range(1..5) {
            if self.ledger.lock().is_recovering {
                break;
            }
            self.label.clone_from(&label);
            self.release().await?;
            tokio::time::sleep(Duration::from_millis(self.rng.random_range(0..25_000))).await;
        }
        Ok(())
    }

    /// The client may vanish at any moment, and never waits for a verdict.
    async fn release(&mut self) -> Result<(), ControlError> {
        let revisions = self.stacks().revisions(STACK).await.map_err(refusal)?;
        let mut request = match Revision::previous(&revisions).zip(revisions.last()) {
            Some((previous, last)) if self.rng.random_ratio(1, 5) => Request::of_rollback(previous, last),
            Some(_) | None => {
                let mut flaws = Flaw::value_variants().to_vec();
                flaws.retain(|_| self.rng.random_ratio(1, 14));
                self.request(revisions.last(), &flaws)
            }
        };
        request.how = How { force: false, prune: pick(&[Prune::Owned, Prune::Doubtful], &mut self.rng) };
        let patience = if self.rng.random_ratio(1, 5) {
            Duration::from_millis(self.rng.random_range(0..50))
        } else {
            APPLY_TIMEOUT
        };
        let consents = self.rng.random();
        tokio::time::timeout(patience, self.submit(request, consents))
            .await
            .unwrap_or(Err(ControlError::Timeout))
            .map(drop)
    }

    /// Applies files that work, if there is a stack. Returns whether the cluster has taken them.
    pub(super) async fn repair_stack(&mut self) -> Result<bool, ControlError> {
        let Some(last) = self.stacks().progress(STACK, None, APPLY_TIMEOUT).await.map_err(refusal)? else {
            return Ok(false);
        };
        if !last.has_ended {
            trace::fail(crate::invariants::releases::NAME, anyhow::anyhow!("an apply does not end: {last:?}"));
        }
        self.replace_stack(None).await
    }

    /// Applies a file, and accepts all that it removes. Returns whether the cluster has taken it.
    pub(super) async fn replace_stack(&mut self, flaw: Option<Flaw>) -> Result<bool, ControlError> {
        let revisions = self.stacks().revisions(STACK).await.map_err(refusal)?;
        let how = How { force: false, prune: Prune::Labelled };
        let request = Request { how, ..self.request(revisions.last(), flaw.as_slice()) };
        Ok(self.submit(request, true).await?.accepted.is_some())
    }

    fn request(&mut self, last: Option<&Revision>, flaws: &[Flaw]) -> Request {
        // The database comes and goes, but most files are like the one before.
        let had_database = self.ledger.lock().has_database.unwrap_or_else(|| self.rng.random_ratio(2, 3));
        let changes = self.rng.random_ratio(1, 6);
        let has_database = had_database != changes || flaws.iter().any(|flaw| flaw.needs_database());
        self.ledger.lock().has_database = Some(has_database);
        let text = Project { has_database, flaws }.file(&mut self.rng).to_string();
        let directory = pick(&["/home/site", "/ci/site"], &mut self.rng);
        request(STACK, directory, text, last)
    }

    async fn submit(&mut self, mut request: Request, consents: bool) -> Result<Answer, ControlError> {
        let services = request.wanted.services.iter();
        let images = services.map(|(name, spec)| (name.clone(), spec.task.containers[0].image.clone())).collect();
        self.announce(format_args!("{images:?} from {}", request.source));
        let mut answer = self.stacks().apply(request.clone()).await.map_err(refusal)?;
        if !answer.open_losses().is_empty() {
            trace::reach(Situation::LossRefused);
            if consents {
                request.accepted_losses = answer.open_losses().iter().map(|loss| loss.name.clone()).collect();
                self.ledger.lock().accepted_losses.extend(request.accepted_losses.clone());
                answer = self.stacks().apply(request).await.map_err(refusal)?;
            }
        }
        trace::detail(format_args!("{}{:?}", answer.text, answer.refusals));
        if let Some(number) = answer.accepted.as_ref().and_then(|accepted| accepted.apply) {
            self.ledger.lock().releases.insert(number, images);
        }
        Ok(answer)
    }

    pub(super) fn stacks(&self) -> Stacks {
        Stacks::without_images(Arc::clone(&self.control), self.node, disk::WORKERS)
    }
}

pub(super) fn refusal(error: StackError) -> ControlError {
    match error {
        StackError::Control(error) => error,
        other => ControlError::FailedPrecondition(other.to_string()),
    }
}

pub(super) fn request(name: &str, directory: &str, text: String, last: Option<&Revision>) -> Request {
    let input = Input { name: format!("{directory}/compose.yml"), text, directory: directory.into() };
    let options = Options {
        directory: directory.into(),
        stack: Some(name.into()),
        env_files: Some(Vec::new()),
        ..Options::default()
    };
    let stack = skep_manifest::read(&[input], &options, &Isolated).unwrap_or_else(|problems| panic!("{problems}"));
    Request::of(&stack, directory.into(), last)
}
