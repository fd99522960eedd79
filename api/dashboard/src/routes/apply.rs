//! `/apply`: the plan of a file, and then its changes.

use std::collections::HashMap;
use std::sync::Arc;
use std::time::Duration;

use axum::Extension;
use axum::body::Bytes;
use axum::extract::State;
use axum::response::{IntoResponse, Response};
use http::{HeaderMap, StatusCode};
use skep_manifest::plan::{How, Prune};
use skep_manifest::reader::{Isolated, STANDARD_INPUT};
use skep_manifest::{Input, Options};
use skep_operations::Backend;
use skep_proto::model::role::Role;
use skep_stack::{Request, StackError, Stacks};

use super::page::respond_once;
use super::{failed, html};
use crate::App;
use crate::session::Session;
use crate::view::apply::{self, Applied, Outcome};
use crate::view::{self, Context, messages};

/// How long the page waits for the leader. It does not wait for tasks.
const WAIT: Duration = Duration::from_secs(20);

pub async fn show(State(app): State<App>, Extension(session): Extension<Session>, headers: HeaderMap) -> Response {
    answer(&app, &session, &headers, Applied::default()).await
}

/// The fields `text`, `stack`, and `step`: `plan` or `apply`.
pub async fn run(
    State(app): State<App>,
    Extension(session): Extension<Session>,
    headers: HeaderMap,
    body: Bytes,
) -> Response {
    if session.role < Role::Admin {
        return answer(&app, &session, &headers, Applied::default()).await;
    }
    let mut fields: HashMap<String, String> = url::form_urlencoded::parse(&body).into_owned().collect();
    let mut take = |name: &str| fields.remove(name).unwrap_or_default();
    // Browsers send line ends as in MS-DOS.
    let (text, stack, step) = (take("text").replace("\r\n", "\n"), take("stack"), take("step"));
    let backend = app.observer.backend().by(&session.name);
    let output = apply(backend, text.clone(), stack.clone(), step != "apply").await.map_err(|error| error.0);
    answer(&app, &session, &headers, Applied { text, stack, output: Some(output) }).await
}

/// The text for the user.
struct Refused(String);

impl From<StackError> for Refused {
    fn from(error: StackError) -> Self {
        Self(error.to_string())
    }
}

/// Does what `skep apply --detach` does with standard input.
async fn apply(backend: Backend, text: String, name: String, dry_run: bool) -> Result<Outcome, Refused> {
    let (stacks, runtime) = (Arc::new(Stacks::new(backend)?), tokio::runtime::Handle::current());
    let of_thread = Arc::clone(&stacks);
    // Parsed files cannot move between threads, and large ones take a while.
    let read = tokio::task::spawn_blocking(move || {
        let input = Input { name: STANDARD_INPUT.to_owned(), text, directory: "/".into() };
        let stack = Some(name).filter(|name| !name.is_empty());
        let options = Options { stack, directory: "/".into(), env_files: Some(Vec::new()), ..Options::default() };
        // `env_file: /etc/shadow` must not find the manager's.
        let opened = skep_manifest::open(&[input], &options, &Isolated);
        let last = if opened.is_sound() { runtime.block_on(of_thread.revisions(&opened.name))?.pop() } else { None };
        let objects = last.as_ref().map_or(&[][..], |last| &last.wanted.objects);
        let stack = opened.read(objects).map_err(|problems| Refused(problems.to_string()))?;
        Ok::<_, Refused>((Request::of(&stack, "the dashboard".to_owned(), last.as_ref()), stack))
    });
    let (request, stack) =
        read.await.map_err(|_| Refused("the file cannot be read: see the daemon's log".into()))??;
    let answer = stacks.apply(Request { dry_run, how: How { force: false, prune: Prune::Owned }, ..request }).await?;
    if !answer.refusals.is_empty() {
        return Err(Refused(stack.locate(&answer.refusals)));
    }
    let progress = match answer.accepted.as_ref().and_then(|accepted| accepted.apply) {
        Some(number) => stacks.progress(&stack.name, Some(number), WAIT).await?,
        None => None,
    };
    if let Some(failed) = progress.as_ref().filter(|progress| !progress.failures.is_empty()) {
        return Err(Refused(failed.failures.join("\n")));
    }
    Ok(Outcome {
        has_changes: !answer.plan.changes.is_empty(),
        is_done: answer.accepted.is_some(),
        pending: progress.filter(|progress| !progress.has_ended).map_or(0, |progress| progress.pending),
        warnings: [stack.warnings, answer.warnings].concat(),
        plan: answer.text,
    })
}

async fn answer(app: &App, session: &Session, headers: &HeaderMap, applied: Applied) -> Response {
    if session.role < Role::Admin {
        let text = "Applying a file needs the role admin.";
        return html(StatusCode::FORBIDDEN, &messages::error("Not allowed", text)).into_response();
    }
    let snapshot = match app.observer.snapshot(Duration::from_secs(1)).await {
        Ok(snapshot) => snapshot,
        Err(error) => return failed(&error),
    };
    let loads = view::ContainerLoads::new();
    let cx = Context { snapshot: &snapshot, role: session.role, path: "/apply", loads: &loads };
    respond_once(headers, &view::shell(&cx, "Apply a file", false, &apply::page(&applied)))
}
