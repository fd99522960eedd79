//! Sends findings to webhooks: the leader all of them, and any manager that there is no leader.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use skep_backend::ControlPlane;
use skep_operations::Backend;
use skep_proto::model::finding::Finding;
use skep_proto::model::{Document, DocumentId, Timestamp};
use tokio::time::{Instant, MissedTickBehavior};
use tokio_util::sync::CancellationToken;

use crate::findings;
use crate::notifications::{self, Memory, Webhook};
use crate::overview::Overview;

/// Time between two looks at the cluster.
const INTERVAL: Duration = Duration::from_secs(5);
/// Time limit of a message.
const TIMEOUT: Duration = Duration::from_secs(10);

type Webhooks = [(Arc<Document>, Webhook)];

/// Runs until `stop`. Without webhooks it does nothing but look for them.
pub async fn run(backend: Backend, stop: CancellationToken) {
    let (mut leading, mut leaderless) = (Leading::default(), Leaderless::default());
    let mut interval = tokio::time::interval(INTERVAL);
    interval.set_missed_tick_behavior(MissedTickBehavior::Delay);
    let look = async {
        let mut earlier = None;
        loop {
            interval.tick().await;
            let Ok(control) = backend.control() else { continue };
            let webhooks = notifications::list(&*control.state());
            let before = earlier.take();
            if webhooks.is_empty() {
                continue;
            }
            let (now, managers) = ((backend.clock)(), control.managers().await);
            let leader = managers.iter().find_map(|(id, manager)| manager.leader.then_some(*id));
            let overview = || Overview::after(before.as_ref(), &*control.state(), &managers);
            // Without a leader the state is outdated, so that nothing else is known.
            let lost = if leader.is_none() { findings::find_managers(&overview()) } else { None };
            leaderless.report(&webhooks, lost, now).await;
            if leader.is_some() && leader == backend.node() {
                let mut overview = overview();
                overview.routes = crate::observer::routes(&*control).await;
                leading.report(&*control, &webhooks, &findings::find(&overview, &findings::Outputs::new()), now).await;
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
    async fn report(&mut self, control: &dyn ControlPlane, webhooks: &Webhooks, found: &[Finding], now: Timestamp) {
        let settled = self.memory.see(found, now);
        for (document, webhook) in webhooks {
            // Sends first: a message that arrives twice is better than one that never does.
            if let Some((message, reported)) = notifications::next(webhook, &settled, 0)
                && deliver(document, webhook, &message).await
                && let Err(error) = notifications::store(control, document, &reported).await
            {
                tracing::warn!(webhook = document.name(), %error, "a notification may be sent again");
            }
            // Rather early than late, since the receiver waits for it.
            let is_due = |last: &Instant| last.elapsed() + INTERVAL > Duration::from_secs(webhook.every);
            if webhook.every > 0
                && self.alive.get(&document.id).is_none_or(is_due)
                && deliver(document, webhook, &notifications::alive(settled.present.len())).await
            {
                self.alive.insert(document.id, Instant::now());
            }
        }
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
            if deliver(document, stored, &message).await {
                *open = reported.open;
            }
        }
    }
}

async fn deliver(document: &Document, webhook: &Webhook, message: &serde_json::Value) -> bool {
    let sent = send(&webhook.url, message).await;
    if let Err(error) = &sent {
        tracing::warn!(webhook = document.name(), error, "a notification was not delivered; it is sent again");
    }
    sent.is_ok()
}

/// POST of a message. The error does not name the address, which may contain a secret.
pub async fn send(url: &str, message: &serde_json::Value) -> Result<(), String> {
    let client = reqwest::Client::builder()
        .timeout(TIMEOUT)
        .user_agent(concat!("skep/", env!("CARGO_PKG_VERSION")))
        .redirect(reqwest::redirect::Policy::none())
        .build()
        .map_err(|error| error.without_url().to_string())?;
    let request = client.post(url).header("content-type", "application/json").body(message.to_string());
    let answer = request.send().await.map_err(|error| skep_proto::chain(&error.without_url()))?;
    if answer.status().is_success() { Ok(()) } else { Err(format!("the server answered {}", answer.status())) }
}
