//! `skep apply`.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use rand::Rng;
use serde_json::json;
use skep_backend::ControlError;
use skep_manifest::reader::Isolated;
use skep_manifest::{Input, Options};
use skep_plan::{How, Prune};
use skep_stack::{Request, StackError, Stacks};

use super::Client;
use super::specs::{self, STACK};
use crate::invariants::applies::{self, Applied};
use crate::machine::clock::WallClock;
use crate::machine::containers::Program;
use crate::machine::{disk, lock};

/// Longer than a leader waits for the rest of an apply, or for an object that is in use.
const APPLY_TIMEOUT: Duration = Duration::from_secs(90);

impl Client {
    /// Applies a file with some of three services, and a config.
    pub(super) async fn apply_stack(&mut self) -> Result<(), ControlError> {
        let names: Vec<_> = ["a", "b", "c"].into_iter().filter(|name| *name == "a" || self.rng.random()).collect();
        let images: BTreeMap<_, _> =
            names.into_iter().map(|name| (name, specs::image(Program::Serves, &mut self.rng))).collect();
        self.announce(format_args!("{images:?}"));
        let service =
            |(name, image): (&&str, &String)| ((*name).to_owned(), json!({"image": image, "configs": ["settings"]}));
        let services: serde_json::Map<_, _> = images.iter().map(service).collect();
        let file = json!({"services": services, "configs": {"settings": {"content": self.rng.random_range(0..3).to_string()}}});
        let input = Input { name: "compose.yml".into(), text: file.to_string(), directory: "/".into() };
        let options = Options { stack: Some(STACK.into()), env_files: Some(Vec::new()), ..Options::default() };
        let stack = skep_manifest::read(&[input], &options, &Isolated).unwrap_or_else(|problems| panic!("{problems}"));
        let stacks = self.stacks();
        let revisions = stacks.revisions(STACK).await.map_err(refusal)?;
        let request = Request::of(&stack, "compose.yml".into(), revisions.last());
        let request = Request { how: How { force: true, prune: Prune::Owned }, ..request };
        if let Some(number) = stacks.apply(request).await.map_err(refusal)?.accepted.and_then(|accepted| accepted.apply)
        {
            let images = images.into_iter().map(|(name, image)| (format!("{STACK}_{name}"), image)).collect();
            let mut ledger = lock(&self.ledger);
            ledger.apply = ledger.apply.take().max(Some(Applied { number, images }));
        }
        Ok(())
    }

    /// Waits for the end of the last apply, and checks its result.
    pub(super) async fn await_apply(&mut self) -> Result<(), ControlError> {
        let last = self.stacks().progress(STACK, None, APPLY_TIMEOUT).await.map_err(refusal)?;
        let state = self.control.current_state().await?;
        applies::check(&mut lock(&self.ledger), last, &*state);
        Ok(())
    }

    fn stacks(&self) -> Stacks {
        Stacks::without_images(Arc::clone(&self.control), self.node, Arc::new(|| WallClock::TRUE.now()), disk::WORKERS)
    }
}

fn refusal(error: StackError) -> ControlError {
    match error {
        StackError::Control(error) => error,
        other => ControlError::FailedPrecondition(other.to_string()),
    }
}
