//! Builds that are over, as `docker buildx history` lists them. In memory: they are gone when the daemon restarts.

use std::collections::VecDeque;
use std::sync::Arc;

use parking_lot::{Mutex, MutexGuard};
use tonic::Code;

use crate::builds::Build;
use crate::wire::{HistoryRecord, SolveRequest, SolveResponse, Status};

/// As many as clients ask for.
const MAX_RECORDS: usize = 50;
/// Limit on the messages of all records, in bytes.
const MAX_BYTES: usize = 32 << 20;

#[derive(Default)]
pub struct History(Mutex<VecDeque<Past>>);

/// A build that is over.
struct Past {
    record: HistoryRecord,
    /// With everything that it reported.
    build: Arc<Build>,
}

impl History {
    /// Adds a build; `None` for one whose client has left.
    pub fn add(
        &self,
        build: &Arc<Build>,
        request: &SolveRequest,
        result: Option<&Result<SolveResponse, tonic::Status>>,
    ) {
        let mut record = record(build, request);
        record.completed_at = Some(std::time::SystemTime::now().into());
        match result {
            Some(Ok(response)) => record.exporter_response = response.exporter_response.clone(),
            Some(Err(error)) => record.error = Some(failure(error.code(), error.message())),
            // Clients recognise the words.
            None => record.error = Some(failure(Code::Cancelled, "context canceled")),
        }
        let mut past = self.lock();
        past.push_back(Past { record, build: build.clone() });
        let mut bytes: usize = past.iter().map(|past| past.build.progress.size()).sum();
        while past.len() > MAX_RECORDS || (bytes > MAX_BYTES && past.len() > 1) {
            bytes -= past.pop_front().map_or(0, |past| past.build.progress.size());
        }
    }

    /// The newest first.
    pub fn list(&self) -> Vec<HistoryRecord> {
        self.lock().iter().rev().map(|past| past.record.clone()).collect()
    }

    pub fn build(&self, id: &str) -> Option<Arc<Build>> {
        self.lock().iter().find(|past| past.record.r#ref == id).map(|past| past.build.clone())
    }

    /// Pinned records are not kept longer, so that the memory stays bounded.
    pub fn remove(&self, id: &str) {
        self.lock().retain(|past| past.record.r#ref != id);
    }

    fn lock(&self) -> MutexGuard<'_, VecDeque<Past>> {
        self.0.lock()
    }
}

/// What is known of a build so far.
pub fn record(build: &Build, request: &SolveRequest) -> HistoryRecord {
    let steps = build.progress.count();
    HistoryRecord {
        r#ref: request.r#ref.clone(),
        frontend: "dockerfile.v0".into(),
        frontend_attrs: request.frontend_attrs.clone(),
        exporters: request.exporters.clone(),
        created_at: Some(build.created.into()),
        steps: steps.all,
        completed_steps: steps.completed,
        cached_steps: steps.cached,
        warnings: steps.warnings,
        ..HistoryRecord::default()
    }
}

fn failure(code: Code, message: &str) -> Status {
    Status { code: code as i32, message: message.into(), details: Vec::new() }
}

#[cfg(test)]
mod tests {
    use skep_backend::build::{BuildEvent, BuildStep};
    use skep_proto::model::Timestamp;

    use super::*;
    use crate::builds::Builds;

    #[test]
    fn the_last_builds_are_kept_with_what_they_reported() {
        let builds = Builds::default();
        for number in 0..=MAX_RECORDS {
            let request = SolveRequest { r#ref: format!("b{number}"), ..SolveRequest::default() };
            let build = builds.get(&request.r#ref);
            let step = BuildStep { completed: Some(Timestamp(1)), cached: true, ..BuildStep::default() };
            build.progress.add(BuildEvent::Step(BuildStep { completed: None, ..step.clone() }));
            build.progress.add(BuildEvent::Step(step));
            build.progress.add(BuildEvent::Step(BuildStep { id: 1, ..BuildStep::default() }));
            let failed = Err(tonic::Status::unknown("no"));
            builds.history.add(&build, &request, (number % 2 == 0).then_some(&failed));
        }
        let listed = builds.history.list();
        let newest = &listed[0];
        assert_eq!((listed.len(), &newest.r#ref[..], &listed[MAX_RECORDS - 1].r#ref[..]), (MAX_RECORDS, "b50", "b1"));
        assert_eq!((newest.steps, newest.completed_steps, newest.cached_steps), (2, 1, 1));
        let errors = [0, 1].map(|at| listed[at].error.as_ref().map(|error| error.message.as_str()));
        assert_eq!(errors, [Some("no"), Some("context canceled")]);
        builds.history.remove("b50");
        assert!(builds.history.build("b50").is_none() && builds.history.build("b49").is_some());
    }
}
