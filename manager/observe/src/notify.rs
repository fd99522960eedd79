//! Sends findings to webhooks: the leader all of them, and any manager that there is no leader.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use futures_util::future::join_all;
use reqwest::StatusCode;
use serde_json::Value;
use skep_control::ControlPlane;
use skep_operations::Backend;
use skep_proto::model::document::records::Undelivered;
use skep_proto::model::finding::Finding;
use skep_proto::model::{Document, DocumentId, Timestamp};
use tokio::time::{Instant, MissedTickBehavior};
use tokio_util::sync::CancellationToken;

use crate::findings;
use crate::notifications::{self, Memory, Webhook};
use crate::overview::{Audience, Overview};

/// Time between two looks at the cluster.
const INTERVAL: Duration = Duration::from_secs(5);
/// Time limit of a message.
const TIMEOUT: Duration = Duration::from_secs(10);

/// The answers that are about a message's content or size. A filter in front of a receiver answers 403.
const REFUSALS: [StatusCode; 4] =
    [StatusCode::BAD_REQUEST, StatusCode::FORBIDDEN, StatusCode::PAYLOAD_TOO_LARGE, StatusCode::UNPROCESSABLE_ENTITY];

type Webhooks = [(Arc<Document>, Webhook)];

/// Runs until `stop`. Without webhooks it does nothing but look for them.
pub async fn run(backend: Backend, stop: CancellationToken) {
    let mut leading = Leading::default();
    let mut leaderless = Leaderless::default();
    let mut interval = tokio::time::interval(INTERVAL);
    interval.set_missed_tick_behavior(MissedTickBehavior::Delay);
    let look = async {
        let mut earlier = None;
        loop {
            interval.tick().await;
            let Ok(control) = backend.control() else { continue };
            let webhooks = notifications::list(&control.state());
            let before = earlier.take();
            if webhooks.is_empty() {
                continue;
            }
            let now = (backend.clock)();
            let managers = control.managers().await;
            let leader = managers.iter().find_map(|(id, manager)| manager.leader.then_some(*id));
            let overview = || Overview::after(before.as_ref(), &control.state(), &managers, Audience::Viewers);
            // Without a leader the state is outdated, so that nothing else is known.
            let lost = if leader.is_none() { findings::find_managers(&overview()) } else { None };
            leaderless.report(&webhooks, lost, now).await;
            if leader.is_some() && leader == backend.node() {
                let mut overview = overview();
                overview.routes = crate::observer::routes(&*control).await;
                leading.report(&*control, &webhooks, &overview, now).await;
                earlier = Some(overview);
            } else {
                // What was seen before is outdated when this manager leads again.
                leading = Leading::default();
            }
        }
    };
    stop.run_until_cancelled(look).await;
}

#[derive(Default)]
struct Leading {
    memory: Memory,
    /// When each webhook was last sent its regular message.
    alive: BTreeMap<DocumentId, Instant>,
}

impl Leading {
    async fn report(&mut self, control: &dyn ControlPlane, webhooks: &Webhooks, overview: &Overview, now: Timestamp) {
        let settled = self.memory.see(&findings::find(overview, &findings::Outputs::new()), now);
        let settled = &settled;
        let alive = &self.alive;
        // Side by side, so that one that hangs delays no other.
        let reports = webhooks.iter().map(|(document, webhook)| async move {
            // Sends first: a message that arrives twice is better than one that never does.
            let next =
                notifications::next(webhook, settled, 0).or_else(|| notifications::next_releases(webhook, overview));
            if let Some((message, reported)) = next {
                let next = match deliver(document, webhook, &message).await {
                    Ok(()) => Webhook { undelivered: None, ..reported },
                    Err(error) => {
                        let undelivered =
                            webhook.undelivered.clone().or(Some(Undelivered { since: now, error: error.to_string() }));
                        Webhook { undelivered, ..webhook.clone() }
                    }
                };
                if next != *webhook
                    && let Err(error) = notifications::store(control, document, &next).await
                {
                    tracing::warn!(webhook = document.name(), %error, "a notification may be sent again");
                }
            }
            // Rather early than late, since the receiver waits for it.
            let is_due = |last: &Instant| last.elapsed() + INTERVAL > Duration::from_secs(webhook.every);
            let is_sent = webhook.every > 0
                && alive.get(&document.id).is_none_or(is_due)
                && deliver(document, webhook, &notifications::alive(settled.present.len())).await.is_ok();
            is_sent.then(|| (document.id, Instant::now()))
        });
        let sent = join_all(reports).await;
        self.alive.extend(sent.into_iter().flatten());
    }
}

/// What this manager has reported while there was no leader to store it.
#[derive(Default)]
struct Leaderless {
    memory: Memory,
    open: BTreeMap<DocumentId, BTreeMap<String, String>>,
}

impl Leaderless {
    async fn report(&mut self, webhooks: &Webhooks, lost: Option<Finding>, now: Timestamp) {
        let settled = self.memory.see(lost.as_slice(), now);
        for (document, stored) in webhooks {
            let open = self.open.entry(document.id).or_default();
            let own = Webhook { open: open.clone(), ..stored.clone() };
            let Some((message, reported)) = notifications::next(&own, &settled, stored.open.len()) else { continue };
            if deliver(document, stored, &message).await.is_ok() {
                *open = reported.open;
            }
        }
    }
}

/// It never contains the URL, which may hold a token.
#[derive(Debug, thiserror::Error)]
pub enum NotifyError {
    #[error("{0}")]
    Client(reqwest::Error),
    #[error("{}", skep_proto::chain(.0))]
    Request(reqwest::Error),
    #[error("the server answered {status}")]
    Refused { status: StatusCode },
}

/// A receiver that refuses the message gets a short one in its place.
async fn deliver(document: &Document, webhook: &Webhook, message: &Value) -> Result<(), NotifyError> {
    let mut answer = post(&webhook.url, message).await;
    if answer.as_ref().is_ok_and(|status| REFUSALS.contains(status)) {
        answer = post(&webhook.url, &notifications::shortened(message)).await;
    }
    answer.and_then(judge).inspect_err(|error| {
        tracing::warn!(
            webhook = document.name(),
            error = error.to_string(),
            "a notification was not delivered; it is sent again"
        );
    })
}

/// POST of a message. The error does not name the address, which may contain a secret.
pub async fn send(url: &str, message: &Value) -> Result<(), NotifyError> {
    post(url, message).await.and_then(judge)
}

fn judge(status: StatusCode) -> Result<(), NotifyError> {
    if status.is_success() { Ok(()) } else { Err(NotifyError::Refused { status }) }
}

async fn post(url: &str, message: &Value) -> Result<StatusCode, NotifyError> {
    let client = reqwest::Client::builder()
        .timeout(TIMEOUT)
        .user_agent(concat!("skep/", env!("CARGO_PKG_VERSION")))
        .redirect(reqwest::redirect::Policy::none())
        .build()
        .map_err(|error| NotifyError::Client(error.without_url()))?;
    let request = client.post(url).header("content-type", "application/json").body(message.to_string());
    Ok(request.send().await.map_err(|error| NotifyError::Request(error.without_url()))?.status())
}
