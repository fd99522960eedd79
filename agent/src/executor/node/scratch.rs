//! Volumes that live as long as a task.

use skep_engine::volumes::Volumes;
use skep_proto::labels::SCRATCH_LABEL;
use skep_proto::model::TaskId;

use skep_runner::RunError;

/// Removes the volumes of a task.
pub(super) async fn remove(volumes: &Volumes, task: TaskId) -> Result<(), RunError> {
    let task = task.to_string();
    for volume in volumes.list().into_iter().filter(|volume| volume.labels.get(SCRATCH_LABEL) == Some(&task)) {
        volumes.unmount(&volume.name).await?;
        volumes.remove(&volume.name, true, &[]).await?;
    }
    Ok(())
}

/// Tasks that have such volumes.
pub(super) fn tasks(volumes: &Volumes) -> impl Iterator<Item = TaskId> {
    volumes.list().into_iter().filter_map(|volume| volume.labels.get(SCRATCH_LABEL)?.parse().ok())
}
