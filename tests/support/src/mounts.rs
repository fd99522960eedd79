//! Mounts that a test leaves.

use std::path::Path;

use rustix::mount::{UnmountFlags, unmount};

/// Unmounts everything below `dir`. The engine unmounts in the background, which the end of a test cuts short.
pub fn unmount_below(dir: &Path) {
    let table = std::fs::read_to_string("/proc/self/mounts").unwrap();
    let points = table.lines().filter_map(|line| line.split(' ').nth(1)).map(Path::new);
    for point in points.filter(|point| point.starts_with(dir)).rev() {
        // Fails if the engine was faster.
        let _ = unmount(point, UnmountFlags::DETACH);
    }
}
