//! Who changed what, as `GET /skep/changes` answers it. Pure.

use std::collections::BTreeMap;

use serde::{Deserialize, Deserializer, Serialize, Serializer};
use skep_backend::events::{Event, MAX_CHANGES};
use skep_proto::model::Timestamp;
use skep_proto::reference::without_digest;

#[derive(Debug, Clone, PartialEq, Eq, Default, Serialize, Deserialize)]
#[serde(rename_all = "PascalCase", default)]
pub struct Changes {
    /// Oldest first.
    pub changes: Vec<RecordedChange>,
    /// The answer is full, so older changes may be left out.
    pub is_cut: bool,
}

#[derive(Debug, Clone, PartialEq, Eq, Default, Serialize, Deserialize)]
#[serde(rename_all = "PascalCase", default)]
pub struct RecordedChange {
    /// Milliseconds since the Unix epoch.
    pub at: Timestamp,
    /// Empty if the cluster made the change, as the autoscaler does.
    pub author: String,
    /// `create`, `update`, `remove`, `restore`, `follow`, `unfollow`, `console` or `port-forward`.
    pub action: String,
    /// `service`, `node`, `network`, `secret`, `config`, `stack`, `volume`, `container`, `token`, `webhook` or `cluster`.
    pub kind: String,
    pub name: String,
    /// The changed parts of a service: `environment`, `mounts`.
    pub parts: Vec<String>,
    /// The values before and after, of `image`, `replicas`, `availability` and `role`.
    pub values: BTreeMap<String, ValueChange>,
}

#[derive(Debug, Clone, PartialEq, Eq)]
pub struct ValueChange {
    pub old: String,
    pub new: String,
}

/// The route answers with an array.
impl Serialize for ValueChange {
    fn serialize<S: Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
        (&self.old, &self.new).serialize(serializer)
    }
}

impl<'de> Deserialize<'de> for ValueChange {
    fn deserialize<D: Deserializer<'de>>(deserializer: D) -> Result<Self, D::Error> {
        let (old, new) = Deserialize::deserialize(deserializer)?;
        Ok(Self { old, new })
    }
}

impl Changes {
    pub fn of(events: Vec<Event>) -> Self {
        Self { is_cut: events.len() >= MAX_CHANGES, changes: events.into_iter().map(RecordedChange::of).collect() }
    }
}

impl RecordedChange {
    fn of(event: Event) -> Self {
        let value = |key: &str| {
            let side = |end: &str| event.attributes.get(&format!("{key}.{end}")).cloned();
            Some((key.to_owned(), ValueChange { old: side("old")?, new: side("new")? }))
        };
        Self {
            values: ["image", "replicas", "availability", "role"].into_iter().filter_map(value).collect(),
            // A node joins before it reports its name.
            name: event.attributes.get("name").filter(|name| !name.is_empty()).unwrap_or(&event.id).clone(),
            at: event.at,
            author: event.author,
            action: event.action,
            kind: event.kind.as_str().to_owned(),
            parts: event.changed,
        }
    }

    /// `image web:1 → web:2, environment`.
    pub fn details(&self) -> String {
        let value =
            |(key, value): (&String, &ValueChange)| match (without_digest(&value.old), without_digest(&value.new)) {
                (old, new) if old == new => format!("{key} {new} (another digest)"),
                (old, new) => format!("{key} {old} → {new}"),
            };
        let parts = self.parts.iter().filter(|part| !self.values.contains_key(*part)).cloned();
        self.values.iter().map(value).chain(parts).collect::<Vec<_>>().join(", ")
    }
}
