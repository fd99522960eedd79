//! The last stage of an apply: stores the release with its changes, and then ends what the stack replaces.

use std::sync::Arc;

use skep_core::apply::Apply;
use skep_proto::ControlError;
use skep_proto::model::stack::{self, Stack};

use super::complete::Completed;
use super::gather::Gathered;
use crate::stacks::internal;
use crate::transactions::Transactions;
use crate::{Answer, StackError, Stacks, kept_images, networks, release, takeover};

pub(super) struct Written {
    /// The number of the release that has begun.
    release: Option<u64>,
    /// Those that have come up since the decision.
    warnings: Vec<String>,
}

impl Stacks {
    /// # Cancel safety
    /// Once the first transaction has begun, the rest continues without its caller.
    pub(super) async fn write(
        &self,
        gathered: &Gathered,
        answer: &Answer,
        decided: Apply,
        completed: Completed,
    ) -> Result<Written, StackError> {
        let Completed { changes, mut warnings } = completed;
        let mut apply = Apply { changes, ..decided };
        release::describe(&mut apply.release.release, answer, &warnings, gathered.remarks.author.clone());
        self.mark_foreign_images(&gathered.request.wanted.name).await?;
        let transactions = self.compute(move |state| {
            kept_images::record(&mut apply, state);
            Ok(Transactions::of(apply, state))
        });
        let writing = transactions.await?.run(Arc::clone(&self.documents), self.workers);
        let taking_over = self.take_over(gathered);
        let task = skep_io::task::spawn(async { Ok::<_, StackError>((writing.await?, taking_over.await)) });
        let (number, unstopped) = task.await.map_err(internal)??;
        warnings.extend(unstopped);
        Ok(Written { release: Some(number), warnings })
    }

    /// For an accepted apply that has nothing to store. It repeats a takeover that has failed.
    pub(super) async fn take_over_only(&self, gathered: &Gathered) -> Written {
        Written { release: None, warnings: self.take_over(gathered).await }
    }

    /// Removes the bridges and stops the containers that the stack replaces. Yields warnings.
    fn take_over(&self, gathered: &Gathered) -> impl Future<Output = Vec<String>> + use<> {
        let backend = self.backend.clone();
        let bridges = gathered.bridges.clone();
        let containers = gathered.remarks.takeover.clone();
        async move {
            let mut warnings = networks::remove(backend.clone(), bridges).await;
            warnings.extend(takeover::stop(containers, backend).await);
            warnings
        }
    }

    /// Before a limited client's first task, so that none inherits the labels of its image.
    async fn mark_foreign_images(&self, name: &str) -> Result<(), ControlError> {
        let (Some(control), Some(_)) = (&self.control, &self.limit) else { return Ok(()) };
        let mark = |stored: Option<Stack>| {
            Ok(Stack { has_foreign_images: true, ..stored.unwrap_or_else(|| Stack::new(name)) })
        };
        skep_operations::documents::change(&**control, (name, stack::NAME), mark).await.map(drop)
    }
}

impl Written {
    /// The answer for the client: the decided one, with the number of the release.
    pub(super) fn answer(self, mut decided: Answer) -> Answer {
        decided.warnings.extend(self.warnings);
        if let (Some(accepted), Some(number)) = (&mut decided.accepted, self.release) {
            accepted.apply = Some(number);
            accepted.release = Some(number);
        }
        decided
    }
}
