//! Privileges of a service's processes.

use skep_proto::model::ContainerSpec;
use skep_proto::model::container::Ulimit;
use skep_proto::model::isolation::{DeviceMapping, is_cdi_name};

use crate::Problems;
use crate::decode::{entries, items, parsed, text, texts, unknown_key};
use crate::yaml::{Node, Value};

/// Capabilities as Docker's client sends them: in upper case with `CAP_`, except for `ALL`. The daemon checks the
/// names.
pub fn capabilities(node: &Node, problems: &mut Problems) -> Vec<String> {
    let names = texts(node, "capabilities", problems);
    let whole = |name: &String| {
        let upper = name.to_ascii_uppercase();
        if upper == "ALL" || upper.starts_with("CAP_") { upper } else { format!("CAP_{upper}") }
    };
    names.iter().map(whole).collect()
}

/// Parses `HOST[:CONTAINER[:rwm]]`, or reads the long form.
pub fn devices(node: &Node, problems: &mut Problems) -> Vec<DeviceMapping> {
    let mut devices = Vec::new();
    for item in items(node, "devices", problems) {
        if let Some(name) = item.as_text().filter(|name| is_cdi_name(name)) {
            devices.push(DeviceMapping::of_cdi(name.to_owned()));
            continue;
        }
        let mut host = String::new();
        let mut container = String::new();
        let mut access = String::new();
        if let Value::Mapping(_) = item.value {
            for field in entries(item, "a device", problems) {
                match field.key.as_str() {
                    "source" => host = text(&field.value, "source", problems),
                    "target" => container = text(&field.value, "target", problems),
                    "permissions" => access = text(&field.value, "permissions", problems),
                    _ => unknown_key(field, "a device", &["source", "target", "permissions"], problems),
                }
            }
        } else {
            let line = text(item, "a device", problems);
            let mut parts = line.split(':').map(str::to_owned);
            host = parts.next().unwrap_or_default();
            container = parts.next().unwrap_or_default();
            access = parts.next().unwrap_or_default();
        }
        // Like Docker's client, reads `/dev/x:rwm` as a device with permissions.
        if !container.is_empty() && container.chars().all(|c| "rwm".contains(c)) {
            access = std::mem::take(&mut container);
        }
        if !host.starts_with('/') && !is_cdi_name(&host) {
            problems.add(item.location, format!("a device is a path of the nodes, not {host:?}"));
        }
        let or = |given: String, default: &str| if given.is_empty() { default.to_owned() } else { given };
        devices.push(DeviceMapping { container: or(container, &host), access: or(access, "rwm"), host });
    }
    devices
}

/// Parses `no-new-privileges[:true]`, `seccomp:unconfined`, and options that turn off AppArmor and SELinux.
pub fn options(node: &Node, container: &mut ContainerSpec, is_swarm: bool, problems: &mut Problems) {
    for item in items(node, "security_opt", problems) {
        let option = text(item, "a security option", problems);
        let (name, value) = option.split_once([':', '=']).unwrap_or((&option, ""));
        match (name, value) {
            ("no-new-privileges", "" | "true") => container.privileges.get_or_insert_default().no_new_privileges = true,
            ("no-new-privileges", "false") => {}
            ("seccomp", "unconfined") => container.privileges.get_or_insert_default().seccomp_unconfined = true,
            ("apparmor", "unconfined") => container.privileges.get_or_insert_default().apparmor_unconfined = true,
            // Containers have no SELinux labels.
            ("label", "disable") => {}
            ("label", _) if !is_swarm => {
                problems.warn(item.location, format!("{option} has no effect: containers have no SELinux labels"));
            }
            ("apparmor", "docker-default") | ("seccomp", "builtin") => {}
            ("systempaths", "unconfined") if !is_swarm => {
                container.host_options.get_or_insert_default().system_paths_unconfined = true;
            }
            _ => {
                let known =
                    "no-new-privileges, seccomp:unconfined, label:disable and apparmor:unconfined are supported";
                let message = format!("the security option {option:?} is not supported by skep: {known}");
                problems.add(item.location, message);
            }
        }
    }
}

/// Reads `NAME: LIMIT` or `NAME: {soft: …, hard: …}`.
pub fn ulimits(node: &Node, problems: &mut Problems) -> Vec<Ulimit> {
    let number = |value: &Node, problems: &mut Problems| {
        parsed(value, "a limit", "a whole number, -1 for none", problems).unwrap_or_default()
    };
    let mut limits = Vec::new();
    for entry in entries(node, "ulimits", problems) {
        let mut limit = Ulimit { name: entry.key.clone(), soft: 0, hard: 0 };
        if let Value::Mapping(_) = entry.value.value {
            for field in entries(&entry.value, "a limit", problems) {
                match field.key.as_str() {
                    "soft" => limit.soft = number(&field.value, problems),
                    "hard" => limit.hard = number(&field.value, problems),
                    _ => unknown_key(field, "a limit", &["soft", "hard"], problems),
                }
            }
        } else {
            limit.soft = number(&entry.value, problems);
            limit.hard = limit.soft;
        }
        limits.push(limit);
    }
    limits
}

/// Reads `oom_score_adj`.
pub fn oom_score(node: &Node, problems: &mut Problems) -> i32 {
    let score = parsed(node, "oom_score_adj", "a number", problems).unwrap_or(0);
    if !(-1000..=1000).contains(&score) {
        problems.add(node.location, format!("oom_score_adj is between -1000 and 1000, not {score}"));
        return 0;
    }
    score
}
