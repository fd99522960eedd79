//! Flags that limit a container's use of resources: those that `update` can change, and those of devices.

use anyhow::{Context, ensure};
use clap::Args;
use skep_docker_json::types::host_config::{DriverRequest, HostConfig, ThrottleDevice, WeightDevice};

use crate::commands::service::values::{bytes, device, nano_cpus};
use crate::commands::set;

/// Flags of `create`, `run` and `update`.
#[derive(Debug, Default, Clone, PartialEq, Args)]
pub struct ResourceFlags {
    /// Relative weight for block I/O, from 10 to 1000
    #[arg(long)]
    blkio_weight: Option<u16>,
    /// Period of the CPU quota, in microseconds
    #[arg(long)]
    cpu_period: Option<i64>,
    /// CPU time in each period, in microseconds
    #[arg(long, allow_hyphen_values = true)]
    cpu_quota: Option<i64>,
    /// Period of the real-time CPU quota, in microseconds
    #[arg(long)]
    cpu_rt_period: Option<i64>,
    /// CPU time of real-time processes in each period, in microseconds
    #[arg(long)]
    cpu_rt_runtime: Option<i64>,
    /// Relative weight for CPU time; the default is 1024
    #[arg(short, long)]
    cpu_shares: Option<i64>,
    /// CPU limit
    #[arg(long)]
    cpus: Option<f64>,
    /// CPUs that the container may use: 0-3 or 0,1
    #[arg(long)]
    cpuset_cpus: Option<String>,
    /// Memory nodes that the container may use: 0-3 or 0,1
    #[arg(long)]
    cpuset_mems: Option<String>,
    /// Memory limit
    #[arg(short, long)]
    memory: Option<String>,
    /// Memory that the container keeps when the node is short of memory
    #[arg(long)]
    memory_reservation: Option<String>,
    /// Limit of memory and swap together; -1 for no limit of swap
    #[arg(long, allow_hyphen_values = true)]
    memory_swap: Option<String>,
    /// Limit for the number of processes; -1 for none
    #[arg(long, allow_hyphen_values = true)]
    pids_limit: Option<i64>,
}

impl ResourceFlags {
    /// Applies the flags that were given.
    ///
    /// # Errors
    /// When a size is invalid.
    pub fn apply(&self, host: &mut HostConfig) -> anyhow::Result<()> {
        let swap = match self.memory_swap.as_deref() {
            Some("-1") => Some(-1),
            _ => bytes("--memory-swap", self.memory_swap.as_ref())?,
        };
        set(&mut host.blkio_weight, self.blkio_weight);
        set(&mut host.cpu_period, self.cpu_period);
        set(&mut host.cpu_quota, self.cpu_quota);
        set(&mut host.cpu_realtime_period, self.cpu_rt_period);
        set(&mut host.cpu_realtime_runtime, self.cpu_rt_runtime);
        set(&mut host.cpu_shares, self.cpu_shares);
        set(&mut host.nano_cpus, self.cpus.map(nano_cpus));
        set(&mut host.cpuset_cpus, self.cpuset_cpus.as_deref());
        set(&mut host.cpuset_mems, self.cpuset_mems.as_deref());
        set(&mut host.memory, bytes("--memory", self.memory.as_ref())?);
        set(&mut host.memory_reservation, bytes("--memory-reservation", self.memory_reservation.as_ref())?);
        set(&mut host.memory_swap, swap);
        set(&mut host.pids_limit, self.pids_limit);
        Ok(())
    }
}

/// Devices, and limits for them.
#[derive(Debug, Default, Args)]
pub struct DeviceFlags {
    /// Weight for a block device, PATH:WEIGHT; may be repeated
    #[arg(long)]
    blkio_weight_device: Vec<String>,
    /// Add a device of the node, PATH[:PATH[:rwm]], or a CDI device, VENDOR/CLASS=NAME; may be repeated
    #[arg(long)]
    device: Vec<String>,
    /// Allow the use of devices, like c 1:3 rwm; may be repeated
    #[arg(long)]
    device_cgroup_rule: Vec<String>,
    /// Limit for reading from a device, PATH:BYTES per second; may be repeated
    #[arg(long)]
    device_read_bps: Vec<String>,
    /// Limit for reading from a device, PATH:OPERATIONS per second; may be repeated
    #[arg(long)]
    device_read_iops: Vec<String>,
    /// Limit for writing to a device, PATH:BYTES per second; may be repeated
    #[arg(long)]
    device_write_bps: Vec<String>,
    /// Limit for writing to a device, PATH:OPERATIONS per second; may be repeated
    #[arg(long)]
    device_write_iops: Vec<String>,
    /// Add GPUs: all, a number, or device=ID,…
    #[arg(long)]
    gpus: Option<String>,
}

impl DeviceFlags {
    /// Applies the flags.
    ///
    /// # Errors
    /// When a value is invalid.
    pub fn apply(&self, host: &mut HostConfig) -> anyhow::Result<()> {
        host.blkio_weight_device = each(&self.blkio_weight_device, weight)?;
        host.blkio_device_read_bps = each(&self.device_read_bps, |text| throttle(text, true))?;
        host.blkio_device_write_bps = each(&self.device_write_bps, |text| throttle(text, true))?;
        host.blkio_device_read_iops = each(&self.device_read_iops, |text| throttle(text, false))?;
        host.blkio_device_write_iops = each(&self.device_write_iops, |text| throttle(text, false))?;
        host.device_cgroup_rules = unless_empty(self.device_cgroup_rule.clone());
        let (named, paths): (Vec<String>, Vec<String>) = self.device.iter().cloned().partition(|text| is_cdi(text));
        host.devices = unless_empty(each(&paths, device)?);
        let mut requests = each(self.gpus.as_slice(), gpus)?;
        if !named.is_empty() {
            requests.push(DriverRequest { driver: "cdi".into(), device_ids: Some(named), ..DriverRequest::default() });
        }
        host.device_requests = unless_empty(requests);
        Ok(())
    }
}

fn each<T>(texts: &[String], read: impl Fn(&str) -> anyhow::Result<T>) -> anyhow::Result<Vec<T>> {
    texts.iter().map(|text| read(text)).collect()
}

fn unless_empty<T>(list: Vec<T>) -> Option<Vec<T>> {
    (!list.is_empty()).then_some(list)
}

/// `vendor.com/class=name`; paths begin with a slash.
fn is_cdi(text: &str) -> bool {
    !text.starts_with('/') && text.split_once('=').is_some_and(|(kind, _)| kind.contains('/'))
}

struct DeviceValue {
    path: String,
    value: String,
}

/// Parses `PATH:VALUE`.
fn device_value(text: &str) -> anyhow::Result<DeviceValue> {
    let (path, value) = text.split_once(':').with_context(|| format!("bad format: {text}"))?;
    ensure!(path.starts_with("/dev/"), "bad format for device path: {text}");
    Ok(DeviceValue { path: path.to_owned(), value: value.to_owned() })
}

fn weight(text: &str) -> anyhow::Result<WeightDevice> {
    let DeviceValue { path, value } = device_value(text)?;
    Ok(WeightDevice { path, weight: value.parse().with_context(|| format!("invalid weight for device: {text}"))? })
}

fn throttle(text: &str, is_size: bool) -> anyhow::Result<ThrottleDevice> {
    let DeviceValue { path, value } = device_value(text)?;
    let rate = if is_size { bytes(&path, Some(&value))?.and_then(|n| n.try_into().ok()) } else { value.parse().ok() };
    Ok(ThrottleDevice { path, rate: rate.with_context(|| format!("invalid rate for device: {text}"))? })
}

/// Parses `all`, `2`, or `device=0,driver=nvidia,…` with quotes around parts that contain commas.
fn gpus(text: &str) -> anyhow::Result<DriverRequest> {
    let mut request = DriverRequest {
        capabilities: Some(vec![vec!["gpu".into()]]),
        options: Some([].into()),
        ..DriverRequest::default()
    };
    let mut is_quoted = false;
    let parts = text.split(|letter: char| {
        is_quoted ^= letter == '"';
        letter == ',' && !is_quoted
    });
    for part in parts.map(|part| part.trim_matches('"')) {
        let (key, value) = part.split_once('=').unwrap_or(("count", part));
        match key {
            "count" if value == "all" => request.count = -1,
            "count" => request.count = value.parse().with_context(|| format!("count must be an integer: {value}"))?,
            "device" => request.device_ids = Some(value.split(',').map(str::to_owned).collect()),
            "driver" => request.driver = value.into(),
            "capabilities" => {
                let names = value.split(',').chain(["gpu"]).collect::<std::collections::BTreeSet<_>>();
                request.capabilities = Some(vec![names.into_iter().map(str::to_owned).collect()]);
            }
            _ => anyhow::bail!("unexpected key '{key}' in '{part}'"),
        }
    }
    if request.count == 0 && request.device_ids.is_none() {
        request.count = 1;
    }
    Ok(request)
}

#[cfg(test)]
mod tests {
    use serde_json::{Value, json};

    use super::*;

    #[test]
    fn only_given_limits_are_sent() {
        let flags = ResourceFlags {
            memory: Some("64M".into()),
            memory_swap: Some("-1".into()),
            cpus: Some(0.5),
            ..ResourceFlags::default()
        };
        let mut host = HostConfig::default();
        flags.apply(&mut host).unwrap();
        assert_eq!(
            host,
            HostConfig { memory: 64 << 20, memory_swap: -1, nano_cpus: 500_000_000, ..HostConfig::default() }
        );
    }

    #[test]
    fn devices_have_paths_rates_or_vendors() {
        let flags = DeviceFlags {
            device: vec!["/dev/a:r".into(), "/dev/a:/dev/b".into(), "vendor.com/net=x".into()],
            device_read_bps: vec!["/dev/sda:1m".into()],
            blkio_weight_device: vec!["/dev/sda:100".into()],
            ..DeviceFlags::default()
        };
        let mut host = HostConfig::default();
        flags.apply(&mut host).unwrap();
        let keys = json!(host);
        assert_eq!(keys["Devices"][0]["CgroupPermissions"], "r");
        assert_eq!(keys["Devices"][1]["PathInContainer"], "/dev/b");
        let named = &keys["DeviceRequests"][0];
        assert_eq!((&named["Driver"], &named["DeviceIDs"]), (&json!("cdi"), &json!(["vendor.com/net=x"])));
        assert_eq!(keys["BlkioDeviceReadBps"], json!([{"Path": "/dev/sda", "Rate": 1 << 20}]));
        assert_eq!(keys["BlkioWeightDevice"], json!([{"Path": "/dev/sda", "Weight": 100}]));
        assert!(throttle("sda:1", true).is_err() && device("/a:/b:/c").is_err());
    }

    #[test]
    fn gpus_are_counted_or_named() {
        let of = |text: &str| gpus(text).map(|request| (json!(request.count), json!(request.device_ids)));
        assert_eq!(of("all").unwrap(), (json!(-1), Value::Null));
        assert_eq!(of("2").unwrap(), (json!(2), Value::Null));
        assert_eq!(of("\"device=0,2\",driver=nvidia").unwrap(), (json!(0), json!(["0", "2"])));
        assert!(of("many").is_err() && of("speed=2").is_err());
    }
}
