//! `skep volume backup`, and lists of backups.

use anyhow::{Context, bail, ensure};
use clap::{Args, Subcommand};
use http::Method;
use skep_proto::command_line::quote;
use skep_proto::model::Timestamp;
use skep_proto::model::backup::{BackupList, BackupRequest, BackupStatus};
use skep_proto::model::repository::{Backup, BackupChoice, DamagedBackup};
use skep_proto::model::volume::VolumeCopy;
use skep_proto::quantity::bytes;
use skep_proto::text::printable;

use super::status::{self, time};
use crate::client::{Client, encode};
use crate::output::format::Format;
use crate::output::table::Table;

#[derive(Debug, Args)]
#[command(args_conflicts_with_subcommands = true, subcommand_negates_reqs = true)]
pub struct BackupArgs {
    #[command(subcommand)]
    action: Option<Action>,
    /// The volume
    #[arg(required = true)]
    volume: Option<String>,
    /// The target [default: the volume's, or the only one]
    #[arg(long, value_name = "TARGET")]
    to: Option<String>,
    /// Cancel the backup or verification that is running
    #[arg(long, conflicts_with = "to")]
    cancel: bool,
    /// Do not wait for the backup to finish
    #[arg(short, long)]
    detach: bool,
}

#[derive(Debug, Subcommand)]
enum Action {
    /// List the backups of a volume, even if the volume no longer exists
    #[command(alias = "list")]
    Ls {
        /// The volume
        volume: String,
        /// The target [default: the volume's, or the only one]
        #[arg(long)]
        target: Option<String>,
        /// json, or a text with fields such as {{.ID}}
        #[arg(long)]
        format: Option<String>,
    },
    /// Remove backups of a volume
    #[command(alias = "remove")]
    Rm {
        /// The volume
        volume: String,
        /// The ids of the backups
        #[arg(required = true)]
        ids: Vec<String>,
        /// The target [default: the volume's, or the only one]
        #[arg(long)]
        target: Option<String>,
    },
    /// Read all backups of a volume, and check them
    Verify {
        /// The volume
        volume: String,
        /// The target [default: the volume's, or the only one]
        #[arg(long)]
        target: Option<String>,
    },
}

pub async fn run(args: BackupArgs, client: &Client) -> anyhow::Result<()> {
    match args.action {
        Some(Action::Ls { volume, target, format }) => {
            print(list(client, &volume, target.as_deref()).await?, format.as_deref())
        }
        Some(Action::Rm { volume, ids, target }) => {
            let all = list(client, &volume, target.as_deref()).await?;
            remove(client, &format!("/skep/volumes/{}/backups", encode(&volume)), &all, &ids).await
        }
        Some(Action::Verify { volume, target }) => {
            request(client, &volume, BackupRequest { target: target.unwrap_or_default(), verify: true, cancel: false })
                .await?;
            let damage = wait(client, &volume).await?.damage;
            ensure!(damage.is_empty(), "the verification of {volume} has failed: {}", printable(&damage));
            println!("{volume}");
            Ok(())
        }
        None => {
            let volume = args.volume.unwrap_or_default();
            let target = args.to.unwrap_or_default();
            request(client, &volume, BackupRequest { target, verify: false, cancel: args.cancel }).await?;
            if args.cancel || args.detach {
                println!("{volume}");
                return Ok(());
            }
            let BackupStatus { last, error, .. } = wait(client, &volume).await?;
            let last = match last {
                Some(last) if error.is_empty() => last,
                _ => bail!("the backup of {volume} has failed: {}", printable(&error)),
            };
            eprintln!("Saved {} to {}, which has grown by {}.", bytes(last.size), last.target, bytes(last.added));
            if !last.warning.is_empty() {
                eprintln!("warning: {}", printable(&last.warning));
            }
            println!("{}", short(&last.id));
            Ok(())
        }
    }
}

async fn request(client: &Client, volume: &str, request: BackupRequest) -> anyhow::Result<()> {
    client.post(&format!("/skep/volumes/{}/backups", encode(volume)), &request).await.map(drop)
}

async fn wait(client: &Client, volume: &str) -> anyhow::Result<BackupStatus> {
    let is_running = |copy: &VolumeCopy| copy.backup.as_ref().is_some_and(|backup| backup.is_running);
    Ok(status::wait(client, volume, is_running, status::backup).await?.backup.unwrap_or_default())
}

pub async fn list(client: &Client, volume: &str, target: Option<&str>) -> anyhow::Result<BackupList> {
    client.get(&format!("/skep/volumes/{}/backups?target={}", encode(volume), encode(target.unwrap_or_default()))).await
}

/// Removes nothing unless each id names a backup of `all`, whose route is `path`.
pub async fn remove(client: &Client, path: &str, all: &BackupList, ids: &[String]) -> anyhow::Result<()> {
    let damaged = all.damaged.iter().map(|damaged| Backup { id: damaged.id.clone(), ..Backup::default() });
    let known: Vec<_> = damaged.chain(all.backups.iter().cloned()).collect();
    let whole = |id: &String| {
        let choice = BackupChoice { id: Some(id), at: None };
        // A damaged backup can be removed too.
        let found = choice.among(&known, &[], "")?.map(|backup| backup.id.clone());
        found.with_context(|| format!("{} has no backup {}; nothing was removed", all.target, printable(id)))
    };
    for id in ids.iter().map(whole).collect::<anyhow::Result<std::collections::BTreeSet<_>>>()? {
        client.call(Method::DELETE, &format!("{path}/{id}?target={}", encode(&all.target)), None).await?;
        println!("{}", short(&id));
    }
    Ok(())
}

pub fn print(list: BackupList, format: Option<&str>) -> anyhow::Result<()> {
    let mut table = Table::new(&["ID", "TIME", "FILES", "SIZE", "ADDED", "LINEAGE"]);
    for backup in &list.backups {
        table.row([
            short(&backup.id),
            time(backup.at),
            backup.files.to_string(),
            bytes(backup.size),
            bytes(backup.added),
            lineage(&list.backups, backup),
        ]);
    }
    table.print_as(format.map(Format::parse).transpose()?.as_ref())?;
    for damaged in &list.damaged {
        let age = if damaged.before.is_none() { " It may be the latest one." } else { "" };
        eprintln!("Backup {} is damaged, and cannot be restored.{age}", short(&damaged.id));
    }
    if format.is_none() && !list.backups.is_empty() {
        let place = if list.node.is_empty() { String::new() } else { format!(" on node {}", list.node) };
        let command = format!("restic --repo {} restore ID:/data --sparse --target FOLDER", quote(&list.repository));
        eprintln!("\nWithout skep{}, with the recovery password: {}", printable(&place), printable(&command));
    }
    Ok(())
}

/// Lineages are numbered by their first backups.
pub fn lineage(all: &[Backup], backup: &Backup) -> String {
    let mut seen = std::collections::BTreeSet::new();
    let mut firsts = all.iter().filter(|other| !other.lineage.is_empty() && seen.insert(&other.lineage));
    firsts.position(|first| first.lineage == backup.lineage).map_or("-".into(), |at| (at + 1).to_string())
}

/// The backup to restore. A damaged one is never passed over unless `id` names another, which `option` does.
pub fn choose_intact<'a>(
    backups: &'a [Backup],
    damaged: &[DamagedBackup],
    id: Option<&str>,
    at: Option<&str>,
    option: &str,
) -> anyhow::Result<Option<&'a Backup>> {
    let at = at.map(parse_time).transpose()?;
    Ok(BackupChoice { id, at }.among(backups, damaged, option)?)
}

/// RFC 3339, or a date and a time in this machine's zone.
pub fn parse_time(text: &str) -> anyhow::Result<Timestamp> {
    let local = || {
        text.parse::<jiff::civil::DateTime>()?.to_zoned_datetime(jiff::tz::TimeZone::system()).map(|at| at.timestamp())
    };
    let at = text
        .parse::<jiff::Timestamp>()
        .or_else(|_| local())
        .ok()
        .and_then(|at| u64::try_from(at.as_millisecond()).ok());
    at.map(Timestamp)
        .with_context(|| format!("write a time like 2026-03-01T03:00:00Z or \"2026-03-01 04:00\", not {text:?}"))
}

pub fn short(id: &str) -> String {
    printable(id).chars().take(8).collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_backup_is_chosen_by_its_id_or_as_the_latest_up_to_a_time() {
        let backup =
            |id: &str, seconds: u64| Backup { id: id.into(), at: Timestamp(seconds * 1000 + 500), ..Backup::default() };
        let all = [backup("aaaa01", 60), backup("aaaa02", 120), backup("bbbb03", 180)];
        let choose =
            |id, at| choose_intact(&all, &[], id, at, "--from").map(|chosen| chosen.map(|backup| &*backup.id)).ok();
        assert_eq!(choose(None, None), Some(Some("bbbb03")));
        assert_eq!(choose(Some("aaaa01"), None), Some(Some("aaaa01")));
        assert_eq!(choose(None, Some("1970-01-01T00:02:00Z")), Some(Some("aaaa02")));
        assert_eq!(choose(None, Some("1970-01-01T00:00:59Z")), Some(None));
        assert_eq!([choose(Some("aaaa"), None), choose(None, Some("yesterday"))], [None, None]);
    }
}
