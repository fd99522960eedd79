//! `skep stack protect`, `protection`, `backup`, `backups` and `restore`.

mod points;
mod policy;

use std::time::Duration;

use clap::Subcommand;
use serde::de::DeserializeOwned;
use skep_observe::volumes;
use skep_proto::text::printable;
use tokio::time::{Instant, sleep};

use crate::client::{Client, encode, is_forbidden, is_not_found};
use crate::commands::project::StackName;
use crate::commands::volume::moves;

const POLL: Duration = Duration::from_millis(250);
/// Between two lines of progress.
const LINE_INTERVAL: Duration = Duration::from_secs(3);
/// How long a wait outlasts the loss of the leader or of its connection.
const PATIENCE: Duration = Duration::from_secs(60);

#[derive(Debug, Subcommand)]
pub enum ProtectionAction {
    /// Move a stack's data to one node, and give it a standby with automatic failover, and nightly backups
    Protect(policy::ProtectFlags),
    /// Show what the loss of a node, and of all nodes, would cost a stack
    Protection {
        #[command(flatten)]
        stack: StackName,
        /// json, or a text with fields such as {{.Data}}
        #[arg(long)]
        format: Option<String>,
    },
    /// Back up a stack as of one moment, with its release, secrets and built images
    Backup(points::BackupFlags),
    /// List the backups of a stack, or of all stacks that a target has
    Backups(points::ListFlags),
    /// Bring a stack back from a backup, also on a new cluster
    Restore(points::RestoreFlags),
}

pub async fn run(action: ProtectionAction, client: &Client) -> anyhow::Result<()> {
    match action {
        ProtectionAction::Protect(flags) => policy::protect(flags, client).await,
        ProtectionAction::Protection { stack, format } => {
            policy::show(&client.get(&route(&stack.get()?)).await?, format.as_deref())
        }
        ProtectionAction::Backup(flags) => points::back_up(flags, client).await,
        ProtectionAction::Backups(flags) => points::list(flags, client).await,
        ProtectionAction::Restore(flags) => points::restore(flags, client).await,
    }
}

fn route(stack: &str) -> String {
    format!("/skep/protection/stacks/{}", encode(stack))
}

/// Reads `path` until `pending` has nothing to say, and prints what it says until then.
async fn wait<T: DeserializeOwned>(
    client: &Client,
    path: &str,
    stack: &str,
    mut pending: impl FnMut(&T) -> Option<String>,
) -> anyhow::Result<T> {
    let mut answered = Instant::now();
    let mut shown = Instant::now();
    let mut last = String::new();
    loop {
        match client.get::<T>(path).await {
            Ok(answer) => {
                let Some(text) = pending(&answer) else { return Ok(answer) };
                answered = Instant::now();
                if shown.elapsed() >= LINE_INTERVAL {
                    let line = format!("{stack}: {text}{}", transfer(client, stack).await.unwrap_or_default());
                    if line != last {
                        eprintln!("{}", printable(&line));
                    }
                    shown = Instant::now();
                    last = line;
                }
            }
            Err(error) if is_not_found(&error) || is_forbidden(&error) => return Err(error),
            Err(error) if answered.elapsed() > PATIENCE => {
                return Err(error
                    .context(format!("the leader continues, and `skep stack protection {stack}` shows the progress")));
            }
            Err(_) => {}
        }
        sleep(POLL).await;
    }
}

/// The progress of one of the stack's volumes, if a node reports any.
async fn transfer(client: &Client, stack: &str) -> Option<String> {
    moves::copies(client).await.ok()?.into_iter().find_map(|copy| {
        let progress = copy
            .recovery
            .and_then(|one| one.progress)
            .or(copy.backup.and_then(|one| one.progress))
            .or(copy.moving.and_then(|one| one.progress))?;
        Some(format!(" ({}{})", copy.name.strip_prefix(stack)?.strip_prefix('_')?, volumes::progress(Some(progress))))
    })
}
