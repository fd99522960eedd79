//! The backend for tests of the API: a real manager, and engines in memory.

pub mod cluster;
pub mod engine;

pub use cluster::World;

use std::time::Duration;

use skep_proto::model::Timestamp;

pub fn now() -> Timestamp {
    Timestamp(u64::try_from(jiff::Timestamp::now().as_millisecond()).unwrap())
}

/// Waits until `condition` holds; panics after ten seconds.
pub async fn eventually(what: &str, mut condition: impl AsyncFnMut() -> bool) {
    for _ in 0..1000 {
        if condition().await {
            return;
        }
        tokio::time::sleep(Duration::from_millis(10)).await;
    }
    panic!("not within ten seconds: {what}");
}
