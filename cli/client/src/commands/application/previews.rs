//! `skep preview`.

use std::io::Read;

use anyhow::{Context, bail, ensure};
use clap::{Args, Subcommand};
use http::Method;
use skep_proto::model::repository::Confidential;
use skep_proto::model::stack::previews::{PREFIX, Settings};
use skep_proto::text::{listed, printable};
use skep_proto::units::{parse_size, parse_typed_duration};
use skep_stack::previews::{Listing, Phase, PreviewsChange, written};

use crate::client::{Client, encode, is_forbidden, is_not_found};
use crate::commands::apply::cluster;
use crate::commands::project::{self, EnvironmentFlag};
use crate::output::human::{binary_size, duration};
use crate::output::table::Table;

const USER: &str = "preview";
/// The gateway pays this for each wrong password.
const BCRYPT_COST: u32 = 8;

/// List, set up and remove previews: short-lived environments for branches and for CI
#[derive(Debug, Args)]
pub struct PreviewCommand {
    /// Production's stack [default: that of the Compose file in the current directory]
    #[arg(long, global = true)]
    stack: Option<String>,
    #[command(subcommand)]
    action: Option<Action>,
}

#[derive(Debug, Subcommand)]
enum Action {
    /// List the previews and their settings; this is the default
    #[command(alias = "list")]
    Ls {
        /// Print JSON
        #[arg(long)]
        json: bool,
    },
    /// Choose which branches get previews, and configure the previews; settings that you omit are unchanged
    Set(SetFlags),
    /// Remove previews with their data; the next push to a branch creates its preview again
    #[command(alias = "remove")]
    Rm {
        /// Branches, or environments such as pr-12
        #[arg(required = true)]
        names: Vec<String>,
    },
}

#[derive(Debug, Args)]
struct SetFlags {
    /// Branches of the followed repository, like '*' or 'feature/*,fix-*'; '' for none. Previews of other branches are
    /// removed
    #[arg(long, value_name = "PATTERNS", value_delimiter = ',')]
    branches: Option<Vec<String>>,
    /// Environment whose variables a new preview gets; anyone who can push can read them; '' for none [default: none]
    #[arg(long, value_name = "ENVIRONMENT")]
    from: Option<String>,
    /// Also copy the volumes of the `--from` environment to a new preview; `--from` without `--data` turns this off
    #[arg(long, num_args = 0..=1, default_missing_value = "true", require_equals = true)]
    data: Option<bool>,
    /// Maximum number of previews at a time [default: 10]
    #[arg(long)]
    max: Option<u64>,
    /// The memory that the containers of one preview share [default: 2g]
    #[arg(long, value_parser = size)]
    memory: Option<u64>,
    /// The time without a request after which a preview sleeps [default: 15m]
    #[arg(long, value_parser = seconds)]
    idle: Option<u64>,
    /// The time without a deployment after which a preview is removed [default: 7d]
    #[arg(long, value_parser = seconds)]
    age: Option<u64>,
    /// Read a password from standard input; visitors then sign in as the user `preview`
    #[arg(long)]
    password_stdin: bool,
    /// Ask for no password; without this, `--data` generates one
    #[arg(long, conflicts_with = "password_stdin")]
    no_password: bool,
}

fn size(text: &str) -> Result<u64, &'static str> {
    parse_size(text).ok_or("write a size like 512m or 2g")
}

fn seconds(text: &str) -> Result<u64, &'static str> {
    parse_typed_duration(text).map(|time| time.as_secs()).ok_or("write a duration like 15m or 7d")
}

pub async fn run(command: PreviewCommand, client: &Client) -> anyhow::Result<()> {
    let project = command.stack.map_or_else(|| project::of_directory(&EnvironmentFlag::default()), Ok)?;
    match command.action.unwrap_or(Action::Ls { json: false }) {
        Action::Ls { json: true } => println!("{}", serde_json::to_string_pretty(&list(client, &project).await?)?),
        Action::Ls { json: false } => print(&project, &list(client, &project).await?),
        Action::Set(flags) => {
            let mut change = flags.change(&project)?;
            let mut generated = None;
            // Whoever guesses a preview's address would see the copied data.
            if change.copies_data == Some(true) && change.users.is_none() && !list(client, &project).await?.has_password
            {
                let password = hex::encode(rand::random::<[u8; 12]>());
                change.users = Some(Confidential(users_with(&password)?));
                generated = Some(password);
            }
            ensure!(change != PreviewsChange::default(), "name a setting, such as --branches '*'");
            client.post(&path(&project), &change).await?;
            let listing = list(client, &project).await?;
            print(&project, &listing);
            if let Some(password) = generated {
                println!("Visitors of new previews sign in as `{USER}` with the password {password}");
            }
            if listing.previews.is_empty() && cluster::last_revision(client, &project).await?.is_none() {
                eprintln!("warning: the cluster has no stack {project}; previews of other projects are not affected");
            }
            if change.from.as_ref() == Some(&project) {
                let what = if listing.settings.copies_data { "variables and data" } else { "variables" };
                eprintln!("warning: whoever can push a branch can now read production's {what}");
            }
        }
        Action::Rm { names } => {
            let known = match list(client, &project).await {
                Err(error) if is_forbidden(&error) => Vec::new(),
                listing => listing?.previews,
            };
            for name in names {
                let of_branch = known.iter().find(|one| one.branch.as_ref() == Some(&name));
                if let Some(one) = of_branch.filter(|one| one.environment != name) {
                    let is_ambiguous = known.iter().any(|other| other.environment == name);
                    ensure!(
                        !is_ambiguous,
                        "{name} is an environment, and also the branch of {}: use `skep down -e`",
                        one.environment
                    );
                }
                let stack = of_branch.map_or_else(|| format!("{project}-{name}"), |one| one.stack.clone());
                let is_removed = (of_branch.is_some() || name.starts_with(PREFIX)) && remove(client, &stack).await?;
                ensure!(is_removed, "{project} has no preview {name}: `skep preview ls` lists them");
            }
        }
    }
    Ok(())
}

/// Returns whether the stack was a preview.
pub async fn remove(client: &Client, stack: &str) -> anyhow::Result<bool> {
    let answer = match client.call(Method::DELETE, &format!("/skep/stacks/{}/preview", encode(stack)), None).await {
        Err(error) if is_not_found(&error) => return Ok(false),
        answer => answer?,
    };
    if let Some(why) = serde_json::from_slice::<Option<String>>(&answer)? {
        bail!("{stack} is not gone yet, and the cluster continues to remove it: {}", printable(&why));
    }
    println!("Removed the preview {stack} with its data");
    Ok(true)
}

fn path(project: &str) -> String {
    format!("/skep/previews/{}", encode(project))
}

async fn list(client: &Client, project: &str) -> anyhow::Result<Listing> {
    Ok(serde_json::from_slice(&client.call(Method::GET, &path(project), None).await?)?)
}

impl SetFlags {
    fn change(self, project: &str) -> anyhow::Result<PreviewsChange> {
        let stack = |name: String| match (EnvironmentFlag { environment: Some(name) }).own() {
            Some(environment) if environment.name.is_empty() => String::new(),
            Some(environment) => environment.stack(project),
            None => project.to_owned(),
        };
        let users = if self.password_stdin { Some(read_users()?) } else { self.no_password.then(String::new) };
        Ok(PreviewsChange {
            branches: self.branches.map(|all| all.into_iter().filter(|pattern| !pattern.is_empty()).collect()),
            from: self.from.map(stack),
            copies_data: self.data,
            max: self.max,
            memory: self.memory,
            idle: self.idle,
            age: self.age,
            users: users.map(Confidential),
        })
    }
}

fn read_users() -> anyhow::Result<String> {
    let mut text = String::new();
    std::io::stdin().read_to_string(&mut text).context("reading the password")?;
    let password = text.trim_end_matches(['\r', '\n']);
    ensure!((1..=72).contains(&password.len()), "standard input needs a password of 1 to 72 bytes");
    users_with(password)
}

fn users_with(password: &str) -> anyhow::Result<String> {
    Ok(format!("{USER}:{}\n", bcrypt::hash_with_salt(password, BCRYPT_COST, rand::random())?))
}

fn print(project: &str, listing: &Listing) {
    let mut table = Table::new(&["ENVIRONMENT", "BRANCH", "STATE", "ADDRESS", "ENDS IN"]);
    let mut notes = Vec::new();
    let now = jiff::Timestamp::now().as_millisecond().unsigned_abs();
    for one in &listing.previews {
        let left = duration(i64::try_from(one.ends_at.0.saturating_sub(now) / 1000).unwrap_or(i64::MAX));
        let branch = one.branch.clone().unwrap_or_default();
        let url = one.url.clone().unwrap_or_default();
        table.row([one.environment.clone(), printable(&branch).into_owned(), one.phase.as_str().to_owned(), url, left]);
        let more = match (&one.branch, one.phase) {
            (Some(_), Phase::Failed) => format!("; `skep stack following {}` says more", one.stack),
            _ => String::new(),
        };
        notes.extend(one.reason.iter().map(|why| format!("{}: {why}{more}", one.environment)));
        if listing.has_password && one.is_open {
            notes.push(format!("warning: {} has no password until its next deployment", one.environment));
        }
    }
    notes.extend(listing.waiting.iter().map(|(branch, why)| format!("the branch {branch} waits: {why}")));
    notes.extend(listing.problem.iter().map(|why| format!("no branch gets a preview or loses one now: {why}")));
    if listing.previews.is_empty() {
        println!("{project} has no previews.");
    } else {
        table.print();
    }
    println!();
    notes.iter().chain(&describe(listing)).for_each(|line| println!("{}", printable(line)));
}

fn describe(listing: &Listing) -> [String; 3] {
    let Settings { branches, from, copies_data, max, memory, idle, age } = &listing.settings;
    [
        match &branches[..] {
            [] => {
                "`skep preview set --branches '*'` gives each branch a preview, and `skep apply -e pr-12` makes one now.".to_owned()
            }
            _ => format!("A push to {} begins a preview.", listed(branches, "or")),
        },
        match (&**from, copies_data) {
            ("", _) => "A preview starts without variables and data.".to_owned(),
            (_, true) => format!("A preview starts with the variables of {from}, and a copy of its data."),
            (_, false) => format!("A preview starts with the variables of {from}, and without data."),
        },
        format!(
            "At most {max}, with {} each and {} password. They sleep after {}, and end after {} without a deployment.",
            binary_size(*memory),
            if listing.has_password { "a" } else { "no" },
            written(*idle),
            written(*age)
        ),
    ]
}
