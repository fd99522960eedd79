//! Runs [duties](skep_control::duties) under the driver.

use std::sync::Arc;

use async_trait::async_trait;
use futures_util::future::BoxFuture;
use skep_control::ControlPlane;
use skep_control::duties::{Duty, Roster};
use skep_control::protection::PointWork;
use skep_core::view::View;
use skep_io::task::erase;
use skep_proto::model::{Clock, NodeId, Timestamp};
use tokio_util::sync::CancellationToken;

use super::{Reconciler, Round, Wakes, drive};
use crate::store::{State, Store, Touched};

/// The duties that a daemon hands to its manager.
#[async_trait]
pub trait Duties: Send + Sync + 'static {
    /// Is called once in each term that this manager leads. It must return when [`DutyDriver::stop`] is cancelled,
    /// because the next term waits for that.
    async fn run(&self, driver: DutyDriver);
}

/// The driver of one term.
pub struct DutyDriver {
    pub(crate) store: Arc<Store>,
    pub(crate) clock: Clock,
    /// This manager in its two roles, and its node.
    pub control: Arc<dyn ControlPlane>,
    pub points: Arc<dyn PointWork>,
    pub node: NodeId,
    /// Is cancelled when the term ends.
    pub stop: CancellationToken,
}

impl DutyDriver {
    /// Plans a duty and runs its jobs, until the term ends or the future is dropped.
    pub fn drive<D: Duty>(&self, duty: Arc<D>) -> BoxFuture<'static, ()> {
        let wakes = Arc::<Wakes<()>>::default();
        let woken = Arc::clone(&wakes);
        let roster = Roster::new(duty, Arc::clone(&self.clock), move || woken.wake(()));
        let driven = DrivenDuty { roster, store: Arc::clone(&self.store), wakes };
        erase(drive(driven, Arc::clone(&self.store), Arc::clone(&self.clock), self.stop.clone()))
    }
}

struct DrivenDuty<D: Duty> {
    roster: Roster<D>,
    store: Arc<Store>,
    wakes: Arc<Wakes<()>>,
}

impl<D: Duty> Reconciler for DrivenDuty<D> {
    type Key = ();
    const BATCH: usize = 1;
    const ROUNDS: usize = 1;

    fn keys(&self, _: &State) -> Vec<()> {
        vec![()]
    }

    fn touched(&self, touched: &Touched, _: &State) -> Vec<()> {
        if touched.objects.is_empty() { Vec::new() } else { vec![()] }
    }

    fn wakes(&self) -> Option<Arc<Wakes<()>>> {
        Some(Arc::clone(&self.wakes))
    }

    fn start(&mut self, _: Arc<State>, _: &[()], now: Timestamp) -> Round<()> {
        let view = || Arc::new(View::new(Arc::new(self.store.view().at(now, now))));
        let again: Vec<_> = self.roster.plan(now, view).into_iter().map(|at| ((), at)).collect();
        Box::pin(std::future::ready(again))
    }
}
