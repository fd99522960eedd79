//! Keeps this node's gateway as the managers order it, and passes on what it and the tasks measure.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use async_trait::async_trait;
use skep_backend::gateway::ProcessError;
use skep_proto::model::gateway::GatewayOrders;
use skep_proto::model::traffic::{INTERVAL, RouteUsage, TaskUsage, Usage};
use skep_proto::model::view::NetworkView;
use skep_proto::model::{NodeDescription, TaskId};
use tokio::sync::watch;
use tokio::time::{Instant, sleep_until};
use tokio_util::sync::CancellationToken;
use tracing::warn;

use crate::executor::{Executor, Used};
use crate::state::desired::Desired;

/// After a failure. A process that has ended is replaced sooner.
const RETRY: Duration = Duration::from_secs(1);
const RESTART: Duration = Duration::from_millis(50);

/// The node's reverse proxy. It continues when this value is dropped.
#[async_trait]
pub trait Gateway: Send + 'static {
    /// Starts, changes or stops it. On return no request begins on a task that `view` does not offer.
    ///
    /// # Errors
    /// [`ProcessError`].
    async fn apply(&mut self, orders: &GatewayOrders, view: &NetworkView) -> Result<(), ProcessError>;

    /// Tasks that are no longer offered, and have requests in flight.
    fn busy(&self) -> Vec<TaskId>;

    /// Waits for news: measurements, or a change of [`Self::busy`]. `None` if it needs [`Self::apply`] again.
    ///
    /// # Cancel safety
    /// Must be safe.
    async fn next(&mut self) -> Option<Vec<RouteUsage>>;
}

pub(crate) struct Keeper {
    pub gateway: Box<dyn Gateway>,
    pub executor: Arc<dyn Executor>,
    pub desired: Arc<Desired>,
    pub describe: watch::Sender<NodeDescription>,
}

impl Keeper {
    /// A gateway that an earlier daemon has started keeps its table until the managers have sent a complete one.
    pub async fn run(mut self, cancel: CancellationToken) {
        let mut revisions = self.desired.revisions();
        let mut applied = 0;
        let mut retry_at = None;
        let mut last = BTreeMap::new();
        let mut measured_at = Instant::now();
        loop {
            let revision = *revisions.borrow_and_update();
            let orders = self.desired.gateway();
            if let Some(orders) = &orders {
                if revision != applied || retry_at.is_some_and(|at| at <= Instant::now()) {
                    retry_at = self.apply(orders).await;
                    applied = revision;
                }
                self.desired.applied_to_gateway(revision, self.gateway.busy());
            }
            let measures = orders.as_ref().is_some_and(|orders| !orders.measured.is_empty());
            tokio::select! {
                // In this order, so that a node that leaves its cluster stops the gateway before it ends.
                biased;
                Ok(()) = revisions.changed() => {}
                () = cancel.cancelled() => return,
                () = sleep_until(retry_at.unwrap_or(measured_at)), if retry_at.is_some() && orders.is_some() => {}
                () = sleep_until(measured_at + INTERVAL), if measures => {
                    let span = std::mem::replace(&mut measured_at, Instant::now()).elapsed();
                    let tasks = self.measure(&orders.unwrap_or_default(), &mut last, span).await;
                    self.desired.report_usage(Usage { tasks, routes: Vec::new() });
                }
                news = self.gateway.next() => match news {
                    Some(routes) => self.desired.report_usage(Usage { routes, tasks: Vec::new() }),
                    None => retry_at = Some(Instant::now() + RESTART),
                },
            }
        }
    }

    /// Returns when to try again.
    async fn apply(&mut self, orders: &GatewayOrders) -> Option<Instant> {
        let view = self.desired.view();
        let error = self.gateway.apply(&orders.with_backends(&view), &view).await.err().map(|error| error.to_string());
        let text = error.as_deref().unwrap_or_default();
        let is_new = self
            .describe
            .send_if_modified(|description| std::mem::replace(&mut description.gateway_error, text.to_owned()) != text);
        if is_new && error.is_some() {
            warn!(error, "the gateway does not run as it should");
        }
        error.map(|_| Instant::now() + RETRY)
    }

    /// `last` has the readings from `span` ago.
    async fn measure(
        &mut self,
        orders: &GatewayOrders,
        last: &mut BTreeMap<TaskId, Used>,
        span: Duration,
    ) -> Vec<TaskUsage> {
        let before = std::mem::replace(last, self.executor.usage(self.desired.tasks_of(&orders.measured)).await);
        let usage = |(task, now): (&TaskId, &Used)| {
            let cpu = now.cpu.checked_sub(before.get(task)?.cpu)?.div_duration_f64(span) * 1000.0;
            Some(TaskUsage { task: *task, cpu: cpu as u64, memory: now.memory })
        };
        last.iter().filter_map(usage).collect()
    }
}
