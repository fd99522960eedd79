//! `skep volume`.

pub mod backup;
pub mod moves;
mod recover;
mod snapshot;
pub mod status;

use clap::{Args, Subcommand};
use skep_docker_json::types::Empty;
use skep_docker_json::types::volume::{Volume, VolumeCreate, VolumeList};
use skep_io::task::boxed;
use skep_proto::model::volume::{VolumeChoice, VolumeCopy};

use super::{inspect_each, remove_each};
use crate::client::{Client, encode, parse};
use crate::commands::prune::{PruneFlags, Unused};
use crate::output::format::Format;
use crate::output::table::Table;

/// Manage volumes of this node, and the copies that services use
#[derive(Debug, Args)]
pub struct VolumeCommand {
    #[command(subcommand)]
    action: Action,
}

#[derive(Debug, Subcommand)]
enum Action {
    /// Create a volume
    Create {
        /// The name [default: a random one]
        #[arg(default_value = "")]
        name: String,
    },
    /// List volumes
    #[command(alias = "list")]
    Ls {
        /// json, or a text with fields such as {{.Name}}
        #[arg(long)]
        format: Option<String>,
        /// Print only names
        #[arg(short, long)]
        quiet: bool,
        /// List the named volumes of all nodes, and show which copies are current
        #[arg(long)]
        cluster: bool,
    },
    /// Move a volume with its data and its tasks to another node
    ///
    /// The data is copied while the tasks run. Then the tasks stop, the remaining changes are copied, and the tasks
    /// start on the new node. Other volumes of these tasks move too.
    Move(moves::MoveArgs),
    /// Copy a volume as it is at this moment, on its node; list and remove such snapshots
    ///
    /// The volume's containers are frozen for a moment. Other volumes of the same tasks get a snapshot too.
    Snapshot(snapshot::SnapshotArgs),
    /// Back up a volume to a target now; list and verify its backups
    Backup(backup::BackupArgs),
    /// Replace the data of a volume by a backup or a snapshot, or restore one under another name
    ///
    /// The data is fetched while the tasks run. Then the tasks stop, and start again with the restored data. The
    /// volume's previous content is kept as a snapshot.
    Restore(recover::RestoreArgs),
    /// Continue on a standby copy, because the volume's node is lost
    ///
    /// Writes since the standby's last update are lost. If the lost node comes back, its data is kept as a snapshot.
    Failover(recover::FailoverArgs),
    /// Set labels for the backups and standbys of a volume; they override the labels from its services
    Set {
        /// The volume
        volume: String,
        /// Like skep.backup=@daily or skep.standby=1; KEY= removes a setting
        #[arg(required = true, value_name = "KEY=VALUE")]
        labels: Vec<String>,
    },
    /// Make the copy on a node the current one: tasks that use the volume run there from now on
    Use {
        /// The volume
        volume: String,
        /// The node, to which you have copied the data
        node: String,
        /// Start with an empty volume, if the node has no copy of the data
        #[arg(long)]
        empty: bool,
        /// The node whose copy to give up, if each replica has its own copy
        #[arg(long, value_name = "NODE", default_value = "", hide_default_value = true)]
        instead_of: String,
    },
    /// Delete the managers' record of a lost volume that no task waits for
    Forget {
        /// The volume
        volume: String,
    },
    /// Show volumes in full, as JSON
    Inspect {
        /// The volumes
        #[arg(required = true)]
        volumes: Vec<String>,
    },
    /// Remove unused anonymous volumes of this node
    Prune {
        /// Also remove volumes with a name
        #[arg(short, long)]
        all: bool,
        #[command(flatten)]
        flags: PruneFlags,
    },
    /// Remove volumes
    #[command(alias = "remove")]
    Rm {
        /// The volumes
        #[arg(required = true)]
        volumes: Vec<String>,
    },
}

#[boxed(?Send)]
pub async fn run(command: VolumeCommand, client: &Client) -> anyhow::Result<()> {
    match command.action {
        Action::Create { name } => {
            let request = VolumeCreate { name, ..VolumeCreate::default() };
            println!("{}", parse::<Volume>(&client.post("/volumes/create", &request).await?)?.name);
        }
        Action::Move(args) => moves::run(args, client).await?,
        Action::Snapshot(args) => snapshot::run(args, client).await?,
        Action::Backup(args) => backup::run(args, client).await?,
        Action::Restore(args) => recover::restore(args, client).await?,
        Action::Failover(args) => recover::failover(args, client).await?,
        Action::Set { volume, labels } => {
            if let Some(wrong) = labels.iter().find(|label| !label.contains('=')) {
                anyhow::bail!("write KEY=VALUE, or KEY= to remove a setting, not {wrong:?}");
            }
            client.post(&format!("/skep/volumes/{}/labels", encode(&volume)), &super::pairs(&labels)).await?;
            println!("{volume}");
        }
        Action::Use { volume, node, empty, instead_of } => {
            let choice = VolumeChoice { node, empty, instead_of };
            client.post(&format!("/skep/volumes/{}/use", encode(&volume)), &choice).await?;
            println!("{volume}");
        }
        Action::Forget { volume } => {
            client.post(&format!("/skep/volumes/{}/forget", encode(&volume)), &Empty {}).await?;
            println!("{volume}");
        }
        Action::Ls { format, quiet, cluster: true } => list_copies(client, format.as_deref(), quiet).await?,
        Action::Ls { format, quiet, cluster: false } => {
            let VolumeList { volumes, .. } = client.get("/volumes").await?;
            if quiet {
                volumes.iter().for_each(|volume| println!("{}", volume.name));
                return Ok(());
            }
            let mut table = Table::new(&["DRIVER", "VOLUME NAME"]);
            for volume in volumes {
                table.row([volume.driver, volume.name]);
            }
            table.print_as(format.as_deref().map(Format::parse).transpose()?.as_ref())?;
        }
        Action::Inspect { volumes } => inspect_each(client, "/volumes", &volumes).await?,
        Action::Prune { all, flags } => flags.run(client, &[Unused::Volumes { all }]).await?,
        Action::Rm { volumes } => remove_each(client, "/volumes", &volumes).await?,
    }
    Ok(())
}

async fn list_copies(client: &Client, format: Option<&str>, quiet: bool) -> anyhow::Result<()> {
    let mut copies: Vec<VolumeCopy> = client.get("/skep/volumes").await?;
    if quiet {
        copies.dedup_by(|next, first| next.name == first.name);
        copies.iter().for_each(|copy| println!("{}", copy.name));
        return Ok(());
    }
    let headings = ["VOLUME NAME", "NODE", "STATE", "SERVICES", "MOVE", "STANDBY", "BACKUP"];
    let is_protected = |copy: &VolumeCopy| !copy.labels.is_empty() || copy.backup.is_some();
    let columns = if format.is_some() || copies.iter().any(is_protected) { headings.len() } else { 5 };
    let mut table = Table::new(&headings[..columns]);
    for copy in copies {
        let moving = skep_observe::volumes::activity(&copy);
        let standby = status::standbys(&copy);
        let backup = status::backup(&copy);
        let cells =
            [copy.name, copy.node, copy.state.as_str().into(), copy.services.join(", "), moving, standby, backup];
        table.row(cells.into_iter().take(columns));
    }
    table.print_as(format.map(Format::parse).transpose()?.as_ref())
}
