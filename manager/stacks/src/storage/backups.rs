//! Finds the volumes that would start empty although a target has backups under their names.

use std::collections::BTreeMap;
use std::time::Duration;

use futures_util::{StreamExt, stream};
use skep_control::ControlPlane;
use skep_core::apply::{Beside, EmptyStart};
use skep_core::view::View;
use skep_proto::command_line::quote;
use skep_proto::labels::RESTORE_FROM_LABEL;
use skep_proto::model::ServiceSpec;
use skep_proto::model::backup::BackupList;
use skep_proto::model::protection::is_name;
use skep_proto::model::repository::check_latest;
use skep_proto::model::stack::points::PART_LINEAGE;
use skep_proto::model::stack::storage::{SLOT, Storage};
use skep_proto::model::stack::wanted::Wanted;
use skep_proto::quantity::{bytes, count};

/// For all targets together. A target that is away must not stop an apply.
const TIMEOUT: Duration = Duration::from_secs(10);
const PARALLEL: usize = 4;

/// By the name in the cluster.
type NewVolumes = BTreeMap<String, NewVolume>;

#[derive(Clone)]
pub struct NewVolume {
    /// The service that mounts it.
    service: String,
    /// The name that the file has for it.
    name: String,
}

/// The named volumes that the files add and no node has; none in a cluster without targets.
pub fn new_volumes(wanted: &Wanted, state: &View) -> NewVolumes {
    let mut names = NewVolumes::new();
    if state.cluster().is_none_or(|cluster| cluster.backup_targets.is_empty()) {
        return names;
    }
    for (service, spec) in &wanted.services {
        let mounts = spec.task.containers.iter().flat_map(|container| &container.mounts);
        let is_filled = |labels: &skep_proto::model::Labels| labels.contains_key(RESTORE_FROM_LABEL);
        let empty = mounts.filter(|mount| !mount.volume.as_ref().is_some_and(|volume| is_filled(&volume.labels)));
        let present = state.service_named(service);
        for mount in
            empty.filter(|mount| !present.iter().any(|it| it.spec.mounts().any(|own| own.source == mount.source)))
        {
            let volume = mount.source.replace(SLOT, "1");
            let name = Storage::of_mount(spec, mount).map_or_else(|| volume.clone(), |storage| storage.name);
            if is_name(&volume) {
                names.insert(volume, NewVolume { service: service.clone(), name });
            }
        }
    }
    state.volumes().iter().for_each(|record| _ = names.remove(record.name()));
    let nodes = state.nodes();
    names.retain(|name, _| !nodes.iter().any(|node| node.description.has_volume(name)));
    names
}

pub async fn find(volumes: NewVolumes, control: &dyn ControlPlane) -> Vec<EmptyStart> {
    let (Some(cluster), Ok(protect)) = (control.state().cluster(), control.protect()) else { return Vec::new() };
    let ask = async |volume: &str, target: &str| {
        let BackupList { backups: all, damaged, .. } = protect.backups(Some(volume), target).await.ok()?;
        let option = format!("skep volume restore {} --target {} --from", quote(volume), quote(target));
        if let Err(why) = check_latest(all.last(), &damaged, &option) {
            return Some((volume.to_owned(), format!("the target {target} has backups of the volume {volume}; {why}")));
        }
        if all.last()?.lineage == PART_LINEAGE {
            let what = format!(
                "the target {target} has it in backups of a stack: `skep stack backups` lists them, and `skep stack restore` brings one back"
            );
            return Some((volume.to_owned(), what));
        }
        let number = count(all.len(), "backup");
        let size = bytes(all.last()?.size);
        // By then the latest may be one of the empty volume.
        let id = all.last()?.id.get(..8)?;
        let what = format!(
            "the target {target} has {number} of it, the latest with {size}: `{option} {id}` restores that data"
        );
        Some((volume.to_owned(), what))
    };
    let mut questions = Vec::new();
    for volume in volumes.keys() {
        questions.extend(cluster.backup_targets.iter().map(|target| ask(volume, &target.name)));
    }
    let answers = stream::iter(questions).buffer_unordered(PARALLEL).take_until(tokio::time::sleep(TIMEOUT));
    let mut found: Vec<_> = answers.collect::<Vec<_>>().await.into_iter().flatten().collect();
    found.sort();
    let start = |(volume, what): (String, String)| {
        let NewVolume { service, name } = volumes[&volume].clone();
        EmptyStart { service, name, beside: Beside::Backups(what) }
    };
    found.into_iter().map(start).collect()
}

/// The warnings for the volumes that a client adds to one service.
pub async fn empty_starts(spec: &ServiceSpec, before: Option<&ServiceSpec>, control: &dyn ControlPlane) -> Vec<String> {
    let services = [(spec.annotations.name.clone(), spec.clone())].into();
    let mut added = new_volumes(&Wanted { services, ..Wanted::default() }, &control.state());
    added.retain(|name, _| !before.is_some_and(|before| before.mounts().any(|mount| mount.source == *name)));
    find(added, control).await.iter().map(EmptyStart::text).collect()
}

/// The warnings for the new volumes of a plain container.
pub async fn empty_volumes(names: Vec<String>, control: &dyn ControlPlane) -> Vec<String> {
    let volumes = names.into_iter().map(|name| (name.clone(), NewVolume { service: String::new(), name })).collect();
    find(volumes, control).await.iter().map(EmptyStart::text).collect()
}
