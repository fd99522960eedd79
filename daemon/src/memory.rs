//! Keeps the daemon and `skep net` small, and returns their memory to the kernel after a burst of work.

use std::time::Duration;

use tokio_util::sync::CancellationToken;

/// An idle process has nothing to return; a call then takes a few microseconds.
const INTERVAL: Duration = Duration::from_secs(20);

/// Must be called before the first thread starts.
pub fn configure() {
    // The allocator's sparsely used areas would each cost a huge page of 2 MB, which doubles the memory of a manager
    // and triples that of a worker. Children inherit the setting; the shim resets it, so that containers use the
    // machine's. It fails on a kernel without huge pages only.
    let _ = rustix::thread::disable_transparent_huge_pages(true);
    super::sys::limit_heaps();
}

/// Returns free memory until `stop`. By itself, the allocator of the C library only returns what is free at the end of
/// its heaps.
pub async fn trim(stop: CancellationToken) {
    while stop.run_until_cancelled(tokio::time::sleep(INTERVAL)).await.is_some() {
        // Blocking: after a burst, the call holds the allocator's locks for some milliseconds.
        let _ = skep_io::task::spawn_blocking(super::sys::trim).await;
    }
}
