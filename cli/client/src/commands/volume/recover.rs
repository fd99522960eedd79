//! `skep volume restore` and `skep volume failover`.

use anyhow::{Context, bail, ensure};
use clap::Args;
use skep_proto::model::recovery::{Origin, RecoveryRequest, SnapshotList};
use skep_proto::model::repository::{is_backup_id, larger_before};
use skep_proto::model::volume::{CopyState, VolumeCopy};
use skep_proto::text::printable;

use super::status::{self, time};
use super::{backup, moves};
use crate::client::{Client, encode};
use crate::commands::confirm;
use crate::output::advise;

#[derive(Debug, Args)]
pub struct RestoreArgs {
    /// The volume
    volume: String,
    /// A snapshot's name or a backup's id [default: the latest backup]
    #[arg(long, value_name = "SNAPSHOT|BACKUP", conflicts_with = "at")]
    from: Option<String>,
    /// Take the latest backup up to this time, like "2026-03-01 04:00"
    #[arg(long, value_name = "TIME")]
    at: Option<String>,
    /// The target that has the backup [default: the volume's, or the only one]
    #[arg(long)]
    target: Option<String>,
    /// Restore into this volume, and leave the original as it is
    #[arg(long = "as", value_name = "VOLUME")]
    into: Option<String>,
    /// The node for a new volume, or for one whose node is lost [default: one that can run its tasks]
    #[arg(long)]
    node: Option<String>,
    /// Do not ask before replacing data
    #[arg(short, long)]
    yes: bool,
    #[command(flatten)]
    common: Common,
}

#[derive(Debug, Args)]
pub struct FailoverArgs {
    /// The volume
    volume: String,
    /// Take a copy that is older than the volume's label skep.failover.max-loss allows
    #[arg(long)]
    accept_loss: bool,
    /// Do not fail over; clear the finding about the last automatic failover
    #[arg(long, conflicts_with_all = ["accept_loss", "cancel", "node_is_off"])]
    acknowledge: bool,
    #[command(flatten)]
    common: Common,
}

#[derive(Debug, Args)]
struct Common {
    /// Confirm that the volume's node is powered off, and not just unreachable
    #[arg(long)]
    node_is_off: bool,
    /// Cancel the operation in progress; the volume stays as it is
    #[arg(long)]
    cancel: bool,
    /// Do not wait for the operation to finish
    #[arg(short, long)]
    detach: bool,
}

pub async fn failover(args: FailoverArgs, client: &Client) -> anyhow::Result<()> {
    let request =
        RecoveryRequest { accept_loss: args.accept_loss, acknowledge: args.acknowledge, ..RecoveryRequest::default() };
    recover(client, &args.volume, request, &args.common).await
}

pub async fn restore(args: RestoreArgs, client: &Client) -> anyhow::Result<()> {
    let into = args.into.as_ref().unwrap_or(&args.volume);
    if args.common.cancel {
        return recover(client, into, RecoveryRequest::default(), &args.common).await;
    }
    let (request, what) = find(&args, client).await?;
    let copies = moves::copies(client).await?;
    let existing = copies.iter().find(|copy| copy.name == *into);
    for other in existing.into_iter().flat_map(|restored| copies.iter().filter(|other| is_sibling(restored, other))) {
        eprintln!(
            "{} of the same service stays as it is. If the two must match, scale the service to 0 and restore both.",
            printable(&other.name)
        );
    }
    if !args.yes && existing.is_some() {
        let warning =
            format!("The tasks of {into} will restart with {what}. Its present data will be kept as a snapshot.");
        ensure!(confirm(&printable(&warning))?, "nothing was restored; --yes skips the question");
    } else {
        eprintln!("Restoring {}.", printable(&what));
    }
    if existing.is_none() {
        advise("the new volume has no automatic failover, and with --as no backups either: see `skep volume set`.");
    }
    recover(client, into, request, &args.common).await
}

/// Whether a service would run with the restored volume and this other one.
fn is_sibling(restored: &VolumeCopy, other: &VolumeCopy) -> bool {
    other.name != restored.name
        && (other.state, &other.node) == (CopyState::Current, &restored.node)
        && other.services.iter().any(|service| restored.services.contains(service))
}

/// The request for the snapshot or backup that the flags name, and that in words.
async fn find(args: &RestoreArgs, client: &Client) -> anyhow::Result<(RecoveryRequest, String)> {
    let volume = args.volume.clone();
    let node = args.node.clone().unwrap_or_default();
    let request = |origin, node| RecoveryRequest { origin: Some(origin), node, ..RecoveryRequest::default() };
    if let (Some(name), None) = (&args.from, &args.target) {
        let snapshots: SnapshotList = client.get("/skep/snapshots").await?;
        match snapshots.find(&volume, name, &node) {
            Ok(found) => {
                ensure!(
                    node.is_empty() || node == found.node,
                    "the snapshot is on node {}, and is restored there",
                    printable(&found.node)
                );
                let what = format!("the snapshot {name} of {}", time(found.at));
                return Ok((request(Origin { volume, target: String::new(), name: found.name }, found.node), what));
            }
            Err(why) if !is_backup_id(name) => bail!("{}", printable(&why.to_string())),
            Err(_) => {}
        }
    }
    let list = backup::list(client, &volume, args.target.as_deref()).await?;
    let found =
        backup::choose_intact(&list.backups, &list.damaged, args.from.as_deref(), args.at.as_deref(), "--from")?;
    let found =
        found.with_context(|| format!("{} has no such backup: see `skep volume backup ls {volume}`", list.target))?;
    if args.from.is_none()
        && let Some(other) = larger_before(&list.backups, found)
    {
        let id = backup::short(&other.id);
        let sizes = [other.size, found.size].map(skep_proto::quantity::bytes);
        eprintln!(
            "The earlier backup {id} of {} has {}, and this one {}. If the volume has started empty since, add --from {id}.",
            time(other.at),
            sizes[0],
            sizes[1]
        );
    }
    let what = format!("the backup {} of {}", backup::short(&found.id), time(found.at));
    Ok((request(Origin { volume, target: list.target.clone(), name: found.id.clone() }, node), what))
}

async fn recover(client: &Client, volume: &str, request: RecoveryRequest, flags: &Common) -> anyhow::Result<()> {
    let request = RecoveryRequest { node_is_off: flags.node_is_off, cancel: flags.cancel, ..request };
    client.post(&format!("/skep/volumes/{}/recover", encode(volume)), &request).await?;
    if !(flags.cancel || flags.detach || request.acknowledge) {
        let copy = status::wait(
            client,
            volume,
            |copy| copy.recovery.is_some(),
            |copy| skep_observe::volumes::recovery(copy).unwrap_or_default(),
        )
        .await?;
        ensure!(copy.recovery_error.is_empty(), "{volume} stays as it was: {}", printable(&copy.recovery_error));
        eprintln!("{volume} is on node {}.", printable(&copy.node));
    }
    println!("{volume}");
    Ok(())
}
