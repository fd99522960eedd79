//! Makes a release of a commit of a followed repository. This is the only part of a deployment that touches the
//! repository's files, so it runs confined to the checkout, and ends when the manager has accepted or refused the commit.

pub(super) mod build_inputs;
mod images;

use std::collections::BTreeMap;
use std::path::{Path, PathBuf};

use anyhow::{Context, bail};
use http::StatusCode;
use skep_docker_json::stack::WantedJson;
use skep_manifest::Stack;
use skep_proto::digest::Digest;
use skep_proto::model::follow::{Cause, Phase};
use skep_proto::model::stack::plan::How;
use skep_proto::model::stack::wanted::Wanted;
use skep_proto::model::stack::wanted::checkout::PathKind;
use skep_stack::follow::{Failure, Order, Report};
use skep_stack::{Answer, Request};

use self::images::Images;
use super::inputs::ReadingError;
use super::{FileFlags, InputFlags, Reading, cluster, files};
use crate::client::{ApiError, Client};
use crate::output::chain;

/// Places of mistakes that a cause names.
const MAX_PLACES: usize = 5;

/// Reads an [`Order`] from standard input, and the files below the current directory. Writes reports to standard
/// output, and a failure too.
///
/// # Errors
/// When there is no order.
pub async fn propose_commit(client: &Client) -> anyhow::Result<()> {
    let order: Order = serde_json::from_reader(std::io::stdin().lock()).context("reading the order")?;
    if let Err(error) = propose(order, client).await {
        write(&Err(failure(&error, Cause::Files { places: Vec::new() })));
    }
    Ok(())
}

/// Plans first, so that nothing is built for a commit that is refused.
async fn propose(order: Order, client: &Client) -> anyhow::Result<()> {
    let Order { stack: name, environment, commit, files, no_build, flags, is_requested, vault, held } = order;
    let mut inputs =
        InputFlags::of_repository(&name, &environment, files.into_iter().map(PathBuf::from).collect(), vault);
    inputs.import = flags.import;
    inputs.pull = flags.pull;
    inputs.commit = Some(commit.id.clone());
    let how = How::of_flags(flags.force, flags.prune, flags.no_prune);
    let (mut stack, last) = super::read(&inputs, client, how, Reading::ForApply { is_quiet: true }).await?;
    report(Report::Warnings(stack.warnings.clone()));
    check_mounts(&mut stack)?;
    if !no_build {
        super::builds::keep_apart(&mut stack);
    }
    stack.checkout.iter_mut().for_each(|checkout| checkout.is_pushed = !is_requested);
    let sent = FileFlags { send_files: flags.send_files, keep_data: flags.keep_data, keep_files: flags.keep_files };
    let source = format!("commit {} by {}: {}", commit.short_id(), commit.author, commit.subject);
    let given = Request {
        how,
        offers: sent.offers(stack.checkout.as_ref())?,
        accepted_losses: flags.accept_loss.into_iter().collect(),
        ..Request::of(&stack, source, last.as_ref())
    };
    let mut images = Images::default();
    if !no_build {
        let revisions = if flags.rebuild { Vec::new() } else { cluster::revisions(client, &name).await? };
        images = Images::of(&stack, &revisions)?;
    }
    let (answer, planned) = loop {
        let mut request = Request { dry_run: true, ..images.add_to(&given) };
        let answer = files::submit(client, &mut request, true).await?;
        if !matches!(&answer.cause, Some(Cause::Images { services }) if images.forget(services)) {
            break (answer, request);
        }
    };
    if held == Some(result(&given, &planned, &images, &answer.pulled)) {
        report(Report::Phase(Phase::Held));
        return Ok(());
    }
    if !answer.refusals.is_empty() {
        record(&answer)?;
    }
    report(Report::Plan(answer.text));
    report(Report::Phase(Phase::Building));
    images.build(&name, flags.rebuild, client).await?;
    report(Report::Result(result(&given, &planned, &images, &answer.pulled)));
    let answer = files::submit(client, &mut images.add_to(&given), true).await;
    record(&answer.map_err(|error| failure(&error, Cause::Release))?)
}

/// See [`Deployment::result`](skep_proto::model::follow::Deployment::result). `planned` has listed the mounted files.
fn result(given: &Request, planned: &Request, images: &Images, pulled: &[String]) -> Digest {
    let mounted: BTreeMap<_, _> = planned.offers.paths.iter().map(|(path, offer)| (path, &offer.id)).collect();
    let mut wanted = Wanted { sources: None, ..given.wanted.clone() };
    // These two depend on flags, which are given once.
    wanted.directives.pulls.clear();
    wanted.checkout = None;
    Digest::of(
        serde_json::json!([WantedJson(wanted), given.contents, mounted, images.inputs(), pulled])
            .to_string()
            .as_bytes(),
    )
}

/// Reports the manager's answer, and fails if that is a refusal.
fn record(answer: &Answer) -> anyhow::Result<()> {
    let retry = format!("skep stack retry {}", answer.plan.stack);
    let kept =
        answer.doubts.iter().map(|name| format!("{name} is not in the files, and stays: `{retry} --prune` removes it"));
    let changed = answer.plan.drift.iter().map(|drift| &drift.service);
    let changed = changed.map(|name| format!("{name} keeps a manual change: `{retry} --force` undoes it"));
    report(Report::Plan(answer.text.clone()));
    report(Report::Warnings(answer.warnings.iter().cloned().chain(kept).chain(changed).collect()));
    let Some(accepted) = &answer.accepted else {
        let lines = answer.refusals.iter().map(|refusal| refusal.message.as_str()).chain(["nothing was changed"]);
        bail!(Failure::new(
            answer.cause.clone().unwrap_or(Cause::Refused),
            lines.into_iter().collect::<Vec<_>>().join("\n")
        ));
    };
    report(Report::Accepted { apply: accepted.release, revision: accepted.revision });
    Ok(())
}

/// `otherwise` is the cause of an error whose type says nothing.
fn failure(error: &anyhow::Error, otherwise: Cause) -> Failure {
    let text = chain(error);
    if let Some(known) = error.downcast_ref::<Failure>() {
        return known.clone();
    }
    if let Some(ReadingError(problems)) = error.downcast_ref() {
        let all = problems.all().iter().take(MAX_PLACES).map(|problem| problem.location);
        let places = all.map(|at| format!("{}:{}", problems.name(at.file).trim_start_matches("./"), at.line.max(1)));
        return Failure::new(Cause::Files { places: places.collect() }, text);
    }
    match error.downcast_ref::<ApiError>().map(|error| error.status) {
        Some(StatusCode::FORBIDDEN) => {
            let advice = "a followed repository has the rights of a token that is limited to stacks, and only `skep \
             stack follow --admin` allows this";
            Failure::new(Cause::Refused, format!("{text}\n{advice}"))
        }
        Some(StatusCode::CONFLICT) => Failure::new(Cause::Interrupted, text),
        Some(status) if status.is_server_error() => Failure::new(Cause::Interrupted, text),
        Some(_) => Failure::new(Cause::Refused, text),
        None => Failure::new(otherwise, text),
    }
}

fn report(report: Report) {
    write(&Ok(report));
}

fn write(line: &Result<Report, Failure>) {
    println!("{}", serde_json::json!(line));
}

/// No node has the checkout, so its mounts are storage of the stack. A missing path would become an empty folder.
fn check_mounts(stack: &mut Stack) -> anyhow::Result<()> {
    let Some(checkout) = &mut stack.checkout else { return Ok(()) };
    let repository = std::env::current_dir()?;
    checkout.identity = None;
    checkout.is_commit = true;
    for (written, path) in &mut checkout.paths {
        path.is_large = false;
        let absolute = Path::new(&path.absolute);
        let is_dangling =
            path.kind == PathKind::Missing && absolute.ancestors().any(|part| part.is_symlink() && !part.exists());
        if is_dangling || !absolute.canonicalize().as_deref().unwrap_or(absolute).starts_with(&repository) {
            bail!("the mounted path {written} leads out of the repository; nothing was changed");
        }
        path.digests = super::files::digests::of_commit(absolute);
    }
    Ok(())
}
