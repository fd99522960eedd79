//! The node's own name servers, from `/etc/resolv.conf`. The file is read again when it changes.

use std::fs;
use std::net::IpAddr;
use std::os::unix::fs::MetadataExt;
use std::path::PathBuf;
use std::sync::Arc;
use std::time::Duration;

use parking_lot::Mutex;
use tokio::time::Instant;

/// Interval for checking whether the file changed.
const RECHECK_INTERVAL: Duration = Duration::from_secs(1);
/// Maximum number of servers in a file (`MAXNS` in resolv.conf(5)).
const MAX_SERVERS: usize = 3;

#[derive(Debug)]
pub struct NodeServers {
    path: PathBuf,
    seen: Mutex<Seen>,
}

#[derive(Debug, Default)]
struct Seen {
    checked: Option<Instant>,
    mark: Option<FileVersion>,
    servers: Arc<[IpAddr]>,
}

/// Shows whether a file has changed.
#[derive(Debug, PartialEq, Eq)]
struct FileVersion {
    inode: u64,
    size: u64,
    modified_seconds: i64,
    modified_nanos: i64,
}

impl NodeServers {
    /// Servers from the file at `path`, which need not exist.
    pub fn new(path: PathBuf) -> Self {
        Self { path, seen: Mutex::default() }
    }

    /// The servers at the time `now`; empty if the file cannot be read.
    pub fn get(&self, now: Instant) -> Arc<[IpAddr]> {
        let mut seen = self.seen.lock();
        if seen.checked.is_some_and(|checked| now.duration_since(checked) < RECHECK_INTERVAL) {
            return seen.servers.clone();
        }
        let mark = fs::metadata(&self.path).ok().map(|file| FileVersion {
            inode: file.ino(),
            size: file.len(),
            modified_seconds: file.mtime(),
            modified_nanos: file.mtime_nsec(),
        });
        if mark != seen.mark || seen.checked.is_none() {
            let text = fs::read_to_string(&self.path).unwrap_or_default();
            seen.servers = parse(&text).into();
            seen.mark = mark;
        }
        seen.checked = Some(now);
        seen.servers.clone()
    }
}

/// The servers in a resolv.conf file (see resolv.conf(5)). Addresses with a zone (`fe80::1%eth0`) are skipped.
pub fn parse(text: &str) -> Vec<IpAddr> {
    text.lines()
        .filter_map(|line| {
            let mut words = line.split_whitespace();
            if words.next() == Some("nameserver") { words.next()?.parse().ok() } else { None }
        })
        .take(MAX_SERVERS)
        .collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_nameserver_lines_are_used() {
        let text = "# nameserver 1.1.1.1\nsearch a b\nnameserver 10.0.0.1\n nameserver\t::1 # x\nnameserver x\n";
        assert_eq!(parse(text), [IpAddr::from([10, 0, 0, 1]), "::1".parse().unwrap()]);
    }

    #[test]
    fn a_changed_file_is_read_again() {
        let folder = tempfile::tempdir().unwrap();
        let path = folder.path().join("resolv.conf");
        let mut now = Instant::now();
        let servers = NodeServers::new(path.clone());
        assert!(servers.get(now).is_empty());
        fs::write(&path, "nameserver 10.0.0.1\n").unwrap();
        now += RECHECK_INTERVAL;
        assert_eq!(servers.get(now)[..], [IpAddr::from([10, 0, 0, 1])]);
        fs::write(&path, "nameserver 10.0.0.22\n").unwrap();
        now += RECHECK_INTERVAL;
        assert_eq!(servers.get(now)[..], [IpAddr::from([10, 0, 0, 22])]);
    }
}
