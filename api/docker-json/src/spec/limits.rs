//! `HostConfig` keys that limit a container's use of resources, for new containers and for updates.
//!
//! These are the rules of dockerd that depend on the request alone (moby `daemon/daemon_unix.go`,
//! `verifyPlatformContainerResources`); the engine checks what its kernel supports.

use skep_proto::model::cgroup::{BlockIo, CgroupSettings, ContainerUpdate, DeviceValue};
use skep_proto::model::task::Limits;

use super::container_config::restart_policy;
use super::host_keys::{self, ResourceKeys};
use crate::RequestError;
use crate::types::host_config::{HostConfig, ThrottleDevice, WeightDevice};

/// Smallest memory limit, in bytes (moby `daemon/daemon_unix.go`).
const MIN_MEMORY: i64 = 6 << 20;

///
/// # Errors
/// 400 with Docker's message.
pub(super) fn read(host: &ResourceKeys) -> Result<(Limits, CgroupSettings), RequestError> {
    let memory = host.memory;
    let swap = host.memory_swap;
    if memory == 0 && swap > 0 {
        return invalid("You should always set the Memory limit when using Memoryswap limit, see usage");
    }
    let resources = resources(host)?;
    if swap > 0 && swap < memory {
        return invalid("Minimum memoryswap limit should be larger than memory limit, see usage");
    }
    if memory > 0 && memory < host.memory_reservation {
        return invalid("Minimum memory limit can not be less than memory reservation limit, see usage");
    }
    Ok(resources)
}

/// Reads the body of `POST /containers/{id}/update`, which has the keys of a `HostConfig`. Returns warnings for keys that
/// an update cannot change; dockerd ignores them.
///
/// # Errors
/// 400 with Docker's message.
pub fn read_update(host: &HostConfig) -> Result<(ContainerUpdate, Vec<String>), RequestError> {
    let (limits, cgroup) = resources(&host_keys::split(host.clone()).0)?;
    let restart = match host.restart_policy.name.as_str() {
        "" => None,
        _ => Some(restart_policy(&host.restart_policy, false)?),
    };
    let io = &cgroup.block_io;
    let fixed = [
        ("BlkioWeightDevice", !io.weights.is_empty()),
        ("BlkioDeviceReadBps", !io.read_bytes.is_empty()),
        ("BlkioDeviceWriteBps", !io.write_bytes.is_empty()),
        ("BlkioDeviceReadIOps", !io.read_operations.is_empty()),
        ("BlkioDeviceWriteIOps", !io.write_operations.is_empty()),
        ("MemorySwappiness", cgroup.swappiness.is_some()),
        ("OomKillDisable", cgroup.no_oom_kill),
        ("OomScoreAdj", cgroup.oom_score_adj != 0),
        ("CgroupParent", !cgroup.parent.is_empty()),
        ("Devices", host.devices.as_ref().is_some_and(|devices| !devices.is_empty())),
        ("Ulimits", host.ulimits.as_ref().is_some_and(|ulimits| !ulimits.is_empty())),
    ];
    let text = |key| format!("{key} of an existing container cannot be changed. {key} discarded.");
    let warnings = fixed.into_iter().filter(|(_, is_given)| *is_given).map(|(key, _)| text(key)).collect();
    // Zero and negative numbers remove the limit.
    let pids = host.pids_limit.map(|limit| limit.max(0));
    Ok((ContainerUpdate { limits: Limits { pids: 0, ..limits }, pids, cgroup, restart }, warnings))
}

fn invalid<T>(text: &str) -> Result<T, RequestError> {
    Err(RequestError::bad_request(text))
}

fn resources(host: &ResourceKeys) -> Result<(Limits, CgroupSettings), RequestError> {
    let memory = host.memory;
    let reservation = host.memory_reservation;
    if memory != 0 && memory < MIN_MEMORY {
        return invalid("Minimum memory limit allowed is 6MB");
    }
    if reservation != 0 && reservation < MIN_MEMORY {
        return invalid("Minimum memory reservation allowed is 6MB");
    }
    cpu(host)?;
    let oom_score_adj = oom_score(host.oom_score_adj)?;
    let positive = |number: i64| u64::try_from(number).unwrap_or(0);
    let settings = CgroupSettings {
        parent: host.cgroup_parent.clone(),
        cpu_shares: positive(host.cpu_shares),
        cpu_quota: host.cpu_quota,
        cpu_period: positive(host.cpu_period),
        realtime_runtime: host.cpu_realtime_runtime,
        realtime_period: positive(host.cpu_realtime_period),
        cpus: host.cpuset_cpus.clone(),
        memory_nodes: host.cpuset_mems.clone(),
        memory_reservation: reservation,
        memory_swap: host.memory_swap.max(-1),
        swappiness: swappiness(host.memory_swappiness)?,
        no_oom_kill: host.oom_kill_disable,
        oom_score_adj,
        block_io: block_io(host)?,
    };
    Ok((Limits { nano_cpus: host.nano_cpus, memory, pids: host.pids_limit.unwrap_or(0).max(0) }, settings))
}

pub(super) fn oom_score(given: i64) -> Result<i32, RequestError> {
    match i32::try_from(given) {
        Ok(score @ -1000..=1000) => Ok(score),
        _ => invalid(&format!("Invalid value {given}, range for oom score adj is [-1000, 1000]")),
    }
}

fn cpu(host: &ResourceKeys) -> Result<(), RequestError> {
    if host.cpu_shares < 0 {
        return invalid(&format!("invalid CPU shares ({}): value must be a positive integer", host.cpu_shares));
    }
    if host.nano_cpus > 0 && host.cpu_period > 0 {
        return invalid("Conflicting options: Nano CPUs and CPU Period cannot both be set");
    }
    if host.nano_cpus > 0 && host.cpu_quota > 0 {
        return invalid("Conflicting options: Nano CPUs and CPU Quota cannot both be set");
    }
    if host.cpu_period != 0 && !(1000..=1_000_000).contains(&host.cpu_period) {
        return invalid("CPU cfs period can not be less than 1ms (i.e. 1000) or larger than 1s (i.e. 1000000)");
    }
    if host.cpu_quota > 0 && host.cpu_quota < 1000 {
        return invalid("CPU cfs quota can not be less than 1ms (i.e. 1000)");
    }
    let runtime = host.cpu_realtime_runtime;
    let period = host.cpu_realtime_period;
    if runtime != 0 && period != 0 && runtime > period {
        return invalid("cpu real-time runtime cannot be higher than cpu real-time period");
    }
    for (what, list) in [("cpus", &host.cpuset_cpus), ("mems", &host.cpuset_mems)] {
        if !list.chars().all(|c| c.is_ascii_digit() || [',', '-', ' '].contains(&c)) {
            return Err(RequestError::bad_request(format!("Invalid value {list} for cpuset {what}")));
        }
    }
    Ok(())
}

/// -1 means that none is set.
pub(super) fn swappiness(given: Option<i64>) -> Result<Option<u8>, RequestError> {
    match given {
        None | Some(-1) => Ok(None),
        Some(value) => match u8::try_from(value) {
            Ok(value @ 0..=100) => Ok(Some(value)),
            _ => invalid(&format!("Invalid value: {value}, valid memory swappiness range is 0-100")),
        },
    }
}

fn block_io(host: &ResourceKeys) -> Result<BlockIo, RequestError> {
    let in_range = |weight: u16| (10..=1000).contains(&weight);
    if host.blkio_weight != 0 && !in_range(host.blkio_weight) {
        return invalid("Range of blkio weight is from 10 to 1000");
    }
    if let Some(wrong) = host.blkio_weight_device.iter().find(|device| !in_range(device.weight)) {
        return invalid(&format!("invalid weight for device: {}:{}", wrong.path, wrong.weight));
    }
    let weight = |device: &WeightDevice| DeviceValue { path: device.path.clone(), value: device.weight.into() };
    let rates = |devices: &[ThrottleDevice]| -> Vec<DeviceValue> {
        devices.iter().map(|device| DeviceValue { path: device.path.clone(), value: device.rate }).collect()
    };
    let block_io = BlockIo {
        weight: host.blkio_weight,
        weights: host.blkio_weight_device.iter().map(weight).collect(),
        read_bytes: rates(&host.blkio_device_read_bps),
        write_bytes: rates(&host.blkio_device_write_bps),
        read_operations: rates(&host.blkio_device_read_iops),
        write_operations: rates(&host.blkio_device_write_iops),
    };
    let io = &block_io;
    let all = [&io.weights, &io.read_bytes, &io.write_bytes, &io.read_operations, &io.write_operations];
    if let Some(wrong) = all.into_iter().flatten().find(|device| !device.path.starts_with("/dev/")) {
        return invalid(&format!("bad format for device path: {}", wrong.path));
    }
    Ok(block_io)
}

/// Adds the present resources to a shown `HostConfig`: the engine discards what its kernel does not support, and updates
/// change the others.
pub fn show(limits: &Limits, cgroup: &CgroupSettings, host: HostConfig) -> HostConfig {
    let number = |value: u64| i64::try_from(value).unwrap_or(i64::MAX);
    let rates = |devices: &[DeviceValue]| -> Vec<ThrottleDevice> {
        devices.iter().map(|device| ThrottleDevice { path: device.path.clone(), rate: device.value }).collect()
    };
    let weight = |device: &DeviceValue| WeightDevice {
        path: device.path.clone(),
        weight: u16::try_from(device.value).unwrap_or(u16::MAX),
    };
    let io = &cgroup.block_io;
    HostConfig {
        memory: limits.memory,
        // Docker's default is twice the memory limit.
        memory_swap: if cgroup.memory_swap == 0 { limits.memory.saturating_mul(2) } else { cgroup.memory_swap },
        memory_reservation: cgroup.memory_reservation,
        memory_swappiness: cgroup.swappiness.map(i64::from),
        oom_kill_disable: cgroup.no_oom_kill,
        oom_score_adj: cgroup.oom_score_adj.into(),
        nano_cpus: limits.nano_cpus,
        cpu_shares: number(cgroup.cpu_shares),
        cpu_quota: cgroup.cpu_quota,
        cpu_period: number(cgroup.cpu_period),
        cpu_realtime_runtime: cgroup.realtime_runtime,
        cpu_realtime_period: number(cgroup.realtime_period),
        cpuset_cpus: cgroup.cpus.clone(),
        cpuset_mems: cgroup.memory_nodes.clone(),
        // A limit that an update has lifted is 0.
        pids_limit: (limits.pids != 0 || host.pids_limit.is_some_and(|posted| posted > 0)).then_some(limits.pids),
        cgroup_parent: cgroup.parent.clone(),
        blkio_weight: io.weight,
        blkio_weight_device: io.weights.iter().map(weight).collect(),
        blkio_device_read_bps: rates(&io.read_bytes),
        blkio_device_write_bps: rates(&io.write_bytes),
        blkio_device_read_iops: rates(&io.read_operations),
        blkio_device_write_iops: rates(&io.write_operations),
        ..host
    }
}

#[cfg(test)]
mod tests {
    use skep_proto::model::engine::ContainerRestart;

    use super::*;
    use crate::types::host_config::RestartPolicy;

    fn read(host: &HostConfig) -> Result<(Limits, CgroupSettings), RequestError> {
        super::read(&host_keys::split(host.clone()).0)
    }

    #[test]
    fn a_lifted_limit_of_processes_is_zero_and_shares_are_positive() {
        let shown = |pids_limit| {
            show(&Limits::default(), &CgroupSettings::default(), HostConfig { pids_limit, ..Default::default() })
        };
        assert_eq!((shown(Some(32)).pids_limit, shown(None).pids_limit), (Some(0), None));
        let error = read(&HostConfig { cpu_shares: -1, ..HostConfig::default() }).unwrap_err();
        assert_eq!(error.to_string(), "invalid CPU shares (-1): value must be a positive integer");
    }

    #[test]
    fn contradicting_limits_are_refused() {
        let mib = |count: i64| count << 20;
        let of = |memory, memory_swap, memory_reservation| {
            read(&HostConfig { memory, memory_swap, memory_reservation, ..HostConfig::default() }).is_ok()
        };
        assert!(of(mib(64), mib(128), mib(32)) && of(mib(64), -1, 0) && of(0, -1, mib(32)));
        assert!(!of(mib(1), 0, 0) && !of(0, mib(64), 0) && !of(mib(64), mib(32), 0) && !of(mib(64), 0, mib(65)));
        let cpu = |nano_cpus, cpu_quota, cpuset_cpus: &str| {
            read(&HostConfig { nano_cpus, cpu_quota, cpuset_cpus: cpuset_cpus.into(), ..HostConfig::default() }).is_ok()
        };
        assert!(cpu(0, 50_000, "0-2,4") && !cpu(1, 50_000, "") && !cpu(0, 1, "") && !cpu(0, 0, "all"));
    }

    #[test]
    fn settings_of_block_devices_have_ranges() {
        let of = |blkio_weight, path: &str, weight| {
            let blkio_weight_device = vec![WeightDevice { path: path.into(), weight }];
            read(&HostConfig { blkio_weight, blkio_weight_device, ..HostConfig::default() }).is_ok()
        };
        assert!(of(0, "/dev/sda", 10) && of(1000, "/dev/sda", 1000));
        assert!(!of(9, "/dev/sda", 10) && !of(0, "/dev/sda", 0) && !of(0, "sda", 10));
        let swappiness = |value| read(&HostConfig { memory_swappiness: Some(value), ..HostConfig::default() });
        assert_eq!([-1, 0, 100].map(|value| swappiness(value).unwrap().1.swappiness), [None, Some(0), Some(100)]);
        assert!(swappiness(101).is_err() && swappiness(-2).is_err());
    }

    #[test]
    fn what_is_read_is_shown_again() {
        let rate = |rate| vec![ThrottleDevice { path: "/dev/sda".into(), rate }];
        let host = HostConfig {
            memory: 64 << 20,
            memory_swap: 80 << 20,
            memory_reservation: 32 << 20,
            memory_swappiness: Some(0),
            oom_kill_disable: true,
            cpu_shares: 512,
            cpu_realtime_runtime: 1000,
            cpu_realtime_period: 2000,
            cgroup_parent: "/batch".into(),
            blkio_weight: 100,
            blkio_device_read_bps: rate(1),
            blkio_device_write_bps: rate(2),
            blkio_device_read_iops: rate(3),
            blkio_device_write_iops: rate(4),
            ..HostConfig::default()
        };
        let (limits, cgroup) = read(&host).unwrap();
        assert_eq!(show(&limits, &cgroup, HostConfig::default()), host);
    }

    #[test]
    fn an_update_leaves_out_what_it_does_not_name() {
        let host = HostConfig {
            pids_limit: Some(-1),
            memory_swap: 128 << 20,
            oom_kill_disable: true,
            restart_policy: RestartPolicy { name: "always".into(), maximum_retry_count: 0 },
            ..HostConfig::default()
        };
        let (update, warnings) = read_update(&host).unwrap();
        assert_eq!((update.pids, update.restart), (Some(0), Some(ContainerRestart::Always)));
        assert_eq!((update.limits, update.cgroup.memory_swap), (Limits::default(), 128 << 20));
        assert_eq!(warnings, ["OomKillDisable of an existing container cannot be changed. OomKillDisable discarded."]);
        assert_eq!(read_update(&HostConfig::default()).unwrap(), (ContainerUpdate::default(), Vec::new()));
    }
}
