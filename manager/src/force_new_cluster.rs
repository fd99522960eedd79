//! Continues a cluster with one manager's state and without the other managers: `swarm init --force-new-cluster`, and a
//! restored backup.

use std::path::Path;
use std::sync::Arc;

use skep_proto::model::backup::restored_path;
use skep_proto::model::document::Stored;
use skep_proto::model::document::records::ApiSetting;
use skep_proto::model::node::ManagerMembership;
use skep_proto::model::version::{CLUSTER_VERSION, OLDEST_VERSION};
use skep_proto::model::{
    Annotations, Availability, Cluster, Document, DocumentId, Meta, Node, NodeDescription, NodeId, NodeRole, NodeSpec,
    NodeState, Timestamp,
};

use crate::manager::{Config, ManagerError};
use crate::raft::disk::{Disk, Folder};
use crate::raft::force_new_cluster as raft_state;
use crate::raft::keys::DataKeys;
use crate::raft::machine::Machine;
use crate::raft::seal::Sealer;
use crate::raft::types::Peer;
use crate::store::{Change, Entry, Group, Outcome, Replica, State};

/// Bits of an index below its epoch. A cluster writes far fewer entries in a second, and indexes stay below 2^53, which
/// JavaScript's numbers can hold, until the year 2242.
const EPOCH_SHIFT: u32 = 20;

/// The id and host name of a manager whose record is removed.
pub type Dropped = (NodeId, String);

/// Copies the state in the folder of `config` into the empty folder `to`, as the state of a cluster whose only manager
/// is this one. The records of the other managers are removed, so that their certificates are refused. This manager may
/// have been behind, so the nodes count as silent until they report, as after a restore. The manager must not be
/// running. The caller replaces the old folder with the new one.
///
/// # Errors
/// When a folder cannot be read or written, or contains no cluster that this node manages.
pub async fn force_new_cluster(config: &Config, to: &Path, now: Timestamp) -> Result<Vec<Dropped>, ManagerError> {
    let from: Arc<dyn Disk> = Arc::new(open(&config.dir)?);
    let keys = DataKeys::open(&*from, config.unlock.as_ref())?;
    let (mut replica, store) = Replica::new();
    let sealer = Arc::new(keys.sealer());
    let index = raft_state::read_last(&from, config.cluster.0.to_be_bytes(), &sealer, &mut replica)?;
    replica.publish();
    let disk = Arc::new(open(to)?);
    keys.save(&*disk, config.unlock.as_ref())?;
    let (entries, dropped) = entries(&store.view(), config)?;
    write(config, disk, sealer, &mut replica, index, entries, now).await?;
    Ok(dropped)
}

/// A backup whose digest was verified.
pub struct Backup {
    replica: Replica,
    state: Arc<State>,
    cluster: Arc<Cluster>,
}

impl Backup {
    /// Reads what [`State::write_to`] wrote, and verifies its digest.
    ///
    /// # Errors
    /// When it is damaged, or contains no cluster.
    pub fn read(mut bytes: &[u8]) -> std::io::Result<Self> {
        let (mut replica, store) = Replica::new();
        replica.restore(&mut bytes)?;
        let state = store.view();
        let cluster = state.cluster().cloned().ok_or_else(|| std::io::Error::other("it contains no cluster"))?;
        Ok(Self { replica, state, cluster })
    }

    pub fn cluster(&self) -> &Cluster {
        &self.cluster
    }

    /// Writes the backup into the empty folder of `config`, as the state of a cluster whose only manager is a new node.
    /// The records of the former managers are removed, and the workers count as silent until they report.
    ///
    /// # Errors
    /// When the folder cannot be written.
    pub async fn write(mut self, config: &Config, now: Timestamp) -> Result<Vec<Dropped>, ManagerError> {
        let disk = Arc::new(open(&config.dir)?);
        let keys = DataKeys::open(&*disk, config.unlock.as_ref())?;
        // Until this node has described itself.
        let cluster_version = self.state.cluster_version().unwrap_or_default().clamp(OLDEST_VERSION, CLUSTER_VERSION);
        let own = Node {
            id: config.node,
            meta: Meta::default(),
            spec: NodeSpec {
                annotations: Annotations::default(),
                role: NodeRole::Manager,
                availability: Availability::Active,
            },
            index: 0,
            description: NodeDescription { cluster_version, ..NodeDescription::default() },
            state: NodeState::Unknown,
            message: String::new(),
            address: Some(config.advertise.ip()),
            manager: Some(membership(config)),
        };
        let (others, dropped) = others(&self.state, config);
        let mut entries = silence_workers(&self.state);
        entries.extend(mark(&self.state, config));
        entries.push([Change::create(&own)].into_iter().chain(others).collect());
        write(config, disk, Arc::new(keys.sealer()), &mut self.replica, self.state.index(), entries, now).await?;
        Ok(dropped)
    }
}

fn open(dir: &Path) -> Result<Folder, ManagerError> {
    Folder::open(dir).map_err(|source| ManagerError::Directory { dir: dir.to_owned(), source })
}

fn membership(config: &Config) -> ManagerMembership {
    ManagerMembership { raft_id: config.raft_id, address: config.advertise }
}

/// The entries that make this node, which has a record, the only manager.
fn entries(state: &State, config: &Config) -> Result<(Vec<Vec<Change>>, Vec<Dropped>), ManagerError> {
    if state.cluster().is_none() {
        return Err(ManagerError::NoState);
    }
    let own = state.nodes().get(config.node);
    let mut own = (**own.ok_or(ManagerError::NoState)?).clone();
    own.manager = Some(membership(config));
    own.spec.role = NodeRole::Manager;
    own.state = NodeState::Unknown;
    let mut entries = silence_workers(state);
    // An earlier mark stays. With a new one, this node would count as a node that has returned, and end a drill's mark.
    if state.restore_mark().is_none() {
        entries.extend(mark(state, config));
    }
    let (others, dropped) = others(state, config);
    entries.push([Change::update(&own)].into_iter().chain(others).collect());
    Ok((entries, dropped))
}

/// An entry for each worker that is ready. What an older state says of a worker is no report.
fn silence_workers(state: &State) -> Vec<Vec<Change>> {
    let workers = state.nodes().values().filter(|node| !is_manager(node) && node.state == NodeState::Ready);
    workers.map(|node| vec![Change::update(&Node { state: NodeState::Unknown, ..(**node).clone() })]).collect()
}

/// Adds the mark of a restore, in place of that of an earlier one.
fn mark(state: &State, config: &Config) -> Vec<Vec<Change>> {
    let id = DocumentId(config.node.0);
    let path = restored_path();
    let content = ApiSetting {}.content();
    let earlier = state.restore_mark().map(|earlier| Change::delete(&**earlier));
    let new = Change::create(&Document { id, meta: Meta::default(), path, content });
    earlier.into_iter().chain([new]).map(|change| vec![change]).collect()
}

fn is_manager(node: &Node) -> bool {
    node.spec.role == NodeRole::Manager || node.manager.is_some()
}

/// The changes that remove the other managers.
fn others(state: &State, config: &Config) -> (Vec<Change>, Vec<Dropped>) {
    let others = state.nodes().values().filter(|node| node.id != config.node && is_manager(node));
    others.map(|node| (Change::delete(&**node), (node.id, node.description.hostname.clone()))).unzip()
}

/// The first index of a history that continues from `last`. Nodes may have applied entries of other histories: of the
/// lost group, or of an earlier restore. An agent refuses a state that is older than the one it has, so each history
/// has an epoch in the upper bits of its indexes: the second in which it began.
fn first_index(last: u64, now: Timestamp) -> u64 {
    ((last >> EPOCH_SHIFT) + 2).max(now.0 / 1000) << EPOCH_SHIFT
}

async fn write(
    config: &Config,
    disk: Arc<Folder>,
    sealer: Arc<Sealer>,
    replica: &mut Replica,
    index: u64,
    entries: Vec<Vec<Change>>,
    now: Timestamp,
) -> Result<(), ManagerError> {
    let mut index = first_index(index, now) - 1;
    for changes in entries {
        index += 1;
        let entry = Entry { at_ms: now.0, proposer: config.node, groups: vec![Group::from(changes)] };
        let reply = replica.apply(index, &entry.encode()).map_err(|halt| ManagerError::NewCluster(halt.0))?;
        let outcomes: Vec<Outcome> =
            postcard::from_bytes(&reply).map_err(|e| ManagerError::NewCluster(e.to_string()))?;
        if let Some(Outcome::Refused(refusal)) = outcomes.into_iter().next() {
            return Err(ManagerError::NewCluster(refusal.to_string()));
        }
    }
    let me = Peer { address: config.advertise.to_string(), node_id: config.node.to_string() };
    let cluster = config.cluster.0.to_be_bytes();
    let written = raft_state::write_first(disk, cluster, sealer, replica.snapshot(), index, config.raft_id, me).await;
    written.map_err(|source| ManagerError::Directory { dir: config.dir.clone(), source })
}

#[cfg(test)]
mod tests {
    use skep_core::world::World;

    use super::*;

    fn force(world: &mut World, node: NodeId) {
        let config = Config {
            node,
            cluster: world.view().cluster().unwrap().id,
            raft_id: 1,
            dir: "raft".into(),
            advertise: ([192, 0, 2, 1], 2377).into(),
            unlock: None,
        };
        world.pass(std::time::Duration::from_secs(1));
        for changes in entries(&world.view(), &config).unwrap().0 {
            let outcomes = world.propose(vec![Group::from(changes)]);
            assert!(matches!(outcomes[..], [Outcome::Applied { .. }]), "{outcomes:?}");
        }
    }

    fn add_node(world: &mut World, name: &str, role: NodeRole) -> NodeId {
        world.add_node(name, |node| {
            node.spec.role = role;
            node.description.cluster_version = CLUSTER_VERSION;
            if role == NodeRole::Manager {
                node.manager = Some(ManagerMembership { raft_id: 1, address: ([192, 0, 2, 1], 2377).into() });
            }
        })
    }

    #[test]
    fn a_forced_cluster_waits_until_each_node_has_reported() {
        let mut world = World::new();
        let manager = add_node(&mut world, "m1", NodeRole::Manager);
        let worker = add_node(&mut world, "w1", NodeRole::Worker);
        for order in [[manager, worker], [worker, manager]] {
            force(&mut world, manager);
            for node in order {
                assert!(world.view().awaits_nodes());
                world.update_node(node, |node| node.state = NodeState::Ready);
            }
            assert!(!world.view().awaits_nodes());
        }
    }

    #[test]
    fn a_later_history_is_above_an_earlier_one_whichever_backup_it_continues() {
        let noon = Timestamp(1_800_000_000_000);
        let second = std::time::Duration::from_secs(1);
        assert!(first_index(7, noon.after(second)) > first_index(9_000_000, noon) + 1_000_000);
        let restored = first_index(7, noon);
        assert!(first_index(restored, Timestamp(0)) > restored + 1_000_000, "also with a clock that is behind");
        assert!(restored < 1 << 53);
    }
}
