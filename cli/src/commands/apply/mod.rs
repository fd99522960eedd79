//! `skep apply`: changes the cluster to match files.
//!
//! `inputs` reads the files into a stack, `observe` reads the state of the cluster, `skep_manifest::plan` compares them
//! (pure), `execute` carries out the plan, `revisions` stores what was applied, and `wait` waits for the services. `watch`
//! repeats all of it.
mod builds;
mod execute;
pub mod export;
mod inputs;
mod interrupt;
mod logins;
mod observe;
mod pins;
pub mod revisions;
mod wait;
mod watch;

use std::time::Duration;

use anyhow::{Context, bail};
use clap::{ArgAction, Args, ValueEnum};
use skep_manifest::Stack;
use skep_manifest::plan::{How, Plan, Prune, Refusal, Step, Wanted, plan, remembered};
use skep_manifest::stack::DeclaredFile;
use skep_proto::labels::FILE_LABEL;

use crate::client::Client;
pub use execute::{MAX_PARALLEL, remove_when_unused};
pub use inputs::InputFlags;
use inputs::reading_error;
use interrupt::Interrupt;
use logins::Logins;
use observe::{ClusterState, observe};
pub use pins::ResolveImage;
use revisions::{Revision, StackHistory};
use wait::Show;

/// Change the cluster to match files: one or more merged Compose files, or Kubernetes manifests
#[derive(Debug, Args)]
pub struct ApplyCommand {
    #[command(flatten)]
    inputs: InputFlags,
    #[command(flatten)]
    how: ApplyOptions,
    /// Only show what would be changed
    #[arg(long)]
    dry_run: bool,
    /// Build and apply again when the files or the sources of builds change, until Ctrl-C
    #[arg(long, conflicts_with = "dry_run")]
    watch: bool,
}

impl ApplyCommand {
    pub fn new(inputs: InputFlags, how: ApplyOptions) -> Self {
        Self { inputs, how, dry_run: false, watch: false }
    }
}

/// How to apply a stack
#[derive(Debug, Args)]
#[allow(clippy::struct_excessive_bools, reason = "Docker's flags")]
pub struct ApplyOptions {
    /// Remove everything of the stack that is not in these files, whatever its origin
    #[arg(long)]
    prune: bool,
    /// Remove nothing, not even what earlier versions of these files had
    #[arg(long, conflicts_with = "prune")]
    no_prune: bool,
    /// Also undo manual changes
    #[arg(long)]
    force: bool,
    /// Build no images: those of `build` sections must exist
    #[arg(long)]
    no_build: bool,
    /// Send the stored credentials for the images' registries to the nodes that pull them
    #[arg(long)]
    with_registry_auth: bool,
    /// Wait until the services have converged
    #[arg(long, default_value_t = true, action = ArgAction::Set, num_args = 0..=1, default_missing_value = "true", require_equals = true)]
    wait: bool,
    /// The same as --wait=false
    #[arg(short, long)]
    detach: bool,
    /// Print only warnings and errors
    #[arg(short, long)]
    quiet: bool,
    /// Time limit for waiting, like 90s or 5m; 0s for none
    #[arg(long, default_value = "10m")]
    timeout: String,
    /// Output format
    #[arg(short, long, value_enum, default_value = "text")]
    output: Output,
    #[arg(skip)]
    resolve: ResolveImage,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq, ValueEnum)]
pub enum Output {
    /// For people
    Text,
    /// The plan as one line of JSON, then a line for each change of a service's progress
    Json,
}

impl ApplyOptions {
    /// The options that `docker stack deploy` has.
    pub fn of_deploy(prune: bool, with_registry_auth: bool, detach: bool, resolve: ResolveImage) -> Self {
        Self {
            prune,
            no_prune: !prune,
            force: false,
            no_build: true,
            with_registry_auth,
            wait: true,
            detach,
            quiet: false,
            timeout: "0s".to_owned(),
            output: Output::Text,
            resolve,
        }
    }

    /// Sets `quiet`.
    #[must_use]
    pub fn quietly(self, quiet: bool) -> Self {
        Self { quiet, ..self }
    }

    fn how(&self) -> How {
        let prune = match (self.prune, self.no_prune) {
            (true, _) => Prune::Labelled,
            (_, true) => Prune::Nothing,
            _ => Prune::Owned,
        };
        How { force: self.force, prune }
    }
}

/// Show what `skep apply` would change
#[derive(Debug, Args)]
pub struct DiffFlags {
    #[command(flatten)]
    inputs: InputFlags,
    /// Output format
    #[arg(short, long, value_enum, default_value = "text")]
    output: Output,
}

pub async fn run(command: ApplyCommand, client: &Client) -> anyhow::Result<()> {
    if command.watch {
        return watch::run(&command, client).await;
    }
    let (mut stack, earlier) = read(&command.inputs, client, command.how.how()).await?;
    if command.dry_run {
        pins::run(client, &mut stack, command.how.resolve).await?;
        return show_plan(client, &stack, &earlier, command.how.how(), command.how.output).await;
    }
    apply(&command, client, stack, earlier).await
}

/// Builds what the stack needs, and applies it.
async fn apply(command: &ApplyCommand, client: &Client, mut stack: Stack, earlier: StackHistory) -> anyhow::Result<()> {
    if !command.how.no_build {
        builds::run(client, &mut stack, command.how.quiet).await?;
    }
    pins::run(client, &mut stack, command.how.resolve).await?;
    let wanted = Wanted::from(&stack);
    let apply = Apply { wanted: &wanted, stack: Some(&stack), source: &command.inputs.names().join(", ") };
    apply.run(client, earlier, &command.how).await
}

pub async fn diff(flags: DiffFlags, client: &Client) -> anyhow::Result<()> {
    let how = How { force: false, prune: Prune::Owned };
    let (mut stack, earlier) = read(&flags.inputs, client, how).await?;
    pins::run(client, &mut stack, ResolveImage::default()).await?;
    show_plan(client, &stack, &earlier, how, flags.output).await
}

/// Reads the files, with the objects of earlier revisions for reference. Prints warnings to standard error.
async fn read(inputs: &InputFlags, client: &Client, how: How) -> anyhow::Result<(Stack, StackHistory)> {
    let given = inputs.gather()?;
    let opened = given.open();
    let earlier =
        if opened.is_sound() { StackHistory::of(client, &opened.name).await } else { Ok(StackHistory::default()) };
    // With `--prune`, objects that came from other files are removed, so they must not be referenced.
    let last =
        earlier.as_ref().ok().and_then(|earlier| earlier.revisions.last()).filter(|_| how.prune != Prune::Labelled);
    let objects = last.map(|last| last.wanted.objects.clone()).unwrap_or_default();
    // Problems in the files are reported before those of reaching the cluster.
    let stack = opened.read(&objects).map_err(|problems| reading_error(&problems))?;
    stack.warnings.iter().for_each(|line| eprintln!("warning: {line}"));
    Ok((stack, earlier?))
}

async fn show_plan(
    client: &Client,
    stack: &Stack,
    earlier: &StackHistory,
    how: How,
    output: Output,
) -> anyhow::Result<()> {
    let wanted = Wanted::from(stack);
    let seen = observe(client, &wanted, &stack.parts.files, earlier).await?;
    let plan = plan(&wanted, &seen.observed, how);
    print(&plan, output);
    refuse(Some(stack), seen.missing, &plan)
}

fn print(plan: &Plan, output: Output) {
    match output {
        Output::Text => print!("{plan}"),
        Output::Json => println!("{}", plan.json()),
    }
}

/// Fails with all refusals, each with its location in the files.
fn refuse(stack: Option<&Stack>, missing: Vec<Refusal>, plan: &Plan) -> anyhow::Result<()> {
    let all: Vec<Refusal> = missing.into_iter().chain(plan.refusals.iter().cloned()).collect();
    if all.is_empty() {
        return Ok(());
    }
    let message = match stack {
        Some(stack) => {
            let mut problems = stack.sources.clone();
            all.into_iter().for_each(|refusal| problems.add(stack.location_of(&refusal.about), refusal.message));
            problems.into_error().to_string()
        }
        None => all.into_iter().map(|refusal| refusal.message).collect::<Vec<_>>().join("\n"),
    };
    bail!("this cannot be done; nothing was changed\n{message}")
}

/// One application of a stack.
pub struct Apply<'a> {
    pub wanted: &'a Wanted,
    /// The parsed files; `None` for a rollback.
    pub stack: Option<&'a Stack>,
    /// Names of the files or the revision, for the history.
    pub source: &'a str,
}

impl Apply<'_> {
    /// Applies the stack, stores a revision, and waits for the services.
    ///
    /// # Errors
    /// Refused steps, errors of the cluster, and services that do not converge.
    pub async fn run(&self, client: &Client, earlier: StackHistory, flags: &ApplyOptions) -> anyhow::Result<()> {
        let Self { wanted, stack, source } = *self;
        let contents = stack.map_or(&[][..], |stack| &stack.parts.files);
        let logins = Logins::of(stack, flags.with_registry_auth, flags.resolve);
        let timeout: jiff::SignedDuration = flags
            .timeout
            .parse()
            .with_context(|| format!("--timeout {}: write a duration like 90s or 5m", flags.timeout))?;
        let timeout = Duration::try_from(timeout).context("--timeout must not be negative")?;
        let ClusterState { observed, missing, mut ids, unfinished } =
            observe(client, wanted, contents, &earlier).await?;
        let mut how = flags.how();
        let mut plan = plan(wanted, &observed, how);
        if how.prune == Prune::Owned && flags.output == Output::Text && may_remove(&plan.doubts)? {
            how.prune = Prune::Doubtful;
            plan = skep_manifest::plan::plan(wanted, &observed, how);
        }
        refuse(stack, missing, &plan)?;
        let mut interrupt = Interrupt::new()?;
        if !flags.quiet {
            print(&plan, flags.output);
        }
        let mut awaited = execute::execute(client, &plan, contents, &logins, &mut ids, &mut interrupt).await?;
        let whole = remembered(wanted, &plan, &observed);
        let is_kept = observed.last.as_ref().is_some_and(|last| revisions::are_same(last, &whole));
        // The same files again succeed only when their release does. Attempts share a revision, or they would displace the
        // good ones.
        let last = earlier.revisions.last().filter(|_| is_kept);
        let is_retry = last.is_some_and(|last| last.failed);
        if is_retry {
            awaited.extend(wanted.services.keys().filter_map(|name| Some(observed.services.get(name)?.id.clone())));
        } else if is_kept && plan.drift.is_empty() {
            awaited.extend(unfinished);
        }
        awaited.sort();
        awaited.dedup();
        let same = last.filter(|_| plan.is_empty() || is_retry);
        let number = same.map_or_else(|| earlier.revisions.next_number(), |same| same.number);
        if same.is_none() {
            let revision = Revision {
                number,
                failed: false,
                at: jiff::Timestamp::now().to_string(),
                source: source.to_owned(),
                summary: plan.summary(),
                wanted: whole,
            };
            let keep = async {
                if revisions::store(client, &earlier.revisions, &revision).await? {
                    collect(client, wanted, contents, how).await?;
                }
                Ok(())
            };
            let stopped = "stopped while storing the revision; the cluster has all changes, apply again to store it";
            interrupt.or(keep, || stopped.to_owned()).await?;
        }
        if flags.wait && !flags.detach {
            let show = match flags.output {
                _ if flags.quiet => Show::Nothing,
                Output::Json => Show::Json,
                Output::Text => Show::Text,
            };
            let converged = wait::wait(client, &awaited, timeout, show, &mut interrupt).await?;
            let recorded = match converged.is_err() == is_retry {
                true => Ok(()),
                false => revisions::set_failed(client, &wanted.name, number, converged.is_err()).await,
            };
            converged.and(recorded)?;
        }
        Ok(())
    }
}

/// Asks whether to remove services that may come from earlier versions of these files, or from others. Without a
/// terminal they are kept.
fn may_remove(doubts: &[String]) -> anyhow::Result<bool> {
    if doubts.is_empty() || !crate::terminal::can_ask() {
        return Ok(false);
    }
    let warning = format!(
        "The stack has services that are not in these files, and may be from others:\n  {}\nThey will be removed.",
        doubts.join("\n  ")
    );
    super::confirm(&warning)
}

/// Removes secrets and configs that only a deleted revision needed.
async fn collect(client: &Client, wanted: &Wanted, contents: &[DeclaredFile], how: How) -> anyhow::Result<()> {
    let earlier = StackHistory::of(client, &wanted.name).await?;
    let ClusterState { observed, mut ids, .. } = observe(client, wanted, contents, &earlier).await?;
    let mut rest = plan(wanted, &observed, how);
    rest.steps.retain(|step| matches!(step, Step::RemoveFile { .. }));
    let logins = Logins::default();
    execute::execute(client, &rest, contents, &logins, &mut ids, &mut Interrupt::new()?).await.map(drop)
}
