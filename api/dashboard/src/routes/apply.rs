//! `/apply`: the plan of a file, and then its changes.

use std::collections::HashMap;
use std::sync::Arc;
use std::time::Duration;

use axum::Extension;
use axum::body::Bytes;
use axum::extract::State;
use axum::response::{IntoResponse, Response};
use http::{HeaderMap, StatusCode};
use sha2::{Digest, Sha256};
use skep_manifest::reader::{Isolated, STANDARD_INPUT};
use skep_manifest::stack::StackService;
use skep_manifest::{Input, Options, Stack};
use skep_operations::Backend;
use skep_proto::model::stack::plan::{How, Prune, Refusal};
use skep_proto::model::stack::wanted::sources::Environment;
use skep_stack::settings::Values;
use skep_stack::{Request, StackError, StackLimit, Stacks};

use super::html;
use super::page::form_page;
use crate::App;
use crate::session::Session;
use crate::view::apply::{self, Applied, Outcome};
use crate::view::messages;

/// How long the page waits for the leader. It does not wait for tasks.
const WAIT: Duration = Duration::from_secs(20);

pub async fn show(State(app): State<App>, Extension(session): Extension<Session>, headers: HeaderMap) -> Response {
    answer(&app, &session, &headers, Applied::default()).await
}

/// The fields `text`, `stack`, `step` (`plan` or `apply`), and `seen`: the [`fingerprint`] of the plan that was shown.
pub async fn run(
    State(app): State<App>,
    Extension(session): Extension<Session>,
    headers: HeaderMap,
    body: Bytes,
) -> Response {
    if !session.may_deploy() {
        return answer(&app, &session, &headers, Applied::default()).await;
    }
    let mut fields: HashMap<String, String> = url::form_urlencoded::parse(&body).into_owned().collect();
    let mut take = |name: &str| fields.remove(name).unwrap_or_default();
    // Browsers send line ends as in MS-DOS.
    let text = take("text").replace("\r\n", "\n");
    let stack = take("stack");
    let step = take("step");
    let backend = app.observer.backend().by(&session.name);
    let seen = (step == "apply").then(|| take("seen"));
    let output =
        apply(backend, session.limit.clone(), text.clone(), stack.clone(), seen).await.map_err(|error| error.0);
    answer(&app, &session, &headers, Applied { text, stack, output: Some(output) }).await
}

/// The text for the user.
pub struct Refused(pub String);

impl From<StackError> for Refused {
    fn from(error: StackError) -> Self {
        Self(error.to_string())
    }
}

impl From<Vec<Refusal>> for Refused {
    fn from(refusals: Vec<Refusal>) -> Self {
        Self(refusals.iter().map(|one| format!("{}: {}", one.about, one.message)).collect::<Vec<_>>().join("\n"))
    }
}

/// Does what `skep apply --detach` does with standard input. Only shows the plan unless it is the one that was `seen`.
async fn apply(
    backend: Backend,
    limit: Option<StackLimit>,
    text: String,
    name: String,
    seen: Option<String>,
) -> Result<Outcome, Refused> {
    // Browsers drop a line end at the start of a text area.
    let file = fingerprint(&[&name, text.trim_start_matches('\n')]);
    let stacks = Arc::new(Stacks::new(backend)?.within(limit.clone()));
    let runtime = tokio::runtime::Handle::current();
    let of_thread = Arc::clone(&stacks);
    // Parsed files cannot move between threads, and large ones take a while.
    let read = skep_io::task::spawn_blocking(move || {
        let inputs = [Input { name: STANDARD_INPUT.to_owned(), text, directory: "/".into() }];
        let stack = Some(name).filter(|name| !name.is_empty());
        let options = Options { stack, directory: "/".into(), env_files: Some(Vec::new()), ..Options::default() };
        // `env_file: /etc/shadow` must not find the manager's.
        let name = skep_manifest::open(&inputs, &options, &Isolated).name;
        if name.is_empty() {
            return Err(Refused("the stack has no name: fill in the field Stack, or add name: to the file".into()));
        }
        if limit.is_some_and(|limit| !limit.has(&name)) {
            return Err(Refused(format!("{name} is none of your stacks")));
        }
        let Values { variables: stored, domain } = runtime.block_on(of_thread.values(&name))?;
        let mut options = Options { stored, domain, ..options };
        let is_sound = skep_manifest::open(&inputs, &options, &Isolated).is_sound();
        let last = if is_sound { runtime.block_on(of_thread.revisions(&name))?.pop() } else { None };
        // The stack of an environment stays one, as with `skep apply --stack`.
        if let Some(sources) = last.as_ref().and_then(|last| last.wanted.sources.as_deref())
            && let Some(environment) = &sources.environment
        {
            options.stack = Some(sources.project.clone());
            options.own_environment = Some(Environment { name: environment.name.clone(), has_override: false });
        }
        let opened = skep_manifest::open(&inputs, &options, &Isolated);
        let objects = last.as_ref().map_or(&[][..], |last| &last.wanted.objects);
        let needs_context = opened.is_sound() && opened.has_manifests(objects);
        let cluster =
            if needs_context { runtime.block_on(of_thread.context(&opened.name))? } else { Default::default() };
        let stack = opened.within(cluster).read(objects).map_err(|problems| Refused(problems.to_string()))?;
        Ok::<_, Refused>((Request::of(&stack, "the dashboard".to_owned(), last.as_ref()), stack))
    });
    let (request, stack) =
        read.await.map_err(|_| Refused("the file cannot be read: see the daemon's log".into()))??;
    let builds = unbuilt(&stack);
    if !builds.is_empty() {
        return Err(Refused(stack.locate(&builds)));
    }
    let request = Request { how: How { force: false, prune: Prune::Owned }, ..request };
    let outcome = apply_if_seen(&stacks, request, &file, seen).await?;
    let outcome = outcome.map_err(|refusals| Refused(stack.locate(&refusals)))?;
    Ok(Outcome { warnings: [stack.warnings, outcome.warnings].concat(), ..outcome })
}

/// Returns the plan of a request, and applies it only if it is the one that was `seen` for the same `input`.
pub async fn apply_if_seen(
    stacks: &Stacks,
    mut request: Request,
    input: &str,
    seen: Option<String>,
) -> Result<Result<Outcome, Vec<Refusal>>, Refused> {
    let stack = request.wanted.name.clone();
    let mut answer = stacks.apply(Request { dry_run: true, ..request.clone() }).await?;
    let shown = fingerprint(&[input, &answer.text]);
    // The plan lists them, and its form asks for consent.
    request.accepted_losses = answer.open_losses().iter().map(|loss| loss.name.clone()).collect();
    let losses = request.accepted_losses.clone();
    if !losses.is_empty() {
        answer.refusals.clear();
    }
    if seen.as_ref() == Some(&shown) {
        answer = stacks.apply(request).await?;
    }
    if !answer.refusals.is_empty() {
        return Ok(Err(answer.refusals));
    }
    let progress = match answer.accepted.as_ref().and_then(|accepted| accepted.apply) {
        Some(number) => stacks.progress(&stack, Some(number), WAIT).await?,
        None => None,
    };
    if let Some(failed) = progress.as_ref().filter(|progress| !progress.failures.is_empty()) {
        return Err(Refused(failed.failures.join("\n")));
    }
    Ok(Ok(Outcome {
        has_changes: !answer.plan.changes.is_empty(),
        losses,
        is_done: answer.accepted.is_some(),
        pending: progress.filter(|progress| !progress.has_ended).map_or(0, |progress| progress.pending),
        warnings: answer.warnings,
        plan: answer.text,
        is_other: seen.is_some_and(|seen| seen != shown),
        fingerprint: shown,
        stack,
    }))
}

pub fn fingerprint(texts: &[&str]) -> String {
    hex::encode(texts.iter().fold(Sha256::new(), |all, text| all.chain_update(Sha256::digest(text))).finalize())
}

/// Refusals for the services that have no image without a build.
fn unbuilt(stack: &Stack) -> Vec<Refusal> {
    let services = stack.parts.services.iter().filter(|s| s.build.as_ref().is_some_and(|build| !build.has_image));
    let refusal = |service: &StackService| Refusal {
        about: service.spec.annotations.name.clone(),
        message: "images cannot be built here: name an image, or run `skep apply` where the sources are".into(),
    };
    services.map(refusal).collect()
}

async fn answer(app: &App, session: &Session, headers: &HeaderMap, applied: Applied) -> Response {
    if !session.may_deploy() {
        let text = "Applying a file needs the role admin.";
        return html(StatusCode::FORBIDDEN, &messages::error("Not allowed", text)).into_response();
    }
    form_page(app, session, headers, "/apply", "Apply a file", apply::page(&applied)).await
}
