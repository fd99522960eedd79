//! The lines of a node whose release keeps no history: the logs of its existing tasks, filtered here.

use std::sync::Arc;

use futures_util::stream::{self, StreamExt};
use skep_backend::RemoteError;
use skep_backend::control::TaskView;
use skep_proto::model::engine::{LogQuery, OutputStream};
use skep_proto::model::history::{HistoryQuery, Line, LogBatch, MissingNode, Origin};
use skep_proto::model::session::TaskVitals;
use skep_proto::model::{ContainerId, Node, Task};

use super::{Batches, merge, selected_tasks};
use crate::Backend;
use crate::logs::ServiceLogItem;

pub(super) fn notice() -> LogBatch {
    let detail = "its daemon keeps no history, so only the lines of existing tasks are shown: upgrade it".to_owned();
    LogBatch::lacking(MissingNode { detail, ..MissingNode::default() })
}

impl Backend {
    /// Does not follow.
    pub(super) fn logs_of_earlier_release(&self, node: &Node, query: &HistoryQuery) -> Result<Batches, RemoteError> {
        let pattern = query.check().map_err(|error| RemoteError::Refused(error.to_string()))?;
        let tail = query.tail.filter(|_| pattern.is_none() && query.until.is_none());
        let wanted = LogQuery {
            stdout: true,
            stderr: true,
            follow: false,
            tail,
            since_nanos: query.since,
            until_nanos: query.until,
        };
        let of_task = |(origin, task): (Origin, Task)| {
            let view = TaskView {
                container: Some(ContainerId::of_task(task.id, 0)),
                vitals: TaskVitals::default(),
                networks: Vec::new(),
                job_iteration: None,
                task: Arc::new(task),
            };
            let (backend, wanted, pattern) = (self.clone(), wanted.clone(), pattern.clone());
            let batch = move |item| {
                let mut batch = LogBatch::default();
                match item {
                    ServiceLogItem::Line(line, _) if pattern.as_ref().is_some_and(|p| !p.matches(&line.bytes)) => {}
                    ServiceLogItem::Line(line, _) => {
                        batch.push(&origin, Line::new(line.at_nanos, line.stream == OutputStream::Stderr, &line.bytes));
                    }
                    ServiceLogItem::Missing(detail) => {
                        batch.missing.push(MissingNode { detail, lacks_tasks: true, ..MissingNode::default() });
                    }
                }
                batch
            };
            stream::once(async move { backend.task_logs(view, wanted).await }).flatten().map(batch).boxed()
        };
        let tasks = selected_tasks(&*self.control()?.state(), node, query);
        Ok(merge::by_time(tasks.into_iter().map(of_task).collect(), None, None))
    }
}
