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

use skep_control::ControlPlane;
use skep_core::stacks::Draft;
use skep_core::view::View;
use skep_proto::ControlError;

use crate::overview::{Audience, Overview};

/// A problem must last this long to be reported, and must be gone this long to be over: what comes and goes sends nothing.
pub const SETTLED: Duration = Duration::from_secs(30);
/// Findings in the text of one message.
const LISTED: usize = 10;
/// Of a line of that text, and of all lines, in units of UTF-16. Discord refuses more than 2,000.
const LINE: usize = 500;
const TEXT: usize = 1900;
const NAME: usize = 63;
/// Shortest time between two regular messages, in seconds.
const MIN_PERIOD: u64 = 10;

/// Creates a webhook.
///
/// # Errors
/// For an address that is not one of HTTP, a name that is taken, and those of
/// [`skep_control::Documents::put_document`].
pub async fn add(
    control: &dyn ControlPlane,
    name: &str,
    url: &str,
    every: u64,
    releases: bool,
) -> Result<(), ControlError> {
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
    // Deployments that have already finished are not notified.
    let releases =
        releases.then(|| finished(&Overview::after(None, &control.state(), &Default::default(), Audience::Viewers)));
    let webhook = Webhook { url: url.to_owned(), open: BTreeMap::new(), every, undelivered: None, releases };
    let document = Draft::create("", name, &webhook).into_document(&mut rand::rng());
    control.put_document(document).await.map(drop).map_err(|error| match error {
        ControlError::NameConflict(_) => ControlError::NameConflict(format!("a webhook {name} exists already")),
        other => other,
    })
}

/// The webhooks with their documents, by name. One that cannot be read is a finding.
pub fn list(state: &View) -> Vec<(std::sync::Arc<Document>, Webhook)> {
    let read = |document: std::sync::Arc<Document>| {
        let webhook = document.read().ok()?;
        Some((document, webhook))
    };
    state.documents(&Kind::Webhook.prefix()).into_iter().filter_map(read).collect()
}

/// # Errors
/// When there is no such webhook, and those of [`skep_control::Documents::remove_document`].
pub async fn remove(control: &dyn ControlPlane, name: &str) -> Result<(), ControlError> {
    let found = control.current_state().await?.document(&Kind::Webhook.path("", name));
    let found = found.ok_or_else(|| ControlError::NotFound { kind: "webhook", reference: name.to_owned() })?;
    control.remove_document(found.id, Version(0)).await
}

/// Stores what was reported.
///
/// # Errors
/// When the webhook was changed or removed concurrently, and those of
/// [`skep_control::Documents::put_document`].
pub async fn store(control: &dyn ControlPlane, old: &Document, webhook: &Webhook) -> Result<(), ControlError> {
    let document = Draft::update(old, webhook).into_document(&mut rand::rng());
    control.put_document(document).await.map(drop)
}

/// Since when each problem exists, or is gone, as the leader has seen it.
#[derive(Debug, Default)]
pub struct Memory(BTreeMap<String, (bool, Timestamp)>);

/// Problems that are settled: by key, whether they exist.
#[derive(Debug, Clone, PartialEq, Eq, Default)]
pub struct Settled {
    /// Problems that have lasted.
    pub present: BTreeMap<String, Finding>,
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
            (now.since(*since) >= SETTLED).then(|| (key.clone(), (*finding).clone()))
        };
        Settled { present: failed.iter().filter_map(lasting).collect(), recent: self.0.keys().cloned().collect() }
    }
}

/// The next message for a webhook, and what it has reported then. `None` when it knows everything.
/// `others` counts the open problems that are recorded elsewhere.
pub fn next(webhook: &Webhook, settled: &Settled, others: usize) -> Option<(Value, Webhook)> {
    let new: Vec<_> = settled.present.values().filter(|finding| !webhook.open.contains_key(&finding.key())).collect();
    let (mut open, over): (BTreeMap<_, _>, _) =
        webhook.open.clone().into_iter().partition(|(key, _)| settled.recent.contains(key));
    if new.is_empty() && over.is_empty() {
        return None;
    }
    open.extend(new.iter().map(|finding| (finding.key(), finding.problem.clone())));
    Some((message(&new, &over, open.len() + others), Webhook { open, ..webhook.clone() }))
}

/// The message about the releases that have finished since the webhook's last one, and what it knows then.
pub fn next_releases(webhook: &Webhook, overview: &Overview) -> Option<(Value, Webhook)> {
    let mut known = webhook.releases.clone()?;
    let mut new = finished(overview);
    new.retain(|stack, verdict| known.get(stack) != Some(verdict));
    let mut lines = Vec::new();
    let mut releases = Vec::new();
    for (stack, verdict) in new.into_iter().take(LISTED) {
        let (_, release) = overview.releases.get(&stack)?;
        let state = release.state.word();
        let author = release.author.as_ref().map(|author| format!(" by {author}")).unwrap_or_default();
        lines.push(format!("Release {} of {stack}{author}: {state}", release.revision));
        releases.push(json!({"stack": stack, "release": release.revision, "state": state, "author": release.author}));
        known.insert(stack, verdict);
    }
    if lines.is_empty() {
        return None;
    }
    known.retain(|stack, _| overview.releases.contains_key(stack));
    let mut message = notice(&lines.join("\n"), webhook.open.len());
    message["releases"] = releases.into();
    Some((message, Webhook { releases: Some(known), ..webhook.clone() }))
}

/// For each stack whose last release has finished, a text that identifies that release and its verdict.
fn finished(overview: &Overview) -> BTreeMap<String, String> {
    let ended = overview.releases.iter().filter(|(_, (_, release))| !release.state.is_open());
    let verdicts = ended.map(|(stack, (meta, release))| {
        (stack.clone(), format!("{} {} {}", release.number, meta.created_at.0, release.state.word()))
    });
    verdicts.collect()
}

/// The body of a message. Slack and Mattermost show `text`, Discord `content`.
fn message(new: &[&Finding], over: &BTreeMap<String, String>, open: usize) -> Value {
    let headlines: Vec<_> = new.iter().map(|finding| finding.headline()).collect();
    let resolved: Vec<_> = over.values().cloned().collect();
    let mut room = TEXT;
    let mut listed = |word: &str, list: &[String]| {
        let fits = |line: &String| room.checked_sub(line.encode_utf16().count() + 1).map(|rest| room = rest).is_some();
        let mut lines: Vec<_> = list.iter().take(LISTED).map(|text| line(word, text)).take_while(fits).collect();
        if list.len() > lines.len() {
            lines.push(format!("{word}: {} more", list.len() - lines.len()));
        }
        lines
    };
    let mut lines = [listed("Problem", &headlines), listed("Resolved", &resolved)].concat();
    if open == 0 && !resolved.is_empty() {
        lines.push("No problems are left.".into());
    }
    let text = lines.join("\n");
    let problems: Vec<_> = new.iter().map(|finding| &finding.problem).collect();
    let findings: Vec<_> = new
        .iter()
        .map(|finding| {
            let (kind, name) = finding.object.kind_and_name();
            json!({"key": finding.key(), "code": finding.code, "kind": kind, "name": name})
        })
        .collect();
    json!({
        "text": text, "content": text, "problems": problems, "resolved": resolved, "open": open,
        "findings": findings, "resolved_keys": over.keys().collect::<Vec<_>>(),
    })
}

/// A long one loses its middle, since its end has the code.
fn line(word: &str, text: &str) -> String {
    let all: Vec<_> = text.chars().collect();
    if all.len() <= LINE {
        return format!("{word}: {text}");
    }
    let start: String = all[..LINE - 100].iter().collect();
    let end: String = all[all.len() - 100..].iter().collect();
    format!("{word}: {start} … {end}")
}

/// What a receiver gets that has refused the message itself, so that this blocks no later one.
pub fn shortened(message: &Value) -> Value {
    let [new, over] = ["problems", "resolved"].map(|key| message[key].as_array().map_or(0, Vec::len));
    let open = message["open"].as_u64().and_then(|open| usize::try_from(open).ok()).unwrap_or(0);
    notice(&format!("Problems: {new} new, {over} resolved, {open} open. `skep doctor` shows them."), open)
}

/// The regular message, for a receiver that raises an alarm when it stays away.
pub fn alive(open: usize) -> Value {
    let text = format!("The cluster is alive, with {}.", skep_proto::quantity::count(open, "open problem"));
    let mut message = notice(&text, open);
    message["alive"] = true.into();
    message
}

/// A message that reports no change, with all fields of one that does.
pub fn notice(text: &str, open: usize) -> Value {
    json!({
        "text": text, "content": text, "problems": [], "resolved": [], "open": open,
        "findings": [], "resolved_keys": [],
    })
}

#[cfg(test)]
mod tests {
    use skep_proto::model::finding::{Code, Object};

    use super::*;

    fn finding(name: &str) -> Finding {
        let object = Object::Service(name.into());
        Finding { problem: format!("{name} keeps crashing"), ..Finding::new(Code::ServiceCrashing, object) }
    }

    /// The texts that a webhook gets, with findings every ten seconds.
    fn texts(seen: &[&[Finding]]) -> Vec<String> {
        let mut webhook =
            Webhook { url: "https://x/".into(), open: BTreeMap::new(), every: 0, undelivered: None, releases: None };
        let mut memory = Memory::default();
        let mut texts = Vec::new();
        for (i, findings) in seen.iter().enumerate() {
            let settled = memory.see(findings, Timestamp(1_000_000 + i as u64 * 10_000));
            if let Some((message, reported)) = next(&webhook, &settled, 0) {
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
            ["Problem: web keeps crashing [ServiceCrashing]", "Resolved: web keeps crashing\nNo problems are left."]
        );
    }

    #[test]
    fn what_comes_and_goes_sends_nothing_more() {
        let bad: [Finding; 1] = [finding("web")];
        let well: [Finding; 0] = [];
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

    /// Discord's documentation of "Execute Webhook": `content` has up to 2,000 characters.
    #[test]
    fn the_text_of_a_message_fits_discord() {
        for (count, length) in [(1, 9000), (8, 400), (1000, 3)] {
            let long = |i| Finding { problem: "😀".repeat(length), ..finding(&format!("s{i}")) };
            let all: Vec<_> = (0..count).map(long).collect();
            let over = all.iter().map(|finding| (finding.key(), finding.problem.clone())).collect();
            let message = message(&all.iter().collect::<Vec<_>>(), &over, 0);
            let text = message["content"].as_str().unwrap();
            assert!(text.encode_utf16().count() <= 2000 && text.contains("[ServiceCrashing]"), "{text}");
            assert_eq!(message["problems"].as_array().unwrap().len(), count);
        }
    }

    #[test]
    fn a_message_has_codes_and_continues_what_a_release_without_them_has_reported() {
        let open = ["db", "old"].map(|name| (format!("finding-service-{name}"), format!("{name} has failed")));
        let webhook =
            Webhook { url: "https://x/".into(), open: open.into(), every: 0, undelivered: None, releases: None };
        let mut memory = Memory::default();
        let found = [finding("db"), finding("web")];
        memory.see(&found, Timestamp(0));
        let (message, _) = next(&webhook, &memory.see(&found, Timestamp(0).after(SETTLED)), 0).unwrap();
        let text = "Problem: web keeps crashing [ServiceCrashing]\nResolved: old has failed";
        let expected = json!({
            "text": text, "content": text, "problems": ["web keeps crashing"], "resolved": ["old has failed"],
            "findings": [{"key": "finding-service-web", "code": "ServiceCrashing", "kind": "Service", "name": "web"}],
            "resolved_keys": ["finding-service-old"], "open": 2,
        });
        assert_eq!(message, expected);
    }
}
