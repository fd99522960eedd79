//! `skep cluster`: creates and upgrades the cluster, backs it up, and restores it.

use std::io::{Read, Write};
use std::net::IpAddr;
use std::os::unix::fs::OpenOptionsExt;
use std::path::{Path, PathBuf};

use anyhow::Context;
use clap::{Args, Subcommand};
use http::Method;
use skep_daemon::restore::{self, StateRepository, Target};
use skep_proto::model::backup::{SavedBackup, StateBackupRequest};

use super::backup_file;
use super::backup_target::BucketFlags;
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
        /// Also at these times from now on, in cron's format and UTC; never to end that
        #[arg(long)]
        schedule: Option<String>,
        /// Which backups the target keeps, like daily=14,monthly=6 [default: all]
        #[arg(long)]
        keep: Option<String>,
    },
    /// List the backups of the cluster's state in a target
    Backups {
        /// The target [default: the usual or the only one]
        #[arg(long)]
        target: Option<String>,
        /// json, or a text with fields such as {{.ID}}
        #[arg(long)]
        format: Option<String>,
    },
    /// Create a manager from a backup, in a directory that no daemon has used; then start the daemon there
    Restore(Box<RestoreArgs>),
}

#[derive(Debug, Args)]
struct RestoreArgs {
    /// The backup; - for standard input
    #[arg(required_unless_present = "from", conflicts_with_all = ["from", "at", "endpoint", "region", "keys_file", "ca_file"])]
    file: Option<PathBuf>,
    /// A backup target instead of a file: s3://BUCKET/PREFIX, or the path of a node's folder on this machine
    #[arg(long, value_name = "URL")]
    from: Option<String>,
    /// Take the latest backup of the target up to this time [default: the latest]
    #[arg(long, value_name = "TIME")]
    at: Option<String>,
    #[command(flatten)]
    bucket: BucketFlags,
    /// Directory of the new manager's state
    #[arg(long, default_value = "/var/lib/skep")]
    root: PathBuf,
    /// File whose first line is the passphrase, the key that the backup showed, or the target's recovery password
    #[arg(long, visible_alias = "password-file")]
    passphrase_file: PathBuf,
    /// Address at which other nodes reach the manager; best that of a manager that they know
    #[arg(long)]
    advertise_addr: IpAddr,
    /// Port on which the manager listens for nodes
    #[arg(long, default_value_t = skep_daemon::config::CLUSTER_PORT)]
    port: u16,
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
        Action::Backups { target, format } => {
            let path = format!("/skep/cluster/backups?target={}", encode(&target.unwrap_or_default()));
            backup::print(client()?.get(&path).await?, format.as_deref())?;
        }
        Action::Restore(args) => restore(*args).await?,
    }
    Ok(())
}

async fn restore(args: RestoreArgs) -> anyhow::Result<()> {
    let RestoreArgs { file, from, at, bucket, root, passphrase_file, advertise_addr, port } = args;
    let passphrase = first_line(&passphrase_file)?;
    let state = match file {
        Some(file) => backup_file::open(&read(&file)?, &passphrase)?,
        None => {
            let repository = StateRepository::open(&bucket.read(from.unwrap_or_default())?, &passphrase)?;
            let backups = repository.list().await?;
            let found = backup::choose(&backups, None, at.as_deref())?;
            let found =
                found.context("the target has no such backup of a cluster's state: check its prefix, and --at")?;
            eprintln!("Restoring the state of {}.", super::volume::status::time(found.at));
            repository.read(&found.id).await?
        }
    };
    let message = restore::run(&state, Target { root: root.clone(), advertise: (advertise_addr, port).into() }).await?;
    println!("{message}\nStart the daemon with --root {}.", root.display());
    Ok(())
}

fn first_line(path: &Path) -> anyhow::Result<String> {
    let text = std::fs::read_to_string(path).with_context(|| format!("reading {}", path.display()))?;
    let line = text.lines().next().unwrap_or_default().trim();
    anyhow::ensure!(!line.is_empty(), "{} has no passphrase in its first line", path.display());
    Ok(line.to_owned())
}

fn read(file: &Path) -> anyhow::Result<Vec<u8>> {
    let mut bytes = Vec::new();
    if file == Path::new("-") {
        std::io::stdin().read_to_end(&mut bytes).context("reading standard input")?;
    } else {
        bytes = std::fs::read(file).with_context(|| format!("reading {}", file.display()))?;
    }
    Ok(bytes)
}

fn write(file: &Path, bytes: &[u8]) -> anyhow::Result<()> {
    if file == Path::new("-") {
        return std::io::stdout().write_all(bytes).context("writing standard output");
    }
    let made = std::fs::OpenOptions::new().write(true).create_new(true).mode(0o600).open(file);
    let mut out = made.with_context(|| format!("creating {}", file.display()))?;
    out.write_all(bytes).and_then(|()| out.sync_all()).with_context(|| format!("writing {}", file.display()))
}
