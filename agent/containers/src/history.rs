//! Reads what this node keeps of its tasks.

use std::io;

use skep_backend::EngineError;
use skep_backend::engine::LogBatches;
use skep_io::thread::blocking;
use skep_proto::model::history::{Failures, HistoryQuery, LoadHistory};

use super::{NodeEngine, errors};

impl NodeEngine {
    pub(super) fn search_logs(&self, query: HistoryQuery) -> Result<LogBatches, EngineError> {
        let pattern = query.check().map_err(|error| EngineError::Invalid(error.to_string()))?;
        // The client can act on the reason, which an internal error would hide.
        self.runner.containers.search_logs(query, pattern).map_err(|error| EngineError::Conflict(error.to_string()))
    }

    pub(super) async fn failures(&self, query: HistoryQuery) -> Result<Failures, EngineError> {
        let pattern = query.check().map_err(|error| EngineError::Invalid(error.to_string()))?;
        let history = self.runner.containers.history();
        let failures = blocking(move || history?.failures(&query, pattern.as_ref())).await;
        failures.map_err(|error| errors::internal("reading the failures of tasks", error))
    }

    pub(super) async fn load_history(&self, query: HistoryQuery) -> Result<LoadHistory, EngineError> {
        query.check().map_err(|error| EngineError::Invalid(error.to_string()))?;
        let history = self.runner.containers.history();
        let now = (self.inner.clock)();
        blocking(move || history?.load(&query, now)).await.map_err(|error| match error.kind() {
            io::ErrorKind::InvalidInput => EngineError::Invalid(error.to_string()),
            _ => errors::internal("reading the load of services", error),
        })
    }
}
