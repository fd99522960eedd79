//! The calls of `/skep/stacks`, and the one that changes variables.

use std::time::Duration;

use anyhow::{Context, anyhow, bail};
use http::Method;
use indicatif::{ProgressBar, ProgressStyle};
use serde::de::DeserializeOwned;
use skep_docker_json::stack::RevisionJson;
use skep_proto::model::container::RegistryAuth;
use skep_proto::model::credentials::Credentials;
use skep_stack::release::ReleaseStatus;
use skep_stack::settings::Values;
use skep_stack::{
    Answer, Exported, Progress, Request, Revision, Rollback, StackContext, VariablesAnswer, VariablesRequest,
};
use tokio::time::Instant;

use super::wait::{POLL, UNREACHABLE_TIMEOUT};
use crate::client::{ApiError, Client, credentials, encode, is_not_found};

/// How long an apply may stay at one step: longer than the leader repeats a removal.
const STALL_TIMEOUT: Duration = Duration::from_secs(180);

fn path(stack: &str, rest: &str) -> String {
    format!("/skep/stacks/{}/{rest}", encode(stack))
}

/// Unlike [`Client::get`] it does not read by Go's rules: revisions must stay as they are stored.
async fn get<T: DeserializeOwned>(client: &Client, path: &str) -> anyhow::Result<T> {
    let answer = client.call(Method::GET, path, None).await?;
    serde_json::from_slice(&answer).context("the daemon's answer has an unexpected form")
}

pub async fn submit(client: &Client, request: &Request) -> anyhow::Result<Answer> {
    let route = "/skep/stacks/apply";
    let mut answer = client.post(route, request).await;
    // The leader may just have undone a release. After another client's revision, this is refused again.
    if answer.as_ref().is_err_and(|error| error.downcast_ref::<ApiError>().is_some_and(|error| error.status == 409)) {
        until_idle(client, &request.wanted.name, true).await?;
        answer = client.post(route, request).await;
    }
    let in_doubt = |error: anyhow::Error| match request.dry_run || error.is::<ApiError>() {
        true => error,
        false => error.context(
            "the apply may have been written; apply the same files again to see whether it was, and to complete it",
        ),
    };
    let answer = answer.map_err(in_doubt)?;
    serde_json::from_slice(&answer).context("the daemon's plan has an unexpected form")
}

/// The user's credentials for the images of a request.
pub fn user_credentials(request: &Request) -> anyhow::Result<String> {
    let mut all = Credentials::default();
    for image in request.wanted.images() {
        // Each lookup may start a program.
        if all.for_image(&image).is_none()
            && let Some(header) = credentials::header_for(&image)?
        {
            all.insert(&image, &RegistryAuth(header));
        }
    }
    Ok(all.header())
}

/// The revisions of a stack, oldest first.
pub async fn revisions(client: &Client, stack: &str) -> anyhow::Result<Vec<Revision>> {
    let all: Vec<RevisionJson> = get(client, &path(stack, "revisions")).await?;
    Ok(all.into_iter().map(|one| one.0).collect())
}

pub async fn last_revision(client: &Client, stack: &str) -> anyhow::Result<Option<Revision>> {
    Ok(get::<Vec<RevisionJson>>(client, &path(stack, "revisions?last=true")).await?.pop().map(|last| last.0))
}

pub async fn context(client: &Client, stack: &str) -> anyhow::Result<StackContext> {
    get(client, &path(stack, "context")).await
}

pub async fn values(client: &Client, stack: &str) -> anyhow::Result<Values> {
    get(client, &path(stack, "variables")).await
}

/// Returns notes.
pub async fn open_preview(client: &Client, stack: &str) -> anyhow::Result<Vec<String>> {
    let answer = client.call(Method::POST, &path(stack, "preview"), None).await?;
    serde_json::from_slice(&answer).context("the daemon's answer has an unexpected form")
}

pub async fn change_variables(
    client: &Client,
    stack: &str,
    request: &VariablesRequest,
) -> anyhow::Result<VariablesAnswer> {
    match client.post(&format!("/skep/follows/{}/variables", encode(stack)), request).await {
        Err(error) if is_not_found(&error) => Err(earlier_manager("change variables")),
        answer => serde_json::from_slice(&answer?).context("the daemon's answer has an unexpected form"),
    }
}

/// For a route that a manager of 0.6.0 lacks.
pub fn earlier_manager(action: &str) -> anyhow::Error {
    anyhow!(
        "this manager runs an earlier release, which cannot {action} for this client; nothing was changed: use an \
         upgraded manager, or the `skep` of the manager's release"
    )
}

pub async fn rollback(client: &Client, stack: &str, rollback: Rollback) -> anyhow::Result<Request> {
    let revision = rollback.revision.map(|number| format!("&revision={number}")).unwrap_or_default();
    let route = path(stack, &format!("rollback?keep_secrets={}{revision}", rollback.keep_secrets));
    match get(client, &route).await {
        Err(error) if is_not_found(&error) => Err(earlier_manager("roll back")),
        answer => answer,
    }
}

pub async fn release(client: &Client, stack: &str, number: u64) -> anyhow::Result<ReleaseStatus> {
    get(client, &path(stack, &format!("releases/{number}"))).await
}

pub async fn export(client: &Client, stack: &str, format: &str) -> anyhow::Result<Exported> {
    get(client, &path(stack, &format!("export?format={format}"))).await
}

/// The last apply of a stack, while the cluster remembers it.
pub async fn last_apply(client: &Client, stack: &str) -> anyhow::Result<Option<Progress>> {
    get(client, &path(stack, "progress")).await
}

/// Waits for an apply that another client has started, or has left.
pub async fn until_idle(client: &Client, stack: &str, is_quiet: bool) -> anyhow::Result<()> {
    if let Some(earlier) = last_apply(client, stack).await?.filter(|earlier| !earlier.has_ended) {
        if !is_quiet {
            eprintln!("waiting for an earlier apply of the stack {stack}");
        }
        until_ended(client, stack, earlier.apply, is_quiet).await?;
    }
    Ok(())
}

/// Waits until the leader has ended an apply, and returns its failures. Shows a bar on a terminal.
pub async fn until_ended(client: &Client, stack: &str, apply: u64, is_quiet: bool) -> anyhow::Result<Vec<String>> {
    let bar = if is_quiet { ProgressBar::hidden() } else { ProgressBar::new(1) };
    bar.set_style(ProgressStyle::with_template("[{bar:30}] {pos}/{len} steps").expect("the template is ours"));
    let mut answered = Instant::now();
    let mut moved = Instant::now();
    let mut pending = usize::MAX;
    loop {
        // The daemon holds each request for a moment.
        let progress = match get::<Option<Progress>>(client, &path(stack, &format!("progress?apply={apply}"))).await {
            Ok(progress) => progress.context("the cluster no longer has a record of the apply")?,
            Err(_) if answered.elapsed() < UNREACHABLE_TIMEOUT => {
                tokio::time::sleep(POLL).await;
                continue;
            }
            Err(error) => {
                return Err(error.context("the cluster has stored the apply and completes it, but cannot be reached"));
            }
        };
        if progress.has_ended {
            return Ok(progress.failures);
        }
        answered = Instant::now();
        if progress.pending != pending {
            moved = answered;
            pending = progress.pending;
        } else if moved.elapsed() > STALL_TIMEOUT {
            bail!("the apply is stuck with {pending} of {} steps left: see the log of the leader", progress.steps);
        }
        bar.set_length(progress.steps as u64);
        bar.set_position(progress.steps.saturating_sub(pending) as u64);
    }
}
