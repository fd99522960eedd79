//! A build's events as the messages that clients draw their display from.

use std::collections::BTreeMap;
use std::time::{Duration, SystemTime};

use parking_lot::{Mutex, MutexGuard};
use sha2::{Digest, Sha256};
use skep_backend::build::{BuildEvent, Place, StepId, Warning};
use skep_proto::model::Timestamp;
use tokio::sync::Notify;

use crate::wire::{Position, Range, SourceInfo, StatusResponse, Vertex, VertexLog, VertexStatus, VertexWarning};

/// Everything that a build reported. Clients may ask before it starts or shortly after its end, and must get it all.
pub struct Progress {
    /// Id of the build, which is a part of all digests: a client that shows two builds would join equal ones.
    build: String,
    state: Mutex<State>,
    changed: Notify,
}

/// Steps of a build.
pub struct Count {
    pub all: i32,
    pub completed: i32,
    pub cached: i32,
    pub warnings: i32,
}

#[derive(Default)]
struct State {
    messages: Vec<StatusResponse>,
    is_over: bool,
}

impl Progress {
    pub fn new(build: &str) -> Self {
        Self { build: build.into(), state: Mutex::default(), changed: Notify::new() }
    }

    pub fn add(&self, event: BuildEvent) {
        let mut message = StatusResponse::default();
        match event {
            BuildEvent::Step(step) => message.vertexes.push(Vertex {
                digest: self.digest(step.id),
                inputs: step.inputs.iter().map(|input| self.digest(*input)).collect(),
                name: step.name,
                cached: step.cached,
                started: step.started.map(time),
                completed: step.completed.map(time),
                error: step.error,
                group: None,
            }),
            BuildEvent::Progress(part) => message.statuses.push(VertexStatus {
                // Clients print the id, and join statuses that have the same one.
                id: part.name.clone(),
                vertex: self.digest(part.step),
                name: part.name,
                current: amount(part.current),
                total: amount(part.total),
                timestamp: Some(SystemTime::now().into()),
                started: part.started.map(time),
                completed: part.completed.map(time),
            }),
            BuildEvent::Log { step, at, is_error, data } => message.logs.push(VertexLog {
                vertex: self.digest(step),
                timestamp: Some(time(at)),
                stream: if is_error { 2 } else { 1 },
                msg: data,
            }),
            BuildEvent::Warning(warning) => message.warnings.push(self.warning(warning)),
        }
        self.push(message);
    }

    fn warning(&self, warning: Warning) -> VertexWarning {
        let Warning { step, text, detail, url, place } = warning;
        let detail = if detail.is_empty() { Vec::new() } else { vec![detail.into()] };
        let ranges = place.iter().map(range).collect();
        let info = place.map(|place| SourceInfo {
            filename: place.file,
            data: place.source,
            language: "Dockerfile".into(),
            definition: None,
        });
        VertexWarning { vertex: self.digest(step), level: 1, short: text.into(), detail, url, info, ranges }
    }

    pub fn push(&self, message: StatusResponse) {
        self.state().messages.push(message);
        self.changed.notify_waiters();
    }

    /// Lets readers end once they have everything.
    pub fn end(&self) {
        self.state().is_over = true;
        self.changed.notify_waiters();
    }

    /// Bytes of all messages, about.
    pub fn size(&self) -> usize {
        self.state().messages.iter().map(prost::Message::encoded_len).sum()
    }

    pub fn count(&self) -> Count {
        let state = self.state();
        let mut steps = BTreeMap::new();
        // The latest message of a step is all that is known of it.
        for step in state.messages.iter().flat_map(|message| &message.vertexes) {
            steps.insert(&step.digest, (step.completed.is_some(), step.cached));
        }
        let number = |count: usize| i32::try_from(count).unwrap_or(i32::MAX);
        Count {
            all: number(steps.len()),
            completed: number(steps.values().filter(|(is_completed, _)| *is_completed).count()),
            cached: number(steps.values().filter(|(_, is_cached)| *is_cached).count()),
            warnings: number(state.messages.iter().map(|message| message.warnings.len()).sum()),
        }
    }

    /// The messages from `position` on; waits for the next one. `None` after the last one of a build that is over.
    pub async fn after(&self, position: usize) -> Option<Vec<StatusResponse>> {
        loop {
            let changed = self.changed.notified();
            let mut changed = std::pin::pin!(changed);
            changed.as_mut().enable();
            {
                let state = self.state();
                if let Some(next) = state.messages.get(position..).filter(|next| !next.is_empty()) {
                    return Some(next.to_vec());
                }
                if state.is_over {
                    return None;
                }
            }
            changed.await;
        }
    }

    fn digest(&self, step: StepId) -> String {
        digest(format!("{}/{step}", self.build).as_bytes())
    }

    fn state(&self) -> MutexGuard<'_, State> {
        self.state.lock()
    }
}

/// `sha256:` and 64 digits.
pub fn digest(data: &[u8]) -> String {
    format!("sha256:{}", hex::encode(Sha256::digest(data)))
}

fn amount(bytes: u64) -> i64 {
    i64::try_from(bytes).unwrap_or(i64::MAX)
}

fn range(place: &Place) -> Range {
    let position = |line| Position { line: i32::try_from(line).unwrap_or_default(), character: 0 };
    Range { start: Some(position(place.lines.0)), end: Some(position(place.lines.1)) }
}

fn time(at: Timestamp) -> prost_types::Timestamp {
    (SystemTime::UNIX_EPOCH + Duration::from_millis(at.0)).into()
}

#[cfg(test)]
mod tests {
    use skep_backend::build::BuildStep;

    use super::*;

    #[tokio::test]
    async fn who_asks_late_gets_everything_and_then_the_end() {
        let progress = Progress::new("a");
        progress.add(BuildEvent::Step(BuildStep { id: 1, name: "[1/2] FROM a".into(), ..BuildStep::default() }));
        progress.add(BuildEvent::Step(BuildStep { id: 2, inputs: vec![1], ..BuildStep::default() }));
        progress.end();
        let all = progress.after(0).await.unwrap();
        assert_eq!(all[1].vertexes[0].inputs, [all[0].vertexes[0].digest.clone()]);
        assert_eq!(progress.after(2).await, None);
        assert_ne!(Progress::new("b").digest(1), progress.digest(1), "steps of two builds are never joined");
    }
}
