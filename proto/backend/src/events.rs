//! Events of the cluster's and the node's objects (Engine API, System, "Monitor events").
//!
//! A node records events of its own containers, images, volumes and networks, and keeps the last [`KEPT`] in memory. A
//! manager records those of the cluster's objects, and also keeps them on disk: those that clients asked for, for 90
//! days.

mod changes;
mod file;
mod recent;

use std::collections::BTreeMap;
use std::path::PathBuf;

use changes::ChangeFiles;
pub use changes::{ChangeQuery, MAX_CHANGES};
use file::EventFile;
use futures_util::stream::{BoxStream, StreamExt};
use parking_lot::{Mutex, MutexGuard};
use recent::Recent;
use serde::{Deserialize, Serialize};
use skep_proto::model::Timestamp;
use tokio::sync::broadcast;
use tokio::sync::broadcast::error::RecvError;

/// Number of past events that a client can ask for: as many as dockerd keeps.
pub const KEPT: usize = 256;
/// The same for events on disk.
const KEPT_ON_DISK: usize = 4096;
/// Number of events that a client may lag behind before it is disconnected.
const BEHIND: usize = 1024;

#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Event {
    pub kind: EventKind,
    /// `create`, `start`, `exec_create: sh`.
    pub action: String,
    /// Id of the object, name of a volume, or reference of a pulled image.
    pub id: String,
    /// The object's name and labels, and details of the event.
    pub attributes: BTreeMap<String, String>,
    pub at: Timestamp,
    /// A client asked for it; false for the cluster's own progress, such as that of an update.
    pub is_requested: bool,
    /// The client's name, where it is known.
    #[serde(default, skip_serializing_if = "String::is_empty")]
    pub author: String,
    /// Parts of a service's configuration that were changed: `environment`, `mounts`.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub changed: Vec<String>,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub enum EventKind {
    Container,
    Image,
    Volume,
    LocalNetwork,
    Network,
    Node,
    Service,
    Secret,
    Config,
    // Docker has no events of these, so they are only [recorded](EventLog::record).
    Cluster,
    Stack,
    Token,
    Webhook,
}

impl Event {
    /// One line of JSON, with its end.
    fn to_line(&self) -> Vec<u8> {
        let mut line = serde_json::to_vec(self).expect("all keys of an event are strings");
        line.push(b'\n');
        line
    }

    /// Skips lines that cannot be read.
    fn from_lines(lines: &[u8]) -> impl Iterator<Item = Self> {
        lines.split(|byte| *byte == b'\n').filter_map(|line| serde_json::from_slice(line).ok())
    }
}

impl EventKind {
    /// The kind's name in Docker's API.
    pub fn as_str(self) -> &'static str {
        match self {
            Self::Container => "container",
            Self::Image => "image",
            Self::Volume => "volume",
            Self::LocalNetwork | Self::Network => "network",
            Self::Node => "node",
            Self::Service => "service",
            Self::Secret => "secret",
            Self::Config => "config",
            Self::Cluster => "cluster",
            Self::Stack => "stack",
            Self::Token => "token",
            Self::Webhook => "webhook",
        }
    }

    /// `local` for objects of one node, `swarm` for those of the cluster.
    pub fn scope(self) -> &'static str {
        match self {
            Self::Container | Self::Image | Self::Volume | Self::LocalNetwork => "local",
            Self::Network
            | Self::Node
            | Self::Service
            | Self::Secret
            | Self::Config
            | Self::Cluster
            | Self::Stack
            | Self::Token
            | Self::Webhook => "swarm",
        }
    }
}

/// Recent events, and a channel for new ones.
#[derive(Debug)]
pub struct EventLog {
    past: Mutex<Recent>,
    live: broadcast::Sender<Event>,
    /// `None` for a log in memory only.
    file: Option<Mutex<EventFile>>,
    changes: Option<ChangeFiles>,
}

impl Default for EventLog {
    fn default() -> Self {
        Self { past: Mutex::new(Recent::new(KEPT)), live: broadcast::channel(BEHIND).0, file: None, changes: None }
    }
}

/// Events of one source: the remembered ones, then new ones.
pub struct EventFeed {
    /// Oldest first.
    pub past: Vec<Event>,
    /// Ends with its source, or with [`Behind`] when the reader is too slow.
    pub live: BoxStream<'static, Result<Event, Behind>>,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq, thiserror::Error)]
#[error("the client was {0} events behind")]
pub struct Behind(pub u64);

impl EventFeed {
    pub fn none() -> Self {
        Self { past: Vec::new(), live: futures_util::stream::empty().boxed() }
    }
}

impl EventLog {
    /// A log that continues with the events in a file.
    ///
    /// # Errors
    /// When the file cannot be read or created.
    pub fn open(path: PathBuf) -> std::io::Result<Self> {
        let changes = Some(ChangeFiles(path.with_extension("changes")));
        let (file, events) = EventFile::open(path)?;
        let mut past = Recent::new(KEPT_ON_DISK);
        events.iter().for_each(|event| past.push(event.at, &event.to_line()));
        Ok(Self { past: Mutex::new(past), file: Some(Mutex::new(file)), changes, ..Self::default() })
    }

    pub fn publish(&self, event: Event) {
        let line = event.to_line();
        // Sent under the lock, so that a feed that starts at the same time has each event once.
        let mut past = self.past();
        if let Some(file) = &self.file {
            // After a restart, a manager applies the end of its log again.
            if past.contains(event.at, &line) {
                return;
            }
            // Without room on the disk, the event is in memory at least.
            let _ = file.lock().add(&line);
        }
        if event.is_requested
            && let Some(changes) = self.changes.as_ref()
        {
            // As above.
            let _ = changes.add(&event, &line);
        }
        past.push(event.at, &line);
        // Without subscribers `send` fails, which is fine.
        let _ = self.live.send(event);
    }

    /// Adds a change to those of the last 90 days, and to no feed.
    pub fn record(&self, event: &Event) {
        if let Some(changes) = &self.changes {
            // A full disk is a finding.
            let _ = changes.add(event, &event.to_line());
        }
    }

    pub fn feed(&self) -> EventFeed {
        let past = self.past();
        let live = self.live.subscribe();
        let remembered = past.clone();
        drop(past);
        let next = |mut live: broadcast::Receiver<Event>| async move {
            match live.recv().await {
                Ok(event) => Some((Ok(event), live)),
                Err(RecvError::Lagged(events)) => Some((Err(Behind(events)), live)),
                Err(RecvError::Closed) => None,
            }
        };
        EventFeed { past: remembered.into_events(), live: futures_util::stream::unfold(live, next).boxed() }
    }

    /// The newest [`MAX_CHANGES`] of the selected events that clients asked for, oldest first. Blocking.
    ///
    /// # Errors
    /// When their files cannot be read.
    pub fn changes(&self, query: &ChangeQuery) -> std::io::Result<Vec<Event>> {
        self.changes.as_ref().map_or(Ok(Vec::new()), |changes| changes.read(query))
    }

    fn past(&self) -> MutexGuard<'_, Recent> {
        // A poisoned lock is harmless: at worst an event is skipped.
        self.past.lock()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn event(n: u64) -> Event {
        Event {
            kind: EventKind::Volume,
            action: "create".into(),
            id: n.to_string(),
            attributes: BTreeMap::new(),
            at: Timestamp(n),
            is_requested: true,
            author: String::new(),
            changed: Vec::new(),
        }
    }

    #[tokio::test]
    async fn a_feed_has_the_last_events_and_then_each_new_one_once() {
        let log = EventLog::default();
        (0..300).for_each(|n| log.publish(event(n)));
        let mut feed = log.feed();
        log.publish(event(300));
        assert_eq!(feed.past.iter().map(|e| e.at.0).collect::<Vec<_>>(), (44..300).collect::<Vec<_>>());
        assert_eq!(feed.live.next().await, Some(Ok(event(300))));
    }

    #[test]
    fn events_on_disk_survive_and_are_there_once() {
        let folder = tempfile::tempdir().unwrap();
        let path = folder.path().join("events");
        let log = EventLog::open(path.clone()).unwrap();
        (0..5).for_each(|n| log.publish(event(n)));
        drop(log);
        std::fs::write(path.with_extension("old"), "not JSON\n{}\n").unwrap();
        let log = EventLog::open(path).unwrap();
        (3..7).for_each(|n| log.publish(event(n)));
        assert_eq!(log.feed().past.iter().map(|e| e.at.0).collect::<Vec<_>>(), (0..7).collect::<Vec<_>>());
    }

    #[test]
    fn changes_outlast_other_events_and_expire_after_90_days() {
        const DAY: u64 = 86_400_000;
        let folder = tempfile::tempdir().unwrap();
        let log = EventLog::open(folder.path().join("events")).unwrap();
        let all = ChangeQuery { since: Timestamp(0), until: Timestamp(u64::MAX), name: String::new(), kind: None };
        let days = |query: &ChangeQuery| log.changes(query).unwrap().iter().map(|e| e.at.0 / DAY).collect::<Vec<_>>();
        log.publish(event(DAY));
        (0..20_000).for_each(|n| log.publish(Event { is_requested: false, ..event(DAY + n) }));
        log.publish(event(DAY));
        log.publish(Event { attributes: [("name".into(), "shop_web".into())].into(), ..event(91 * DAY) });
        assert_eq!(days(&all), [1, 91]);
        assert_eq!(days(&ChangeQuery { name: "shop_".into(), ..all.clone() }), [91]);
        let of_kind = |kind| days(&ChangeQuery { kind: Some(kind), ..all.clone() });
        assert_eq!([EventKind::Volume, EventKind::Node].map(of_kind), [days(&all), Vec::new()]);
        assert_eq!(days(&ChangeQuery { until: Timestamp(DAY), ..all.clone() }), [1]);
        log.publish(event(92 * DAY));
        assert_eq!(days(&all), [91, 92]);
    }

    #[tokio::test]
    async fn a_slow_reader_gets_an_error() {
        let log = EventLog::default();
        let mut feed = log.feed();
        (0..1030).for_each(|n| log.publish(event(n)));
        assert_eq!(feed.live.next().await, Some(Err(Behind(6))));
    }
}
