//! Whether the daemon stops because its machine shuts down.
//!
//! When only the daemon stops, containers continue. When the machine shuts down, systemd would send SIGTERM to
//! containers last, after network, log and mounts are gone. So the daemon informs the managers first, and then stops
//! all containers.

use std::path::Path;
use std::time::Duration;

use tokio::process::Command;

/// Default upper limit of a container's stop timeout. `TimeoutStopSec=` of the daemon's unit allows for it.
pub const MAX_STOP_TIMEOUT: Duration = Duration::from_secs(60);
/// For an answer of systemd.
const SYSTEMD_TIMEOUT: Duration = Duration::from_secs(5);

/// Whether systemd is stopping this machine.
pub async fn is_machine_going_down() -> bool {
    // The directory exists while systemd is the machine's first process (sd_booted(3)).
    if !Path::new("/run/systemd/system").exists() {
        return false;
    }
    let state =
        tokio::time::timeout(SYSTEMD_TIMEOUT, Command::new("systemctl").arg("is-system-running").output()).await;
    matches!(state, Ok(Ok(answer)) if answer.stdout.trim_ascii() == b"stopping")
}
