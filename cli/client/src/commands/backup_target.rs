//! `skep backup-target`.

use std::path::{Path, PathBuf};

use anyhow::Context;
use clap::{Args, Subcommand};
use http::Method;
use skep_proto::model::backup::{NewTarget, TargetPassword, TargetSummary};
use skep_proto::model::repository::Confidential;
use skep_proto::text::decode;

use super::each;
use crate::client::{Client, encode, parse};
use crate::output::advise;
use crate::output::format::Format;
use crate::output::table::Table;

/// Manage the places to which volumes and the cluster's state are backed up
#[derive(Debug, Args)]
pub struct TargetCommand {
    #[command(subcommand)]
    action: Action,
}

#[derive(Debug, Subcommand)]
enum Action {
    /// Add a target, or change a target's keys, and print its recovery password
    ///
    /// skep first writes and reads a test object. Keep the password outside the cluster: if the managers are lost, the
    /// backups cannot be decrypted without it.
    Add {
        /// The name by which labels and commands refer to it
        name: String,
        /// s3://BUCKET/PREFIX, or node://NODE/PATH for a folder on a node
        url: String,
        #[command(flatten)]
        bucket: BucketFlags,
        /// The secret of the cluster that has the keys, instead of a file
        #[arg(long, conflicts_with = "keys_file")]
        secret: Option<String>,
        /// File with the recovery password, if the target has backups already
        #[arg(long)]
        password_file: Option<PathBuf>,
        /// Replace the existing target with a target that has a new password; the old target and its backups get this
        /// name
        #[arg(long, value_name = "NAME", conflicts_with = "password_file")]
        retire_as: Option<String>,
    },
    /// List targets
    #[command(alias = "list")]
    Ls {
        /// json, or a text with fields such as {{.Name}}
        #[arg(long)]
        format: Option<String>,
    },
    /// Print the recovery password of a target
    Password {
        /// The target
        name: String,
    },
    /// Remove targets from the cluster; their backups are kept, and can be read only with the recovery password
    #[command(alias = "remove")]
    Rm {
        /// The targets
        #[arg(required = true)]
        names: Vec<String>,
        /// Remove the targets even if scheduled backups use them
        #[arg(short, long)]
        force: bool,
    },
    /// Let a cluster that was restored from a backup write to its targets; never run this in a recovery drill
    Resume,
}

#[derive(Debug, Args)]
pub struct BucketFlags {
    /// URL of the server, unless it is Amazon's
    #[arg(long)]
    endpoint: Option<String>,
    /// Region of the bucket [default: us-east-1]
    #[arg(long)]
    region: Option<String>,
    /// File with lines AWS_ACCESS_KEY_ID=… and AWS_SECRET_ACCESS_KEY=…
    #[arg(long)]
    keys_file: Option<PathBuf>,
    /// File with the CA certificate that verifies the server, in PEM
    #[arg(long)]
    ca_file: Option<PathBuf>,
}

impl BucketFlags {
    /// A request without a name.
    pub fn read(self, url: String) -> anyhow::Result<NewTarget> {
        Ok(NewTarget {
            url,
            endpoint: self.endpoint.unwrap_or_default(),
            region: self.region.unwrap_or_default(),
            keys: Confidential(read(self.keys_file.as_deref())?),
            certificates: read(self.ca_file.as_deref())?,
            ..NewTarget::default()
        })
    }
}

pub async fn run(command: TargetCommand, client: &Client) -> anyhow::Result<()> {
    match command.action {
        Action::Add { name, url, bucket, secret, password_file, retire_as } => {
            let secret = secret.unwrap_or_default();
            let password = Confidential(read(password_file.as_deref())?);
            anyhow::ensure!(password_file.is_none() || !password.0.trim().is_empty(), "the password file is empty");
            let new =
                NewTarget { name, secret, password, retire_as: retire_as.unwrap_or_default(), ..bucket.read(url)? };
            let TargetPassword { password } = parse(&client.post("/skep/backup-targets", &new).await?)?;
            eprintln!(
                "Keep this recovery password outside the cluster. Without it, no backup can be restored once the \
                 managers are lost:"
            );
            println!("{}", password.0);
            if new.url.starts_with("s3://") {
                advise(
                    "a node that makes a backup gets these keys, and could delete all backups. Turn on the bucket's \
                    versioning or Object Lock.",
                );
            }
            if !new.retire_as.is_empty() {
                eprintln!(
                    "{} has no backups yet: make them now. Restore earlier ones with --target {}.",
                    new.name, new.retire_as
                );
            }
        }
        Action::Ls { format } => {
            let mut table = Table::new(&["NAME", "URL", "ENDPOINT"]);
            for TargetSummary { name, url, endpoint } in client.get::<Vec<_>>("/skep/backup-targets").await? {
                table.row([name, url, endpoint]);
            }
            table.print_as(format.as_deref().map(Format::parse).transpose()?.as_ref())?;
        }
        Action::Resume => drop(client.post("/skep/cluster/backups/resume", &()).await?),
        Action::Password { name } => {
            let TargetPassword { password } =
                client.get(&format!("/skep/backup-targets/{}/password", encode(&name))).await?;
            println!("{}", password.0);
        }
        Action::Rm { names, force } => {
            let remove = async |name: &str| {
                client
                    .call(Method::DELETE, &format!("/skep/backup-targets/{}?force={force}", encode(name)), None)
                    .await?;
                println!("{name}");
                Ok(())
            };
            each(&names, remove).await?;
        }
    }
    Ok(())
}

/// Empty without a file.
fn read(file: Option<&Path>) -> anyhow::Result<String> {
    let Some(file) = file else { return Ok(String::new()) };
    let reading = || format!("reading {}", file.display());
    let content = std::fs::read(file).with_context(reading)?;
    decode(&content).with_context(reading)
}
