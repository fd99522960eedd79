//! `GET /containers/{id}/stats` (Engine API, `ContainerStatsResponse`), with dockerd's omitted keys and nulls.

use std::collections::BTreeMap;

use serde::{Deserialize, Serialize};

use super::is_default;

#[derive(Debug, Default, Serialize, Deserialize)]
#[serde(default)]
pub struct Stats {
    /// Since API 1.52; older clients ignore it.
    pub os_type: String,
    /// With a leading slash.
    pub name: String,
    pub id: String,
    pub read: String,
    pub preread: String,
    pub pids_stats: Pids,
    pub blkio_stats: BlockIo,
    /// Of Windows.
    pub num_procs: u32,
    /// Of Windows.
    pub storage_stats: super::Empty,
    pub cpu_stats: Cpu,
    pub precpu_stats: Cpu,
    pub memory_stats: Memory,
    #[serde(skip_serializing_if = "BTreeMap::is_empty")]
    pub networks: BTreeMap<String, Network>,
}

#[derive(Debug, Default, Serialize, Deserialize)]
#[serde(default)]
pub struct Pids {
    #[serde(skip_serializing_if = "is_default")]
    pub current: u64,
    #[serde(skip_serializing_if = "is_default")]
    pub limit: u64,
}

/// Version 2 counts only bytes; the other lists are null there.
#[derive(Debug, Default, Serialize, Deserialize)]
#[serde(default)]
pub struct BlockIo {
    pub io_service_bytes_recursive: Option<Vec<BlockIoEntry>>,
    pub io_serviced_recursive: Option<Vec<BlockIoEntry>>,
    pub io_queue_recursive: Option<Vec<BlockIoEntry>>,
    pub io_service_time_recursive: Option<Vec<BlockIoEntry>>,
    pub io_wait_time_recursive: Option<Vec<BlockIoEntry>>,
    pub io_merged_recursive: Option<Vec<BlockIoEntry>>,
    pub io_time_recursive: Option<Vec<BlockIoEntry>>,
    pub sectors_recursive: Option<Vec<BlockIoEntry>>,
}

#[derive(Debug, Default, Serialize, Deserialize)]
#[serde(default)]
pub struct BlockIoEntry {
    pub major: u64,
    pub minor: u64,
    pub op: String,
    pub value: u64,
}

#[derive(Debug, Default, Serialize, Deserialize)]
#[serde(default)]
pub struct Cpu {
    pub cpu_usage: CpuUsage,
    #[serde(skip_serializing_if = "is_default")]
    pub system_cpu_usage: u64,
    #[serde(skip_serializing_if = "is_default")]
    pub online_cpus: u32,
    pub throttling_data: Throttling,
}

/// In nanoseconds.
#[derive(Debug, Default, Serialize, Deserialize)]
#[serde(default)]
pub struct CpuUsage {
    pub total_usage: u64,
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub percpu_usage: Vec<u64>,
    pub usage_in_kernelmode: u64,
    pub usage_in_usermode: u64,
}

#[derive(Debug, Default, Serialize, Deserialize)]
#[serde(default)]
pub struct Throttling {
    pub periods: u64,
    pub throttled_periods: u64,
    pub throttled_time: u64,
}

#[derive(Debug, Default, Serialize, Deserialize)]
#[serde(default)]
pub struct Memory {
    #[serde(skip_serializing_if = "is_default")]
    pub usage: u64,
    #[serde(skip_serializing_if = "is_default")]
    pub max_usage: u64,
    #[serde(skip_serializing_if = "BTreeMap::is_empty")]
    pub stats: BTreeMap<String, u64>,
    #[serde(skip_serializing_if = "is_default")]
    pub failcnt: u64,
    #[serde(skip_serializing_if = "is_default")]
    pub limit: u64,
}

#[derive(Debug, Default, Serialize, Deserialize)]
#[serde(default)]
pub struct Network {
    pub rx_bytes: u64,
    pub rx_packets: u64,
    pub rx_errors: u64,
    pub rx_dropped: u64,
    pub tx_bytes: u64,
    pub tx_packets: u64,
    pub tx_errors: u64,
    pub tx_dropped: u64,
}
