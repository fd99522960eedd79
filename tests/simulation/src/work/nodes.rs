//! Operations on nodes and the cluster itself.

use std::sync::Arc;

use rand::RngExt;
use rand::rngs::StdRng;
use rand::seq::{IndexedRandom, IteratorRandom};
use skep_backend::swarm::{InitRequest, JoinRequest};
use skep_control::{Rotations, Swarm};
use skep_proto::ControlError;
use skep_proto::model::{Availability, ClusterSpec, Node, NodeId, NodeRole, NodeSpec};

use super::specs::pick;
use super::{Client, report};
use crate::machine::Machine;
use crate::trace;
use crate::world::World;

/// `docker swarm init`.
pub fn init(machine: &Machine, force_new_cluster: bool) {
    let request = InitRequest {
        listen_addr: String::new(),
        advertise_addr: String::new(),
        data_path_addr: String::new(),
        data_path_port: 0,
        force_new_cluster,
        spec: ClusterSpec::default(),
        availability: Availability::Active,
        address_pools: Vec::new(),
        // Few addresses, so that they are used again.
        subnet_size: 26,
    };
    machine.serve(|swarm| async move { report("init", &swarm.init(request).await.map(drop)) });
}

/// `docker swarm join`, with the present token and the address of `manager`.
pub fn join(world: &World, machine: &Machine, manager: &Machine, role: NodeRole) {
    let Some(cluster) = manager.manager().and_then(|manager| manager.cluster()) else { return };
    let request = JoinRequest {
        listen_addr: String::new(),
        advertise_addr: String::new(),
        data_path_addr: String::new(),
        remotes: vec![manager.address.to_string()],
        token: match role {
            NodeRole::Manager => cluster.join_tokens.manager.clone(),
            NodeRole::Worker => cluster.join_tokens.worker.clone(),
        },
        availability: Availability::Active,
    };
    let label = format!("Join {} as {role:?} at {}", machine.name, manager.name);
    trace::note(&label);
    // A manager's agent runs before the join has succeeded, and leaves if it fails.
    let ledger = Arc::clone(&world.ledger);
    let name = machine.name.clone();
    let may_leave = role == NodeRole::Manager && ledger.lock().left.insert(name.clone());
    machine.serve(|swarm| async move {
        let outcome = swarm.join(request).await;
        if may_leave && outcome.is_ok() {
            ledger.lock().left.remove(&name);
        }
        report(&label, &outcome);
    });
}

pub(super) fn join_any(world: &World, rng: &mut StdRng) {
    let outside = world.machines.iter().filter(|machine| machine.swarm().is_some() && machine.node().is_none());
    let (Some(machine), Some((manager, _))) = (outside.choose(rng), world.managers().choose(rng)) else { return };
    let role = if rng.random_ratio(1, 4) { NodeRole::Manager } else { NodeRole::Worker };
    world.ledger.lock().changes_roles |= role == NodeRole::Manager;
    join(world, machine, manager, role);
}

/// Also removes the records of nodes that left earlier, as an operator would.
pub(super) fn leave_any(world: &World, rng: &mut StdRng) {
    if let Some((machine, _)) = world.managers().choose(rng) {
        let gone = world.ledger.lock().gone.clone();
        machine.serve(|swarm| async move {
            for node in gone {
                let removal = async { swarm.control()?.remove_node(&node.to_string(), false).await };
                report(&format!("remove node {node}"), &removal.await);
            }
        });
    }
    let workers = world.members().filter(|(machine, _)| machine.manager().is_none());
    let Some((machine, node)) = workers.choose(rng) else { return };
    world.ledger.lock().left.insert(machine.name.clone());
    leave(world, machine, node);
}

/// `docker swarm leave`, without `--force`.
pub fn leave(world: &World, machine: &Machine, node: NodeId) {
    let label = format!("Leave {}", machine.name);
    let ledger = Arc::clone(&world.ledger);
    trace::note(&label);
    machine.serve(|swarm| async move {
        let outcome = swarm.leave(false).await;
        if outcome.is_ok() {
            ledger.lock().gone.insert(node);
        }
        report(&label, &outcome);
    });
}

impl Client {
    pub(super) async fn set_availability(&mut self) -> Result<(), ControlError> {
        let node = self.any_node().await?;
        let availability = pick(&Availability::ALL, &mut self.rng);
        self.announce(format_args!("{} {availability:?}", node.description.hostname));
        self.control.update_node(node.id, node.meta.version, NodeSpec { availability, ..node.spec.clone() }).await
    }

    pub(super) async fn change_role(&mut self) -> Result<(), ControlError> {
        let node = self.any_node().await?;
        let role = match node.spec.role {
            NodeRole::Manager => NodeRole::Worker,
            NodeRole::Worker => NodeRole::Manager,
        };
        self.announce(format_args!("{} {role:?}", node.description.hostname));
        self.ledger.lock().changes_roles = true;
        self.control.update_node(node.id, node.meta.version, NodeSpec { role, ..node.spec.clone() }).await
    }

    pub(super) async fn rotate_root(&mut self) -> Result<(), ControlError> {
        let cluster = self.control.cluster().await?;
        let spec = ClusterSpec { force_rotate: cluster.spec.force_rotate + 1, ..cluster.spec.clone() };
        self.announce(spec.force_rotate);
        self.control.update_cluster(cluster.meta.version, spec, Rotations::default()).await
    }

    pub(super) async fn any_node(&mut self) -> Result<Arc<Node>, ControlError> {
        let nodes = self.control.current_state().await?.nodes();
        Ok(Arc::clone(nodes.choose(&mut self.rng).expect("a cluster has a node")))
    }
}
