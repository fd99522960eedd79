//! Bind mounts with shared propagation, which has no effect unless the mount of their source is shared.

use std::path::Path;

use skep_proto::model::container::{Mount, MountKind};

pub(super) async fn warnings(mounts: &[Mount]) -> Vec<String> {
    let mut warnings = Vec::new();
    for Mount { kind, source, bind, .. } in mounts {
        if *kind != MountKind::Bind || !bind.as_ref().is_some_and(|bind| bind.propagation.ends_with("shared")) {
            continue;
        }
        // A missing source is created at the start.
        let path = tokio::fs::canonicalize(source).await.unwrap_or_else(|_| source.into());
        let table = tokio::fs::read_to_string("/proc/self/mountinfo").await.unwrap_or_default();
        if let Some(point) = unshared_mount(&table, &path) {
            warnings.push(format!(
                "{source} is not on a shared mount, so the container's mounts below it do not reach the node: run \
                 `mount --make-shared {point}` before the container starts"
            ));
        }
    }
    warnings
}

/// The point of the mount that holds `path`, unless that mount is shared (proc_pid_mountinfo(5)).
fn unshared_mount(mountinfo: &str, path: &Path) -> Option<String> {
    let mount = |line: &str| {
        let mut fields = line.split_once(" - ")?.0.split(' ');
        let point = fields.nth(4)?.replace("\\040", " ");
        let is_shared = fields.any(|field| field.starts_with("shared:"));
        path.starts_with(&point).then_some((point, is_shared))
    };
    let (point, is_shared) = mountinfo.lines().filter_map(mount).max_by_key(|(point, _)| point.len())?;
    (!is_shared).then_some(point)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_innermost_mount_decides() {
        let table = "22 1 8:1 / / rw shared:1 - ext4 /dev/sda1 rw\n\
                     30 22 8:2 / /srv rw master:2 - xfs /dev/sdb rw\n";
        assert_eq!(unshared_mount(table, Path::new("/srv/data")).as_deref(), Some("/srv"));
        assert_eq!(unshared_mount(table, Path::new("/srv2")), None);
        assert_eq!(unshared_mount("", Path::new("/srv")), None);
    }
}
