//! What containers have done, as a user beside them would see it.

use std::collections::{BTreeMap, BTreeSet};

use skep_proto::model::{TaskId, Timestamp};

#[derive(Default)]
pub struct Journal {
    events: Vec<Event>,
    /// The containers that accept connections, with their services.
    listening: BTreeMap<TaskId, String>,
    /// The services that have been without such a container since the last release began.
    interrupted: BTreeSet<String>,
}

struct Event {
    at: Timestamp,
    task: TaskId,
    service: String,
    text: String,
}

impl Journal {
    /// A new release begins a new page.
    pub fn clear(&mut self) {
        self.events.clear();
        self.interrupted.clear();
    }

    pub fn add(&mut self, at: Timestamp, task: TaskId, service: &str, text: String) {
        self.events.push(Event { at, task, service: service.into(), text });
    }

    pub fn open(&mut self, task: TaskId, service: &str) {
        self.listening.insert(task, service.into());
    }

    pub fn close(&mut self, task: TaskId) {
        if let Some(service) = self.listening.remove(&task)
            && !self.listens(&service)
        {
            self.interrupted.insert(service);
        }
    }

    pub fn is_open(&self, task: TaskId) -> bool {
        self.listening.contains_key(&task)
    }

    pub fn listens(&self, service: &str) -> bool {
        self.listening.values().any(|own| own == service)
    }

    pub fn was_interrupted(&self, service: &str) -> bool {
        self.interrupted.contains(service) || !self.listens(service)
    }

    /// The events of these services, or of all. A loop of restarts shows its first round only, because the number of
    /// its rounds is no rule.
    pub fn lines(&self, services: &[String]) -> Vec<String> {
        let mut events: Vec<_> = self.events.iter().collect();
        events.retain(|event| services.is_empty() || services.contains(&event.service));
        events.sort_by_key(|event| (event.at, &event.service));
        let mut seen = BTreeSet::new();
        events
            .into_iter()
            .filter(|event| seen.insert((event.task, &event.text)))
            .map(|event| event.text.clone())
            .collect()
    }
}
