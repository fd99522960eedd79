//! What somebody changed, and what happened then: from the cluster's events and from tasks that ended. Pure.

use std::time::Duration;

use skep_proto::model::finding::Subject;
use skep_proto::model::{Task, TaskState, Timestamp};
use skep_proto::reference::{with_short_digest, without_digest};

use crate::findings::end_of;
use crate::overview::{Condition, Overview};
use skep_backend::events::{Event, EventKind};

/// The same within this time is one entry with a number.
const TOGETHER: Duration = Duration::from_secs(120);
/// How far back entries are compared.
const COMPARED: usize = 24;

/// A change or something that happened, maybe several times.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Entry {
    /// The latest time.
    pub at: Timestamp,
    /// The first time.
    pub since: Timestamp,
    pub subject: Subject,
    /// `image changed`, `task failed`.
    pub text: String,
    /// `web:1 → web:2`, `exit code 1`.
    pub details: String,
    /// Somebody asked for it.
    pub is_change: bool,
    /// Who did, where it is known.
    pub author: String,
    pub is_problem: bool,
    /// Names of nodes on which it happened, sorted.
    pub nodes: Vec<String>,
    pub times: usize,
}

/// All entries, the newest first.
pub fn history(overview: &Overview, events: &[Event]) -> Vec<Entry> {
    let mut all: Vec<Entry> = events.iter().filter_map(|event| of_event(overview, event)).collect();
    all.extend(of_tasks(overview));
    all.sort_by_key(|entry| std::cmp::Reverse(entry.at));
    group(all)
}

fn entry(at: Timestamp, subject: Subject, text: impl Into<String>) -> Entry {
    Entry {
        at,
        since: at,
        subject,
        text: text.into(),
        details: String::new(),
        is_change: true,
        author: String::new(),
        is_problem: false,
        nodes: Vec::new(),
        times: 1,
    }
}

/// `None` for events that say nothing new, such as the progress of an update between its states.
fn of_event(overview: &Overview, event: &Event) -> Option<Entry> {
    let name = event.attributes.get("name").filter(|name| !name.is_empty()).cloned();
    // A node joins before it reports its name.
    let known = || overview.node_of(event.id.parse().ok()?);
    let name = name.or_else(|| known().map(|node| node.name().to_owned())).unwrap_or_else(|| event.id.clone());
    let of = |key: &str| {
        let value = |end: &str| event.attributes.get(&format!("{key}.{end}")).map(String::as_str);
        let old = value("old");
        let new = value("new");
        (old != new).then(|| (old.unwrap_or("none").to_owned(), new.unwrap_or("none").to_owned()))
    };
    let difference = |(old, new): (String, String)| {
        let shown = if without_digest(&old) == without_digest(&new) { with_short_digest } else { without_digest };
        format!("{} → {}", shown(&old), shown(&new))
    };
    let (subject, noun) = match event.kind {
        EventKind::Service => (Subject::Service(name.clone()), String::new()),
        EventKind::Node => (Subject::Node(name.clone()), String::new()),
        // `skep apply` stores the revisions of stacks.
        EventKind::Config if name.contains(".revision.") => return None,
        EventKind::Network | EventKind::Secret | EventKind::Config => {
            (Subject::Cluster, format!("{} {name} ", event.kind.as_str()))
        }
        EventKind::Container | EventKind::Image | EventKind::Volume | EventKind::LocalNetwork => return None,
        EventKind::Cluster | EventKind::Stack | EventKind::Token | EventKind::Webhook => return None,
    };
    let change = |text: &str, details: String| Entry {
        details,
        author: event.author.clone(),
        ..entry(event.at, subject.clone(), format!("{noun}{text}"))
    };
    let progress = |text: &str, is_problem| Entry { is_change: false, is_problem, ..change(text, String::new()) };
    Some(match event.action.as_str() {
        "create" if event.kind == EventKind::Node => change("joined", String::new()),
        "create" => change("created", String::new()),
        "remove" => change("removed", String::new()),
        _ => {
            if let Some((_, state)) = of("state") {
                return Some(progress(&state, state == "down"));
            }
            // A new change clears the state of the update before it.
            let update = of("updatestate").and_then(|(_, state)| match state.as_str() {
                "updating" => Some(("update started", false)),
                "completed" => Some(("update completed", false)),
                "paused" => Some(("update paused", true)),
                "rollback_started" => Some(("rollback started", false)),
                "rollback_paused" => Some(("rollback paused", true)),
                "rollback_completed" => Some(("rollback completed", false)),
                _ => None,
            });
            if let Some((text, is_problem)) = update {
                return Some(Entry { is_change: event.is_requested, ..progress(text, is_problem) });
            }
            if !event.is_requested {
                return None;
            }
            if let Some(images) = of("image") {
                change("image changed", difference(images))
            } else if let Some(replicas) = of("replicas") {
                change("scaled", difference(replicas))
            } else if let Some(availability) = of("availability") {
                change("availability changed", difference(availability))
            } else if let Some(role) = of("role") {
                change("role changed", difference(role))
            } else if event.changed == ["restarted"] {
                change("restarted", String::new())
            } else {
                change("configuration changed", event.changed.join(", "))
            }
        }
    })
}

/// Tasks that failed, and those that run. Running tasks of a service that keeps crashing are no news.
fn of_tasks(overview: &Overview) -> Vec<Entry> {
    let mut entries = Vec::new();
    for service in &overview.services {
        for task in service.tasks.iter() {
            let node = task.node.and_then(|id| overview.node_of(id)).map(|node| node.name().to_owned());
            let subject = Subject::Service(service.name().to_owned());
            let nodes: Vec<_> = node.into_iter().collect();
            if let Some(crash) = crash_in_place(task, &subject) {
                entries.push(Entry { nodes: nodes.clone(), ..crash });
            }
            let (text, details, is_problem) = match Condition::of(task.status.state) {
                Condition::Failing if task.status.state == TaskState::Rejected => {
                    ("task rejected", task.status.error(), true)
                }
                Condition::Failing => ("task failed", end_of(task), true),
                Condition::Running if service.condition != Condition::Failing => ("task running", String::new(), false),
                Condition::Completed => ("task completed", String::new(), false),
                Condition::Running | Condition::Waiting | Condition::Starting | Condition::Off => continue,
            };
            entries.push(Entry {
                details,
                is_change: false,
                is_problem,
                nodes,
                ..entry(task.status.at, subject, text)
            });
        }
    }
    entries
}

/// A task that restarts in place has only the last run of its container, and the number of earlier ones.
fn crash_in_place(task: &Task, subject: &Subject) -> Option<Entry> {
    let status = task.status.pod.as_ref()?;
    let run = status.last_crash()?;
    let details = if run.is_out_of_memory { "out of memory".into() } else { format!("exit code {}", run.exit_code) };
    let crash = entry(run.finished_at, subject.clone(), "container crashed");
    Some(Entry { details, is_change: false, is_problem: true, times: status.ends().max(1), ..crash })
}

/// Joins equal entries that follow each other closely. `all` is sorted, the newest first.
fn group(all: Vec<Entry>) -> Vec<Entry> {
    let mut groups: Vec<Entry> = Vec::new();
    for entry in all {
        let is_same = |group: &&mut Entry| {
            (&group.subject, &group.text, &group.details, &group.author)
                == (&entry.subject, &entry.text, &entry.details, &entry.author)
                && group.since.since(entry.at) < TOGETHER
        };
        match groups.iter_mut().rev().take(COMPARED).find(is_same) {
            Some(group) => {
                group.since = entry.at;
                group.times += entry.times;
                group.nodes.extend(entry.nodes);
            }
            None => groups.push(entry),
        }
    }
    for group in &mut groups {
        group.nodes.sort();
        group.nodes.dedup();
    }
    groups
}

#[cfg(test)]
mod tests {
    use skep_proto::model::status::{ContainerRun, PodContainerStatus, PodStatus, TaskPhase};

    use super::*;
    use crate::overview::testing::{Observed, Sample};

    fn event(kind: EventKind, action: &str, attributes: &[(&str, &str)], is_requested: bool) -> Event {
        let attributes = attributes.iter().map(|(k, v)| ((*k).to_owned(), (*v).to_owned())).collect();
        Event {
            kind,
            action: action.into(),
            id: "x".into(),
            attributes,
            at: Timestamp(1_800_000_000_000),
            is_requested,
            author: if is_requested { "alice".into() } else { String::new() },
            changed: Vec::new(),
        }
    }

    #[test]
    fn failures_that_repeat_are_one_entry() {
        let mut world = Sample::new(&["m1", "w1"]);
        world.add_service("mailer", 1).failed(1, "m1", 1, 60).failed(1, "w1", 1, 40).failed(1, "m1", 1, 20);
        let found = history(&world.overview(), &[]);
        assert_eq!(found.len(), 1);
        assert_eq!(
            (found[0].times, found[0].text.as_str(), found[0].details.as_str()),
            (3, "task failed", "exit code 1")
        );
        assert_eq!(found[0].nodes, ["m1", "w1"]);
    }

    #[test]
    fn the_crashes_of_a_container_that_restarts_in_place_are_listed() {
        let mut world = Sample::new(&["m1"]);
        let web = world.add_service("web", 1).with(|service| service.spec.task.restarts_in_place = true);
        web.task(1, "m1", TaskState::Running);
        let finished_at = world.now;
        let run = ContainerRun { exit_code: 3, is_out_of_memory: false, started_at: finished_at, finished_at };
        let container = PodContainerStatus { restarts: 4, last_run: Some(run), ..PodContainerStatus::default() };
        world.tasks[0].status.pod = Some(PodStatus { phase: TaskPhase::BackingOff, containers: vec![container] });
        let found = history(&world.overview(), &[]);
        let crash = found.iter().find(|entry| entry.text == "container crashed").unwrap();
        assert_eq!((crash.at, crash.times, crash.details.as_str()), (finished_at, 5, "exit code 3"));
    }

    #[test]
    fn changes_are_told_from_what_the_cluster_does() {
        let overview = Sample::new(&["m1"]).overview();
        let events = [
            event(
                EventKind::Service,
                "update",
                &[("name", "web"), ("image.old", "a:1@sha256:0"), ("image.new", "a:2")],
                true,
            ),
            event(EventKind::Service, "update", &[("name", "web"), ("updatestate.new", "updating")], false),
            event(EventKind::Service, "update", &[("name", "web")], false),
            event(EventKind::Node, "update", &[("name", "w1"), ("state.old", "ready"), ("state.new", "down")], false),
        ];
        let found = history(&overview, &events);
        let lines: Vec<_> =
            found.iter().map(|e| (e.text.as_str(), e.details.as_str(), e.is_change, e.is_problem)).collect();
        assert_eq!(
            lines,
            [
                ("image changed", "a:1 → a:2", true, false),
                ("update started", "", false, false),
                ("down", "", false, true)
            ]
        );
    }

    #[test]
    fn a_second_change_is_one_although_it_clears_the_state_of_the_first() {
        let attributes =
            [("name", "web"), ("image.old", "a:2"), ("image.new", "a:3"), ("updatestate.old", "completed")];
        let events = [event(EventKind::Service, "update", &attributes, true)];
        let found = history(&Sample::new(&["m1"]).overview(), &events);
        assert_eq!((found[0].text.as_str(), found[0].details.as_str()), ("image changed", "a:2 → a:3"));
        assert_eq!(found[0].author, "alice");
    }
}
