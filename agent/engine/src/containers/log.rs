//! The logs of containers: their options, reading them, and sending them to receivers.

use std::io;
use std::path::PathBuf;
use std::sync::Arc;

use futures_util::stream::BoxStream;
use skep_proto::model::ContainerId;
use skep_proto::model::engine::{LogLine, LogQuery};

use super::entry::{Entry, Progress};
use super::record::Record;
use super::{ContainerError, Containers, WaitCondition};
use crate::log_drivers::{Forwarder, Phase, Settings, Subject, check};

impl From<&Progress> for Phase {
    fn from(progress: &Progress) -> Self {
        match progress {
            Progress { removed: true, .. } => Self::Removed,
            Progress { running: true, .. } => Self::Running,
            _ => Self::Stopped,
        }
    }
}

impl Record {
    /// # Errors
    /// [`ContainerError::Invalid`] for log options that this release does not support.
    pub fn log_settings(&self) -> Result<Settings, ContainerError> {
        Settings::read(self.config.log.as_ref()).map_err(|error| ContainerError::Invalid(error.to_string()))
    }

    /// The attributes of each log entry as a JSON object; empty for none.
    ///
    /// # Errors
    /// [`ContainerError::Invalid`] for an invalid tag or selection.
    pub fn log_attributes(&self) -> Result<String, ContainerError> {
        let attributes = self.log_subject().attributes(self.config.log.as_ref()).map_err(ContainerError::Invalid)?;
        Ok(if attributes.is_empty() { String::new() } else { serde_json::json!(attributes).to_string() })
    }

    fn log_subject(&self) -> Subject {
        let process = &self.process;
        Subject {
            id: self.config.id.to_string(),
            name: self.config.shown_name().to_owned(),
            image_name: self.config.spec.image.clone(),
            image_id: self.image_id.clone(),
            command: std::iter::once(&process.path)
                .chain(&process.args)
                .map(String::as_str)
                .collect::<Vec<_>>()
                .join(" "),
            created_at: self.created_at,
            env: process.env.clone(),
            labels: process.labels.clone(),
        }
    }
}

impl Containers {
    /// Lines of a container's log. Following ends with the container.
    ///
    /// # Errors
    /// [`ContainerError::Invalid`] when its log driver does not support reading.
    pub fn logs(
        &self,
        id: ContainerId,
        query: LogQuery,
    ) -> Result<BoxStream<'static, io::Result<LogLine>>, ContainerError> {
        let entry = self.entry(id)?;
        if !entry.record().log_settings()?.readable {
            return Err(ContainerError::Invalid("configured logging driver does not support reading".to_owned()));
        }
        let ended = self.wait(id, WaitCondition::NotRunning)?;
        let progress = entry.progress.subscribe();
        let ended = async move {
            ended.await;
            if progress.borrow().is_log_incomplete {
                return Err(io::Error::other("some lines could not be written to the log: check the node's disk"));
            }
            Ok(())
        };
        Ok(crate::logs::read(entry.log_path(), query, ended))
    }

    /// Checks the receiver of the log before a start. Restarts do not: the receiver may be away for a while.
    pub(super) async fn check_log_receiver(&self, entry: &Entry) -> Result<(), ContainerError> {
        let failed = |text| {
            let text = format!("failed to create task for container: failed to initialize logging driver: {text}");
            ContainerError::StartFailed(text)
        };
        check(&entry.record().log_settings()?).await.map_err(failed)
    }
}

impl Entry {
    pub fn log_path(&self) -> PathBuf {
        self.paths.log(&self.id.to_string())
    }

    /// Sends the log to its receiver, if it has one, until the container is removed.
    pub fn forward_log(self: &Arc<Self>) {
        let mut forwarder = self.forwarder.lock();
        let record = self.record();
        let Ok(Settings { receiver: Some(receiver), .. }) = record.log_settings() else { return };
        if forwarder.is_some() {
            return;
        }
        let progress = self.progress.subscribe();
        let log = self.log_path();
        let id = self.id;
        *forwarder = Some(skep_io::task::spawn(async move {
            let driver = record.config.log.clone().unwrap_or_default();
            let open = move || Forwarder::open(&receiver, &driver, &record.log_subject(), &log);
            match skep_io::task::spawn_blocking(open).await.map_err(io::Error::other).flatten() {
                Ok(forwarder) => forwarder.run(progress).await,
                Err(error) => tracing::error!(container.id = %id, %error, "a log cannot be sent to its receiver"),
            }
        }));
    }

    /// Waits until the log of a removed container is sent, or given up.
    pub async fn log_forwarded(&self) {
        let forwarder = self.forwarder.lock().take();
        if let Some(forwarder) = forwarder {
            // Its panic is in the daemon's log.
            let _ = forwarder.await;
        }
    }
}
