//! `skep env`.

use std::collections::BTreeMap;
use std::path::PathBuf;

use anyhow::{Context, anyhow, ensure};
use clap::{Args, Subcommand};
use skep_manifest::compose::dotenv;
use skep_proto::model::stack::release::State;
use skep_proto::model::stack::wanted::sources::Variables;
use skep_proto::text::listed;
use skep_stack::{Existing, VariablesAnswer, VariablesOutcome, VariablesRequest};

use crate::client::Client;
use crate::commands::apply::{self, ApplyOptions, cluster};
use crate::commands::follow::settings;
use crate::commands::project::StackFlag;
use crate::output::table::Table;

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
    /// Print the stored variables with their values, as a file for `skep env import`
    Export(StackFlag),
    /// Add all variables of a file to the stored variables
    Import {
        #[command(flatten)]
        release: ReleaseFlags,
        /// Replace stored values that differ from the file's
        #[arg(long)]
        force: bool,
        /// Keep stored values that differ from the file's, and import the other variables
        #[arg(long, conflicts_with = "force")]
        keep_stored: bool,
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
    /// Accept the loss that the plan lists under this name
    #[arg(long, value_name = "NAME")]
    accept_loss: Vec<String>,
    /// Answer each question of the release with yes
    #[arg(short, long)]
    yes: bool,
}

pub async fn run(command: EnvCommand, client: &Client) -> anyhow::Result<()> {
    let setting = |set| VariablesRequest { set, ..VariablesRequest::default() };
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
        Action::Generate { release, force, names } => {
            let generate = names.into_iter().collect();
            release.change(VariablesRequest { generate, force, ..VariablesRequest::default() }, client).await
        }
        Action::Export(stack) => {
            for (name, value) in cluster::values(client, &stack.get()?).await?.variables {
                println!("{}", dotenv::line(&name, &value));
            }
            Ok(())
        }
        Action::Import { release, force, keep_stored, file } => {
            let variables = settings::of_files(std::slice::from_ref(&file))?.unwrap_or_default();
            ensure!(!variables.is_empty(), "{} has no variables", file.display());
            let existing = match (force, keep_stored) {
                (true, _) => Existing::Replace,
                (_, true) => Existing::Keep,
                (false, false) => Existing::Refuse,
            };
            release.change(VariablesRequest { existing, ..setting(variables) }, client).await
        }
        Action::Unset { release, names } => {
            let unset = names.into_iter().collect();
            release.change(VariablesRequest { unset, ..VariablesRequest::default() }, client).await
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
    async fn change(self, request: VariablesRequest, client: &Client) -> anyhow::Result<()> {
        let is_environment = self.stack.is_environment();
        let stack = self.stack.get()?;
        let request = VariablesRequest { no_release: self.no_release, is_environment, ..request };
        let VariablesAnswer { changed, kept, unused, warnings, outcome } =
            cluster::change_variables(client, &stack, &request).await?;
        for name in kept {
            eprintln!("{name} keeps its value; --force replaces it");
        }
        if !changed.is_empty() {
            let verb = if request.unset.is_empty() { "stored" } else { "removed" };
            println!("{stack}: {verb} {}", listed(&changed, "and"));
        }
        for warning in warnings {
            eprintln!("warning: {warning}");
        }
        for name in unused {
            eprintln!(
                "warning: no service uses {name}: write `{name}:` in the environment of a service, without a fixed \
                 value, and run `skep apply`"
            );
        }
        let is_released = matches!(&outcome, VariablesOutcome::Applied { answer, .. } if answer.accepted.is_some());
        let released = match outcome {
            VariablesOutcome::Stored => Ok(()),
            VariablesOutcome::AwaitsFirstApply => {
                println!("note: {stack} has no release yet; its first `skep apply` uses the stored variables");
                Ok(())
            }
            VariablesOutcome::Applied { request, answer } => {
                let options = ApplyOptions::of_amendment(self.detach, self.accept_loss, self.yes);
                apply::continue_with(client, *request, *answer, None, &options).await
            }
            VariablesOutcome::Failed(why) => Err(anyhow!(why)),
        };
        let Err(error) = released else { return Ok(()) };
        if is_released && has_undone_variables(client, &stack).await {
            return Err(error.context("the change has failed, and was undone"));
        }
        Err(error.context("the change is stored, but the services do not have it"))
    }
}

async fn has_undone_variables(client: &Client, stack: &str) -> bool {
    let Ok(Some(last)) = cluster::last_revision(client, stack).await else { return false };
    last.state.as_ref().and_then(State::failure).is_some_and(|failure| !failure.undo.variables.is_empty())
}
