//! What this node does for stacks while its manager leads, beyond the planners of `stacks.rs`.

use std::path::PathBuf;
use std::sync::Arc;

use async_trait::async_trait;
use skep_manager::{Duties, DutyDriver};
use skep_operations::Backend;
use skep_operations::logins::LoginRenewals;
use skep_stack::follow::{Deployer, Follower};
use skep_stack::previews::PreviewEnds;
use skep_stack::protection::{EmptyStarts, ImageKeeper, Keeper, Schedules};
use skep_stack::{Stacks, Takeovers};
use tokio::sync::SetOnce;
use tokio_util::sync::CancellationToken;

/// The parts are set once the node is back in its cluster. Its manager may lead a moment earlier, and then waits.
#[derive(Default)]
pub struct StackDuties(pub SetOnce<DutyParts>);

pub struct DutyParts {
    pub backend: Backend,
    pub deployer: Arc<dyn Deployer>,
    /// For the files of images, during a backup or a restore of a stack.
    pub scratch: PathBuf,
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
        let objects = Arc::new(skep_kubernetes::Recovery);
        let schedules = Schedules { documents: driver.control.clone(), objects: Some(objects.clone()) };
        let schedules = driver.drive(Arc::new(schedules));
        let stacks = Stacks::of_manager(Arc::clone(&driver.control), backend.clone());
        let keeper = Keeper::new(Arc::clone(&driver.points), stacks);
        let keeper = Arc::new(keeper.with_engine(backend.clone(), parts.scratch.clone()).with_objects(objects));
        let points = driver.drive(Arc::clone(&keeper));
        let images = driver.drive(Arc::new(ImageKeeper::new(backend.clone())));
        let empty_starts = driver.drive(Arc::new(EmptyStarts::new(Arc::clone(&driver.control))));
        let logins = driver.drive(Arc::new(LoginRenewals(Arc::clone(&driver.control))));
        let all =
            async { tokio::join!(takeovers, repositories, previews, schedules, points, images, empty_starts, logins) };
        parts.stop.run_until_cancelled(all).await;
        keeper.end_term().await;
    }
}
