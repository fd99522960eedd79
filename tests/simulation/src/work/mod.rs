//! What users do: each operation is a client of one daemon, and runs beside the others.

pub mod nodes;
mod objects;
mod phases;
pub mod project;
pub mod protection;
pub mod specs;
mod stacks;
mod volumes;

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;

use parking_lot::Mutex;
use rand::rngs::StdRng;
use rand::seq::IteratorRandom;

use skep_proto::model::NodeId;

pub use phases::Phase;
use skep_control::{ControlPlane, Swarm};
use skep_proto::ControlError;

use crate::invariants::acknowledged::Writes;
use crate::invariants::releases::Images;
use crate::situation::Situation;
use crate::trace;
use crate::world::World;

#[derive(Debug, Clone, Copy, PartialEq, Eq, clap::ValueEnum)]
pub enum Operation {
    /// Creates or removes a config, of which the ledger keeps track.
    Write,
    /// Compares a linearizable read with the ledger.
    Read,
    /// Many writes and reads, one after the other.
    Burst,
    CreateService,
    Update,
    /// To an image that does not work.
    BadUpdate,
    Rollback,
    Scale,
    RemoveService,
    StopTask,
    Rebalance,
    /// Gives a service a new secret, and removes those that are unused.
    ReplaceSecret,
    /// Creates, changes or removes a Deployment or a StatefulSet.
    Manifest,
    /// `skep apply` of a Compose file, or a rollback.
    Apply,
    /// Asks for a move, and sometimes cancels it.
    MoveVolume,
    /// Changes the standbys of a volume, backs it up, restores it, or asks for its failover.
    ProtectVolume,
    /// Drains, pauses or activates a node.
    Availability,
    /// Promotes or demotes a node.
    Role,
    Join,
    /// A worker leaves, and is removed.
    Leave,
    RotateRoot,
    /// Protects a stack with two volumes, backs it up, and restores it.
    ProtectStack,
}

/// What the clients have asked for.
#[derive(Default)]
pub struct Ledger {
    pub writes: Writes,
    /// Services whose tasks a user has asked to replace.
    pub disturbed: BTreeSet<String>,
    /// Machines that were asked to leave.
    pub left: BTreeSet<String>,
    /// Nodes that have left.
    pub gone: BTreeSet<NodeId>,
    /// Whether the set of managers was asked to change.
    pub changes_roles: bool,
    /// The acknowledged releases, by number.
    pub releases: BTreeMap<u64, Images>,
    /// The storage on which a user has let the database start without its data, by its name in the file.
    pub accepted_losses: BTreeSet<String>,
    /// Whether the last Compose file had a database.
    pub has_database: Option<bool>,
    /// The storm is over, and users break nothing more.
    pub is_recovering: bool,
    /// The managers may have forgotten moves and failovers of volumes.
    pub is_rewound: bool,
    /// When a write was last acknowledged.
    pub last_write: Duration,
}

impl Ledger {
    /// The cluster has returned to some state since `writes`.
    pub fn rewind(&mut self, writes: &Writes) {
        self.writes.rewind(writes);
        self.releases.clear();
        self.is_rewound = true;
    }
}

pub struct Client {
    control: Arc<dyn ControlPlane>,
    ledger: Arc<Mutex<Ledger>>,
    /// Of the daemon that it uses.
    node: Option<NodeId>,
    rng: StdRng,
    /// What it does, for the timeline.
    label: String,
}

impl Operation {
    /// Whether every seed uses it.
    pub fn is_essential(self) -> bool {
        matches!(self, Self::Write | Self::Read | Self::CreateService | Self::Update)
    }

    /// Sends it to a daemon that can serve it, if there is one.
    pub fn begin(self, world: &World, mut rng: StdRng) {
        match self {
            Self::Join => return nodes::join_any(world, &mut rng),
            Self::Leave => return nodes::leave_any(world, &mut rng),
            _ => {}
        }
        let Some((machine, _)) = world.managers().choose(&mut rng) else { return };
        let ledger = Arc::clone(&world.ledger);
        let label = format!("{self:?} at {}", machine.name);
        machine.serve(|swarm| async move {
            let Ok(control) = swarm.control() else { return };
            let mut client = Client { control, ledger, node: swarm.status().node, rng, label };
            let outcome = client.perform(self).await;
            report(&client.label, &outcome);
        });
    }
}

impl Client {
    async fn perform(&mut self, operation: Operation) -> Result<(), ControlError> {
        match operation {
            Operation::Write => self.write().await,
            Operation::Read => self.read().await,
            Operation::Burst => self.burst().await,
            Operation::Apply => self.apply_stack().await,
            Operation::CreateService => self.create_service().await,
            Operation::Update => self.update_image(false).await,
            Operation::BadUpdate => self.update_image(true).await,
            Operation::Rollback => self.roll_back().await,
            Operation::Scale => self.scale().await,
            Operation::RemoveService => self.remove_service().await,
            Operation::StopTask => self.stop_task().await,
            Operation::Rebalance => self.rebalance().await,
            Operation::ReplaceSecret => self.replace_secret().await,
            Operation::Manifest => self.apply_manifest().await,
            Operation::MoveVolume => self.move_volume().await,
            Operation::ProtectVolume => self.protect_volume().await,
            Operation::ProtectStack => self.protect_stack().await.map_err(stacks::refusal),
            Operation::Availability => self.set_availability().await,
            Operation::Role => self.change_role().await,
            Operation::RotateRoot => self.rotate_root().await,
            Operation::Join | Operation::Leave => unreachable!("they need no manager"),
        }
    }

    /// Adds the details to the timeline, once they are decided.
    fn announce(&mut self, details: impl std::fmt::Display) {
        self.label = format!("{}: {details}", self.label);
        trace::note(&self.label);
    }
}

fn report(label: &str, outcome: &Result<(), ControlError>) {
    match outcome {
        Ok(()) => trace::detail(format_args!("  done: {label}")),
        Err(error) => trace::detail(format_args!("  refused: {label}: {}", skep_proto::chain(error))),
    };
    if matches!(outcome, Err(ControlError::Timeout)) {
        trace::reach(Situation::UnknownOutcome);
    }
}
