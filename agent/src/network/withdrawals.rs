//! What this node knows better than its view: which of its own tasks cannot serve, and which hosts are dead.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;

use futures_util::FutureExt;
use skep_proto::model::session::StatusReport;
use skep_proto::model::view::{EndpointView, NetworkView};
use skep_proto::model::{NodeId, TaskId};
use tokio::sync::watch;
use tracing::warn;

use super::Network;
use crate::session::SessionStatus;
use crate::state::desired::Desired;

/// Between two rounds of probes. It grows with their number, since all nodes probe at once.
const PAUSE: Duration = Duration::from_secs(1);
const PAUSE_PER_HOST: Duration = Duration::from_millis(30);

#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct Withdrawals {
    tasks: BTreeMap<TaskId, Fault>,
    hosts: BTreeSet<NodeId>,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Fault {
    Unready,
    Dead,
}

impl Withdrawals {
    /// Returns whether that is a change.
    pub fn note(&mut self, report: &StatusReport) -> bool {
        let fault = match report.unready {
            _ if report.status.state.is_terminal() => Fault::Dead,
            true if report.vitals.pid == 0 => Fault::Dead,
            true => Fault::Unready,
            false => return self.forget(report.task),
        };
        self.tasks.insert(report.task, fault) != Some(fault)
    }

    pub fn forget(&mut self, task: TaskId) -> bool {
        self.tasks.remove(&task).is_some()
    }

    /// The same pointer if nothing in the view is concerned.
    pub(super) fn apply_to(&self, view: &Arc<NetworkView>) -> Arc<NetworkView> {
        let mut result = Arc::clone(view);
        for (task, fault) in &self.tasks {
            withdraw(&mut result, *task, *fault);
        }
        if !self.hosts.is_empty() {
            // The probes may be wrong, so a service keeps its last tasks.
            let (lost, others): (Vec<_>, Vec<_>) =
                result.endpoints.values().partition(|one| self.hosts.contains(&one.node));
            let served: BTreeSet<_> = others.iter().filter(|one| one.serving).filter_map(|one| one.service).collect();
            let spare = lost.iter().filter(|one| one.service.is_some_and(|service| served.contains(&service)));
            for task in spare.map(|one| one.task).collect::<Vec<_>>() {
                withdraw(&mut result, task, Fault::Dead);
            }
        }
        result
    }
}

fn withdraw(view: &mut Arc<NetworkView>, task: TaskId, fault: Fault) {
    let Some(old) = view.endpoints.get(&task) else { return };
    let is_starting = old.is_starting && fault == Fault::Unready;
    if old.serving || old.is_starting != is_starting {
        let new = EndpointView { serving: false, is_starting, ..old.clone() };
        Arc::make_mut(view).endpoints.insert(task, new);
    }
}

/// Probes the hosts of serving tasks: all while there is no session, and otherwise the silent ones, because the managers
/// do not notice a cut link between two nodes. A dead one is probed until it answers or the managers have withdrawn its
/// tasks, which takes a new leader some time. Never returns.
pub async fn watch_hosts(
    own: NodeId,
    network: Arc<dyn Network>,
    desired: Arc<Desired>,
    mut session: watch::Receiver<SessionStatus>,
    withdrawals: watch::Sender<Withdrawals>,
) {
    let mut dead = BTreeSet::new();
    let mut pause = PAUSE;
    let mut silent = network.silent_peers();
    loop {
        if dead.is_empty() {
            tokio::select! {
                () = session.wait_for(|status| status.manager.is_none()).map(drop) => {}
                true = silent.wait_for(|peers| !peers.is_empty()).map(|found| found.is_ok()) => {}
            }
        }
        tokio::time::sleep(pause).await;
        let view = desired.view();
        let is_alone = session.borrow().manager.is_none();
        let serving = view.endpoints.values().filter(|one| one.serving && one.service.is_some()).map(|one| one.node);
        let doubted = &dead | &*silent.borrow();
        let hosts: BTreeSet<_> = serving.filter(|node| *node != own && (is_alone || doubted.contains(node))).collect();
        pause = PAUSE + PAUSE_PER_HOST * hosts.len() as u32;
        let found = if hosts.is_empty() { hosts } else { network.dead_hosts(hosts).await };
        for node in found.difference(&dead) {
            warn!(node.id = %node, "a host does not answer; connections go to the tasks of other hosts");
        }
        dead = found;
        withdrawals.send_if_modified(|all| std::mem::replace(&mut all.hosts, dead.clone()) != dead);
    }
}

#[cfg(test)]
mod tests {
    use skep_proto::model::{ServiceId, TaskState};

    use super::*;
    use crate::test_support::report;

    /// Those that still serve of three tasks, each on the node with its number.
    fn serving(withdrawals: &Withdrawals) -> Vec<u128> {
        let endpoint = |id| EndpointView {
            task: TaskId(id),
            service: Some(ServiceId(1)),
            node: NodeId(id),
            name: String::new(),
            addresses: Vec::new(),
            mesh: None,
            serving: true,
            is_canary: false,
            is_starting: false,
            spec_version: 0,
        };
        let endpoints = (1..=3).map(|id| (TaskId(id), endpoint(id))).collect();
        let view = withdrawals.apply_to(&Arc::new(NetworkView { endpoints, ..NetworkView::default() }));
        view.endpoints.values().filter(|one| one.serving).map(|one| one.task.0).collect()
    }

    #[test]
    fn a_task_is_withdrawn_until_it_is_ready_again() {
        let mut withdrawals = Withdrawals::default();
        withdrawals.note(&report(1, TaskState::Failed));
        withdrawals.note(&StatusReport { unready: true, ..report(2, TaskState::Running) });
        assert_eq!(serving(&withdrawals), [3]);
        withdrawals.note(&report(2, TaskState::Running));
        assert_eq!(serving(&withdrawals), [2, 3]);
    }

    #[test]
    fn dead_hosts_are_withdrawn_unless_they_have_the_last_tasks() {
        let mut withdrawals = Withdrawals { hosts: [NodeId(2), NodeId(3)].into(), ..Withdrawals::default() };
        assert_eq!(serving(&withdrawals), [1]);
        withdrawals.note(&report(1, TaskState::Failed));
        assert_eq!(serving(&withdrawals), [2, 3]);
    }
}
