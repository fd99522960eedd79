//! Services of earlier files that the given files change.

use skep_proto::model::ServiceSpec;
use skep_proto::model::kube::namespace::POD_NETWORK;
use skep_proto::model::stack::wanted::FileWanted;

use super::version_of;

/// Applies the difference between `before` and `now` to the last spec of a service from an earlier file. Other fields
/// keep their values, even if an earlier release set them.
pub fn changed(last: &ServiceSpec, before: &ServiceSpec, now: &ServiceSpec, files: &[FileWanted]) -> ServiceSpec {
    let mut spec = last.clone();
    spec.adopt(&before.canonical(), &now.canonical());
    // `plan` chooses the version of a secret or config whose content changed.
    spec.rename_files(|kind, name| {
        let is_it =
            |file: &&FileWanted| file.kind == kind && file.has_content && version_of(name, &file.name).is_some();
        files.iter().find(is_it).map(|file| file.name.clone())
    });
    // The first network of a pod has its address.
    if now.task.networks.iter().any(|network| network.target == POD_NETWORK) {
        spec.task.networks.sort_by_key(|own| now.task.networks.iter().position(|other| other.target == own.target));
    }
    spec
}
