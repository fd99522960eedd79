//! The files that an apply has sent, in updates by clients that do not know them.

use skep_proto::model::ServiceSpec;
use skep_proto::model::container::{Mount, MountKind};

/// Docker's clients drop the service's storage and the files of its mounts. A mount that is as it was keeps its files.
pub(super) fn preserve(spec: &mut ServiceSpec, old: &ServiceSpec) {
    if spec.storage.is_some() {
        return;
    }
    let subpath = |mount: &Mount| mount.volume.as_ref().map(|volume| volume.subpath.clone()).unwrap_or_default();
    for (container, before) in spec.task.containers.iter_mut().zip(&old.task.containers) {
        for mount in container.mounts.iter_mut().filter(|mount| mount.kind == MountKind::Volume) {
            let is_same = |old: &&Mount| {
                (&old.target, &old.source, subpath(old)) == (&mount.target, &mount.source, subpath(mount))
                    && (mount.read_only || !mount.source.is_empty())
            };
            if let Some(files) = before.mounts.iter().find(is_same).and_then(Mount::sent_files) {
                mount.volume.get_or_insert_default().files.get_or_insert_with(|| Box::new(files.clone()));
            }
        }
    }
}
