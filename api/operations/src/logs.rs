//! Logs of services and tasks: the log lines of their containers, from all nodes, merged.
//!
//! Without `follow`, lines are sorted by time. With it, they are returned as they arrive, and tasks that start later
//! are included.

use std::collections::BTreeSet;
use std::sync::Arc;

use futures_util::stream::{self, BoxStream, SelectAll, StreamExt};
use skep_backend::swarm::TaskView;
use skep_control::{ControlPlane, RemoteError, TaskFilter};
use skep_proto::ControlError;
use skep_proto::model::ServiceId;
use skep_proto::model::engine::{LogLine, LogQuery};

use crate::Backend;

/// A log line, or a warning that some are missing.
#[derive(Debug)]
pub enum ServiceLogItem {
    /// A line and its origin: node, service and task as `KEY=VALUE,…`.
    Line(LogLine, Arc<str>),
    /// A warning for the user.
    Missing(String),
}

type Items = BoxStream<'static, ServiceLogItem>;

impl Backend {
    /// The log of a service's tasks. A stream with `follow` runs until it is dropped.
    ///
    /// # Errors
    /// Those of [`ControlPlane::tasks`]. A node that does not answer is an item of the stream.
    pub async fn service_logs(&self, service: ServiceId, query: LogQuery) -> Result<Items, ControlError> {
        let control = self.control()?;
        let reader = Reader { backend: self.clone(), query };
        if reader.query.follow {
            return Ok(reader.follow(&*control, service));
        }
        let filter = TaskFilter { services: BTreeSet::from([service.to_string()]), ..TaskFilter::default() };
        Ok(reader.merge(control.tasks(&filter).await?).await)
    }

    pub async fn task_logs(&self, task: TaskView, query: LogQuery) -> Items {
        Reader { backend: self.clone(), query }.merge(vec![task]).await
    }
}

struct Reader {
    backend: Backend,
    query: LogQuery,
}

impl Reader {
    /// The lines of these tasks, sorted by time.
    async fn merge(self, tasks: Vec<TaskView>) -> Items {
        let mut sources = Vec::new();
        for task in &tasks {
            let mut source = self.lines(task).await;
            let head = source.next().await;
            sources.push((head, source));
        }
        let next = |mut sources: Vec<(Option<ServiceLogItem>, Items)>| async move {
            let heads = sources.iter().enumerate().filter_map(|(i, (head, _))| match head {
                Some(ServiceLogItem::Line(line, _)) => Some((line.at_nanos, i)),
                Some(ServiceLogItem::Missing(_)) => Some((0, i)),
                None => None,
            });
            let (_, earliest) = heads.min()?;
            let (head, source) = &mut sources[earliest];
            let item = std::mem::replace(head, source.next().await)?;
            Some((item, sources))
        };
        stream::unfold(sources, next).boxed()
    }

    /// The lines of present and future tasks of the service, as they arrive.
    fn follow(self, control: &dyn ControlPlane, service: ServiceId) -> Items {
        struct Following {
            reader: Arc<Reader>,
            lines: SelectAll<Items>,
            started: BoxStream<'static, TaskView>,
        }

        let state =
            Following { reader: Arc::new(self), lines: SelectAll::new(), started: control.started_tasks(service) };
        let next = |state: Following| async move {
            let Following { reader, mut lines, mut started } = state;
            loop {
                tokio::select! {
                    Some(item) = lines.next() => return Some((item, Following { reader, lines, started })),
                    Some(task) = started.next() => {
                        let reader = Arc::clone(&reader);
                        // Requested inside the stream, so that a slow node does not delay the lines of others.
                        let of_task = async move { reader.lines(&task).await };
                        lines.push(stream::once(of_task).flatten().boxed());
                    }
                    // The stream never ends by itself: the client drops it.
                    else => std::future::pending().await,
                }
            }
        };
        stream::unfold(state, next).boxed()
    }

    /// The lines of one task, from this node's engine or from the node of its container.
    async fn lines(&self, view: &TaskView) -> Items {
        let (Some(node), Some(container)) = (view.task.node, view.container) else { return stream::empty().boxed() };
        let service = view.task.service.map(|s| s.to_string()).unwrap_or_default();
        let task = view.task.id;
        let origin: Arc<str> = format!(
            "com.docker.swarm.node.id={node},com.docker.swarm.service.id={service},com.docker.swarm.task.id={task}"
        )
        .into();
        let lines = if self.backend.node() == Some(node) {
            let lines = self.backend.engine.logs(&container.to_string(), self.query.clone()).await;
            lines.map_err(RemoteError::from)
        } else {
            let tty = view.task.spec.containers.first().is_some_and(|c| c.tty);
            self.backend.remote.logs(node, container, tty, &self.query).await
        };
        let missing = move |reason: &dyn std::fmt::Display| {
            ServiceLogItem::Missing(format!(
                "warning: incomplete log stream. some logs could not be retrieved for the following reasons: task {task} \
                 on node {node}: {reason}"
            ))
        };
        match lines {
            Ok(lines) => lines
                .map(move |line| match line {
                    Ok(line) => ServiceLogItem::Line(line, origin.clone()),
                    Err(error) => missing(&error),
                })
                .boxed(),
            // The log is removed with the container, as happens to old tasks.
            Err(RemoteError::NotFound(_)) => stream::empty().boxed(),
            Err(error) => stream::iter([missing(&error)]).boxed(),
        }
    }
}
