//! Compares the requested resources with what the kernel can do, by the rules and with the texts of dockerd (moby
//! `daemon/daemon_unix.go`, `verifyPlatformContainerResources`). Pure.

use std::collections::BTreeSet;

use skep_proto::model::cgroup::CgroupSettings;
use skep_proto::model::engine::ContainerConfig;
use skep_proto::model::task::Limits;

use super::ranges;
use super::support::Support;

pub const UNLIMITED_WITHOUT_OOM_KILLER: &str = "OOM killer is disabled for the container, but no memory limit is set, \
    this can result in the system running out of resources.";

/// Removes the settings that the kernel does not support, and returns a warning for each.
///
/// # Errors
/// The text for a setting that this node can never fulfil.
pub fn check(config: &mut ContainerConfig, support: &Support) -> Result<Vec<String>, String> {
    let mut limits = config.resources.limits.clone().unwrap_or_default();
    let mut warnings = Vec::new();
    memory(&mut limits, &mut config.cgroup, support, &mut warnings);
    if !support.pids && limits.pids > 0 {
        limits.pids = 0;
        warnings.push(unsupported("PIDs limit capabilities", "PIDs limit"));
    }
    if config.task.is_some() {
        // A service's limit holds for nodes of all sizes.
        let all = i64::try_from(support.cpu_count).unwrap_or(i64::MAX).saturating_mul(1_000_000_000);
        limits.nano_cpus = limits.nano_cpus.min(all);
        if limits.nano_cpus > 0 && !support.cpu_quota {
            limits.nano_cpus = 0;
            warnings.push(unsupported("CPU CFS quota", "CPU limit"));
        }
    }
    cpu(&limits, &mut config.cgroup, support, &mut warnings)?;
    cpuset(&mut config.cgroup, support, &mut warnings)?;
    block_io(&mut config.cgroup, support, &mut warnings);
    config.resources.limits = (limits != Limits::default()).then_some(limits);
    Ok(warnings)
}

fn unsupported(what: &str, discarded: &str) -> String {
    format!("Your kernel does not support {what} or the cgroup is not mounted. {discarded} discarded.")
}

fn memory(limits: &mut Limits, cgroup: &mut CgroupSettings, support: &Support, warnings: &mut Vec<String>) {
    if limits.memory > 0 && !support.memory {
        limits.memory = 0;
        cgroup.memory_swap = -1;
        warnings.push(unsupported("memory limit capabilities", "Limitation"));
    }
    if limits.memory > 0 && cgroup.memory_swap != -1 && !support.swap {
        cgroup.memory_swap = -1;
        warnings.push(
            "Your kernel does not support swap limit capabilities or the cgroup is not mounted. Memory limited without \
             swap."
                .to_owned(),
        );
    }
    if cgroup.swappiness.is_some() && !support.swappiness {
        cgroup.swappiness = None;
        warnings.push(unsupported("memory swappiness capabilities", "Memory swappiness"));
    }
    if cgroup.memory_reservation > 0 && !support.reservation {
        cgroup.memory_reservation = 0;
        warnings.push(unsupported("memory soft limit capabilities", "Limitation"));
    }
    if cgroup.no_oom_kill && !support.no_oom_kill {
        cgroup.no_oom_kill = false;
        warnings.push("Your kernel does not support OomKillDisable. OomKillDisable discarded.".to_owned());
    }
    if cgroup.no_oom_kill && limits.memory == 0 {
        warnings.push(UNLIMITED_WITHOUT_OOM_KILLER.to_owned());
    }
}

fn cpu(
    limits: &Limits,
    cgroup: &mut CgroupSettings,
    support: &Support,
    warnings: &mut Vec<String>,
) -> Result<(), String> {
    if limits.nano_cpus > 0 && !support.cpu_quota {
        return Err("NanoCPUs can not be set, as your kernel does not support CPU CFS scheduler or the cgroup is not \
                    mounted"
            .to_owned());
    }
    let all = support.cpu_count;
    if u64::try_from(limits.nano_cpus).map_or(true, |nanos| nanos > all.saturating_mul(1_000_000_000)) {
        return Err(format!("range of CPUs is from 0.01 to {all}.00, as there are only {all} CPUs available"));
    }
    if cgroup.cpu_shares > 0 && !support.cpu_shares {
        cgroup.cpu_shares = 0;
        warnings.push(unsupported("CPU shares", "Shares"));
    }
    // runc's texts: only version 1 has these bounds, on version 2 the value is converted.
    match cgroup.cpu_shares {
        1 if support.version == 1 => return Err("the minimum allowed cpu-shares is 2".to_owned()),
        262_145.. if support.version == 1 => return Err("the maximum allowed cpu-shares is 262144".to_owned()),
        _ => {}
    }
    if (cgroup.cpu_period != 0 || cgroup.cpu_quota != 0) && !support.cpu_quota {
        cgroup.cpu_period = 0;
        cgroup.cpu_quota = 0;
        warnings.push("Your kernel does not support CPU CFS scheduler. CPU period/quota discarded.".to_owned());
    }
    if (cgroup.realtime_period != 0 || cgroup.realtime_runtime != 0) && !support.realtime {
        return Err("Your kernel does not support CPU real-time scheduler".to_owned());
    }
    Ok(())
}

fn cpuset(cgroup: &mut CgroupSettings, support: &Support, warnings: &mut Vec<String>) -> Result<(), String> {
    if !(support.cpuset || cgroup.cpus.is_empty() && cgroup.memory_nodes.is_empty()) {
        cgroup.cpus = String::new();
        cgroup.memory_nodes = String::new();
        warnings.push(unsupported("cpuset", "Cpuset"));
    }
    for (name, what, wanted, available) in [
        ("cpus", "CPUs", &cgroup.cpus, &support.cpus),
        ("mems", "memory nodes", &cgroup.memory_nodes, &support.memory_nodes),
    ] {
        let numbers = ranges::parse(wanted).ok_or_else(|| format!("Invalid value {wanted} for cpuset {name}"))?;
        if let Some(available) = available.as_ref().filter(|available| !numbers.is_subset(available)) {
            let text = format!("Requested {what} are not available - requested {wanted}, available: ");
            return Err(text + &show(available));
        }
    }
    Ok(())
}

/// The numbers as ranges: `0-3`.
fn show(numbers: &BTreeSet<u32>) -> String {
    let mut ranges: Vec<(u32, u32)> = Vec::new();
    for number in numbers {
        match ranges.last_mut() {
            Some((_, last)) if *last + 1 == *number => *last = *number,
            _ => ranges.push((*number, *number)),
        }
    }
    let one = |(first, last): &(u32, u32)| if first == last { first.to_string() } else { format!("{first}-{last}") };
    ranges.iter().map(one).collect::<Vec<_>>().join(",")
}

fn block_io(cgroup: &mut CgroupSettings, support: &Support, warnings: &mut Vec<String>) {
    let wanted = &mut cgroup.block_io;
    if wanted.weight > 0 && !support.io_weight {
        wanted.weight = 0;
        warnings.push(unsupported("Block I/O weight", "Weight"));
    }
    if !wanted.weights.is_empty() && !support.io_weight {
        wanted.weights.clear();
        warnings.push(unsupported("Block I/O weight_device", "Weight-device"));
    }
    for (list, what, discarded) in [
        (&mut wanted.read_bytes, "BPS Block I/O read limit", "Block I/O BPS read limit"),
        (&mut wanted.write_bytes, "BPS Block I/O write limit", "Block I/O BPS write limit"),
        (&mut wanted.read_operations, "IOPS Block read limit", "Block I/O IOPS read limit"),
        (&mut wanted.write_operations, "IOPS Block write limit", "Block I/O IOPS write limit"),
    ] {
        if !list.is_empty() && !support.io_limits {
            list.clear();
            warnings.push(unsupported(what, discarded));
        }
    }
}

#[cfg(test)]
mod tests {
    use skep_proto::model::cgroup::{BlockIo, DeviceValue};
    use skep_proto::model::task::Resources;

    use super::*;
    use crate::runtime::fixture::config;

    fn everything() -> Support {
        Support {
            version: 1,
            memory: true,
            swap: true,
            reservation: true,
            swappiness: true,
            no_oom_kill: true,
            pids: true,
            cpu_shares: true,
            cpu_quota: true,
            realtime: true,
            cpuset: true,
            cpus: ranges::parse("0-1,3"),
            memory_nodes: ranges::parse("0"),
            io_weight: true,
            io_limits: true,
            cpu_count: 4,
        }
    }

    fn nothing() -> Support {
        Support {
            memory: false,
            swap: false,
            reservation: false,
            swappiness: false,
            no_oom_kill: false,
            pids: false,
            cpu_shares: false,
            cpu_quota: false,
            realtime: false,
            cpuset: false,
            io_weight: false,
            io_limits: false,
            ..everything()
        }
    }

    fn wanted() -> ContainerConfig {
        let device = || vec![DeviceValue { path: "/dev/sda".into(), value: 100 }];
        let cgroup = CgroupSettings {
            cpu_shares: 512,
            cpu_quota: 50_000,
            cpus: "0,3".into(),
            memory_reservation: 32 << 20,
            swappiness: Some(10),
            no_oom_kill: true,
            block_io: BlockIo { weight: 100, weights: device(), read_bytes: device(), ..BlockIo::default() },
            ..CgroupSettings::default()
        };
        let limits = Limits { memory: 64 << 20, pids: 10, nano_cpus: 0 };
        ContainerConfig { resources: Resources { limits: Some(limits), reservations: None }, cgroup, ..config() }
    }

    #[test]
    fn a_complete_kernel_changes_nothing() {
        let mut checked = wanted();
        assert_eq!(check(&mut checked, &everything()), Ok(Vec::new()));
        assert_eq!(checked, wanted());
    }

    #[test]
    fn what_the_kernel_lacks_is_discarded_with_a_warning() {
        let mut checked = wanted();
        let warnings = check(&mut checked, &nothing()).unwrap();
        assert_eq!(warnings.len(), 11, "{warnings:#?}");
        assert!(warnings.iter().all(|text| text.starts_with("Your kernel does not support")));
        let left = CgroupSettings { memory_swap: -1, ..CgroupSettings::default() };
        assert_eq!((checked.cgroup, checked.resources.limits), (left, None));
        let mut checked = wanted();
        let warnings = check(&mut checked, &Support { swap: false, ..everything() }).unwrap();
        assert!(warnings[0].ends_with("Memory limited without swap.") && checked.cgroup.memory_swap == -1);
    }

    #[test]
    fn what_no_kernel_of_this_node_can_do_is_refused() {
        let refused = |change: fn(&mut ContainerConfig)| {
            let mut config = wanted();
            change(&mut config);
            check(&mut config, &everything()).unwrap_err()
        };
        let text = refused(|config| config.cgroup.cpus = "2".into());
        assert_eq!(text, "Requested CPUs are not available - requested 2, available: 0-1,3");
        assert_eq!(refused(|config| config.cgroup.cpus = "a".into()), "Invalid value a for cpuset cpus");
        assert!(refused(|config| config.cgroup.memory_nodes = "1".into()).contains("memory nodes"));
        assert!(refused(|config| config.cgroup.cpu_shares = 1).contains("minimum"));
        let text =
            refused(|config| config.resources.limits = Some(Limits { nano_cpus: 5_000_000_000, ..Limits::default() }));
        assert!(text.contains("0.01 to 4.00"), "{text}");
    }
}
