//! Conversion between the API's JSON types and the domain model. Pure: no clock and no I/O.
//!
//! The `read` functions refuse values that the model cannot express.
//! [`skep_proto::model::validate`] checks whole specs by Swarm's rules.

pub mod cluster;
pub mod commit;
pub mod container_config;
pub mod container_mounts;
pub mod container_network;
pub mod container_spec;
pub mod container_view;
pub mod device_requests;
mod endpoint_view;
pub mod files;
pub mod history;
mod host_keys;
pub mod isolation;
pub mod limits;
pub mod links;
pub mod mount;
pub mod network;
pub mod node;
pub mod pod;
pub mod ports;
pub mod service;
pub mod sharing;
pub mod stats;
pub mod task;

use std::time::Duration;

use crate::RequestError;

/// Converts Go's nanoseconds.
///
/// # Errors
/// 400 with `what` for a negative number.
pub fn duration(what: &str, nanos: i64) -> Result<Duration, RequestError> {
    u64::try_from(nanos)
        .map(Duration::from_nanos)
        .map_err(|_| RequestError::invalid_argument(format!("{what} cannot be negative")))
}
