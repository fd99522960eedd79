//! Webhooks that receive findings: one message when something breaks, and one when it is well again.
//!
//! The leader decides and sends. What it has reported is stored with the webhook, so that another leader continues there.
//! While there is no leader nothing can be stored, and each manager reports that by itself.

use std::collections::BTreeMap;
use std::time::Duration;

use serde_json::{Value, json};
use skep_proto::model::doctor::Outcome;
use skep_proto::model::document::Kind;
pub use skep_proto::model::document::records::Webhook;
use skep_proto::model::finding::Finding;
use skep_proto::model::{Document, Timestamp, Version};

use skep_backend::stacks::Draft;
use skep_backend::state::ClusterState;
use skep_backend::{ControlError, ControlPlane};

/// A problem must last this long to be reported, and must be gone this long to be over: what comes and goes sends nothing.
pub const SETTLED: Duration = Duration::from_secs(30);
/// Findings in the text of one message.
const LISTED: usize = 10;
const NAME: usize = 63;
/// Shortest time between two regular messages, in seconds.
const MIN_PERIOD: u64 = 10;

/// Creates a webhook.
///
/// # Errors
/// For an address that is not one of HTTP, a name that is taken, and those of [`ControlPlane::put_document`].
pub async fn add(control: &dyn ControlPlane, name: &str, url: &str, every: u64) -> Result<(), ControlError> {
    let is_address = ["https://", "http://"].iter().any(|scheme| url.len() > scheme.len() && url.starts_with(scheme));
    if !is_address || url.chars().any(|c| c.is_whitespace() || c.is_control()) {
        return Err(ControlError::InvalidArgument(format!("{url:?} is not an address: write https://HOST/PATH")));
    }
    if name.is_empty() || name.len() > NAME || name.contains('/') {
        return Err(ControlError::InvalidArgument(format!("{name:?} cannot be the name of a webhook")));
    }
    if (1..MIN_PERIOD).contains(&every) {
        return Err(ControlError::InvalidArgument(format!(
            "regular messages are at least {MIN_PERIOD} s apart, not {every} s"
        )));
    }
    let webhook = Webhook { url: url.to_owned(), open: BTreeMap::new(), every };
    control.put_document(Draft::create("", name, &webhook).into_document()).await.map(drop).map_err(|error| match error
    {
        ControlError::NameConflict(_) => ControlError::NameConflict(format!("a webhook {name} exists already")),
        other => other,
    })
}

/// The webhooks with their documents, by name. One that cannot be read is a finding.
pub fn list(state: &dyn ClusterState) -> Vec<(std::sync::Arc<Document>, Webhook)> {
    let read = |document: std::sync::Arc<Document>| {
        let webhook = document.read().ok()?;
        Some((document, webhook))
    };
    state.documents(&Kind::Webhook.prefix()).into_iter().filter_map(read).collect()
}

/// # Errors
/// When there is no such webhook, and those of [`ControlPlane::remove_document`].
pub async fn remove(control: &dyn ControlPlane, name: &str) -> Result<(), ControlError> {
    let found = control.current_state().await?.document(&Kind::Webhook.path("", name));
    let found = found.ok_or_else(|| ControlError::NotFound { kind: "webhook", reference: name.to_owned() })?;
    control.remove_document(found.id, Version(0)).await
}

/// Stores what was reported.
///
/// # Errors
/// When the webhook was changed or removed concurrently, and those of [`ControlPlane::put_document`].
pub async fn store(control: &dyn ControlPlane, old: &Document, webhook: &Webhook) -> Result<(), ControlError> {
    control.put_document(Draft::update(old, webhook).into_document()).await.map(drop)
}

/// Since when each problem exists, or is gone, as the leader has seen it.
#[derive(Debug, Default)]
pub struct Memory(BTreeMap<String, (bool, Timestamp)>);

/// Problems that are settled: by key, whether they exist.
#[derive(Debug, Clone, PartialEq, Eq, Default)]
pub struct Settled {
    /// Problems that have lasted, with their text.
    pub present: BTreeMap<String, String>,
    /// All problems that exist, or have existed until shortly.
    pub recent: Vec<String>,
}

impl Memory {
    /// Takes in the present findings.
    pub fn see(&mut self, findings: &[Finding], now: Timestamp) -> Settled {
        let failed: BTreeMap<String, &Finding> =
            findings.iter().filter(|f| f.outcome == Outcome::Failed).map(|f| (f.key(), f)).collect();
        for key in failed.keys() {
            let entry = self.0.entry(key.clone()).or_insert((true, now));
            if !entry.0 {
                *entry = (true, now);
            }
        }
        for (key, entry) in &mut self.0 {
            if entry.0 && !failed.contains_key(key) {
                *entry = (false, now);
            }
        }
        self.0.retain(|_, (exists, since)| *exists || now.since(*since) < SETTLED);
        let lasting = |(key, finding): (&String, &&Finding)| {
            let (_, since) = self.0.get(key)?;
            (now.since(*since) >= SETTLED).then(|| (key.clone(), finding.problem.clone()))
        };
        Settled { present: failed.iter().filter_map(lasting).collect(), recent: self.0.keys().cloned().collect() }
    }
}

/// The next message for a webhook, and what it has reported then. `None` when it knows everything.
pub fn next(webhook: &Webhook, settled: &Settled) -> Option<(Value, Webhook)> {
    let new: Vec<(&String, &String)> =
        settled.present.iter().filter(|(key, _)| !webhook.open.contains_key(*key)).collect();
    let over: Vec<(&String, &String)> = webhook.open.iter().filter(|(key, _)| !settled.recent.contains(key)).collect();
    if new.is_empty() && over.is_empty() {
        return None;
    }
    let mut open = webhook.open.clone();
    open.retain(|key, _| !over.iter().any(|(gone, _)| *gone == key));
    open.extend(new.iter().map(|(key, problem)| ((*key).clone(), (*problem).clone())));
    let texts = |list: &[(&String, &String)]| list.iter().map(|(_, problem)| (*problem).clone()).collect::<Vec<_>>();
    let message = message(&texts(&new), &texts(&over), open.len());
    Some((message, Webhook { open, ..webhook.clone() }))
}

/// The body of a message. Slack and Mattermost show `text`, Discord `content`.
pub fn message(problems: &[String], resolved: &[String], open: usize) -> Value {
    let listed = |word: &str, list: &[String]| {
        let mut lines: Vec<String> = list.iter().take(LISTED).map(|problem| format!("{word}: {problem}")).collect();
        if list.len() > LISTED {
            lines.push(format!("{word}: {} more", list.len() - LISTED));
        }
        lines
    };
    let mut lines = [listed("Problem", problems), listed("Resolved", resolved)].concat();
    if open == 0 && !resolved.is_empty() {
        lines.push("No problems are left.".into());
    }
    let text = lines.join("\n");
    json!({"text": text, "content": text, "problems": problems, "resolved": resolved, "open": open})
}

/// The regular message, for a receiver that raises an alarm when it stays away.
pub fn alive(open: usize) -> Value {
    let text = format!("The cluster is alive, with {}.", skep_proto::quantity::count(open, "open problem"));
    json!({"text": text, "content": text, "problems": [], "resolved": [], "open": open, "alive": true})
}

#[cfg(test)]
mod tests {
    use skep_proto::model::finding::Subject;

    use super::*;

    fn finding(name: &str) -> Finding {
        let subject = Subject::Service(name.into());
        Finding { outcome: Outcome::Failed, subject, problem: format!("{name} keeps crashing"), ..Finding::default() }
    }

    /// The texts that a webhook gets, with findings every ten seconds.
    fn texts(seen: &[&[Finding]]) -> Vec<String> {
        let mut webhook = Webhook { url: "https://x/".into(), open: BTreeMap::new(), every: 0 };
        let (mut memory, mut texts) = (Memory::default(), Vec::new());
        for (i, findings) in seen.iter().enumerate() {
            let settled = memory.see(findings, Timestamp(1_000_000 + i as u64 * 10_000));
            if let Some((message, reported)) = next(&webhook, &settled) {
                texts.push(message["text"].as_str().unwrap().to_owned());
                webhook = reported;
            }
        }
        texts
    }

    #[test]
    fn a_problem_is_reported_once_and_so_is_its_end() {
        let bad = [finding("web")];
        let mut seen: Vec<&[Finding]> = vec![&bad; 10];
        seen.extend([&[][..]; 6]);
        assert_eq!(
            texts(&seen),
            ["Problem: web keeps crashing", "Resolved: web keeps crashing\nNo problems are left."]
        );
    }

    #[test]
    fn what_comes_and_goes_sends_nothing_more() {
        let (bad, well): ([Finding; 1], [Finding; 0]) = ([finding("web")], []);
        let flapping: Vec<&[Finding]> = (0..40).map(|i| if i % 2 == 0 { &bad[..] } else { &well[..] }).collect();
        assert!(texts(&flapping).is_empty());
        let mut seen: Vec<&[Finding]> = vec![&bad; 5];
        seen.extend(flapping);
        assert_eq!(texts(&seen).len(), 1, "it is not over before it stays away");
    }

    #[test]
    fn problems_that_come_together_are_one_message() {
        let all: Vec<Finding> = (0..12).map(|i| finding(&format!("s{i:02}"))).collect();
        let found = texts(&[&all[..]; 5]);
        assert_eq!(found.len(), 1);
        assert!(found[0].lines().count() == 11 && found[0].ends_with("Problem: 2 more"), "{}", found[0]);
    }
}
