//! Fills the folders of a pod before a container starts, and keeps them up to date while the task runs.

use std::path::Path;
use std::time::{Duration, SystemTime, UNIX_EPOCH};

use futures_util::FutureExt;
use futures_util::future::BoxFuture;
use skep_proto::model::kube::details::{Folder, PodDetails};
use skep_proto::model::status::Reason;
use skep_proto::model::{ContainerSpec, Timestamp};
use skep_runner::RunError;

use super::pod::contents::{self, Sources};
use super::pod::folders;
use super::{NodeExecutor, files, plan};
use crate::executor::files::Sent;
use crate::executor::{ExecutorError, TaskUnit};

/// Between two looks at the age of tokens. The shortest-lived one is replaced after five minutes.
const RENEWAL_CHECK: Duration = Duration::from_secs(60);

impl NodeExecutor {
    /// The task's containers with their templates and variables expanded. One that lacks a value keeps its references
    /// until [its turn](super::pod_variables).
    pub(super) fn expanded(&self, unit: &TaskUnit, sent: &Sent) -> Result<Vec<ContainerSpec>, ExecutorError> {
        let mut specs = files::containers(unit, &plan::context(unit, self.node, &self.description))?;
        for spec in &mut specs {
            match sources(unit, sent).resolve_variables(spec) {
                Ok(()) | Err(ExecutorError::Temporary(Reason::DataMissing { .. })) => {}
                Err(error) => return Err(error),
            }
        }
        Ok(specs)
    }

    /// Before the start of container number `index`, whose expanded spec this is.
    pub(super) async fn fill_folders(
        &self,
        unit: &TaskUnit,
        index: usize,
        spec: &ContainerSpec,
    ) -> Result<(), ExecutorError> {
        let sent = self.files.subscribe().borrow().clone();
        let Some(pod) = PodDetails::of(spec) else { return Ok(()) };
        for (number, folder) in pod.folders.iter().enumerate() {
            let written = self.write_folder(unit, &sent, index, spec, number, folder).await;
            // After a restart of the daemon, or the deletion of a ConfigMap, the files stay as they are.
            let has_run =
                self.runner.containers.inspect(unit.container_id(index)).is_ok_and(|c| c.state.started_at.is_some());
            written.or_else(|error| if has_run { Ok(()) } else { Err(error) })?;
        }
        Ok(())
    }

    /// Updates the folders. Returns what resolves when that is due again; `None` for a task without any.
    pub(super) async fn refresh_folders(&self, unit: &TaskUnit) -> Option<BoxFuture<'static, ()>> {
        let has_folders = |spec| PodDetails::of(spec).is_some_and(|pod| !pod.folders.is_empty());
        unit.spec.task.containers.iter().any(has_folders).then_some(())?;
        let mut changes = self.files.subscribe();
        let ids = contents::ids(unit.task.id, &unit.spec.task);
        let sent = changes.borrow_and_update().clone();
        let context = plan::context(unit, self.node, &self.description);
        let has_arrived = ids.iter().all(|id| sent.contains_key(id));
        let specs = if has_arrived { files::containers(unit, &context).unwrap_or_default() } else { Vec::new() };
        for (index, spec) in specs.iter().enumerate() {
            let all = PodDetails::of(spec).into_iter().flat_map(|pod| pod.folders.iter().enumerate());
            for (number, folder) in all.filter(|(_, folder)| folder.sub_path.is_empty()) {
                if let Err(error) = self.write_folder(unit, &sent, index, spec, number, folder).await {
                    tracing::debug!(task.id = %unit.task.id, path = folder.target, %error, "a folder keeps its files");
                }
            }
        }
        let changed = async move {
            let differs = |now: &Sent| ids.iter().any(|id| now.get(id) != sent.get(id));
            let _ = tokio::time::timeout(RENEWAL_CHECK, changes.wait_for(differs)).await;
        };
        Some(changed.boxed())
    }

    async fn write_folder(
        &self,
        unit: &TaskUnit,
        sent: &Sent,
        index: usize,
        spec: &ContainerSpec,
        number: usize,
        folder: &Folder,
    ) -> Result<(), ExecutorError> {
        let Some(pod) = PodDetails::of(spec) else { return Ok(()) };
        let tree = sources(unit, sent).tree(pod, folder)?;
        let volume = plan::scratch_name(unit, folders::VOLUME);
        let dir = self.runner.volumes.mount(&volume).await.map_err(RunError::from)?.join(folders::path(index, number));
        let of_folders = pod.folders.iter().filter(|other| other.sub_path.is_empty()).map(|other| &other.target);
        let targets = spec.mounts.iter().map(|mount| &mount.target).chain(of_folders);
        let below = targets.filter_map(|target| Path::new(target).strip_prefix(&folder.target).ok()?.to_str());
        let mounts: Vec<String> =
            below.filter(|path| !path.is_empty() && !path.contains("..")).map(str::to_owned).collect();
        let gid = folder.gid;
        let is_whole = folder.sub_path.is_empty();
        let write = move || match is_whole {
            true => folders::write(&dir, &tree, gid, &mounts),
            false => folders::write_plain(&dir, &tree, gid),
        };
        let written = skep_io::task::spawn_blocking(write).await.map_err(|_| RunError::Stopping)?;
        written.map_err(|error| ExecutorError::temporary(format!("writing the files of {}: {error}", folder.target)))
    }
}

pub(super) fn sources<'a>(unit: &'a TaskUnit, sent: &'a Sent) -> Sources<'a> {
    let now = SystemTime::now().duration_since(UNIX_EPOCH).unwrap_or_default();
    Sources { task: unit.task.id, spec: &unit.spec.task, sent, now: Timestamp(0).after(now) }
}
