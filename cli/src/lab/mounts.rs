//! The mounts of this process's namespace, from `mountinfo` (proc(5)).

use std::fs;
use std::path::{Path, PathBuf};

struct Mount {
    point: PathBuf,
    source: String,
}

/// The mount points below a directory, without the directory itself.
pub fn points_below(dir: &Path) -> anyhow::Result<Vec<PathBuf>> {
    let points = all()?.into_iter().map(|mount| mount.point);
    Ok(points.filter(|point| point.starts_with(dir) && point != dir).collect())
}

/// The device of the topmost mount at a path; `None` if the path is no mount point.
pub fn source_of(point: &Path) -> anyhow::Result<Option<String>> {
    Ok(all()?.into_iter().rfind(|mount| mount.point == point).map(|mount| mount.source))
}

fn all() -> anyhow::Result<Vec<Mount>> {
    Ok(fs::read_to_string("/proc/self/mountinfo")?.lines().filter_map(parse).collect())
}

/// The mount point is the fifth field, and the source is the second one after the separator.
fn parse(line: &str) -> Option<Mount> {
    let (mount, file_system) = line.split_once(" - ")?;
    let point = unescape(mount.split(' ').nth(4)?);
    let source = unescape(file_system.split(' ').nth(1)?);
    Some(Mount { point: point.into(), source })
}

fn unescape(field: &str) -> String {
    ["\\040 ", "\\011\t", "\\012\n", "\\134\\"]
        .iter()
        .fold(field.to_owned(), |text, rule| text.replace(&rule[..4], &rule[4..]))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_line_has_its_mount_point_and_source_without_escapes() {
        let mount = parse(r"36 35 7:1 / /a\040b\134c rw shared:1 - xfs /dev/loop1 rw,nouuid").unwrap();
        assert_eq!(mount.point, Path::new(r"/a b\c"));
        assert_eq!(mount.source, "/dev/loop1");
    }
}
