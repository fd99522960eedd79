//! The commands that begin a release. They read the files as the client does, and call the manager's real [`Stacks`].
//!
//! [`Stacks`]: skep_stack::Stacks

use std::collections::BTreeMap;
use std::io;
use std::path::Path;
use std::time::Duration;

use anyhow::Context;
use clap::Parser;
use skep_manifest::{Disk, Input, Options};
use skep_proto::model::repository::Confidential;
use skep_proto::model::stack::plan::{How, Prune};
use skep_proto::model::stack::release::State;
use skep_stack::settings::Values;
use skep_stack::{Answer, Request, Revision, Rollback, StackError, Unattended, VariablesOutcome, VariablesRequest};

use crate::program::duration;
use crate::shell::{Output, PROJECT, Shell};

/// The client's flags of the same names.
#[derive(Parser)]
#[allow(clippy::struct_excessive_bools, reason = "they are flags")]
pub struct ApplyFlags {
    revision: Option<u64>,
    #[arg(short)]
    file: Vec<String>,
    #[arg(short)]
    quiet: bool,
    #[arg(short)]
    detach: bool,
    #[arg(long)]
    dry_run: bool,
    #[arg(long)]
    force: bool,
    #[arg(long)]
    prune: bool,
    #[arg(long)]
    no_prune: bool,
    #[arg(long)]
    keep_secrets: bool,
    #[arg(long)]
    accept_loss: Vec<String>,
    #[arg(long)]
    service: Vec<String>,
    #[arg(long)]
    profile: Vec<String>,
    #[arg(long, default_value = "10m", value_parser = duration)]
    timeout: Duration,
}

/// Where the wanted stack comes from. The maps are the variables of the command.
pub enum Source {
    Files(BTreeMap<String, String>),
    /// The files as `docker stack deploy` reads them.
    Swarm(BTreeMap<String, String>),
    /// The files in a repository that the stack follows.
    Commit,
}

impl Shell {
    pub async fn apply(&self, source: Source, flags: ApplyFlags) -> anyhow::Result<Output> {
        let mut output = Vec::new();
        if !flags.dry_run {
            match self.open_preview().await {
                Ok(notes) => output.extend(notes),
                Err(error) => return Ok(vec![format!("error: {error}")]),
            }
        }
        let revisions = self.stacks.revisions(&self.stack()).await?;
        let no_prune = flags.no_prune || matches!(source, Source::Swarm(_));
        let prune = How::of_flags(flags.force, flags.prune, no_prune).prune;
        match self.request(source, &flags, self.stacks.values(&self.stack()).await?, &revisions, &mut output) {
            Ok(request) => self.release(request, prune, &flags, output).await,
            Err(why) => Ok(vec![format!("error: {why}")]),
        }
    }

    /// `skep stack rollback`.
    pub async fn roll_back(&self, flags: ApplyFlags) -> anyhow::Result<Output> {
        let prune = How::of_flags(flags.force, flags.prune, flags.no_prune).prune;
        let rollback = Rollback { revision: flags.revision, keep_secrets: flags.keep_secrets };
        match self.stacks.rollback(&self.stack(), rollback).await {
            Ok(request) => self.release(request, prune, &flags, Vec::new()).await,
            Err(error) => Ok(vec![format!("error: {error}")]),
        }
    }

    /// `skep env set` and `unset`.
    pub async fn change_variable(&self, name: &str, value: Option<&str>, no_release: bool) -> anyhow::Result<Output> {
        let mut request = VariablesRequest { no_release, ..VariablesRequest::default() };
        if let Some(value) = value {
            request.set.insert(name.into(), Confidential(value.into()));
        } else {
            request.unset.insert(name.into());
        }
        self.cluster.journal.lock().clear();
        let changed = match self.stacks.change_variables(&self.stack(), request).await {
            Ok(changed) => changed,
            Err(error) => return Ok(vec![format!("error: {error}")]),
        };
        let unused = changed.unused.iter().map(|name| format!("no service uses {name}"));
        let output = changed.warnings.into_iter().chain(unused).map(|warning| format!("warning: {warning}")).collect();
        match changed.outcome {
            VariablesOutcome::Stored | VariablesOutcome::AwaitsFirstApply => Ok(output),
            VariablesOutcome::Applied { answer, .. } => {
                self.show_and_wait(*answer, &ApplyFlags::try_parse_from(["skep"])?, output).await
            }
            VariablesOutcome::Failed(why) => Ok(vec![format!("error: {why}")]),
        }
    }

    async fn release(
        &self,
        request: Request,
        prune: Prune,
        flags: &ApplyFlags,
        output: Output,
    ) -> anyhow::Result<Output> {
        let how = How { force: flags.force, prune };
        let accepted_losses = flags.accept_loss.iter().cloned().collect();
        self.cluster.journal.lock().clear();
        let answer = match self.submit(Request { how, accepted_losses, dry_run: flags.dry_run, ..request }).await {
            Ok(answer) => answer,
            Err(StackError::Control(error)) => return Err(error.into()),
            Err(error) => return Ok(vec![format!("error: {error}")]),
        };
        self.show_and_wait(answer, flags, output).await
    }

    async fn show_and_wait(&self, answer: Answer, flags: &ApplyFlags, mut output: Output) -> anyhow::Result<Output> {
        let Answer { text, warnings, refusals, accepted, .. } = answer;
        if !flags.quiet && refusals.is_empty() {
            output.push(text);
        }
        output.extend(warnings.iter().map(|warning| format!("warning: {warning}")));
        output.extend(refusals.iter().map(|refusal| format!("refused: {}", refusal.message)));
        let Some(accepted) = accepted else { return Ok(output) };
        if accepted.apply.is_some() {
            let progress = self.stacks.progress(&self.stack(), accepted.apply, flags.timeout).await?;
            let progress = progress.context("it has no record")?;
            output.extend(progress.failures.iter().map(|failure| format!("incomplete: {failure}")));
        }
        if accepted.release.is_some() && !flags.detach {
            output.extend(self.verdict(accepted.release, flags.timeout).await?);
        }
        Ok(output)
    }

    /// The error is one that the client would print.
    fn request(
        &self,
        source: Source,
        flags: &ApplyFlags,
        values: Values,
        revisions: &[Revision],
        output: &mut Output,
    ) -> Result<Request, String> {
        let is_swarm = matches!(source, Source::Swarm(_));
        let is_commit = matches!(source, Source::Commit);
        let environment = match source {
            Source::Files(variables) | Source::Swarm(variables) => variables,
            Source::Commit => BTreeMap::new(),
        };
        let input = |name: &String| {
            let text = self.files.get(name).ok_or_else(|| format!("there is no file {name}"))?.clone();
            Ok(Input { name: name.clone(), text, directory: self.directory.clone() })
        };
        let mut files = if flags.file.is_empty() { self.default_files() } else { flags.file.clone() };
        let mut own_environment = self.environment.clone();
        if let Some(own) = &mut own_environment {
            let own_file = format!("compose.{}.yml", own.suffix());
            own.has_override = self.files.contains_key(&own_file);
            if own.has_override {
                files.push(own_file);
            }
        }
        let inputs: Vec<Input> = files.iter().map(input).collect::<Result<_, String>>()?;
        let directory = self.directory.clone();
        let profiles = flags.profile.clone();
        let options =
            Options { stack: Some(PROJECT.into()), directory, environment, profiles, is_swarm, ..Options::default() };
        let options = Options { stored: values.variables, domain: values.domain, own_environment, ..options };
        let last = revisions.last().map(|last| &last.wanted);
        let dotenv = last.and_then(|last| last.sources.as_ref()?.dotenv()).filter(|text| !text.is_empty());
        let earlier_dotenv = if self.is_file(&options.dotenv()) { None } else { dotenv.cloned() };
        let options = Options { earlier_dotenv, ..options };
        let mut stack = skep_manifest::read(&inputs, &options, self).map_err(|problems| problems.to_string())?;
        if !flags.service.is_empty() {
            stack.select(&flags.service).map_err(|error| error.to_string())?;
        }
        stack.checkout.iter_mut().for_each(|checkout| {
            checkout.is_commit = is_commit;
            checkout.is_pushed = is_commit;
            checkout.has_default_files = flags.file.is_empty();
            let earlier = last.iter().flat_map(|last| last.origins.values().flatten());
            let is_missing = |path: &&String| !self.files.contains_key(path.rsplit('/').next().unwrap_or_default());
            checkout.missing_files = earlier.filter(is_missing).cloned().collect();
            self.find_paths(checkout);
        });
        output.extend(stack.warnings.iter().map(|warning| format!("warning: {warning}")));
        let request = Request::of(&stack, files.join(", "), revisions.last());
        Ok(Request { unattended: is_commit.then(Unattended::default), ..request })
    }

    /// Compose's main file, and its override if there is one.
    fn default_files(&self) -> Vec<String> {
        let stem = if self.files.contains_key("docker-compose.yml") { "docker-compose" } else { "compose" };
        let mut files = vec![format!("{stem}.yml")];
        let own_override = format!("{stem}.override.yml");
        if self.files.contains_key(&own_override) {
            files.push(own_override);
        }
        files
    }

    /// Waits for the verdict on a release, or without a number on the last one.
    pub async fn verdict(&self, number: Option<u64>, timeout: Duration) -> anyhow::Result<Output> {
        let mut settled = self.cluster.settled.subscribe();
        let deadline = tokio::time::Instant::now() + timeout;
        let number = loop {
            let all = self.stacks.releases(&self.stack()).await?;
            let release = all.iter().rfind(|one| number.is_none_or(|number| one.number == number));
            let release = release.context("there is no release")?;
            if !release.state.is_open() || tokio::time::timeout_at(deadline, settled.changed()).await.is_err() {
                break release.number;
            }
        };
        let status = self.stacks.release(&self.stack(), number).await?;
        let troubled = status.services.iter().filter(|one| !(one.is_ready() && one.trouble.is_empty()));
        let troubled = troubled.map(|one| format!("service {}: {}", one.name, one.summary()));
        Ok(match &status.state {
            State::Succeeded => troubled.chain(["the release has succeeded".into()]).collect(),
            State::Running | State::Undoing(_) => troubled.chain(["the release continues".into()]).collect(),
            State::Superseded { by_revision, .. } => vec![format!("revision {by_revision} has replaced the release")],
            State::Undone(failure) | State::Failed(failure) => {
                [format!("failed: {failure}")].into_iter().chain(failure.outcome(&self.stack())).collect()
            }
        })
    }
}

impl Disk for Shell {
    fn read(&self, path: &Path, _: usize) -> io::Result<Vec<u8>> {
        let name = path.strip_prefix(&self.directory).ok().and_then(Path::to_str);
        Ok(name.and_then(|name| self.files.get(name)).ok_or(io::ErrorKind::NotFound)?.clone().into())
    }
}
