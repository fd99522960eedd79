//! Termination messages: what a container of a pod writes to a file for its status, or else the end of its log.
//!
//! The file is in the volume of the pod's folders. It is mounted by itself, so a container cannot replace it by a link.

use std::fs::{self, File};
use std::io::{self, Read};
use std::os::unix::fs::PermissionsExt;
use std::path::PathBuf;

use futures_util::StreamExt;
use skep_proto::model::engine::LogQuery;
use skep_proto::model::kube::details::{PodDetails, TerminationMessage};
use skep_proto::model::status::{PodContainerState, PodStatus};
use skep_proto::model::{ContainerId, ContainerSpec};
use skep_runner::RunError;

use super::pod::folders;
use super::{NodeExecutor, plan};
use crate::executor::{ExecutorError, TaskUnit};

/// Bytes of all messages of a pod, shared equally by its containers. They are stored with the task's status.
const MAX_BYTES: usize = 4096;
/// The kubelet's limits for the end of a log.
const LOG_LINES: usize = 80;
const LOG_BYTES: usize = 2048;

/// `None` for a container that has no such file, or that mounts something else at its path.
pub fn of(spec: &ContainerSpec) -> Option<&TerminationMessage> {
    let details = PodDetails::of(spec)?;
    let mut targets = spec.mounts.iter().map(|mount| &mount.target).chain(details.folders.iter().map(|f| &f.target));
    details
        .termination
        .as_ref()
        .filter(|file| !targets.any(|target| std::path::Path::new(&file.path).starts_with(target)))
}

/// The name of a container's file in the volume.
pub fn file_name(container: usize) -> String {
    format!("{container}-message")
}

impl NodeExecutor {
    /// Before each start of a container.
    pub(super) async fn clear_message(&self, unit: &TaskUnit, index: usize) -> Result<(), ExecutorError> {
        if of(&unit.spec.task.containers[index]).is_none() {
            return Ok(());
        }
        let path = self.message_path(unit, index).await?;
        // The volume is in memory, so this does not block.
        let created = File::create(&path).and_then(|file| file.set_permissions(fs::Permissions::from_mode(0o666)));
        created.map_err(|error| ExecutorError::temporary(format!("creating the termination log: {error}")))
    }

    /// Adds the messages of the containers that have ended.
    pub(super) async fn add_messages(&self, unit: &TaskUnit, status: &mut PodStatus) {
        let limit = MAX_BYTES / status.containers.len().max(1);
        for (index, (container, spec)) in status.containers.iter_mut().zip(&unit.spec.task.containers).enumerate() {
            let run = match container.state {
                Some(PodContainerState::Ended { run }) => Some(run),
                Some(PodContainerState::BackingOff) => container.last_run,
                Some(PodContainerState::Waiting | PodContainerState::Running { .. }) | None => None,
            };
            let (Some(run), Some(settings)) = (run, of(spec)) else { continue };
            // The status of an ended container matters more than its message.
            let mut bytes = self.read_message(unit, index, limit).await.unwrap_or_default();
            if bytes.is_empty() && settings.falls_back_to_log && run.exit_code != 0 {
                bytes = self.end_of_log(unit.container_id(index), limit.min(LOG_BYTES)).await;
            }
            container.message = bytes.utf8_chunks().map(|chunk| chunk.valid()).collect();
        }
    }

    async fn read_message(&self, unit: &TaskUnit, index: usize, limit: usize) -> io::Result<Vec<u8>> {
        let path = self.message_path(unit, index).await.map_err(io::Error::other)?;
        let mut bytes = Vec::new();
        File::open(path)?.take(limit as u64).read_to_end(&mut bytes)?;
        Ok(bytes)
    }

    async fn end_of_log(&self, id: ContainerId, limit: usize) -> Vec<u8> {
        let tail = Some(LOG_LINES);
        let query = LogQuery { stdout: true, stderr: true, follow: false, tail, since_nanos: None, until_nanos: None };
        let Ok(mut lines) = self.runner.containers.logs(id, query) else { return Vec::new() };
        let mut bytes = Vec::new();
        while let Some(Ok(line)) = lines.next().await {
            bytes.extend_from_slice(&line.bytes);
            bytes.drain(..bytes.len().saturating_sub(limit));
        }
        bytes
    }

    async fn message_path(&self, unit: &TaskUnit, index: usize) -> Result<PathBuf, RunError> {
        Ok(self.runner.volumes.mount(&plan::scratch_name(unit, folders::VOLUME)).await?.join(file_name(index)))
    }
}
