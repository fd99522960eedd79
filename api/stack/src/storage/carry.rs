//! Applies without a checkout: rollbacks, `skep stack deploy`, and clients of earlier releases. They decide nothing, and
//! leave the data where it is.

use skep_backend::state::ClusterState;
use skep_docker_json::requests::read_service_spec;
use skep_manifest::plan::Wanted;
use skep_proto::model::ServiceSpec;
use skep_proto::model::container::MountKind;
use skep_proto::model::service_storage::ServiceStorage;

use super::{Resolved, with_storage};

pub(super) fn carry(wanted: &Wanted, state: &dyn ClusterState) -> Resolved {
    let mut result = Resolved::default();
    for (name, shown) in &wanted.services {
        let Some(present) = state.service_named(name) else { continue };
        let Some(record) = present.spec.storage.as_deref() else { continue };
        let Ok(mut spec) = read_service_spec(shown.clone()) else { continue };
        let unsent = keep_mounts(&mut spec, &present.spec, record);
        if !unsent.is_empty() && !wanted.is_return {
            let paths = skep_manifest::plan::listed(&unsent, "and");
            result.notes.push(format!("service {name} keeps what it has of {paths}: only `skep apply` sends files"));
        }
        let earlier = spec.storage.take();
        spec.keep_storage(&present.spec);
        // A revision knows the mounts that the service no longer has, but not where the others are now.
        if let (Some(earlier), Some(storage)) = (earlier, &mut spec.storage) {
            add_missing(storage, *earlier);
        }
        result.services.insert(name.clone(), with_storage(shown, &spec));
    }
    result
}

/// Replaces binds and anonymous volumes by what they have become. Returns the relative paths among them.
fn keep_mounts(spec: &mut ServiceSpec, present: &ServiceSpec, record: &ServiceStorage) -> Vec<String> {
    let Some(mounts) = spec.task.containers.first_mut().map(|container| &mut container.mounts) else {
        return Vec::new();
    };
    let mut paths = Vec::new();
    for kept in present.mounts() {
        let own = mounts.iter_mut().find(|mount| mount.target == kept.target);
        let is_anonymous = record.anonymous.contains(&kept.target);
        match (own, record.relative_at(&kept.target)) {
            (None, _) if is_anonymous => mounts.push(kept.clone()),
            (Some(own), None) if is_anonymous && own.kind == MountKind::Volume && own.source.is_empty() => {
                own.clone_from(kept);
            }
            (Some(own), Some(relative)) => {
                let is_same_path = own.host_path().is_some_and(|source| relative.may_be(source));
                if is_same_path && own.host_path() != kept.host_path() {
                    own.clone_from(kept);
                    paths.push(relative.path.clone());
                }
            }
            _ => {}
        }
    }
    paths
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
