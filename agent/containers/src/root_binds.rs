//! Bind mounts that overlap the daemon's root.
//!
//! A private copy of that tree would keep the mounts of other containers in use after the daemon has unmounted them.

use std::path::Path;

use skep_backend::engine::EngineError;
use skep_proto::model::container::{Mount, MountKind};
use skep_proto::path::clean_absolute;

/// Makes `rslave` the default propagation of bind mounts that contain `root` or lie within it.
///
/// # Errors
/// [`EngineError::Invalid`] when such a mount names a propagation that does not follow the node's unmounts.
pub(super) fn follow_unmounts(mounts: &mut [Mount], root: &Path) -> Result<(), EngineError> {
    for mount in mounts.iter_mut().filter(|mount| mount.kind == MountKind::Bind) {
        let source = clean_absolute(&mount.source);
        if !root.starts_with(&source) && !Path::new(&source).starts_with(root) {
            continue;
        }
        let propagation = &mut mount.bind.get_or_insert_default().propagation;
        match propagation.as_str() {
            "" => "rslave".clone_into(propagation),
            "rslave" | "rshared" => {}
            other => {
                return Err(EngineError::Invalid(format!(
                    "invalid mount config: a bind mount of {source} overlaps the daemon root {}, so its propagation \
                     must be \"rslave\" or \"rshared\", not \"{other}\"",
                    root.display()
                )));
            }
        }
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use skep_proto::model::container::BindOptions;

    use super::*;

    /// The resulting propagation; `None` when the mount is refused.
    fn propagation(source: &str, given: &str) -> Option<String> {
        let mut mounts = [Mount {
            kind: MountKind::Bind,
            source: source.into(),
            target: "/x".into(),
            read_only: false,
            consistency: String::new(),
            bind: Some(BindOptions { propagation: given.into(), ..BindOptions::default() }),
            volume: None,
            tmpfs: None,
        }];
        follow_unmounts(&mut mounts, Path::new("/var/lib/skep")).ok()?;
        Some(mounts[0].bind.take().unwrap().propagation)
    }

    #[test]
    fn a_bind_that_overlaps_the_root_follows_the_nodes_unmounts() {
        for source in ["/", "/var/lib/skep", "/var/lib/skep/containers", "/srv/../var"] {
            for (given, expected) in [("", "rslave"), ("rslave", "rslave"), ("rshared", "rshared")] {
                assert_eq!(propagation(source, given).as_deref(), Some(expected), "{source}");
            }
            for given in ["private", "rprivate", "slave", "shared"] {
                assert_eq!(propagation(source, given), None, "{source} {given}");
            }
        }
    }

    #[test]
    fn other_binds_keep_their_propagation() {
        assert_eq!(propagation("/var/lib/skep2", "").as_deref(), Some(""));
        assert_eq!(propagation("/srv", "private").as_deref(), Some("private"));
    }
}
