//! `skep apply`: changes the cluster to match files.
//!
//! `inputs` reads the files into a stack, and `builds` makes its images. `cluster` sends it to a manager, which plans and
//! writes it; `files` adds the mounted files. `wait` watches the release. `watch`
//! repeats all of it.
mod build_output;
mod builds;
mod checkout;
pub mod cluster;
pub mod commit;
pub mod export;
mod files;
pub mod for_run;
pub mod hints;
mod inputs;
mod interrupt;
mod production_files;
mod wait;
mod watch;

use std::time::Duration;

use anyhow::{Context, bail, ensure};
use clap::{ArgAction, Args, ValueEnum};
use files::FileFlags;
use inputs::reading_error;
use skep_io::task::boxed;
use skep_manifest::Stack;
use skep_proto::model::stack::plan::{How, Loss, Prune};
use skep_proto::model::stack::wanted::directives::Pull;
use skep_proto::units::parse_lenient_duration;
use skep_stack::{Accepted, Answer, CANCELLED, Request, ResolveImage, Revision, StackContext};

use super::consent::Consent;
use crate::client::{Client, is_forbidden};
pub use inputs::{InputFlags, compose_file, read_variables};
use interrupt::Interrupt;
use wait::{Show, Until};

const DEFAULT_TIMEOUT: &str = "10m";

/// Change the cluster to match files: one or more merged Compose files, or Kubernetes manifests
#[derive(Debug, Args)]
pub struct ApplyCommand {
    #[command(flatten)]
    inputs: InputFlags,
    #[command(flatten)]
    how: ApplyOptions,
    #[command(flatten)]
    files: FileFlags,
    /// Build the images of `build` sections; this is the default
    #[arg(long = "build", conflicts_with = "no_build")]
    _build: bool,
    /// Do not build; the images of `build` sections must already exist
    #[arg(long)]
    no_build: bool,
    /// Only show what would be changed
    #[arg(long)]
    dry_run: bool,
    /// Build and apply again when the files, the sources of builds or mounted files change, until Ctrl-C
    #[arg(long, conflicts_with = "dry_run")]
    watch: bool,
}

impl ApplyCommand {
    /// As `docker stack deploy`, which builds nothing.
    pub fn of_deploy(inputs: InputFlags, how: ApplyOptions) -> Self {
        Self { inputs, how, files: FileFlags::default(), _build: false, no_build: true, dry_run: false, watch: false }
    }
}

/// How to apply a stack
#[derive(Debug, Args)]
#[allow(clippy::struct_excessive_bools, reason = "Docker's flags")]
pub struct ApplyOptions {
    /// Remove everything of the stack that is not in the files or the revision, whatever its origin
    #[arg(long)]
    prune: bool,
    /// Remove nothing, not even what earlier applies of the same files created
    #[arg(long, conflicts_with = "prune")]
    no_prune: bool,
    /// Undo manual changes; this accepts no loss of data
    #[arg(long)]
    force: bool,
    /// Accept the loss that the plan lists under this name: a volume, a path, a variable, a host or a port
    #[arg(long, value_name = "NAME")]
    accept_loss: Vec<String>,
    /// Answer each question with yes: accept all losses, allow on nodes what the files need, and remove the services that may come from other files
    #[arg(short, long)]
    yes: bool,
    /// Send the stored credentials for the images' registries to the nodes that pull them
    #[arg(long)]
    with_registry_auth: bool,
    /// What to wait for
    #[arg(long, value_enum, default_value = "true", action = ArgAction::Set, num_args = 0..=1, default_missing_value = "true", require_equals = true)]
    wait: Until,
    /// The same as --wait=false
    #[arg(short, long)]
    detach: bool,
    /// Print only warnings and errors
    #[arg(short, long)]
    quiet: bool,
    /// Time limit for waiting, like 90s or 5m; 0s for none
    #[arg(long, default_value = DEFAULT_TIMEOUT)]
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
            accept_loss: Vec::new(),
            yes: false,
            with_registry_auth,
            wait: Until::Verdict,
            detach,
            quiet: false,
            timeout: "0s".to_owned(),
            output: Output::Text,
            resolve,
        }
    }

    /// For a release that changes variables, and so removes nothing.
    pub fn of_amendment(detach: bool, accept_loss: Vec<String>, yes: bool) -> Self {
        let timeout = DEFAULT_TIMEOUT.to_owned();
        Self { timeout, accept_loss, yes, ..Self::of_deploy(false, false, detach, ResolveImage::Changed) }
    }

    /// Sets `quiet`.
    #[must_use]
    pub fn quietly(self, quiet: bool) -> Self {
        Self { quiet, ..self }
    }

    /// Waits until no other apply of the stack is in progress, so that its revision can be read.
    pub async fn until_idle(&self, client: &Client, stack: &str) -> anyhow::Result<()> {
        cluster::until_idle(client, stack, self.is_quiet()).await
    }

    fn timeout(&self) -> anyhow::Result<Duration> {
        parse_lenient_duration(&self.timeout)
            .with_context(|| format!("--timeout {}: write a duration like 90s or 5m", self.timeout))
    }

    fn is_quiet(&self) -> bool {
        self.quiet || self.output == Output::Json
    }

    fn consent(&self) -> Consent {
        Consent::of(self.yes, self.output == Output::Text)
    }

    fn reading(&self) -> Reading {
        Reading::ForApply { is_quiet: self.is_quiet() }
    }

    fn how(&self) -> How {
        How::of_flags(self.force, self.prune, self.no_prune)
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

#[boxed(?Send)]
pub async fn run(command: ApplyCommand, client: &Client) -> anyhow::Result<()> {
    if command.watch {
        return watch::run(&command, client).await;
    }
    let ApplyCommand { inputs, how: flags, .. } = &command;
    if command.dry_run {
        return show_plan(client, inputs, &command.files, flags.how(), &flags.accept_loss, flags.output).await;
    }
    let (stack, last) = read(inputs, client, flags.how(), flags.reading()).await?;
    build_and_apply(&command, client, stack, inputs.names().join(", "), last).await
}

pub async fn diff(flags: DiffFlags, client: &Client) -> anyhow::Result<()> {
    show_plan(
        client,
        &flags.inputs,
        &FileFlags::default(),
        How { force: false, prune: Prune::Owned },
        &[],
        flags.output,
    )
    .await
}

async fn show_plan(
    client: &Client,
    inputs: &InputFlags,
    sent: &FileFlags,
    how: How,
    accepted: &[String],
    output: Output,
) -> anyhow::Result<()> {
    let (stack, last) = read(inputs, client, how, Reading::ForPlan).await?;
    let offers = sent.offers(stack.checkout.as_ref())?;
    let accepted_losses = accepted.iter().cloned().collect();
    let request = Request { how, offers, accepted_losses, ..Request::of(&stack, String::new(), last.as_ref()) };
    print_plan(client, request, Some(&stack), output).await
}

/// Shows what a rollback would change.
pub async fn show_rollback(client: &Client, request: Request, flags: &ApplyOptions) -> anyhow::Result<()> {
    let accepted_losses = flags.accept_loss.iter().cloned().collect();
    print_plan(client, Request { how: flags.how(), accepted_losses, ..request }, None, flags.output).await
}

async fn print_plan(client: &Client, request: Request, files: Option<&Stack>, output: Output) -> anyhow::Result<()> {
    let mut answer = files::submit(client, &mut Request { dry_run: true, ..request }, true).await?;
    if let Some(note) = files.and_then(builds::not_compared) {
        answer.text.push_str(&format!("note: {note}\n"));
        answer.plan.notes.push(note);
    }
    answer.warnings.iter().for_each(|warning| eprintln!("warning: {}", warning.trim_end()));
    print(&answer, output)?;
    refuse(files, &answer)
}

#[derive(Clone, Copy, PartialEq, Eq)]
enum Reading {
    ForPlan,
    /// Waits for an apply in progress, and opens a preview.
    ForApply {
        is_quiet: bool,
    },
}

/// Reads the files, with the objects of the last revision for reference. Prints warnings to standard error.
async fn read(
    inputs: &InputFlags,
    client: &Client,
    how: How,
    reading: Reading,
) -> anyhow::Result<(Stack, Option<Revision>)> {
    let mut given = inputs.gather()?;
    let mut last = Ok(None);
    let mut notes = Vec::new();
    if let Some(name) = Some(given.open()).filter(|opened| opened.is_named).map(|opened| opened.name) {
        if inputs.environment.is_preview() {
            let is_own = given.production(&name).as_deref() == skep_proto::model::stack::previews::project_of(&name);
            ensure!(is_own, "a project with `-pr-` in its name cannot have previews: name it with --stack");
            if reading != Reading::ForPlan {
                notes = cluster::open_preview(client, &name).await?;
            }
        }
        let found = tokio::try_join!(last_revision(client, &name, reading), cluster::values(client, &name));
        last = match found {
            // Without the stored variables, the files would seem to have problems.
            Err(error) if is_forbidden(&error) => return Err(error),
            Err(error) => Err(error),
            Ok((last, values)) => {
                let sources = last.as_ref().and_then(|last| last.wanted.sources.as_deref());
                if let Some(inputs) = sources.and_then(|sources| inputs.for_environment_of(sources)) {
                    return Box::pin(read(&inputs, client, how, reading)).await;
                }
                given.complete(values, sources);
                Ok(last)
            }
        };
    }
    let opened = given.open();
    // With `--prune`, objects that came from other files are removed, so they must not be referenced.
    let objects = match &last {
        Ok(Some(last)) if how.prune != Prune::Labelled => &last.wanted.objects[..],
        _ => &[],
    };
    let cluster = match &last {
        _ if !(opened.is_sound() && opened.has_manifests(objects)) => StackContext::default(),
        Ok(_) => cluster::context(client, &opened.name).await?,
        Err(_) => StackContext::of_any_cluster(),
    };
    // Problems in the files are reported before those of reaching the cluster.
    let mut stack = opened.within(cluster).read(objects).map_err(|problems| reading_error(&problems))?;
    if !inputs.service.is_empty() {
        stack.select(&inputs.service).map_err(|why| anyhow::anyhow!("--service: {why}"))?;
    }
    checkout::inspect(&mut stack, client, &inputs.import)?;
    if let Some(checkout) = &mut stack.checkout {
        checkout.has_default_files = inputs.takes_default_files();
        if let Ok(Some(last)) = &last {
            checkout.missing_files = checkout::missing_files(&last.wanted, &checkout.directory);
        }
    }
    if !inputs.is_of_repository() {
        checkout::check_environment(&mut stack, client).await?;
    }
    for service in stack.parts.services.iter().filter(|service| inputs.pull && service.build.is_none()) {
        stack.parts.directives.pulls.insert(service.spec.annotations.name.clone(), Pull::Now);
    }
    stack.warnings.extend(notes);
    stack.warnings.iter().for_each(|line| eprintln!("warning: {line}"));
    Ok((stack, last?))
}

async fn last_revision(client: &Client, stack: &str, reading: Reading) -> anyhow::Result<Option<Revision>> {
    if let Reading::ForApply { is_quiet } = reading {
        cluster::until_idle(client, stack, is_quiet).await?;
    }
    cluster::last_revision(client, stack).await
}

/// `source` names the files in the history.
async fn build_and_apply(
    command: &ApplyCommand,
    client: &Client,
    mut stack: Stack,
    source: String,
    last: Option<Revision>,
) -> anyhow::Result<()> {
    let offers = command.files.offers(stack.checkout.as_ref())?;
    if !command.no_build {
        builds::check_sources(&stack, last.as_ref())?;
        for note in production_files::notes(&stack)? {
            eprintln!("note: {note}");
        }
        builds::keep_apart(&mut stack);
        builds::run(client, &mut stack, command.how.quiet).await?;
    }
    let request = Request::of(&stack, source, last.as_ref());
    apply(client, Request { offers, ..request }, Some(&stack), &command.how).await
}

/// Has the cluster apply a stack, and waits for it and for the services. `files` is `None` for a rollback.
///
/// # Errors
/// Refused steps, errors of the cluster, and services that do not converge.
pub async fn apply(
    client: &Client,
    request: Request,
    files: Option<&Stack>,
    flags: &ApplyOptions,
) -> anyhow::Result<()> {
    // A wrong time limit must stop the command before anything is changed.
    flags.timeout()?;
    let how = flags.how();
    let mut request = Request {
        how,
        resolve: flags.resolve,
        accepted_losses: flags.accept_loss.iter().cloned().collect(),
        user_credentials: if flags.with_registry_auth { cluster::user_credentials(&request)? } else { String::new() },
        stop_at_doubts: how.prune == Prune::Owned && flags.consent() != Consent::Missing,
        ..request
    };
    let answer = files::submit(client, &mut request, flags.quiet).await?;
    continue_with(client, request, answer, files, flags).await
}

/// Asks the user what the manager's first answer to `request` leaves open, shows the plan, and waits for the release.
///
/// # Errors
/// Those of [`apply`].
pub async fn continue_with(
    client: &Client,
    mut request: Request,
    mut answer: Answer,
    files: Option<&Stack>,
    flags: &ApplyOptions,
) -> anyhow::Result<()> {
    let timeout = flags.timeout()?;
    let consent = flags.consent();
    // The manager has made the request of `skep env set`, without the flags.
    if answer.accepted.is_none() && flags.accept_loss.iter().any(|name| !request.accepted_losses.contains(name)) {
        request.accepted_losses.extend(flags.accept_loss.iter().cloned());
        answer = files::submit(client, &mut request, flags.quiet).await?;
    }
    if may_allow(&answer, consent)? {
        for (node, words) in &answer.allowances.nodes {
            super::node::policy(client, node, &words.clone().into_iter().collect::<Vec<_>>(), &[]).await?;
        }
        answer = files::submit(client, &mut request, flags.quiet).await?;
    }
    let losses = answer.open_losses();
    if !losses.is_empty() && may_lose(&losses, consent)? {
        request.accepted_losses.extend(losses.iter().map(|loss| loss.name.clone()));
        answer = files::submit(client, &mut request, flags.quiet).await?;
    }
    if answer.accepted.is_none() && answer.refusals.is_empty() {
        request.how.prune = if may_remove(&answer.doubts, consent)? { Prune::Doubtful } else { Prune::Owned };
        request.stop_at_doubts = false;
        answer = files::submit(client, &mut request, flags.quiet).await?;
    }
    refuse(files, &answer)?;
    let mut interrupt = Interrupt::new()?;
    if !flags.quiet {
        print(&answer, flags.output)?;
    }
    answer.warnings.iter().for_each(|warning| eprintln!("warning: {}", warning.trim_end()));
    let Accepted { apply, release, .. } = answer.accepted.context("the daemon did not accept the apply")?;
    let show = match flags.output {
        _ if flags.quiet => Show::Nothing,
        Output::Json => Show::Json,
        Output::Text => Show::Text,
    };
    let stack = &request.wanted.name;
    if let Some(number) = apply {
        let stopped = || "stopped waiting; the cluster has stored the apply, and completes it".to_owned();
        let failures = interrupt.or(cluster::until_ended(client, stack, number, show != Show::Text), stopped).await?;
        ensure!(failures.is_empty(), "{}", incomplete(&request, &failures));
    }
    if flags.wait == Until::Written || flags.detach {
        return Ok(());
    }
    // Without a release, nothing has changed and no service is awaited.
    let Some(number) = release else { return Ok(()) };
    let stopped = || "stopped waiting; the cluster has all changes, and continues to apply them".to_owned();
    interrupt.or(wait::wait(client, &request.wanted, number, flags.wait, timeout, show), stopped).await
}

/// The failures of an apply, and what the user can do.
fn incomplete(request: &Request, failures: &[String]) -> String {
    let mut text = failures.join("\n");
    if !failures.iter().any(|failure| failure == CANCELLED) {
        text.push_str("\nthe apply is incomplete: remove the cause and apply again");
        if request.last_revision > 0 {
            text.push_str(&format!(", or undo it with `skep stack rollback {}`", request.wanted.name));
        }
    }
    text
}

fn print(answer: &Answer, output: Output) -> anyhow::Result<()> {
    match output {
        Output::Text => print!("{}", answer.text),
        Output::Json => println!("{}", serde_json::to_string(&answer.plan)?),
    }
    Ok(())
}

/// Fails with all refusals, each with its location in the files.
fn refuse(files: Option<&Stack>, answer: &Answer) -> anyhow::Result<()> {
    let message = match files {
        _ if answer.refusals.is_empty() => return Ok(()),
        Some(files) => files.locate(&answer.refusals),
        None => answer.refusals.iter().map(|refusal| refusal.message.as_str()).collect::<Vec<_>>().join("\n"),
    };
    bail!("this cannot be done; nothing was changed\n{message}")
}

/// Asks for the allowances that the files need, if nothing else stands in the way.
fn may_allow(Answer { allowances, refusals, .. }: &Answer, consent: Consent) -> anyhow::Result<bool> {
    if refusals.is_empty() || allowances.refusals < refusals.len() {
        return Ok(false);
    }
    let lines: Vec<_> = refusals.iter().map(|refusal| skep_proto::text::printable(&refusal.message)).collect();
    consent.agrees(&format!(
        "{}\nskep can run that command now. The allowance then holds for all services on that node.",
        lines.join("\n")
    ))
}

fn may_lose(losses: &[&Loss], consent: Consent) -> anyhow::Result<bool> {
    let lines: Vec<_> = losses.iter().map(|loss| skep_proto::text::printable(&loss.text)).collect();
    consent.agrees(&format!("This change has effects that need your consent:\n  {}", lines.join("\n  ")))
}

/// Asks whether to remove services that may come from earlier versions of these files, or from others.
fn may_remove(doubts: &[String], consent: Consent) -> anyhow::Result<bool> {
    let warning = format!(
        "The stack has services that are not in these files, and may be from others:\n  {}\nThey will be removed.",
        doubts.join("\n  ")
    );
    consent.agrees(&warning)
}
