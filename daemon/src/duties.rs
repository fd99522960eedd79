//! What this node does for stacks while its manager leads, beyond the planners of `stacks.rs`.

use std::sync::Arc;

use async_trait::async_trait;
use skep_manager::{Duties, DutyDriver};
use skep_operations::Backend;
use skep_stack::Takeovers;
use skep_stack::follow::{Deployer, Follower};
use skep_stack::previews::PreviewEnds;
use tokio::sync::SetOnce;
use tokio_util::sync::CancellationToken;

/// The parts are set once the node is back in its cluster. Its manager may lead a moment earlier, and then waits.
#[derive(Default)]
pub struct StackDuties(pub SetOnce<DutyParts>);

pub struct DutyParts {
    pub backend: Backend,
    pub deployer: Arc<dyn Deployer>,
    /// The daemon's. Jobs end before the engine and the agent do, so that none records their end as its failure.
    pub stop: CancellationToken,
}

#[async_trait]
impl Duties for StackDuties {
    async fn run(&self, driver: DutyDriver) {
        let Some(parts) = driver.stop.run_until_cancelled(self.0.wait()).await else { return };
        let backend = &parts.backend;
        let takeovers = driver.drive(Arc::new(Takeovers(backend.clone())));
        let repositories = driver.drive(Arc::new(Follower::new(backend.clone(), Arc::clone(&parts.deployer))));
        let previews = driver.drive(Arc::new(PreviewEnds(backend.clone())));
        let all = async { tokio::join!(takeovers, repositories, previews) };
        parts.stop.run_until_cancelled(all).await;
    }
}
