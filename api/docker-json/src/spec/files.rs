//! Files of containers.

use base64::Engine;
use base64::prelude::BASE64_STANDARD;
use skep_proto::model::files::{ChangeKind, FileChange, PathStat};

use crate::types::files as json;

/// Types in Go's `os.FileMode`, with the kernel's (stat(2), inode(7)).
const TYPES: [(u32, u32); 7] = [
    (0o040_000, DIRECTORY),
    (0o120_000, SYMLINK),
    (0o060_000, DEVICE),
    (0o020_000, DEVICE | 1 << 21),
    (0o010_000, 1 << 25),
    (0o140_000, 1 << 24),
    (0o100_000, 0),
];
pub const DIRECTORY: u32 = 1 << 31;
pub const SYMLINK: u32 = 1 << 27;
const DEVICE: u32 = 1 << 26;
/// All bits of a type; a regular file has none of them.
pub const TYPE: u32 = DIRECTORY | SYMLINK | DEVICE | 1 << 25 | 1 << 24 | 1 << 21 | 1 << 19;
/// Set-user-id, set-group-id, sticky.
const SPECIAL: [(u32, u32); 3] = [(0o4000, 1 << 23), (0o2000, 1 << 22), (0o1000, 1 << 20)];

/// The value of the header `X-Docker-Container-Path-Stat`.
pub fn show_stat(stat: &PathStat) -> String {
    let kind = TYPES.iter().find(|(kernel, _)| stat.mode & 0o170_000 == *kernel).map_or(0, |(_, go)| *go);
    let special = SPECIAL.iter().filter(|(kernel, _)| stat.mode & kernel != 0).map(|(_, go)| go).sum::<u32>();
    let mtime = jiff::Timestamp::new(stat.mtime.0, i32::try_from(stat.mtime.1).unwrap_or_default()).unwrap_or_default();
    let stat = json::PathStat {
        name: stat.name.clone(),
        size: stat.size,
        mode: kind | special | stat.mode & 0o777,
        mtime: mtime.to_string(),
        link_target: stat.link_target.clone(),
    };
    BASE64_STANDARD.encode(serde_json::to_vec(&stat).expect("texts and numbers are JSON"))
}

/// Reads the header; `None` if it is malformed.
pub fn read_stat(header: &str) -> Option<json::PathStat> {
    serde_json::from_slice(&BASE64_STANDARD.decode(header).ok()?).ok()
}

pub fn show_changes(changes: Vec<FileChange>) -> Vec<json::FilesystemChange> {
    let show = |FileChange { path, kind }| {
        let kind = match kind {
            ChangeKind::Modified => 0,
            ChangeKind::Added => 1,
            ChangeKind::Deleted => 2,
        };
        json::FilesystemChange { path, kind }
    };
    changes.into_iter().map(show).collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn modes_are_those_of_go() {
        let mode = |mode| read_stat(&show_stat(&PathStat { mode, ..PathStat::default() })).unwrap().mode;
        assert_eq!(mode(0o041_777), 1 << 31 | 1 << 20 | 0o777);
        assert_eq!(mode(0o120_777), 1 << 27 | 0o777);
        assert_eq!(mode(0o104_755), 1 << 23 | 0o755);
        assert_eq!(mode(0o020_600), 1 << 26 | 1 << 21 | 0o600);
        let stat = PathStat { name: "a".into(), size: 3, mode: 0o100_644, mtime: (1, 5), link_target: String::new() };
        let text = String::from_utf8(BASE64_STANDARD.decode(show_stat(&stat)).unwrap()).unwrap();
        assert_eq!(
            text,
            r#"{"name":"a","size":3,"mode":420,"mtime":"1970-01-01T00:00:01.000000005Z","linkTarget":""}"#
        );
    }
}
