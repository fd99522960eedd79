//! The path of every change to a stack: an apply, a rollback, a changed variable, a restore, a commit or a preview.
//!
//! | stage | does | result |
//! |---|---|---|
//! | `admit` | checks the request, shapes a preview and opens secrets. Pure | `Admitted` |
//! | `gather` | asks nodes, registries and backup targets | `Gathered` |
//! | `decide` | plans the changes, runs the guards and words the answer. Pure | `Decision` |
//! | `complete` | asks about the changed services, which only the decision names | `Completed` |
//! | `write` | stores the release with its changes, and stops what it takes over | `Written` |
//!
//! Each stage reads the results of earlier stages, and changes none of them. Only `write` changes the stack. Each stage
//! sees a newer state than the one before it, so `decide` and `write` refuse a request that another one has overtaken.

pub(crate) mod admit;
mod complete;
pub(crate) mod decide;
mod gather;
mod write;

use std::ops::ControlFlow::{Break, Continue};
use std::sync::Arc;

use skep_io::task::boxed;

use self::decide::Decision;
use crate::{Answer, Request, StackError, Stacks};

impl Stacks {
    /// As [`Self::apply`], but also during a restore.
    #[boxed]
    pub(crate) async fn apply_now(&self, request: Request) -> Result<Answer, StackError> {
        self.for_one_apply().run_stages(request).await
    }

    async fn run_stages(&self, request: Request) -> Result<Answer, StackError> {
        let admitted = match self.admit(request).await? {
            Continue(admitted) => admitted,
            Break(refusal) => return Ok(refusal),
        };
        let gathered = match self.gather(&admitted).await? {
            Continue(gathered) => Arc::new(gathered),
            Break(question) => return Ok(question),
        };
        let Decision { answer, apply } = self.decide(&gathered).await?;
        if answer.accepted.is_none() {
            return Ok(answer);
        }
        let written = match apply {
            Some(apply) => {
                let completed = self.complete(&gathered, &apply.changes).await;
                self.write(&gathered, &answer, apply, completed).await?
            }
            None => self.take_over_only(&gathered).await,
        };
        Ok(written.answer(answer))
    }
}
