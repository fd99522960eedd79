//! Operations on volumes.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use rand::RngExt;
use rand::seq::IndexedRandom;
use skep_proto::ControlError;
use skep_proto::labels::{BACKUP_KEEP_LABEL, BACKUP_LABEL};
use skep_proto::model::NodeId;
use skep_proto::model::backup::{BackupRequest, NewTarget};
use skep_proto::model::recovery::{Origin, RecoveryRequest};
use skep_proto::model::repository::Confidential;
use skep_proto::model::transfer::MoveRequest;
use skep_proto::model::volume::VolumeChoice;

use super::{Client, specs};
use crate::world::World;

/// The node of each volume that only one has, which an operator can find out.
pub(super) fn homes(world: &World) -> BTreeMap<String, NodeId> {
    let mut nodes: BTreeMap<String, Vec<Option<NodeId>>> = BTreeMap::new();
    // After a failover, a machine that is no member may have the newer copy.
    for machine in &world.machines {
        let node = world.members().find(|(member, _)| member.name == machine.name).map(|(_, node)| node);
        machine.containers.volumes().into_iter().for_each(|name| nodes.entry(name).or_default().push(node));
    }
    nodes
        .into_iter()
        .filter(|(_, nodes)| nodes.len() == 1)
        .filter_map(|(name, nodes)| Some((name, nodes[0]?)))
        .collect()
}

impl Client {
    pub(super) async fn move_volume(&mut self) -> Result<(), ControlError> {
        let volumes = self.control.state().volumes();
        let Some(name) = volumes.choose(&mut self.rng).map(|record| record.name()) else { return Ok(()) };
        let node = self.any_node().await?;
        self.announce(format_args!("{name} to {}", node.description.hostname));
        self.control.move_volume(name, MoveRequest { node: node.id.to_string(), ..MoveRequest::default() }).await?;
        if self.rng.random_ratio(1, 3) {
            tokio::time::sleep(Duration::from_millis(self.rng.random_range(0..6000))).await;
            self.announce("cancel");
            self.control.move_volume(name, MoveRequest { cancel: true, ..MoveRequest::default() }).await?;
        }
        Ok(())
    }

    pub(super) async fn add_target(&self) -> Result<(), ControlError> {
        let keys = Confidential("AWS_ACCESS_KEY_ID=a\nAWS_SECRET_ACCESS_KEY=b".into());
        self.control
            .protect()?
            .add_target(NewTarget { name: "far".into(), url: "s3://far".into(), keys, ..NewTarget::default() })
            .await?;
        Ok(())
    }

    pub(super) async fn end_schedules(&self) -> Result<(), ControlError> {
        for record in self.control.state().volumes().iter().filter(|record| !record.protection().schedule.is_empty()) {
            self.control.protect()?.set_volume(record.name(), [(BACKUP_LABEL.into(), String::new())].into()).await?;
        }
        self.end_stack_schedule().await.map_err(super::stacks::refusal)
    }

    /// Nobody says that a node is off, so only a lease permits a failover.
    pub(super) async fn protect_volume(&mut self) -> Result<(), ControlError> {
        let control = Arc::clone(&self.control);
        let volumes = self.control.state().volumes();
        let Some(name) = volumes.choose(&mut self.rng).map(|record| record.name()) else { return Ok(()) };
        let protect = control.protect()?;
        match self.rng.random_range(0..4) {
            0 => {
                let labels = specs::protection(&mut self.rng);
                self.announce(format_args!("{name} gets {labels:?}"));
                protect.set_volume(name, labels).await
            }
            1 => {
                self.announce(format_args!("{name} fails over"));
                protect.recover_volume(name, RecoveryRequest::default()).await
            }
            _ => {
                self.announce(format_args!("{name} is backed up and restored"));
                self.add_target().await?;
                let schedule = [(BACKUP_LABEL, "* * * * *"), (BACKUP_KEEP_LABEL, "last=1")];
                protect.set_volume(name, schedule.map(|(key, value)| (key.into(), value.into())).into()).await?;
                protect.back_up_volume(name, BackupRequest::default()).await?;
                tokio::time::sleep(Duration::from_millis(self.rng.random_range(0..6000))).await;
                let origin = Some(Origin { volume: name.to_owned(), target: "far".into(), name: String::new() });
                protect.recover_volume(name, RecoveryRequest { origin, ..RecoveryRequest::default() }).await
            }
        }
    }

    /// Tells managers that were restored where the volumes have moved since the backup.
    pub(super) async fn choose_copies(&self, homes: &BTreeMap<String, NodeId>) -> Result<(), ControlError> {
        if !self.ledger.lock().is_rewound {
            return Ok(());
        }
        for record in self.control.current_state().await?.volumes() {
            if let Some(home) = homes.get(record.name()).filter(|home| **home != record.owner) {
                let choice = VolumeChoice { node: home.to_string(), ..VolumeChoice::default() };
                self.control.use_volume(record.name(), choice).await?;
            }
        }
        Ok(())
    }
}
