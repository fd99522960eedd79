//! Writes the keys that `skep apply` has beyond those of `docker stack deploy`.

use serde_json::{Value, json};
use skep_proto::model::task_network::{IPV4_OPTION, IPV6_OPTION};

use super::{remove, take};
use crate::export::Export;

pub fn write_container(spec: &mut Value, out: &mut Value) {
    let mut option = |member: &str| take(spec, &format!("TaskTemplate.ContainerSpec.HostOptions.{member}"));
    for (member, key) in [("HostPid", "pid"), ("HostIpc", "ipc"), ("HostUts", "uts"), ("HostCgroups", "cgroup")] {
        if option(member).is_some() {
            out[key] = json!("host");
        }
    }
    for (member, key) in [
        ("DeviceRules", "device_cgroup_rules"),
        ("Domainname", "domainname"),
        ("CpuShares", "cpu_shares"),
        ("Cpuset", "cpuset"),
        ("Annotations", "annotations"),
    ] {
        if let Some(value) = option(member) {
            out[key] = value;
        }
    }
}

/// Follows the container's other keys.
pub fn write(spec: &mut Value, out: &mut Value) {
    if take(spec, "TaskTemplate.ContainerSpec.HostOptions.SystemPathsUnconfined").is_some() {
        let known = out["security_opt"].as_array().cloned().unwrap_or_default();
        out["security_opt"] = known.into_iter().chain([json!("systempaths=unconfined")]).collect();
    }
    if let Some(swappiness) = take(spec, "TaskTemplate.Resources.MemorySwappiness") {
        out["mem_swappiness"] = swappiness;
    }
    if let Some(memory) = spec["TaskTemplate"]["Resources"]["Limits"]["MemoryBytes"].as_i64()
        && let Some(swap) = take(spec, "TaskTemplate.Resources.SwapBytes").and_then(|swap| swap.as_i64())
    {
        out["memswap_limit"] = json!(if swap < 0 { -1 } else { memory.saturating_add(swap) }.to_string());
    }
    for key in ["post_start", "pre_stop"] {
        if let Some(command) = take(spec, &format!("TaskTemplate.Pod.First.{key}.Exec.command")) {
            out[key] = json!([{"command": command}]);
        }
    }
    if spec["TaskTemplate"]["Pod"] == json!({"Name": "", "First": {"role": "Main"}}) {
        drop(take(spec, "TaskTemplate.Pod"));
    }
    // Without it, a task that exits with 0 would not be restarted.
    let is_job = spec["Mode"]["Replicated"].is_null() && spec["Mode"]["Global"].is_null();
    if !is_job && spec["TaskTemplate"]["RestartPolicy"].is_null() {
        out["restart"] = json!("always");
    }
    if take(spec, "TaskTemplate.RestartsInPlace").is_some() {
        let policy = take(spec, "TaskTemplate.RestartPolicy").unwrap_or_default();
        out["restart"] = match (policy["Condition"].as_str(), policy["MaxAttempts"].as_u64()) {
            (Some("none"), _) => json!("no"),
            (Some("on-failure"), Some(most)) => json!(format!("on-failure:{most}")),
            (Some("on-failure"), None) => json!("on-failure"),
            _ => json!("always"),
        };
    }
}

/// Writes the driver options of an attachment.
pub fn write_options(mut options: Value, attachment: &mut Value) {
    for (option, key) in [(IPV4_OPTION, "ipv4_address"), (IPV6_OPTION, "ipv6_address")] {
        if let Some(address) = remove(&mut options, option) {
            attachment[key] = address;
        }
    }
    if options.as_object().is_some_and(|rest| !rest.is_empty()) {
        attachment["driver_opts"] = options;
    }
}

/// The subnets of a network on which a service has a fixed address.
pub fn ipam(from: &Export<'_>, name: &str, shown: &Value) -> Option<Value> {
    let mut attachments =
        from.services.values().flat_map(|spec| spec["TaskTemplate"]["Networks"].as_array().into_iter().flatten());
    let is_fixed = |on: &Value| [IPV4_OPTION, IPV6_OPTION].iter().any(|option| on["DriverOpts"][option].is_string());
    attachments.find(|on| on["Target"] == name && is_fixed(on))?;
    let subnet = |config: &Value| {
        let members = [("Subnet", "subnet"), ("IPRange", "ip_range"), ("Gateway", "gateway")].into_iter();
        Value::Object(members.filter_map(|(member, key)| Some((key.to_owned(), config.get(member)?.clone()))).collect())
    };
    Some(json!({"config": shown["IPAM"]["Config"].as_array()?.iter().map(subnet).collect::<Value>()}))
}
