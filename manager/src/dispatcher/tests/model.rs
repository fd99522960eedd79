//! A leader and its sessions, without tasks and timers.

use futures_util::FutureExt;
use skep_wire::convert::into_parts;

use super::*;
use crate::dispatcher::changes::Changes;
use crate::dispatcher::directory::Directory;
use crate::dispatcher::nodes::readiness::Unready;
use crate::dispatcher::router::{ChangeRouter, SessionId};
use crate::dispatcher::session::assignments::{AssignmentSet, Outgoing};
use crate::dispatcher::session::dirty::DirtyCell;
use crate::store::Watch;

pub struct LeaderModel {
    pub router: ChangeRouter,
    watch: Watch,
    sessions: u64,
}

pub struct SessionModel {
    id: SessionId,
    cell: Arc<DirtyCell>,
    assignments: AssignmentSet,
    sets: u64,
    pub state: AgentState,
}

impl LeaderModel {
    pub fn new(log: &Log, full_mesh: usize) -> Self {
        let (view, watch) = log.store.view_and_watch();
        let (directory, update) = Directory::new(view, full_mesh, &Unready::default());
        Self { router: ChangeRouter::new(directory, update), watch, sessions: 0 }
    }

    /// Publishes the store's changes. `is_behind`: their keys are unknown.
    pub fn route(&mut self, is_behind: bool) {
        let Some((view, changes)) = self.watch.next().now_or_never().flatten() else { return };
        let changes = if is_behind { Changes::All } else { Changes::new(&view, &changes) };
        let mut directory = Directory::clone(&self.router.directory());
        let update = directory.update(view, &changes, &Unready::default());
        self.router.publish(directory, &changes, update);
    }

    /// A session of an agent that has `state`.
    pub fn connect(&mut self, node: u128, state: AgentState) -> SessionModel {
        self.sessions += 1;
        let id = (NodeId(node), self.sessions);
        let positions: Vec<_> =
            state.positions.iter().map(|(&service, &digest)| Position { service, digest }).collect();
        SessionModel {
            id,
            cell: self.router.insert(id),
            assignments: AssignmentSet::new(id.0, &positions),
            sets: 0,
            state,
        }
    }

    /// What a node without any state is sent.
    pub fn fresh(log: &Log, full_mesh: usize, node: u128) -> AgentState {
        let mut leader = Self::new(log, full_mesh);
        let mut session = leader.connect(node, AgentState::default());
        leader.step(&mut session).expect("the first set is always sent");
        session.state
    }

    /// Has the agent apply and acknowledge the next set. A session without marks does nothing.
    pub fn step(&mut self, session: &mut SessionModel) -> Option<Assignments> {
        if !session.is_marked() {
            return None;
        }
        let step = self.router.begin_step(session.id, &session.cell, &mut session.assignments);
        let outgoing = session.assignments.diff(&step.directory, &step.dirty, &step.subscriptions, &mut |_, _| false);
        self.router.record_step(session.id, step.serial, outgoing.as_ref().map(|outgoing| outgoing.set.index));
        let Outgoing { encoded, set } = outgoing?;
        let ManagerMessage::Assignments(set) = assemble(into_parts(&set, encoded)) else { panic!("no set") };
        session.state.apply(&set);
        session.sets += 1;
        self.router.applied(session.id, session.sets, Vec::new());
        Some(set)
    }
}

impl SessionModel {
    pub fn is_marked(&self) -> bool {
        let wait = self.cell.wait(Instant::now(), Duration::ZERO);
        wait.now_or_never().is_some()
    }

    pub fn peers(&self) -> Vec<u128> {
        self.state.view.peers.keys().map(|id| id.0).collect()
    }
}
