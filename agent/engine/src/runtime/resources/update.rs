//! Merges a change into a container's configuration, by the rules and with the texts of dockerd (moby
//! `container/container_unix.go`, `UpdateContainer`). Pure.

use skep_proto::model::cgroup::{CgroupSettings, ContainerUpdate};
use skep_proto::model::engine::{ContainerConfig, ContainerRestart};
use skep_proto::model::task::Limits;

use super::settings::memory_and_swap;

/// # Errors
/// Why the change contradicts the present configuration, which is then unchanged.
pub fn merge(config: &mut ContainerConfig, change: &ContainerUpdate) -> Result<(), String> {
    let mut limits = config.resources.limits.clone().unwrap_or_default();
    let mut cgroup = config.cgroup.clone();
    cpu(&limits, &cgroup, change)?;
    let old_memory = limits.memory;
    let new = &change.cgroup;
    if change.limits.memory != 0 {
        let sum = memory_and_swap(old_memory, cgroup.memory_swap);
        if change.limits.memory > sum && sum > 0 && new.memory_swap == 0 {
            return Err(
                "Memory limit should be smaller than already set memoryswap limit, update the memoryswap at the \
                        same time"
                    .to_owned(),
            );
        }
        if new.memory_swap == 0 && old_memory > 0 {
            // The sum stays as it is, even if it came from the old limit.
            cgroup.memory_swap = sum;
        }
        limits.memory = change.limits.memory;
    }
    set(&mut limits.nano_cpus, change.limits.nano_cpus);
    limits.pids = change.pids.unwrap_or(limits.pids);
    set(&mut cgroup.memory_swap, new.memory_swap);
    set(&mut cgroup.memory_reservation, new.memory_reservation);
    set(&mut cgroup.cpu_shares, new.cpu_shares);
    set(&mut cgroup.cpu_quota, new.cpu_quota);
    set(&mut cgroup.cpu_period, new.cpu_period);
    set(&mut cgroup.realtime_runtime, new.realtime_runtime);
    set(&mut cgroup.realtime_period, new.realtime_period);
    set(&mut cgroup.cpus, new.cpus.clone());
    set(&mut cgroup.memory_nodes, new.memory_nodes.clone());
    set(&mut cgroup.block_io.weight, new.block_io.weight);
    swap(&limits, &cgroup)?;
    reservation(limits.memory, cgroup.memory_reservation)?;
    if let Some(restart) = change.restart {
        if config.auto_remove && restart != ContainerRestart::No {
            let text = "Restart policy cannot be updated because AutoRemove is enabled for the container";
            return Err(text.to_owned());
        }
        config.restart = restart;
    }
    config.resources.limits = (limits != Limits::default()).then_some(limits);
    config.cgroup = cgroup;
    Ok(())
}

fn set<T: Default + PartialEq>(value: &mut T, new: T) {
    if new != T::default() {
        *value = new;
    }
}

/// `--cpus` and a quota with its period are two forms of one limit.
fn cpu(limits: &Limits, cgroup: &CgroupSettings, change: &ContainerUpdate) -> Result<(), String> {
    let refused = match change {
        _ if change.limits.nano_cpus > 0 && cgroup.cpu_period > 0 => "Nano CPUs cannot be updated as CPU Period has",
        _ if change.limits.nano_cpus > 0 && cgroup.cpu_quota > 0 => "Nano CPUs cannot be updated as CPU Quota has",
        _ if change.cgroup.cpu_period > 0 && limits.nano_cpus > 0 => "CPU Period cannot be updated as NanoCPUs has",
        _ if change.cgroup.cpu_quota > 0 && limits.nano_cpus > 0 => "CPU Quota cannot be updated as NanoCPUs has",
        _ => return Ok(()),
    };
    Err(format!("Conflicting options: {refused} already been set"))
}

fn swap(limits: &Limits, cgroup: &CgroupSettings) -> Result<(), String> {
    if cgroup.memory_swap > 0 && limits.memory == 0 {
        return Err("You should always set the Memory limit when using Memoryswap limit, see usage".to_owned());
    }
    if cgroup.memory_swap > 0 && cgroup.memory_swap < limits.memory {
        return Err("Minimum memoryswap limit should be larger than memory limit, see usage".to_owned());
    }
    Ok(())
}

fn reservation(memory: i64, reservation: i64) -> Result<(), String> {
    if memory > 0 && memory < reservation {
        return Err("Minimum memory limit can not be less than memory reservation limit, see usage".to_owned());
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use skep_proto::model::task::Resources;

    use super::*;
    use crate::runtime::fixture::config;

    const MIB: i64 = 1 << 20;

    fn with(limits: Limits, cgroup: CgroupSettings) -> ContainerConfig {
        ContainerConfig { resources: Resources { limits: Some(limits), reservations: None }, cgroup, ..config() }
    }

    fn memory(memory: i64, memory_swap: i64) -> ContainerUpdate {
        ContainerUpdate {
            limits: Limits { memory, ..Limits::default() },
            cgroup: CgroupSettings { memory_swap, ..CgroupSettings::default() },
            ..ContainerUpdate::default()
        }
    }

    #[test]
    fn values_that_are_not_given_stay() {
        let cgroup = CgroupSettings { cpu_shares: 512, cpus: "0".into(), ..CgroupSettings::default() };
        let mut config = with(Limits { pids: 5, ..Limits::default() }, cgroup.clone());
        let change = ContainerUpdate {
            pids: Some(0),
            cgroup: CgroupSettings { cpu_shares: 100, ..CgroupSettings::default() },
            restart: Some(ContainerRestart::Always),
            ..ContainerUpdate::default()
        };
        merge(&mut config, &change).unwrap();
        assert_eq!(config.cgroup, CgroupSettings { cpu_shares: 100, ..cgroup });
        assert_eq!((config.resources.limits, config.restart), (None, ContainerRestart::Always));
    }

    #[test]
    fn memory_stays_below_the_sum_with_swap() {
        let limits = Limits { memory: 64 * MIB, ..Limits::default() };
        let mut config = with(limits, CgroupSettings::default());
        assert!(merge(&mut config, &memory(200 * MIB, 0)).unwrap_err().contains("already set memoryswap"));
        merge(&mut config, &memory(100 * MIB, 0)).unwrap();
        assert_eq!(config.cgroup.memory_swap, 128 * MIB);
        assert!(merge(&mut config, &memory(0, 50 * MIB)).is_err());
        merge(&mut config, &memory(200 * MIB, -1)).unwrap();
        merge(&mut config, &memory(400 * MIB, 0)).unwrap();
        assert_eq!((config.resources.limits.unwrap().memory, config.cgroup.memory_swap), (400 * MIB, -1));
    }

    #[test]
    fn contradictions_change_nothing() {
        let limits = Limits { nano_cpus: 1, ..Limits::default() };
        let mut config = ContainerConfig { auto_remove: true, ..with(limits, CgroupSettings::default()) };
        let before = config.clone();
        let quota = CgroupSettings { cpu_quota: 5000, ..CgroupSettings::default() };
        for change in [
            ContainerUpdate { cgroup: quota, ..ContainerUpdate::default() },
            ContainerUpdate { restart: Some(ContainerRestart::Always), pids: Some(3), ..ContainerUpdate::default() },
        ] {
            assert!(merge(&mut config, &change).is_err());
            assert_eq!(config, before);
        }
    }
}
