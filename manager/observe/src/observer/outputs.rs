//! The last lines of failed tasks.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;

use futures_util::StreamExt;
use parking_lot::{Mutex, MutexGuard};
use skep_proto::model::engine::LogQuery;
use skep_proto::model::session::TaskVitals;
use skep_proto::model::{ContainerId, ServiceId, Task, TaskId};

use crate::findings::{Outputs, tasks_to_read};
use crate::overview::Overview;
use skep_backend::swarm::TaskView;
use skep_operations::Backend;
use skep_operations::logs::ServiceLogItem;

const LINES: usize = 4;
/// Longest line in characters.
const LINE: usize = 300;
/// The node may be down.
const TIMEOUT: Duration = Duration::from_secs(5);
/// Tasks whose output is read at the same time.
const PARALLEL: usize = 8;
/// Tasks whose output is read at all: the first findings are those that people read.
const MAX_TASKS: usize = 50;

/// Reads outputs in the background: the next snapshot has them.
#[derive(Default)]
pub struct OutputReader(Arc<Mutex<State>>);

#[derive(Default)]
struct State {
    /// The output of each service, and the task that wrote it. It is shown until that of a later task is known.
    known: BTreeMap<ServiceId, (TaskId, Vec<String>)>,
    reading: BTreeSet<TaskId>,
}

fn lock(state: &Mutex<State>) -> MutexGuard<'_, State> {
    // Changed by single inserts and removals.
    state.lock()
}

impl OutputReader {
    pub fn known(&self) -> Outputs {
        lock(&self.0).known.iter().map(|(service, (_, lines))| (*service, lines.clone())).collect()
    }

    pub fn is_reading(&self) -> bool {
        !lock(&self.0).reading.is_empty()
    }

    pub fn start(&self, backend: &Backend, overview: &Overview) {
        let wanted: Vec<&Task> = tasks_to_read(overview).into_iter().take(MAX_TASKS).collect();
        let mut state = lock(&self.0);
        state.known.retain(|id, _| wanted.iter().any(|task| task.service == Some(*id)));
        for task in wanted {
            let Some(service) = task.service else { continue };
            let is_known = state.known.get(&service).is_some_and(|(id, _)| *id == task.id);
            if is_known || state.reading.len() >= PARALLEL || !state.reading.insert(task.id) {
                continue;
            }
            let backend = backend.clone();
            let task = task.clone();
            let state = self.0.clone();
            skep_io::task::spawn(async move {
                let id = task.id;
                let lines = last_lines(&backend, task).await;
                let mut state = lock(&state);
                state.reading.remove(&id);
                state.known.insert(service, (id, lines));
            });
        }
    }
}

/// The outputs of all tasks that explain a finding.
pub async fn read_all(backend: &Backend, overview: &Overview) -> Outputs {
    let wanted = tasks_to_read(overview).into_iter().take(MAX_TASKS).cloned().collect::<Vec<_>>();
    let reading = wanted.into_iter().filter_map(|task| {
        let service = task.service?;
        Some(async move { (service, last_lines(backend, task).await) })
    });
    futures_util::stream::iter(reading).buffer_unordered(PARALLEL).collect().await
}

async fn last_lines(backend: &Backend, task: Task) -> Vec<String> {
    let query =
        LogQuery { stdout: true, stderr: true, follow: false, tail: Some(LINES), since_nanos: None, until_nanos: None };
    let view = TaskView {
        container: Some(ContainerId::of_task(task.id, 0)),
        vitals: TaskVitals::default(),
        networks: Vec::new(),
        job_iteration: None,
        task: Arc::new(task),
    };
    let read = async {
        let items = backend.task_logs(view, query).await;
        let line = |item| async move {
            match item {
                ServiceLogItem::Line(line, _) => Some(plain(&line.bytes)),
                ServiceLogItem::Missing(_) => None,
            }
        };
        items.filter_map(line).filter(|line| std::future::ready(!line.is_empty())).collect().await
    };
    tokio::time::timeout(TIMEOUT, read).await.unwrap_or_default()
}

/// A line without control characters and colours.
pub fn plain(bytes: &[u8]) -> String {
    let text = String::from_utf8_lossy(bytes);
    let mut out = String::new();
    let mut chars = text.chars().peekable();
    while let Some(c) = chars.next() {
        if c == '\u{1b}' && chars.peek() == Some(&'[') {
            // A control sequence ends with a character from `@` on (ECMA-48, 5.4).
            chars.next();
            while chars.next().is_some_and(|c| !('@'..='~').contains(&c)) {}
        } else if !c.is_control() || c == '\t' {
            out.push(c);
        }
    }
    out.chars().take(LINE).collect::<String>().trim_end().to_owned()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_line_is_shown_without_colours_and_control_characters() {
        assert_eq!(plain(b"\x1b[31mfatal:\x1b[0m <b>\x07\n"), "fatal: <b>");
        assert_eq!(plain(b"\x1b["), "");
    }
}
