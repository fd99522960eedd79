//! Applies without a checkout: rollbacks, `skep stack deploy`, and clients of earlier releases. They decide nothing, and
//! leave the data where it is.

use skep_backend::state::ClusterState;
use skep_plan::Wanted;
use skep_proto::model::service_storage::ServiceStorage;

use super::Resolved;

pub(super) fn carry(wanted: &Wanted, state: &dyn ClusterState) -> Resolved {
    let mut result = Resolved::default();
    for (name, written) in &wanted.services {
        let Some(present) = state.service_named(name) else { continue };
        let mut spec = written.clone();
        if wanted.is_return {
            spec.keep_protection(&present.spec);
        }
        let Some(record) = present.spec.storage.as_deref() else {
            result.services.extend((spec != *written).then(|| (name.clone(), spec)));
            continue;
        };
        let unsent = spec.keep_placed_mounts(&present.spec);
        // The volumes of images are not in the file.
        let declared = present.spec.mounts().filter(|mount| record.anonymous.contains(&mount.target));
        let missing =
            Vec::from_iter(declared.filter(|mount| spec.mounts().all(|own| own.target != mount.target)).cloned());
        if let Some(container) = spec.task.containers.first_mut() {
            container.mounts.extend(missing);
        }
        if !unsent.is_empty() && !wanted.is_return {
            let paths = skep_plan::listed(&unsent, "and");
            result.notes.push(format!("service {name} keeps what it has of {paths}: only `skep apply` sends files"));
        }
        let earlier = spec.storage.take();
        spec.keep_storage(&present.spec);
        // A revision knows the mounts that the service no longer has, but not where the others are now.
        if let (Some(earlier), Some(storage)) = (earlier, &mut spec.storage) {
            add_missing(storage, *earlier);
        }
        result.services.insert(name.clone(), spec);
    }
    result
}

fn add_missing(storage: &mut ServiceStorage, earlier: ServiceStorage) {
    let targets: Vec<String> = storage.relative.iter().map(|own| own.target.clone()).collect();
    storage.relative.extend(earlier.relative.into_iter().filter(|own| !targets.contains(&own.target)));
    storage.relative.sort();
    for (own, earlier) in [(&mut storage.volumes, earlier.volumes), (&mut storage.anonymous, earlier.anonymous)] {
        own.extend(earlier);
        own.sort();
        own.dedup();
    }
    if storage.nodes.is_empty() {
        storage.nodes = earlier.nodes;
    }
}
