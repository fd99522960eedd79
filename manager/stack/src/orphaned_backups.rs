//! Warns of volumes that would start empty although a target has backups under their names.

use std::collections::BTreeSet;
use std::time::Duration;

use futures_util::{StreamExt, stream};
use skep_backend::ControlPlane;
use skep_backend::state::ClusterState;
use skep_plan::Wanted;
use skep_proto::command_line::quote;
use skep_proto::labels::RESTORE_FROM_LABEL;
use skep_proto::model::ServiceSpec;
use skep_proto::model::backup::BackupList;
use skep_proto::model::protection::is_name;
use skep_proto::model::repository::check_latest;
use skep_proto::quantity::{bytes, count};

/// For all targets together. A target that is away must not stop an apply.
const TIMEOUT: Duration = Duration::from_secs(10);
const PARALLEL: usize = 4;

/// The named volumes of the files that no node has; none in a cluster without targets.
pub fn new_volumes(wanted: &Wanted, state: &dyn ClusterState) -> BTreeSet<String> {
    let mut names = BTreeSet::new();
    if state.cluster().is_none_or(|cluster| cluster.backup_targets.is_empty()) {
        return names;
    }
    for spec in wanted.services.values() {
        let mounts = spec.task.containers.iter().flat_map(|container| &container.mounts);
        let is_filled = |labels: &skep_proto::model::Labels| labels.contains_key(RESTORE_FROM_LABEL);
        let empty = mounts.filter(|mount| !mount.volume.as_ref().is_some_and(|volume| is_filled(&volume.labels)));
        names.extend(empty.map(|mount| mount.source.replace("{{.Task.Slot}}", "1")).filter(|name| is_name(name)));
    }
    state.volumes().iter().for_each(|record| _ = names.remove(record.name()));
    let nodes = state.nodes();
    names.retain(|name| !nodes.iter().any(|node| node.description.has_volume(name)));
    names
}

pub async fn warnings(volumes: BTreeSet<String>, control: &dyn ControlPlane) -> Vec<String> {
    let (Some(cluster), Ok(protect)) = (control.state().cluster(), control.protect()) else { return Vec::new() };
    let ask = async |volume: &str, target: &str| {
        let BackupList { backups: all, damaged, .. } = protect.backups(Some(volume), target).await.ok()?;
        let option = format!("skep volume restore {} --target {} --from", quote(volume), quote(target));
        if let Err(why) = check_latest(all.last(), &damaged, &option) {
            return Some(format!("the volume {volume} starts empty, but the target {target} has backups of it; {why}"));
        }
        let (number, size, word) = (count(all.len(), "backup"), bytes(all.last()?.size), quote(volume));
        // By then the latest may be one of the empty volume.
        let id = all.last()?.id.get(..8)?;
        Some(format!(
            "the volume {volume} starts empty, but the target {target} has {number} of it, the latest with {size}. For \
             that data, run `skep volume restore {word} --target {} --from {id}`",
            quote(target)
        ))
    };
    let mut questions = Vec::new();
    for volume in &volumes {
        questions.extend(cluster.backup_targets.iter().map(|target| ask(volume, &target.name)));
    }
    let answers = stream::iter(questions).buffer_unordered(PARALLEL).take_until(tokio::time::sleep(TIMEOUT));
    let mut found = Vec::from_iter(answers.collect::<Vec<_>>().await.into_iter().flatten());
    found.sort();
    found
}

/// The warnings for the volumes that a client adds to one service.
pub async fn empty_starts(spec: &ServiceSpec, before: Option<&ServiceSpec>, control: &dyn ControlPlane) -> Vec<String> {
    let new_in = |spec: &ServiceSpec| {
        let services = [(spec.annotations.name.clone(), spec.clone())].into();
        new_volumes(&Wanted { services, ..Wanted::default() }, &*control.state())
    };
    let added = &new_in(spec) - &before.map(new_in).unwrap_or_default();
    warnings(added, control).await
}
