//! The checks of what rounds and scrubs have found on this node.

use skep_engine::volumes::Volumes;
use skep_proto::model::doctor::{Check, TRACING, VOLUME_DISK};

pub fn check(volumes: &Volumes) -> Vec<Check> {
    let mut checks = Vec::new();
    if let Some(error) = volumes.latest_disk_error() {
        checks.push(Check::failed(
            VOLUME_DISK,
            format!("the disk of the volume {} has lost data: {}", error.volumes[0], error.what),
            "read the kernel's log with `dmesg`, and replace the disk or give it room; unless the volume has failed \
             over, check its data. This finding ends after a day, or when the daemon restarts",
        ));
    }
    if let Some(missed) = volumes.missed_write() {
        let suspect =
            if missed.volume.is_empty() { "the volumes".into() } else { format!("the volume {}", missed.volume) };
        checks.push(Check::warning(
            TRACING,
            format!("rounds no longer trust the kernel's reports of writes, and so pause longer: {}", missed.what),
            format!(
                "either the kernel has missed a write, or the disk has changed the file: check the data of \
                 {suspect}. Rounds use the reports again with another kernel, or once you delete {}",
                volumes.missed_write_path().display()
            ),
        ));
    }
    checks
}
