//! Services of earlier files that the given files change.

use skep_proto::model::ServiceSpec;

use super::{Fields, FileWanted, version_of};

/// Applies the difference between `before` and `now` to the last spec of a service from an earlier file. Other fields
/// keep their values, even if an earlier release set them.
pub fn changed(
    last: &ServiceSpec,
    before: &ServiceSpec,
    now: &ServiceSpec,
    files: &[FileWanted],
) -> Result<ServiceSpec, String> {
    let mut spec = Fields::of(last).with(&Fields::of(before).diff(&Fields::of(now))).spec()?;
    // `plan` chooses the version of a secret or config whose content changed.
    spec.rename_files(|kind, name| {
        let is_it =
            |file: &&FileWanted| file.kind == kind && file.has_content && version_of(name, &file.name).is_some();
        files.iter().find(is_it).map(|file| file.name.clone())
    });
    super::merge::order_networks(&mut spec, now);
    Ok(spec)
}
