//! `skep stack follow`, `unfollow` and `following`.

use std::io::Read;
use std::path::PathBuf;
use std::time::Duration;

use anyhow::{Context, bail, ensure};
use clap::{Args, Subcommand};
use http::Method;
use skep_proto::model::follow::Deployment;
use skep_proto::text::printable;
use skep_proto::units::{format_duration, parse_typed_duration};
use skep_stack::follow::{FollowRequest, Followed, Following};
use tokio::time::Instant;

use super::apply::cluster::explained;
use crate::client::{Client, encode, is_not_found};
use crate::output::table::Table;

const POLL: Duration = Duration::from_millis(200);
/// Longer than an election.
const UNREACHABLE_TIMEOUT: Duration = Duration::from_secs(20);

#[derive(Debug, Subcommand)]
pub enum FollowAction {
    /// Have the cluster build and apply each new commit of a git repository
    Follow(Box<FollowFlags>),
    /// Deploy no further commit; the stack keeps running
    Unfollow {
        /// The stack
        stack: String,
    },
    /// List the stacks that follow a repository, or show one in full
    Following {
        /// The stack
        stack: Option<String>,
        /// Print JSON
        #[arg(long)]
        json: bool,
    },
}

#[derive(Debug, Args)]
pub struct FollowFlags {
    /// The stack
    stack: String,
    /// The repository: https://HOST/PATH or git@HOST:PATH
    url: String,
    /// The branch [default: the repository's default]
    #[arg(long)]
    branch: Option<String>,
    /// A file or directory of the repository; may be repeated [default: its Compose file]
    #[arg(short, long)]
    file: Vec<String>,
    /// Time between two looks at the repository; 0s for the webhook alone
    #[arg(long, default_value = "1m")]
    interval: String,
    /// Let its files do all that an admin may; whoever can push is then root on all nodes
    #[arg(long)]
    admin: bool,
    /// Read a password or token for HTTPS from standard input
    #[arg(long)]
    password_stdin: bool,
    /// Certificates of the authority that signs the HTTPS server's
    #[arg(long, value_name = "FILE")]
    ca_file: Option<PathBuf>,
    /// Keys of the SSH server, as ssh-keyscan prints them [default: the first key that it shows]
    #[arg(long, value_name = "FILE")]
    known_hosts: Option<PathBuf>,
    /// Do not wait for the first deployment
    #[arg(short, long)]
    detach: bool,
}

pub async fn run(action: FollowAction, client: &Client) -> anyhow::Result<()> {
    match action {
        FollowAction::Follow(flags) => follow(*flags, client).await?,
        FollowAction::Unfollow { stack } => {
            drop(client.call(Method::DELETE, &path(&stack), None).await.map_err(explained)?)
        }
        FollowAction::Following { stack: None, json: true } => {
            println!("{}", serde_json::to_string_pretty(&list(client).await?)?)
        }
        FollowAction::Following { stack: None, json: false } => {
            let mut table = Table::new(&["STACK", "REPOSITORY", "BRANCH", "COMMIT", "STATUS"]);
            for one in list(client).await? {
                let commit = one.last.as_ref().map(|last| last.commit.short_id().to_owned()).unwrap_or_default();
                table.row([
                    one.stack.clone(),
                    one.url.clone(),
                    branch(&one).to_owned(),
                    commit,
                    status(&one).to_owned(),
                ]);
            }
            table.print();
        }
        FollowAction::Following { stack: Some(stack), json } => match find(client, &stack).await? {
            one if json => println!("{}", serde_json::to_string_pretty(&one)?),
            one => describe(&one).lines().for_each(|line| println!("{}", printable(line))),
        },
    }
    Ok(())
}

/// Before a stack is removed, or the next commit would create it again. Returns whether it followed a repository.
pub async fn forget(client: &Client, stack: &str) -> anyhow::Result<bool> {
    match client.call(Method::DELETE, &path(stack), None).await {
        Err(error) if is_not_found(&error) => Ok(false),
        removed => removed.map(|_| true),
    }
}

async fn follow(flags: FollowFlags, client: &Client) -> anyhow::Result<()> {
    let read = |file: Option<PathBuf>| {
        let text =
            file.map(|file| std::fs::read_to_string(&file).with_context(|| format!("reading {}", file.display())));
        text.transpose().map(Option::unwrap_or_default)
    };
    let interval = parse_typed_duration(&flags.interval);
    let interval =
        interval.with_context(|| format!("--interval {}: write a duration like 30s or 5m", flags.interval))?;
    let mut password = String::new();
    if flags.password_stdin {
        std::io::stdin().read_to_string(&mut password).context("reading the password")?;
        ensure!(!password.trim().is_empty(), "standard input has no password");
    }
    let request = FollowRequest {
        url: flags.url,
        branch: flags.branch.unwrap_or_default(),
        files: flags.file,
        interval: interval.as_secs().max(u64::from(!interval.is_zero())),
        is_admin: flags.admin,
        password: password.trim_end_matches(['\r', '\n']).to_owned(),
        certificates: read(flags.ca_file)?,
        known_hosts: read(flags.known_hosts)?,
    };
    let stack = flags.stack;
    let Followed { following, hook_secret } =
        serde_json::from_slice(&client.post(&path(&stack), &request).await.map_err(explained)?)?;
    following.deploy_key.iter().for_each(|key| println!("Deploy key:     {key}"));
    println!("Webhook:        https://MANAGER:7443/skep/hooks/{stack}, where the daemon has --dashboard");
    println!("Webhook secret: {hook_secret}");
    if flags.detach {
        return Ok(());
    }
    match until_looked(client, &stack).await? {
        Following { unreachable: Some(why), url, .. } => bail!("{url} cannot be read: {why}\nthe cluster keeps trying"),
        Following { last: Some(Deployment { commit, failure: Some(why), .. }), .. } => {
            bail!("commit {} was not deployed; the next one will be tried\n{why}", commit.short_id())
        }
        Following { last, .. } => last.iter().for_each(|last| println!("Deployed {}", printable(&commit(last)))),
    }
    Ok(())
}

async fn until_looked(client: &Client, stack: &str) -> anyhow::Result<Following> {
    let mut answered = Instant::now();
    loop {
        match list(client).await {
            Ok(all) => match pick(all, stack)? {
                one if one.is_pending => answered = Instant::now(),
                one => return Ok(one),
            },
            Err(error) if answered.elapsed() > UNREACHABLE_TIMEOUT => return Err(error),
            Err(_) => {}
        }
        tokio::time::sleep(POLL).await;
    }
}

fn path(stack: &str) -> String {
    format!("/skep/follows/{}", encode(stack))
}

async fn list(client: &Client) -> anyhow::Result<Vec<Following>> {
    Ok(serde_json::from_slice(&client.call(Method::GET, "/skep/follows", None).await.map_err(explained)?)?)
}

async fn find(client: &Client, stack: &str) -> anyhow::Result<Following> {
    pick(list(client).await?, stack)
}

fn pick(all: Vec<Following>, stack: &str) -> anyhow::Result<Following> {
    all.into_iter().find(|one| one.stack == stack).with_context(|| format!("the stack {stack} follows no repository"))
}

fn branch(one: &Following) -> &str {
    if one.branch.is_empty() { "(default)" } else { &one.branch }
}

fn status(one: &Following) -> &'static str {
    match &one.last {
        _ if one.is_pending => "in progress",
        _ if one.unreachable.is_some() => "unreachable",
        Some(Deployment { failure: Some(_), .. }) => "failed",
        Some(_) | None => "deployed",
    }
}

fn commit(Deployment { commit, .. }: &Deployment) -> String {
    match &*commit.author {
        "" => commit.short_id().to_owned(),
        author => format!("{} by {author}: {}", commit.short_id(), commit.subject),
    }
}

fn describe(one: &Following) -> String {
    let interval = (one.interval > 0).then(|| format_duration(Duration::from_secs(one.interval)));
    let rows = [
        ("Repository", Some(one.url.clone())),
        ("Branch", Some(branch(one).to_owned())),
        ("Files", (!one.files.is_empty()).then(|| one.files.join(", "))),
        ("Interval", Some(interval.unwrap_or_else(|| "none, only the webhook".to_owned()))),
        ("Rights", Some(if one.is_admin { "an admin's" } else { "limited to the stack" }.to_owned())),
        ("Deploy key", one.deploy_key.clone()),
        ("Server keys", (!one.known_hosts.is_empty()).then(|| one.known_hosts.clone())),
        (if one.is_pending { "Before" } else { "Commit" }, one.last.as_ref().map(commit)),
        ("Status", Some(status(one).to_owned())),
        ("Unreachable", one.unreachable.clone()),
        ("Failure", one.last.as_ref().filter(|_| !one.is_pending).and_then(|last| last.failure.clone())),
    ];
    let line = |(name, value): (&str, Option<String>)| {
        Some(format!("{:<13}{}\n", format!("{name}:"), value?.trim_end().replace('\n', &format!("\n{:13}", ""))))
    };
    rows.into_iter().filter_map(line).collect()
}
