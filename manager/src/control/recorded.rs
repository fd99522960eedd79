//! The changes that `skep changes` lists and that Docker has no events for. They name variables, and never a value.

use std::collections::BTreeSet;

use skep_backend::events::{Event, EventKind};
use skep_proto::model::document::records::{Activity, ActivityKind};
use skep_proto::model::document::{Kind, Stored};
use skep_proto::model::follow::Follow;
use skep_proto::model::stack::Stack;
use skep_proto::model::stack::points::{Points, Work};
use skep_proto::model::stack::storage::{Origin, StorageKind};
use skep_proto::model::{Cluster, Document, Timestamp};

/// The changes that the versions of a document show. `author` has written the newer one, or removed the document.
pub(super) fn of_document(old: Option<&Document>, new: Option<&Document>, author: &str, at: Timestamp) -> Vec<Event> {
    let Some(document) = new.or(old) else { return Vec::new() };
    let record = Record { author, at };
    let action = match (old, new) {
        (None, _) => "create",
        (Some(_), Some(_)) => "update",
        (Some(_), None) => "remove",
    };
    let stack = document.namespace();
    match Kind::of(document) {
        Some(Kind::Token) => vec![record.event(EventKind::Token, action, document.name(), Vec::new())],
        // The leader updates a webhook with each message.
        Some(Kind::Webhook) if action != "update" => {
            vec![record.event(EventKind::Webhook, action, document.name(), Vec::new())]
        }
        Some(Kind::Logins) => vec![record.setting("logins to registries")],
        Some(Kind::Policy) => vec![record.setting("default protection")],
        Some(Kind::SessionKey) if new.is_none() => vec![record.setting("sessions ended")],
        Some(Kind::Stack) if new.is_some() => of_stack(&read(old), &read(new), stack, &record),
        Some(Kind::Follow) if !author.is_empty() && read::<Follow>(old).source != read::<Follow>(new).source => {
            let action = if new.is_some() { "follow" } else { "unfollow" };
            vec![record.event(EventKind::Stack, action, stack, Vec::new())]
        }
        Some(Kind::Points) => of_points(&read(old), read(new), stack, at).into_iter().collect(),
        Some(Kind::Activity) if old.is_none() => document.read().map(|own| of_activity(&own, at)).into_iter().collect(),
        _ => Vec::new(),
    }
}

/// The leader changes the cluster's object too, and has no name.
pub(super) fn of_cluster(old: &Cluster, new: &Cluster, author: &str, at: Timestamp) -> Option<Event> {
    let targets =
        |cluster: &Cluster| -> Vec<String> { cluster.backup_targets.iter().map(|one| one.name.clone()).collect() };
    let parts = differing(&[
        ("settings", old.spec != new.spec),
        ("join tokens", old.join_tokens != new.join_tokens),
        ("unlock key", old.unlock != new.unlock),
        ("certificate authority", old.rotation.is_none() && new.rotation.is_some()),
        ("backup targets", targets(old) != targets(new)),
        ("gateway", old.gateway != new.gateway),
    ]);
    if parts.is_empty() || author.is_empty() {
        return None;
    }
    Some(Record { author, at }.event(EventKind::Cluster, "update", "cluster", parts))
}

fn of_stack(old: &Stack, new: &Stack, stack: &str, record: &Record<'_>) -> Vec<Event> {
    let mut parts =
        differing(&[("rights", old.rights != new.rights), ("protection", old.protection != new.protection)]);
    let names: BTreeSet<&String> = old.variables.keys().chain(new.variables.keys()).collect();
    for name in names {
        match (old.variables.get(name), new.variables.get(name)) {
            (Some(_), None) => parts.push(format!("variable {name} removed")),
            (before, after) if before != after => parts.push(format!("variable {name} set")),
            _ => {}
        }
    }
    let mut events = Vec::new();
    if !parts.is_empty() {
        events.push(record.event(EventKind::Stack, "update", stack, parts));
    }
    for entry in
        old.storage.entries.iter().filter(|one| one.origin != Origin::External && one.kind != StorageKind::Copy)
    {
        if let Some(volume) = entry.volume()
            && new.storage.entries.iter().all(|kept| kept.key() != entry.key())
        {
            events.push(record.event(EventKind::Volume, "remove", volume, Vec::new()));
        }
    }
    events
}

fn of_points(old: &Points, new: Points, stack: &str, at: Timestamp) -> Option<Event> {
    let job = new.job.filter(|job| old.job.as_ref().is_none_or(|earlier| earlier.number != job.number))?;
    let Work::Restore(restore) = job.work else { return None };
    let record = Record { author: restore.author.as_deref().unwrap_or_default(), at };
    Some(record.event(EventKind::Stack, "restore", stack, vec![format!("from {:.8}", restore.point)]))
}

fn of_activity(activity: &Activity, at: Timestamp) -> Event {
    let (kind, action) = match activity.kind {
        ActivityKind::Console => (EventKind::Container, "console"),
        ActivityKind::PortForward => (EventKind::Container, "port-forward"),
        ActivityKind::VolumeRemoval => (EventKind::Volume, "remove"),
    };
    Record { author: &activity.author, at }.event(kind, action, &activity.object, Vec::new())
}

/// A document that is missing or cannot be read shows nothing.
fn read<T: Stored + Default>(document: Option<&Document>) -> T {
    document.and_then(|document| document.read().ok()).unwrap_or_default()
}

fn differing(parts: &[(&str, bool)]) -> Vec<String> {
    parts.iter().filter(|(_, differs)| *differs).map(|(name, _)| (*name).to_owned()).collect()
}

struct Record<'a> {
    author: &'a str,
    at: Timestamp,
}

impl Record<'_> {
    fn event(&self, kind: EventKind, action: &str, name: &str, changed: Vec<String>) -> Event {
        Event {
            kind,
            action: action.to_owned(),
            id: name.to_owned(),
            attributes: [("name".to_owned(), name.to_owned())].into(),
            at: self.at,
            is_requested: true,
            author: self.author.to_owned(),
            changed,
        }
    }

    fn setting(&self, part: &str) -> Event {
        self.event(EventKind::Cluster, "update", "cluster", vec![part.to_owned()])
    }
}
