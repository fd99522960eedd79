//! `skep cluster`: creates and upgrades the cluster, and backs it up.

use std::io::Write;
use std::os::unix::fs::OpenOptionsExt;
use std::path::{Path, PathBuf};

use anyhow::Context;
use clap::{Args, Subcommand};
use http::Method;
use skep_proto::model::backup::{SavedBackup, StateBackupRequest};

use super::backup_file;
use super::servers::{join, upgrade};
use super::volume::backup;
use crate::client::{Client, encode, parse};

/// Create and upgrade a cluster; back up and restore its state
#[derive(Debug, Args)]
pub struct ClusterCommand {
    #[command(subcommand)]
    action: Action,
}

#[derive(Debug, Subcommand)]
enum Action {
    Create(join::CreateFlags),
    Upgrade(upgrade::UpgradeFlags),
    /// Write the cluster's state to an encrypted file or to a backup target; the cluster keeps running
    ///
    /// The state is everything that managers store: services, networks, secrets, the root key, join tokens, the unlock
    /// key. A file is encrypted with the passphrase, or with a random key that is shown once. Volumes and images are not
    /// included.
    Backup {
        /// The new file, which must not exist; - for standard output
        #[arg(required_unless_present = "to", conflicts_with_all = ["to", "schedule", "keep"])]
        file: Option<PathBuf>,
        /// File whose first line is the passphrase
        #[arg(long, conflicts_with = "to")]
        passphrase_file: Option<PathBuf>,
        /// The backup target, instead of a file
        #[arg(long, value_name = "TARGET")]
        to: Option<String>,
        /// Also back up on this schedule from now on, in cron's format and UTC; `never` removes the schedule
        #[arg(long)]
        schedule: Option<String>,
        /// Which backups the target keeps, like daily=14,monthly=6 [default: all]
        #[arg(long)]
        keep: Option<String>,
    },
    /// List the backups of the cluster's state in a target
    Backups {
        /// The target [default: the one that the state is backed up to, or the only one]
        #[arg(long)]
        target: Option<String>,
        /// json, or a text with fields such as {{.ID}}
        #[arg(long)]
        format: Option<String>,
        /// Remove this backup instead; may be repeated
        #[arg(long, value_name = "ID", conflicts_with = "format")]
        rm: Vec<String>,
    },
}

pub async fn run(command: ClusterCommand, client: impl FnOnce() -> anyhow::Result<Client>) -> anyhow::Result<()> {
    match command.action {
        Action::Create(flags) => join::create(flags).await?,
        Action::Upgrade(flags) => upgrade::run(flags, client).await?,
        Action::Backup { file: Some(file), passphrase_file, .. } => {
            let state = client()?.call(Method::GET, "/skep/cluster/backup", None).await?;
            let passphrase = passphrase_file.as_deref().map(first_line).transpose()?;
            let (sealed, drawn) = backup_file::seal(&state, passphrase.as_deref())?;
            write(&file, &sealed)?;
            if let Some(key) = drawn {
                eprintln!("The backup is encrypted with this key, which is stored nowhere else:\n\n    {key}\n");
            }
        }
        Action::Backup { to, schedule, keep, .. } => {
            let [target, schedule, keep] = [to, schedule, keep].map(Option::unwrap_or_default);
            let answer =
                client()?.post("/skep/cluster/backups", &StateBackupRequest { target, schedule, keep }).await?;
            println!("{}", backup::short(&parse::<SavedBackup>(&answer)?.id));
        }
        Action::Backups { target, format, rm } => {
            let path = format!("/skep/cluster/backups?target={}", encode(&target.unwrap_or_default()));
            let client = client()?;
            match client.get(&path).await? {
                all if rm.is_empty() => backup::print(all, format.as_deref())?,
                all => backup::remove(&client, "/skep/cluster/backups", &all, &rm).await?,
            }
        }
    }
    Ok(())
}

/// The passphrase in a file.
pub fn first_line(path: &Path) -> anyhow::Result<String> {
    let text = std::fs::read_to_string(path).with_context(|| format!("reading {}", path.display()))?;
    let line = text.lines().next().unwrap_or_default().trim();
    anyhow::ensure!(!line.is_empty(), "{} has no passphrase in its first line", path.display());
    Ok(line.to_owned())
}

fn write(file: &Path, bytes: &[u8]) -> anyhow::Result<()> {
    if file == Path::new("-") {
        return std::io::stdout().write_all(bytes).context("writing standard output");
    }
    let made = std::fs::OpenOptions::new().write(true).create_new(true).mode(0o600).open(file);
    let mut out = made.with_context(|| format!("creating {}", file.display()))?;
    out.write_all(bytes).and_then(|()| out.sync_all()).with_context(|| format!("writing {}", file.display()))
}
