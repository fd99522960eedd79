//! What one run has done and seen: its timeline, the digest of that, and the rare situations that it reached.
//!
//! A run has one thread and one process, so this is a thread-local variable.

use std::cell::RefCell;
use std::collections::BTreeMap;
use std::fmt::{Debug, Display, Write};

use serde::{Deserialize, Serialize};
use sha2::{Digest, Sha256};
use skep_manager::store::State;
use skep_proto::model::Task;
use tracing::field::{Field, Visit};
use tracing::{Event, Subscriber};
use tracing_subscriber::filter::Targets;
use tracing_subscriber::layer::{Context, Layer, SubscriberExt};
use tracing_subscriber::util::SubscriberInitExt;

use crate::situation::Situation;
use crate::sys;

/// The result of one seed.
#[derive(Debug, Default, Serialize, Deserialize)]
pub struct Report {
    pub simulated_ms: u64,
    pub faults: u64,
    pub reached: BTreeMap<Situation, u64>,
    /// SHA-256 of the whole trace.
    pub digest: String,
    /// Faults and operations, without the daemons' logs.
    pub timeline: Vec<String>,
    pub failure: Option<Failure>,
}

#[derive(Debug, Clone, Serialize, Deserialize)]
pub struct Failure {
    pub invariant: String,
    pub text: String,
}

#[derive(Default)]
struct Trace {
    report: Report,
    digest: Sha256,
    is_printed: bool,
}

thread_local! {
    static TRACE: RefCell<Trace> = RefCell::default();
    /// The machine that runs at present.
    static HOST: RefCell<String> = const { RefCell::new(String::new()) };
}

/// Collects the daemons' logs and panics. With a filter in `printed`, the trace is printed with the logs that it selects.
pub fn begin(printed: Option<Targets>) {
    TRACE.with_borrow_mut(|trace| trace.is_printed = printed.is_some());
    let filter = printed.unwrap_or_else(|| Targets::new().with_target("skep", tracing::Level::INFO));
    tracing_subscriber::registry().with(filter).with(Logs).init();
    // Runtimes catch the panics of tasks.
    std::panic::set_hook(Box::new(|panic| fail("no panic", panic)));
}

/// The following logs are those of this machine.
pub fn set_host(name: &str) {
    HOST.with_borrow_mut(|host| name.clone_into(host));
}

pub fn finish() -> Report {
    let Trace { report, digest, .. } = TRACE.take();
    Report { simulated_ms: sys::elapsed().as_millis() as u64, digest: hex::encode(digest.finalize()), ..report }
}

/// Adds a line to the trace alone.
pub fn detail(text: impl Display) -> String {
    let line = format!("{:8.3} {text}", sys::elapsed().as_secs_f64());
    TRACE.with_borrow_mut(|trace| {
        trace.digest.update(&line);
        if trace.is_printed {
            eprintln!("{line}");
        }
    });
    line
}

/// Adds a line to the trace and the timeline.
pub fn note(text: impl Display) {
    let line = detail(text);
    TRACE.with_borrow_mut(|trace| trace.report.timeline.push(line));
}

pub fn fault(text: impl Display) {
    note(text);
    TRACE.with_borrow_mut(|trace| trace.report.faults += 1);
}

/// Prints the objects that differ between two versions of the state, if the trace is printed.
pub fn changes(before: &State, after: &State) {
    if !TRACE.with_borrow(|trace| trace.is_printed) {
        return;
    }
    let old = summary(before);
    let new = summary(after);
    for (id, text) in new.iter().filter(|(id, text)| old.get(*id) != Some(*text)) {
        eprintln!("{:8.3}     {text} {id}", sys::elapsed().as_secs_f64());
    }
    for (id, text) in old.iter().filter(|(id, _)| !new.contains_key(*id)) {
        eprintln!("{:8.3}     gone: {text} {id}", sys::elapsed().as_secs_f64());
    }
}

fn summary(state: &State) -> BTreeMap<String, String> {
    let nodes = state.nodes().values().map(|node| {
        let name = &node.description.hostname;
        let raft_id = node.manager.map(|manager| manager.raft_id);
        let role = node.spec.role;
        let availability = node.spec.availability;
        (node.id.to_string(), format!("node {name} {:?} {availability:?} {role:?} {raft_id:?}", node.state))
    });
    let services = state.services().values().map(|service| {
        let name = &service.spec.annotations.name;
        let update = service.update_status.as_ref().map(|status| (status.state, &status.message));
        (service.id.to_string(), format!("service {name} v{} {:?} {update:?}", service.spec_version, service.spec.mode))
    });
    let tasks = state.tasks().map(|task| {
        let node = task.node.and_then(|id| state.nodes().get(id)).map_or("-", |node| &node.description.hostname);
        let Task { id, service_name, slot, spec_version, desired, status, .. } = task;
        let pod = status.pod.as_ref().map(|pod| format!(" ({:?}, {} ends)", pod.phase, pod.ends())).unwrap_or_default();
        let states = format!("{:?}/{desired:?}{pod} {:.200}", status.state, status.error());
        (id.to_string(), format!("task {service_name}.{slot} v{spec_version} on {node} {states}"))
    });
    let volumes = state.volumes().values().map(|one| {
        let empty = if one.may_be_empty { ", may be empty" } else { "" };
        let run = one.backup_run.as_ref().map(|run| format!(", backup {}", run.sequence)).unwrap_or_default();
        (one.id.to_string(), format!("volume {} v{} on {}{empty}{run}", one.name(), one.meta.version.0, one.owner_name))
    });
    let documents = state
        .documents()
        .values()
        // The mark of a restore has the id of a node.
        .map(|one| (format!("d{}", one.id), format!("document {} v{}", one.path, one.meta.version.0)));
    nodes.chain(services).chain(tasks).chain(volumes).chain(documents).collect()
}

pub fn reach(situation: Situation) {
    TRACE.with_borrow_mut(|trace| *trace.report.reached.entry(situation).or_default() += 1);
}

/// Only the first failure counts, and ends the run.
pub fn fail(invariant: &str, text: impl Display) {
    if !has_failed() {
        note(format_args!("FAILED {invariant}: {text}"));
        let failure = Failure { invariant: invariant.to_owned(), text: text.to_string() };
        TRACE.with_borrow_mut(|trace| trace.report.failure = Some(failure));
    }
}

pub fn has_failed() -> bool {
    TRACE.with_borrow(|trace| trace.report.failure.is_some())
}

struct Logs;

impl<S: Subscriber> Layer<S> for Logs {
    fn on_event(&self, event: &Event<'_>, _: Context<'_, S>) {
        let mut line = Line::default();
        event.record(&mut line);
        if let Some(situation) = Situation::logged_as(&line.message) {
            reach(situation);
        }
        let host = HOST.with_borrow(Clone::clone);
        detail(format_args!("  {host}: {}{:.1000}", line.message, line.fields));
    }
}

#[derive(Default)]
struct Line {
    message: String,
    fields: String,
}

impl Visit for Line {
    fn record_debug(&mut self, field: &Field, value: &dyn Debug) {
        let written = match field.name() {
            "message" => write!(self.message, "{value:?}"),
            name => write!(self.fields, " {name}={value:?}"),
        };
        written.expect("a string takes any text");
    }
}
