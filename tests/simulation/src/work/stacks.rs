//! `skep apply` and `skep stack rollback` of an application with a database, from two checkouts.

use std::sync::Arc;
use std::time::Duration;

use rand::Rng;
use rand::rngs::StdRng;
use serde_json::json;
use skep_backend::ControlError;
use skep_manifest::reader::Isolated;
use skep_manifest::{Input, Options};
use skep_plan::{How, Prune};
use skep_proto::model::feature::Feature;
use skep_stack::{Answer, Request, Revision, StackError, Stacks};

use super::Client;
use super::specs::{self, STACK, pick};
use crate::machine::containers::Program;
use crate::machine::{disk, lock};
use crate::situation::Situation;
use crate::trace;

/// Longer than a leader waits for the rest of an apply, or for an object that is in use.
const APPLY_TIMEOUT: Duration = Duration::from_secs(90);

impl Client {
    /// Releases follow each other, so that they meet in all states.
    pub(super) async fn apply_stack(&mut self) -> Result<(), ControlError> {
        let label = self.label.clone();
        for _ in 0..self.rng.random_range(1..5) {
            if lock(&self.ledger).is_recovering {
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
            Some(_) | None => self.request(revisions.last(), true),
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
        let revisions = self.stacks().revisions(STACK).await.map_err(refusal)?;
        let request =
            Request { how: How { force: false, prune: Prune::Labelled }, ..self.request(revisions.last(), false) };
        Ok(self.submit(request, true).await?.accepted.is_some())
    }

    fn request(&mut self, last: Option<&Revision>, may_break: bool) -> Request {
        let is_current = self.control.state().nodes().iter().all(|node| node.supports(Feature::Stacks));
        let text = file(is_current, may_break, &mut self.rng).to_string();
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
                lock(&self.ledger).accepts_loss = true;
                answer = self.stacks().apply(request).await.map_err(refusal)?;
            }
        }
        trace::detail(format_args!("{}{:?}", answer.text, answer.refusals));
        if let Some(number) = answer.accepted.as_ref().and_then(|accepted| accepted.apply) {
            lock(&self.ledger).releases.insert(number, images);
        }
        Ok(answer)
    }

    pub(super) fn stacks(&self) -> Stacks {
        Stacks::without_images(Arc::clone(&self.control), self.node, disk::WORKERS)
    }
}

/// The database changes its name, and now and then its storage. Earlier releases get the web server alone.
fn file(is_current: bool, may_break: bool, rng: &mut StdRng) -> serde_json::Value {
    let image = |good: &[Program], rng: &mut StdRng| {
        let is_bad = may_break && rng.random_ratio(1, 6);
        specs::image(pick(if is_bad { &[Program::Crashes, Program::Missing] } else { good }, rng), rng)
    };
    let mut services =
        json!({"web": {"image": image(&Program::GOOD, rng), "configs": ["settings"], "restart": "on-failure"}});
    if rng.random() {
        services["worker"] = json!({"image": image(&Program::GOOD, rng), "restart": "always"});
    }
    if is_current {
        let (db, storage) =
            (pick(&["db", "postgres"], rng), pick(&["./db", "./db", "./db", "./db", "./pg", "data"], rng));
        let program = specs::image(pick(&Program::GOOD, rng), rng);
        services[db] = json!({"image": program, "restart": "unless-stopped", "volumes": [format!("{storage}:/data")]});
        services["web"]["depends_on"] = json!({db: {"condition": "service_started"}});
        let migration = image(&[Program::Completes], rng);
        if rng.random() {
            services["web"]["x-pre-deploy"] = json!({"image": migration, "command": "migrate"});
        } else {
            services["migrate"] = json!({"image": migration, "depends_on": [db]});
            services["web"]["depends_on"]["migrate"] = json!({"condition": "service_completed_successfully"});
        }
    }
    let settings = json!({"content": rng.random_range(0..3).to_string()});
    json!({"services": services, "configs": {"settings": settings}, "volumes": {"data": null}})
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
