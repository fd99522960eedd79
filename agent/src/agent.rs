//! The composition root of the agent.

use std::net::SocketAddr;
use std::sync::Arc;
use std::time::Duration;

use futures_util::FutureExt;
use rand::rngs::StdRng;
use skep_io::task::erase;
use skep_proto::model::Clock;
use skep_proto::model::session::ManagerPeer;
use skep_proto::model::{NodeDescription, NodeId};
use tokio::sync::watch;
use tokio::task::JoinSet;
use tokio_util::sync::CancellationToken;
use tracing::{error, warn};

use crate::executor::Executor;
use crate::executor::files::Files;
use crate::network::Network;
use crate::network::withdrawals::watch_hosts;
use crate::reports::Reports;
use crate::session::streams::StreamService;
use crate::session::transport::Transport;
use crate::session::{Session, SessionStatus};
use crate::state::OpenedState;
use crate::state::assignment_set::AssignmentSet;
use crate::state::desired::Desired;
use crate::task::Tasks;
use crate::{collect, network, session, task};

/// How long the last writes may take when the agent stops.
const FLUSH: Duration = Duration::from_secs(5);

/// What the agent uses.
pub struct AgentDeps {
    pub executor: Arc<dyn Executor>,
    pub network: Arc<dyn Network>,
    pub transport: Arc<dyn Transport>,
    /// Serves the streams that managers request.
    pub streams: Arc<dyn StreamService>,
    /// The node's description. Changes are sent to the managers.
    pub description: watch::Receiver<NodeDescription>,
    /// Wall time.
    pub clock: Clock,
    /// Draws the pauses between attempts to reach a manager.
    pub rng: StdRng,
    /// Shared with the executor, which reads secrets and configs from it.
    pub files: Files,
    /// Random for each run of the daemon.
    pub instance: u64,
}

/// A running agent. Containers continue when it ends.
pub struct Agent {
    status: watch::Receiver<SessionStatus>,
    desired: Arc<Desired>,
    leaving: watch::Sender<bool>,
    cancel: CancellationToken,
    parts: JoinSet<()>,
    writer: tokio::task::JoinHandle<()>,
}

impl Agent {
    /// Runs the tasks of the local state, with or without managers. `seeds` are for use while no other manager is
    /// known. `cancel` ends the agent; await [`Self::stopped`].
    pub fn start(
        node: NodeId,
        seeds: Vec<SocketAddr>,
        OpenedState { state, loaded, writer }: OpenedState,
        deps: AgentDeps,
        cancel: CancellationToken,
    ) -> Self {
        let AgentDeps { executor, network, transport, streams, description, clock, rng, files, instance } = deps;
        let writer = skep_io::task::spawn(writer.run());
        let reports = Arc::new(Reports::new(state.clone(), loaded.statuses.values().cloned()));
        let desired = Arc::new(Desired::new(AssignmentSet::from(&loaded), state, Arc::clone(&reports), files));

        let worker_deps = task::worker::Deps {
            node,
            executor: Arc::clone(&executor),
            clock: Arc::clone(&clock),
            reports: Arc::clone(&reports),
            desired: Arc::clone(&desired),
        };
        let tasks = Tasks::new(Arc::new(worker_deps), loaded.statuses.into_values());
        let (status, status_receiver) = watch::channel(SessionStatus::default());
        let (leaving, left) = watch::channel(false);
        let withdrawals = reports.withdrawals.clone();
        let session_deps = session::Deps {
            transport,
            streams,
            desired: Arc::clone(&desired),
            reports,
            description,
            status,
            leaving: left,
            clock,
            instance,
        };
        let session = Session::new(session_deps, loaded.managers, seeds, rng);

        let mut parts = JoinSet::new();
        parts.spawn(erase(tasks.run(cancel.clone())));
        parts.spawn(erase(network::run(
            Arc::clone(&network),
            Arc::clone(&desired),
            withdrawals.subscribe(),
            cancel.clone(),
        )));
        let hosts = watch_hosts(node, network, Arc::clone(&desired), status_receiver.clone(), withdrawals);
        parts.spawn(erase(cancel.clone().run_until_cancelled_owned(hosts).map(drop)));
        parts.spawn(erase(collect::run(executor, Arc::clone(&desired), cancel.clone())));
        parts.spawn(erase(session.run(cancel.clone())));
        Self { status: status_receiver, desired, leaving, cancel, parts, writer }
    }

    /// Adds the node's gateway. Call it at once: tasks do not wait for a gateway that the agent does not know.
    pub fn keep_gateway(
        &mut self,
        gateway: Box<dyn crate::gateway::Gateway>,
        executor: Arc<dyn Executor>,
        describe: watch::Sender<NodeDescription>,
    ) {
        self.desired.applied_to_gateway(0, Vec::new());
        let keeper = crate::gateway::Keeper { gateway, executor, desired: Arc::clone(&self.desired), describe };
        self.parts.spawn(erase(keeper.run(self.cancel.clone())));
    }

    /// The session with the managers.
    pub fn status(&self) -> watch::Receiver<SessionStatus> {
        self.status.clone()
    }

    pub fn managers(&self) -> Vec<ManagerPeer> {
        self.status.borrow().managers.clone()
    }

    pub fn desired(&self) -> &Arc<Desired> {
        &self.desired
    }

    /// Reports to a manager, if one answers, that the node is shutting down, so that its tasks are replaced at once.
    /// They continue to run here for the time `meanwhile`.
    pub async fn hand_over(&self, meanwhile: Duration) {
        self.leaving.send_replace(true);
        let mut status = self.status.clone();
        let reported =
            status.wait_for(|status| status.left || status.manager.is_none()).await.is_ok_and(|status| status.left);
        if reported {
            tokio::time::sleep(meanwhile).await;
        }
    }

    /// Leaves the cluster: reports that to a manager, if one answers, removes every task, and stops. Tasks that remain
    /// after `patience` are removed by the next agent on this node, whose managers do not assign them. The caller then
    /// removes the file of the local state.
    pub async fn leave(self, patience: Duration) {
        self.withdraw(patience, false).await;
    }

    /// As [`Self::leave`] for a machine that shuts down. Tasks that restart in place stay, and the caller stops their
    /// containers.
    pub async fn suspend(self, patience: Duration) {
        self.withdraw(patience, true).await;
    }

    async fn withdraw(self, patience: Duration, returns: bool) {
        self.leaving.send_replace(true);
        let mut status = self.status.clone();
        let reported = async {
            // Without a session no manager can receive it.
            drop(status.wait_for(|status| status.left || status.manager.is_none()).await);
        };
        let removed = async {
            let stored = if returns { self.desired.suspend().await } else { self.desired.abandon().await };
            if let Err(error) = stored {
                warn!(error = %skep_proto::chain(&error), "cannot write that the node leaves the cluster");
            }
            self.desired.emptied().await;
        };
        if tokio::time::timeout(patience, async { tokio::join!(reported, removed) }).await.is_err() {
            warn!("left the cluster before every task was removed");
        }
        self.cancel.cancel();
        self.stopped().await;
    }

    /// Ends the agent as SIGKILL does.
    #[cfg(test)]
    pub(crate) async fn kill(mut self) {
        self.writer.abort();
        self.parts.shutdown().await;
        // Workers are dropped when they are scheduled next.
        for _ in 0..10 {
            tokio::task::yield_now().await;
        }
    }

    /// Resolves when the agent has stopped and its state is on disk. A panic in one part also ends it: the daemon then
    /// starts another agent, which continues from the disk.
    pub async fn stopped(mut self) {
        while let Some(part) = self.parts.join_next().await {
            if let Err(panic) = part {
                error!(error = %panic, "a part of the agent has panicked");
                self.parts.abort_all();
            }
        }
        drop(self.desired);
        // The writer ends with the last handle on the state. A handle that is still in use must not delay the daemon.
        match tokio::time::timeout(FLUSH, self.writer).await {
            Ok(Ok(())) => {}
            Ok(Err(panic)) => error!(error = %panic, "the writer of the local state has panicked"),
            Err(_) => warn!("the local state is still being written"),
        }
    }
}
