//! `skep stack follow`, and the commands for a stack that follows a repository.

mod retry;
pub mod settings;
mod show;

use std::io::Read;
use std::path::PathBuf;

use anyhow::{Context, ensure};
use clap::{Args, Subcommand};
use http::Method;
use skep_proto::model::follow::{ApplyFlags, Forge};
use skep_proto::units::parse_typed_duration;
use skep_stack::follow::hook::signing_token;
use skep_stack::follow::{FollowOption, FollowRequest, Followed, Following};

use self::retry::DeployFlags;
use super::project::EnvironmentFlag;
use crate::client::{Client, encode};
use crate::output::advise;

const DEFAULT_INTERVAL: &str = "1m";

#[derive(Debug, Subcommand)]
pub enum FollowAction {
    /// Have the cluster build and apply each new commit of a git repository, or change the settings for this
    Follow(Box<FollowFlags>),
    /// Deploy the newest commit of a followed repository again
    Retry {
        /// The stack
        stack: String,
        #[command(flatten)]
        flags: Box<DeployFlags>,
    },
    /// List the names of the variables that a stack stores, or change them without a release
    Variables(settings::VariableFlags),
    /// List what the repository of a stack may do beyond the stack, or change it
    Rights(settings::RightFlags),
    /// Stop deploying new commits; the stack keeps running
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
    /// The repository: https://HOST/PATH or git@HOST:PATH; if you omit it or an option, the stored value is kept
    url: Option<String>,
    #[command(flatten)]
    environment: EnvironmentFlag,
    /// The branch or tag [default: the repository's default]
    #[arg(long)]
    branch: Option<String>,
    /// A file or directory of the repository; may be repeated [default: its Compose file]
    #[arg(short, long)]
    file: Vec<String>,
    /// Interval at which the repository is polled; 0s to rely on the webhook alone [default: 1m]
    #[arg(long)]
    interval: Option<String>,
    /// Give the repository's files the rights of an admin; anyone who can push is then root on all nodes
    #[arg(long, num_args = 0..=1, default_missing_value = "true", require_equals = true)]
    admin: Option<bool>,
    /// Do not build; the images of `build` sections come from a registry
    #[arg(long, num_args = 0..=1, default_missing_value = "true", require_equals = true)]
    no_build: Option<bool>,
    /// Read a password or token for HTTPS from standard input
    #[arg(long)]
    password_stdin: bool,
    /// Give each commit a status in the repository, with the token of --password-stdin [default: none]
    #[arg(long, value_enum)]
    status: Option<StatusApi>,
    /// File with the CA certificates that verify the HTTPS server
    #[arg(long, value_name = "FILE")]
    ca_file: Option<PathBuf>,
    /// Host keys of the SSH server, as ssh-keyscan prints them [default: the key from the first connection]
    #[arg(long, value_name = "FILE")]
    known_hosts: Option<PathBuf>,
    /// A private key without a passphrase, for a server that refuses the stack's Ed25519 key
    #[arg(long, value_name = "FILE")]
    ssh_key: Option<PathBuf>,
    #[command(flatten)]
    deploy: DeployFlags,
}

#[derive(Debug, Clone, Copy, clap::ValueEnum)]
enum StatusApi {
    Github,
    Gitlab,
    /// Also Forgejo
    Gitea,
    None,
}

pub async fn run(action: FollowAction, client: &Client) -> anyhow::Result<()> {
    match action {
        FollowAction::Follow(flags) => follow(*flags, client).await?,
        FollowAction::Retry { stack, flags } => retry::run(&stack, &flags, client).await?,
        FollowAction::Variables(flags) => settings::variables(flags, client).await?,
        FollowAction::Rights(flags) => settings::rights(flags, client).await?,
        FollowAction::Unfollow { stack } => drop(client.call(Method::DELETE, &path(&stack), None).await?),
        FollowAction::Following { stack: None, json: true } => {
            println!("{}", serde_json::to_string_pretty(&list(client).await?)?)
        }
        FollowAction::Following { stack: None, json: false } => show::all(&list(client).await?),
        FollowAction::Following { stack: Some(stack), json } => match find(client, &stack).await? {
            one if json => println!("{}", serde_json::to_string_pretty(&one)?),
            one => show::one(&one),
        },
    }
    Ok(())
}

async fn follow(flags: FollowFlags, client: &Client) -> anyhow::Result<()> {
    let read = |file: Option<PathBuf>| {
        let text =
            file.map(|file| std::fs::read_to_string(&file).with_context(|| format!("reading {}", file.display())));
        text.transpose().map(Option::unwrap_or_default)
    };
    let stack = &flags.environment.own().map_or_else(|| flags.stack.clone(), |own| own.stack(&flags.stack));
    let is_followed = list(client).await?.iter().any(|one| one.stack == *stack);
    ensure!(is_followed || flags.url.is_some(), "the stack {stack} follows no repository yet: name one");
    let keep = if is_followed { flags.not_given() } else { Vec::new() };
    let interval = flags.interval.as_deref().unwrap_or(DEFAULT_INTERVAL);
    let interval = parse_typed_duration(interval)
        .with_context(|| format!("--interval {interval}: write a duration like 30s or 5m"))?;
    let mut password = String::new();
    if flags.password_stdin {
        std::io::stdin().read_to_string(&mut password).context("reading the password")?;
        ensure!(!password.trim().is_empty(), "standard input has no password");
    }
    let request = FollowRequest {
        url: flags.url.unwrap_or_default(),
        branch: flags.branch.unwrap_or_default(),
        files: flags.file,
        interval: interval.as_secs().max(u64::from(!interval.is_zero())),
        is_admin: flags.admin.unwrap_or_default(),
        password: password.trim_end_matches(['\r', '\n']).to_owned(),
        certificates: read(flags.ca_file)?,
        known_hosts: read(flags.known_hosts)?,
        ssh_key: read(flags.ssh_key)?,
        no_build: flags.no_build.unwrap_or_default(),
        environment: flags.environment.name().unwrap_or_default().to_owned(),
        forge: match flags.status {
            Some(StatusApi::Github) => Some(Forge::GitHub),
            Some(StatusApi::Gitlab) => Some(Forge::GitLab),
            Some(StatusApi::Gitea) => Some(Forge::Gitea),
            Some(StatusApi::None) | None => None,
        },
        keep,
        settings: flags.deploy.settings()?,
        flags: Some(flags.deploy.once()?).filter(|once| *once != ApplyFlags::default()),
    };
    let Followed { following, hook_secret } = serde_json::from_slice(&client.post(&path(stack), &request).await?)?;
    if let Some(key) = &following.deploy_key {
        println!("Deploy key:     {key}");
    }
    println!("Webhook:        https://MANAGER:7443/skep/hooks/{stack}, where the daemon has --dashboard");
    println!("                The git server must trust `skep swarm ca`, or the daemon needs --dashboard-cert.");
    println!("Webhook secret: {hook_secret}");
    println!("Signing token:  {} (the same secret, for GitLab)", signing_token(&hook_secret));
    if !is_followed {
        advise("whoever can push to the repository can run any image that the cluster has or can pull.");
    }
    if flags.deploy.detach { Ok(()) } else { retry::watch(stack, flags.deploy.yes, client).await }
}

impl FollowFlags {
    fn not_given(&self) -> Vec<FollowOption> {
        let all = [
            (FollowOption::Url, self.url.is_none()),
            (FollowOption::Branch, self.branch.is_none()),
            (FollowOption::Files, self.file.is_empty()),
            (FollowOption::Interval, self.interval.is_none()),
            (FollowOption::Admin, self.admin.is_none()),
            (FollowOption::Password, !self.password_stdin),
            (FollowOption::Certificates, self.ca_file.is_none()),
            (FollowOption::SshKey, self.ssh_key.is_none()),
            (FollowOption::NoBuild, self.no_build.is_none()),
            (FollowOption::Forge, self.status.is_none()),
        ];
        all.into_iter().filter_map(|(option, is_missing)| is_missing.then_some(option)).collect()
    }
}

fn path(stack: &str) -> String {
    format!("/skep/follows/{}", encode(stack))
}

pub async fn list(client: &Client) -> anyhow::Result<Vec<Following>> {
    Ok(serde_json::from_slice(&client.call(Method::GET, "/skep/follows", None).await?)?)
}

async fn find(client: &Client, stack: &str) -> anyhow::Result<Following> {
    pick(list(client).await?, stack)
}

fn pick(all: Vec<Following>, stack: &str) -> anyhow::Result<Following> {
    all.into_iter().find(|one| one.stack == stack).with_context(|| format!("the stack {stack} follows no repository"))
}
