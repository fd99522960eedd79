//! Measurements in the shapes of dockerd (moby `daemon/daemon_unix.go`, `statsV1` and `statsV2`).

use skep_proto::model::stats::{CpuUsage, DeviceUsage, InterfaceUsage, Measured, Measurement};

use crate::time::log_timestamp;
use crate::types::stats as json;

/// The time that Go shows for none.
const NO_TIME: &str = "0001-01-01T00:00:00Z";

/// `None` for a container that does not run: dockerd shows its name and zeros.
pub fn show(name: &str, id: &str, measured: Option<&Measured>) -> json::Stats {
    let now = measured.map(|measured| &*measured.now);
    let before = measured.and_then(|measured| measured.before.as_deref());
    let time = |of: Option<&Measurement>| of.map_or_else(|| NO_TIME.to_owned(), |of| log_timestamp(of.at_nanos));
    json::Stats {
        os_type: "linux".to_owned(),
        name: format!("/{name}"),
        id: id.to_owned(),
        read: time(now),
        preread: time(before),
        pids_stats: now.map(|now| json::Pids { current: now.pids, limit: now.pids_limit }).unwrap_or_default(),
        blkio_stats: now.map(block_io).unwrap_or_default(),
        num_procs: 0,
        storage_stats: crate::types::Empty {},
        cpu_stats: now.map(|now| cpu(&now.cpu)).unwrap_or_default(),
        precpu_stats: before.map(|before| cpu(&before.cpu)).unwrap_or_default(),
        memory_stats: now.map(memory).unwrap_or_default(),
        networks: now
            .map(|now| now.networks.iter().map(|(name, usage)| (name.clone(), network(usage))).collect())
            .unwrap_or_default(),
    }
}

fn cpu(usage: &CpuUsage) -> json::Cpu {
    json::Cpu {
        cpu_usage: json::CpuUsage {
            total_usage: usage.total,
            percpu_usage: usage.by_cpu.clone(),
            usage_in_kernelmode: usage.kernel,
            usage_in_usermode: usage.user,
        },
        system_cpu_usage: usage.node,
        online_cpus: usage.online,
        throttling_data: json::Throttling {
            periods: usage.periods,
            throttled_periods: usage.throttled_periods,
            throttled_time: usage.throttled,
        },
    }
}

fn memory(now: &Measurement) -> json::Memory {
    let memory = &now.memory;
    json::Memory {
        usage: memory.used,
        max_usage: memory.peak,
        stats: memory.details.iter().map(|(name, value)| ((*name).to_owned(), *value)).collect(),
        failcnt: memory.failures,
        limit: memory.limit,
    }
}

fn block_io(now: &Measurement) -> json::BlockIo {
    let show = |usage: &DeviceUsage| json::BlockIoEntry {
        major: usage.major,
        minor: usage.minor,
        op: usage.operation.clone(),
        value: usage.value,
    };
    let bytes: Vec<_> = now.block_io.bytes.iter().map(show).collect();
    if now.version == 2 {
        let io_service_bytes_recursive = (!bytes.is_empty()).then_some(bytes);
        return json::BlockIo { io_service_bytes_recursive, ..json::BlockIo::default() };
    }
    json::BlockIo {
        io_service_bytes_recursive: Some(bytes),
        io_serviced_recursive: Some(now.block_io.operations.iter().map(show).collect()),
        io_queue_recursive: Some(Vec::new()),
        io_service_time_recursive: Some(Vec::new()),
        io_wait_time_recursive: Some(Vec::new()),
        io_merged_recursive: Some(Vec::new()),
        io_time_recursive: Some(Vec::new()),
        sectors_recursive: Some(Vec::new()),
    }
}

fn network(usage: &InterfaceUsage) -> json::Network {
    let received = usage.received;
    let sent = usage.sent;
    json::Network {
        rx_bytes: received.bytes,
        rx_packets: received.packets,
        rx_errors: received.errors,
        rx_dropped: received.dropped,
        tx_bytes: sent.bytes,
        tx_packets: sent.packets,
        tx_errors: sent.errors,
        tx_dropped: sent.dropped,
    }
}

#[cfg(test)]
mod tests {
    use std::sync::Arc;

    use serde_json::{Value, json};
    use skep_proto::model::stats::{BlockIoUsage, MemoryUsage};

    use super::*;

    fn shown(measured: Option<&Measured>) -> Value {
        serde_json::to_value(show("web", "ab", measured)).unwrap()
    }

    fn measurement(version: u8) -> Measurement {
        let read = DeviceUsage { major: 8, minor: 0, operation: "read".into(), value: 5 };
        Measurement {
            at_nanos: 1_500_000_000_250_000_000,
            version,
            cpu: CpuUsage { total: 30, user: 20, kernel: 10, node: 1000, online: 4, ..CpuUsage::default() },
            memory: MemoryUsage { used: 7, limit: 100, details: vec![("inactive_file", 2)], ..MemoryUsage::default() },
            pids: 3,
            block_io: BlockIoUsage { bytes: vec![read], operations: Vec::new() },
            ..Measurement::default()
        }
    }

    #[test]
    fn a_container_that_does_not_run_has_a_name_and_zeros() {
        let zeros = json!({"cpu_usage": {"total_usage": 0, "usage_in_kernelmode": 0, "usage_in_usermode": 0},
            "throttling_data": {"periods": 0, "throttled_periods": 0, "throttled_time": 0}});
        let stats = shown(None);
        assert_eq!((&stats["name"], &stats["read"]), (&json!("/web"), &json!(NO_TIME)));
        assert_eq!((&stats["cpu_stats"], &stats["memory_stats"]), (&zeros, &json!({})));
        assert_eq!(stats.get("networks"), None);
    }

    #[test]
    fn the_versions_of_cgroups_differ_in_their_lists() {
        let of = |version| {
            let now = Arc::new(measurement(version));
            shown(Some(&Measured { before: Some(now.clone()), now }))
        };
        let v1 = of(1);
        let v2 = of(2);
        assert_eq!(v1["read"], "2017-07-14T02:40:00.250000000Z");
        assert_eq!(v1["precpu_stats"]["system_cpu_usage"], 1000);
        assert_eq!(v1["memory_stats"], json!({"usage": 7, "limit": 100, "stats": {"inactive_file": 2}}));
        assert_eq!(v1["pids_stats"], json!({"current": 3}));
        let read = json!([{"major": 8, "minor": 0, "op": "read", "value": 5}]);
        assert_eq!(
            (&v1["blkio_stats"]["io_service_bytes_recursive"], &v1["blkio_stats"]["io_time_recursive"]),
            (&read, &json!([]))
        );
        assert_eq!(
            (&v2["blkio_stats"]["io_service_bytes_recursive"], &v2["blkio_stats"]["io_time_recursive"]),
            (&read, &Value::Null)
        );
    }
}
