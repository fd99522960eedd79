//! Reports a build to its client: as steps in BuildKit's terms, and instruction by instruction for the classic builder.

use std::sync::Arc;
use std::sync::atomic::{AtomicU32, AtomicUsize, Ordering};

use bytes::Bytes;
use parking_lot::Mutex;
use skep_backend::build::{
    BuildClient, BuildError, BuildEvent, BuildEvents, BuildStep, InstructionProgress, Place, Progress, StepId, Warning,
};
use skep_engine::images::Clock;
use skep_proto::model::Timestamp;

/// Output of one step that is passed on as events, as with BuildKit.
const MAX_OUTPUT: usize = 2 << 20;

/// Where a build reports to.
pub struct Reporter {
    pub events: BuildEvents,
    pub client: Arc<dyn BuildClient>,
    pub clock: Clock,
    /// Instructions of all stages that are built.
    pub count: AtomicUsize,
    number: AtomicUsize,
    next: AtomicU32,
}

impl Reporter {
    pub fn new(events: BuildEvents, client: Arc<dyn BuildClient>, clock: Clock) -> Self {
        let count = AtomicUsize::new(0);
        let number = AtomicUsize::new(0);
        let next = AtomicU32::new(0);
        Self { events, client, clock, count, number, next }
    }

    /// Begins a step.
    pub fn step(&self, name: impl Into<String>, inputs: Vec<StepId>) -> Running<'_> {
        let id = self.next.fetch_add(1, Ordering::Relaxed);
        let begun = (self.clock)();
        let step = BuildStep { id, name: name.into(), inputs, started: Some(begun), ..BuildStep::default() };
        self.send(BuildEvent::Step(step.clone()));
        Running { reporter: self, step: Mutex::new(Some(step)), id, begun, written: AtomicUsize::new(0) }
    }

    pub fn begin(&self, text: &str) {
        let number = self.number.fetch_add(1, Ordering::Relaxed) + 1;
        let count = self.count.load(Ordering::Relaxed).max(number);
        self.client.instruction(InstructionProgress::Begin { number, count, text: text.to_owned() });
    }

    pub fn warn(&self, step: StepId, warning: &skep_dockerfile::Warning, place: Place) {
        self.send(BuildEvent::Warning(Warning {
            step,
            text: format!("{}: {} (line {})", warning.rule, warning.text, warning.lines.0),
            detail: warning.description.to_owned(),
            url: warning.url(),
            place: Some(place),
        }));
    }

    /// Says something that is no finding in the Dockerfile.
    pub fn notice(&self, step: StepId, text: &str) {
        self.client.instruction(InstructionProgress::Warning(format!("[Warning] {text}")));
        self.send(BuildEvent::Warning(Warning { step, text: text.to_owned(), ..Warning::default() }));
    }

    fn send(&self, event: BuildEvent) {
        self.events.send(event);
    }
}

/// A step in progress. Dropped without an end, it was cancelled.
pub struct Running<'a> {
    reporter: &'a Reporter,
    step: Mutex<Option<BuildStep>>,
    pub id: StepId,
    begun: Timestamp,
    written: AtomicUsize,
}

impl Running<'_> {
    /// Bytes of a part of the step so far; `is_done` with the last ones.
    pub fn progress(&self, name: &str, current: u64, is_done: bool) {
        let now = (self.reporter.clock)();
        let completed = is_done.then_some(now);
        let name = name.to_owned();
        let progress = Progress { step: self.id, name, current, total: 0, started: Some(self.begun), completed };
        self.reporter.send(BuildEvent::Progress(progress));
    }

    pub fn output(&self, is_error: bool, data: Bytes) {
        self.reporter.client.instruction(InstructionProgress::Output { is_error, data: data.clone() });
        let before = self.written.fetch_add(data.len(), Ordering::Relaxed);
        if before >= MAX_OUTPUT {
            return;
        }
        let is_last = before + data.len() >= MAX_OUTPUT;
        let at = (self.reporter.clock)();
        self.reporter.send(BuildEvent::Log { step: self.id, at, is_error, data });
        if is_last {
            let data = Bytes::from(format!("\n[output clipped, log limit {} MiB reached]\n", MAX_OUTPUT >> 20));
            self.reporter.send(BuildEvent::Log { step: self.id, at, is_error: true, data });
        }
    }

    pub fn done(&self, cached: bool) {
        self.end(cached, String::new());
    }

    /// Ends the step with the result.
    pub fn end_with<T>(&self, result: Result<T, BuildError>) -> Result<T, BuildError> {
        match &result {
            Ok(_) => self.done(false),
            Err(error) => self.end(false, error.text.clone()),
        }
        result
    }

    fn end(&self, cached: bool, error: String) {
        let step = self.step.lock().take();
        if let Some(step) = step {
            let completed = Some((self.reporter.clock)());
            self.reporter.send(BuildEvent::Step(BuildStep { completed, cached, error, ..step }));
        }
    }
}

impl Drop for Running<'_> {
    fn drop(&mut self) {
        self.end(false, "canceled".to_owned());
    }
}
