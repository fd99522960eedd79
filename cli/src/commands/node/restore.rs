//! `skep cluster restore`: creates a manager on this machine from a backup.

use std::io::Read;
use std::net::IpAddr;
use std::path::{Path, PathBuf};

use anyhow::Context;
use clap::Args;
use skep_client::commands::backup_file;
use skep_client::commands::backup_target::BucketFlags;
use skep_client::commands::cluster::first_line;
use skep_client::commands::volume::{backup, status};
use skep_daemon::restore::{self, RestoreTarget, StateRepository};
use skep_io::task::boxed;
use skep_proto::model::node::CLUSTER_PORT;
use skep_proto::model::repository::Catalog;

#[derive(Debug, Args)]
pub struct RestoreArgs {
    /// The backup; - for standard input
    #[arg(required_unless_present = "from", conflicts_with_all = ["from", "at", "backup", "endpoint", "region", "keys_file", "ca_file"])]
    file: Option<PathBuf>,
    /// A backup target instead of a file: s3://BUCKET/PREFIX, or the path of a node's folder on this machine
    #[arg(long, value_name = "URL")]
    from: Option<String>,
    /// Take the latest backup of the target up to this time [default: the latest]
    #[arg(long, value_name = "TIME")]
    at: Option<String>,
    /// Take the backup of the target with this id
    #[arg(long, value_name = "ID", conflicts_with = "at")]
    backup: Option<String>,
    #[command(flatten)]
    bucket: BucketFlags,
    /// Directory of the new manager's state
    #[arg(long, default_value = "/var/lib/skep")]
    root: PathBuf,
    /// File whose first line is the passphrase, the key that the backup showed, or the target's recovery password
    #[arg(long, visible_alias = "password-file")]
    passphrase_file: PathBuf,
    /// Address at which other nodes reach the manager; preferably the address of a former manager, which they know
    #[arg(long)]
    advertise_addr: IpAddr,
    /// Port on which the manager listens for nodes
    #[arg(long, default_value_t = CLUSTER_PORT)]
    port: u16,
}

#[boxed(?Send)]
pub async fn run(args: RestoreArgs) -> anyhow::Result<()> {
    let RestoreArgs { file, from, at, backup: id, bucket, root, passphrase_file, advertise_addr, port } = args;
    anyhow::ensure!(
        !advertise_addr.is_unspecified() && port != 0,
        "other nodes cannot reach {advertise_addr} at port {port}: give an address of this machine, and a port"
    );
    let passphrase = first_line(&passphrase_file)?;
    let state = match file {
        Some(file) => backup_file::open(&read(&file)?, &passphrase)?,
        None => {
            let repository = StateRepository::open(&bucket.read(from.unwrap_or_default())?, &passphrase)?;
            let Catalog { backups, damaged } = repository.list().await?;
            let found = backup::choose_intact(&backups, &damaged, id.as_deref(), at.as_deref(), "--backup")?;
            let found =
                found.context("the target has no such backup of a cluster's state: check its prefix, and --at")?;
            eprintln!("Restoring the state of {}.", status::time(found.at));
            let mut others = backups.iter().rev().filter(|other| ![&*found.lineage, ""].contains(&&*other.lineage));
            if let Some(other) = others.next()
                && at.is_none()
                && id.is_none()
                && !found.lineage.is_empty()
            {
                let at = status::time(other.at);
                eprintln!("The target also has the state of another cluster. For that one, add --at {at}.");
            }
            repository.read(&found.id).await?
        }
    };
    let message =
        restore::run(&state, RestoreTarget { root: root.clone(), advertise: (advertise_addr, port).into() }).await?;
    println!("{message}\nStart the daemon with --root {}.", root.display());
    println!(
        "Backups resume when a former worker is back, or with `skep backup-target resume`; never run that in a drill."
    );
    eprintln!(
        "warning: once started, this manager calls the original's webhooks and orders certificates for its hosts. For a \
         drill, first block this machine's access to the webhooks, the ACME server and the DNS provider."
    );
    Ok(())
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
