//! `skep env`.

use std::collections::BTreeMap;
use std::path::PathBuf;

use anyhow::{Context, ensure};
use clap::{Args, Subcommand};
use rand::distr::{Alphanumeric, SampleString};
use skep_proto::model::repository::Confidential;
use skep_proto::model::stack::wanted::sources::Variables;
use skep_proto::text::listed;
use skep_stack::Amendment;
use skep_stack::settings::SettingsChange;

use crate::client::Client;
use crate::commands::apply::{self, ApplyOptions, cluster};
use crate::commands::follow::settings;
use crate::commands::project::StackFlag;
use crate::output::table::Table;

/// Letters and digits, so that it needs no quoting in a URL. That is 238 bits.
const GENERATED: usize = 40;

/// List, set and generate the application's variables; a change starts a release
#[derive(Debug, Args)]
#[command(args_conflicts_with_subcommands = true)]
pub struct EnvCommand {
    #[command(flatten)]
    stack: StackFlag,
    #[command(subcommand)]
    action: Option<Action>,
}

#[derive(Debug, Subcommand)]
enum Action {
    /// List the names of the variables, and where each value comes from; this is the default
    #[command(alias = "list")]
    Ls(StackFlag),
    /// Print the value of a variable
    Get {
        #[command(flatten)]
        stack: StackFlag,
        /// The variable
        name: String,
    },
    /// Store variables, and release the services that use them
    Set {
        #[command(flatten)]
        release: ReleaseFlags,
        /// NAME=VALUE, or NAME to copy your shell's variable
        #[arg(required = true)]
        variables: Vec<String>,
    },
    /// Store random values, which are not shown, for variables that have none yet
    Generate {
        #[command(flatten)]
        release: ReleaseFlags,
        /// Also replace existing values
        #[arg(long)]
        force: bool,
        /// The variables
        #[arg(required = true)]
        names: Vec<String>,
    },
    /// Add all variables of a file to the stored variables
    Import {
        #[command(flatten)]
        release: ReleaseFlags,
        /// A file like .env
        file: PathBuf,
    },
    /// Remove stored variables
    #[command(alias = "rm")]
    Unset {
        #[command(flatten)]
        release: ReleaseFlags,
        /// The variables
        #[arg(required = true)]
        names: Vec<String>,
    },
}

#[derive(Debug, Args)]
struct ReleaseFlags {
    #[command(flatten)]
    stack: StackFlag,
    /// Only store the change, for the next apply
    #[arg(long)]
    no_release: bool,
    /// Do not wait for the verdict on the release
    #[arg(short, long)]
    detach: bool,
}

pub async fn run(command: EnvCommand, client: &Client) -> anyhow::Result<()> {
    let setting = |set| SettingsChange { set, ..SettingsChange::default() };
    match command.action.unwrap_or(Action::Ls(command.stack)) {
        Action::Ls(stack) => {
            let mut table = Table::new(&["NAME", "FROM"]);
            known(client, &stack.get()?)
                .await?
                .into_iter()
                .for_each(|(name, (_, from))| table.row([name, from.into()]));
            table.print();
            Ok(())
        }
        Action::Get { stack, name } => {
            let stack = stack.get()?;
            let found = known(client, &stack).await?.remove(&name);
            println!("{}", found.with_context(|| format!("the stack {stack} has no variable {name}"))?.0);
            Ok(())
        }
        Action::Set { release, variables } => {
            release.change(setting(settings::of_arguments(&variables)?), client).await
        }
        Action::Generate { release, force, mut names } => {
            let present = known(client, &release.stack.clone().get()?).await?;
            let has_value = |name: &mut String| !force && present.get(name).is_some_and(|(value, _)| !value.is_empty());
            for name in names.extract_if(.., has_value) {
                eprintln!("{name} keeps its value; --force replaces it");
            }
            let random = |name| (name, Confidential(Alphanumeric.sample_string(&mut rand::rng(), GENERATED)));
            release.change(setting(names.into_iter().map(random).collect()), client).await
        }
        Action::Import { release, file } => {
            let variables = settings::of_files(std::slice::from_ref(&file))?.unwrap_or_default();
            ensure!(!variables.is_empty(), "{} has no variables", file.display());
            release.change(setting(variables), client).await
        }
        Action::Unset { release, names } => {
            release
                .change(SettingsChange { unset: names.into_iter().collect(), ..SettingsChange::default() }, client)
                .await
        }
    }
}

/// The variables of the last release and the stored ones, each with its value and its source.
async fn known(client: &Client, stack: &str) -> anyhow::Result<BTreeMap<String, (String, &'static str)>> {
    let (last, values) = tokio::try_join!(cluster::last_revision(client, stack), cluster::values(client, stack))?;
    let sources = last.and_then(|last| last.wanted.sources).unwrap_or_default();
    let of = |variables: Variables, from| variables.into_iter().map(move |(name, value)| (name, (value, from)));
    let of_files = of(skep_manifest::sources::variables(&sources), "a file of the last release");
    Ok(of_files
        .chain(of(sources.shell, "the shell of the last release"))
        .chain(of(values.variables, "stored"))
        .collect())
}

impl ReleaseFlags {
    async fn change(self, change: SettingsChange, client: &Client) -> anyhow::Result<()> {
        if change.is_empty() {
            return Ok(());
        }
        let stack = self.stack.for_change(client).await?;
        let options = ApplyOptions::of_amendment(self.detach);
        settings::change(&stack, &change, client).await?;
        let names: Vec<_> = change.set.keys().chain(&change.unset).cloned().collect();
        let done =
            format!("{stack}: {} {}", if change.set.is_empty() { "removed" } else { "stored" }, listed(&names, "and"));
        println!("{done}");
        if self.no_release {
            return Ok(());
        }
        if cluster::last_revision(client, &stack).await?.is_none() {
            println!("note: {stack} has no release yet; its first `skep apply` uses the stored variables");
            return Ok(());
        }
        let released = async {
            options.until_idle(client, &stack).await?;
            let Amendment { request, unused, warnings } = cluster::amendment(client, &stack).await?;
            warnings.iter().for_each(|warning| eprintln!("warning: {warning}"));
            for name in unused.iter().filter(|name| change.set.contains_key(*name)) {
                eprintln!(
                    "warning: no service uses {name}: write `{name}:` in the environment of a service, without a \
                     fixed value, and run `skep apply`"
                );
            }
            match request {
                Some(request) => apply::apply(client, request, None, &options).await,
                None => Ok(()),
            }
        };
        released.await.context("the change is stored, but the services do not have it")
    }
}
