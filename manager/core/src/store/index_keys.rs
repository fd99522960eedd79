//! The keys of the indexes in [`super::derived`]. A key sorts by its fields in their order, and lookups take ranges in
//! that order. Services, nodes and tasks are named by their handles.

use std::net::IpAddr;

use skep_proto::model::service::Protocol;

#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(super) struct SlotTaskKey {
    pub service: u32,
    /// See [`super::TaskRow::slot_key`].
    pub slot: u32,
    pub task: u32,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(super) struct UnplacedKey {
    pub service: u32,
    pub spec_version: u64,
    pub task: u32,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(super) struct UnplacedAgeKey {
    /// The index of the log's entry that created the task.
    pub created_index: u64,
    pub service: u32,
    pub spec_version: u64,
    pub task: u32,
}

/// A port that is published in host mode.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) struct HostPortKey {
    pub node: u32,
    pub protocol: Protocol,
    pub port: u16,
}

/// A port of the routing mesh.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(super) struct MeshPortKey {
    pub protocol: Protocol,
    pub port: u16,
    /// `None` for all addresses.
    pub address: Option<IpAddr>,
}

#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord)]
pub(super) struct RouteKey {
    pub host: String,
    pub address: String,
    pub service: u32,
}
