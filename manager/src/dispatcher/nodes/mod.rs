//! What the leader keeps of each node: deadlines, readiness, routes and WireGuard keys. Each part decides without I/O.

pub mod congestion;
pub mod drain;
pub mod keys;
pub mod liveness;
pub mod observed;
pub mod readiness;
pub mod routing;
pub mod silence;
pub mod troubles;
