//! Takes a project over from `docker compose up`, and hands it back if the release fails.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use futures_util::future::join_all;
use skep_backend::state::ClusterState;
use skep_backend::{ControlError, ControlPlane};
use skep_operations::Backend;
use skep_plan::Refusal;
use skep_proto::model::document::Kind;
use skep_proto::model::survey::{FoundContainer, StorageOrder};
use skep_proto::model::{Document, NodeId};
use tokio_util::sync::CancellationToken;

use crate::release::undo::{self, Earlier, Replaced};

const POLL: Duration = Duration::from_secs(2);
/// A silent node must not keep the containers of the others from starting.
const ORDER_TIMEOUT: Duration = Duration::from_secs(20);

/// The containers of `docker compose up` that an apply stops. They are not removed, so that there is a way back.
#[derive(Debug, Clone, Default)]
pub struct Takeover(pub BTreeMap<NodeId, Vec<FoundContainer>>);

impl Takeover {
    /// For a token that has no rights over plain containers.
    pub fn refusals(&self, stack: &str) -> impl Iterator<Item = Refusal> {
        self.0.values().flatten().map(move |FoundContainer { name, service, .. }| Refusal {
            about: format!("{stack}_{}", service.as_deref().unwrap_or_default()),
            message: format!("only an admin's apply takes over the container {name}: run `docker compose down` first"),
        })
    }

    /// What an undo starts again.
    pub fn replaced(self) -> impl Iterator<Item = Replaced> {
        let all = self.0.into_iter().flat_map(|(node, containers)| containers.into_iter().map(move |one| (node, one)));
        all.filter(|(_, found)| found.is_running).map(|(node, found)| Replaced {
            name: found.name.clone(),
            earlier: Earlier::Container { node, found: Box::new(found) },
        })
    }

    /// Returns warnings.
    pub async fn run(self, backend: Option<Backend>) -> Vec<String> {
        let Some(backend) = &backend else { return Vec::new() };
        let stop = |(node, containers): (NodeId, Vec<FoundContainer>)| async move {
            let (stop, names): (_, Vec<_>) = containers.into_iter().map(|found| (found.id, found.name)).unzip();
            let error =
                backend.remote.order_storage(node, &StorageOrder { stop, ..StorageOrder::default() }).await.err()?;
            Some(format!("cannot stop {} ({error}); tasks wait for their storage: apply again", names.join(", ")))
        };
        join_all(self.0.into_iter().map(stop)).await.into_iter().flatten().collect()
    }
}

/// The part of an undo that the leader's planner cannot do, since plain containers are not in the store. The undo's
/// apply stays open meanwhile, so no other apply starts a writer beside them.
pub async fn hand_back(backend: Backend, stop: CancellationToken) {
    while stop.run_until_cancelled(tokio::time::sleep(POLL)).await.is_some() {
        if let Ok(control) = backend.control()
            && !due(&*control.state()).is_empty()
            && backend.leads().await
            && let Some(Err(error)) = stop.run_until_cancelled(start(&backend, &*control)).await
        {
            tracing::warn!(error = skep_proto::chain(&error), "cannot hand a project back to Compose");
        }
    }
}

async fn start(backend: &Backend, control: &dyn ControlPlane) -> Result<(), ControlError> {
    let start = |(document, Replaced { name, earlier }): (Arc<Document>, Replaced)| async move {
        let Earlier::Container { node, found } = earlier else { return Ok(()) };
        let order = StorageOrder { start: [(found.id, found.restart)].into(), ..StorageOrder::default() };
        let error = match tokio::time::timeout(ORDER_TIMEOUT, backend.remote.order_storage(node, &order)).await {
            Ok(Ok(())) => return control.remove_document(document.id, document.meta.version).await,
            Ok(Err(error)) => skep_proto::chain(&error),
            Err(elapsed) => elapsed.to_string(),
        };
        tracing::warn!(container.name = name, error, "cannot start a container of Compose again");
        Ok(())
    };
    let due = due(&*control.current_state().await?);
    join_all(due.into_iter().map(start)).await.into_iter().collect()
}

pub fn due(state: &dyn ClusterState) -> Vec<(Arc<Document>, Replaced)> {
    let mut stacks = state.documents(&Kind::Undo.prefix());
    stacks.dedup_by(|a, b| a.namespace() == b.namespace());
    stacks.iter().flat_map(|document| undo::due_containers(state, document.namespace())).collect()
}
