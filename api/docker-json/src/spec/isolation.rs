//! `HostConfig` keys that control a container's isolation from its node.

use std::collections::BTreeMap;

use skep_proto::model::isolation::{DeviceMapping, Isolation, MASKED_PATHS, READONLY_PATHS};
use skep_proto::units::parse_size;

use super::device_requests;
use super::host_keys::IsolationKeys;
use crate::RequestError;
use crate::types::host_config::DeviceRequest;

///
/// # Errors
/// 400 for invalid values, 501 with the name of an unsupported one.
pub(super) fn read(host: &IsolationKeys) -> Result<Isolation, RequestError> {
    if !["", "default"].contains(&host.isolation.as_str()) {
        return Err(RequestError::bad_request(format!("invalid isolation: \"{}\"", host.isolation)));
    }
    if host.annotations.contains_key("") {
        let text = "invalid Annotations: the empty string is not permitted as an annotation key";
        return Err(RequestError::bad_request(text));
    }
    let mut isolation = Isolation {
        host_pid: is_host("PID", &host.pid_mode, &["", "container:"])?,
        host_uts: is_host("UTS", &host.uts_mode, &[""])?,
        host_cgroups: match host.cgroupns_mode.as_str() {
            "" => None,
            "private" => Some(false),
            "host" => Some(true),
            other => return Err(RequestError::bad_request(format!("invalid cgroup namespace mode: {other}"))),
        },
        host_ipc: is_host("IPC", &host.ipc_mode, &["", "private", "shareable", "none", "container:"])?,
        shareable_ipc: host.ipc_mode == "shareable",
        no_shm: host.ipc_mode == "none",
        shm_size: u64::try_from(host.shm_size)
            .map_err(|_| RequestError::bad_request("SHM size can not be less than 0"))?,
        devices: host.devices.iter().flatten().map(read_device).collect::<Result<_, _>>()?,
        device_rules: host.device_cgroup_rules.clone().unwrap_or_default(),
        security_options: host.security_opt.clone().unwrap_or_default(),
        masked_paths: paths("MaskedPaths", host.masked_paths.as_ref(), &MASKED_PATHS)?,
        readonly_paths: paths("ReadonlyPaths", host.readonly_paths.as_ref(), &READONLY_PATHS)?,
        cdi_devices: device_requests::read(host.device_requests.as_deref().unwrap_or_default())?,
        annotations: host.annotations.clone(),
        runtime: host.runtime.clone(),
        layer_size: layer_size(&host.storage_opt)?,
        ..Isolation::default()
    };
    for option in host.security_opt.iter().flatten() {
        security_option(option, &mut isolation)?;
    }
    Ok(isolation)
}

fn layer_size(options: &BTreeMap<String, String>) -> Result<u64, RequestError> {
    let mut size = 0;
    for (name, value) in options {
        if name != "size" {
            return Err(RequestError::bad_request(format!("Unknown option {name}: --storage-opt takes size=10G")));
        }
        let wrong = || RequestError::bad_request(format!("invalid size: '{value}': write --storage-opt size=10G"));
        let text = value.to_ascii_lowercase();
        let text = text.strip_suffix("ib").or_else(|| text.strip_suffix('b')).unwrap_or(&text);
        size = parse_size(text).filter(|size| *size > 0).ok_or_else(wrong)?;
    }
    Ok(size)
}

/// dockerd also hides a sensor of each CPU on some machines.
const THERMAL_PREFIX: &str = "/sys/devices/system/cpu/cpu";
const THERMAL_SUFFIX: &str = "/thermal_throttle";

/// The paths of a list; `None` for the default ones, which inspections contain. An empty list closes nothing, which is
/// how clients send `--security-opt systempaths=unconfined`.
fn paths(key: &str, given: Option<&Vec<String>>, defaults: &[&str]) -> Result<Option<Vec<String>>, RequestError> {
    let Some(given) = given else { return Ok(None) };
    if let Some(wrong) = given.iter().find(|path| !path.starts_with('/') || path.contains('\0')) {
        return Err(RequestError::bad_request(format!("invalid path in {key}: {wrong:?} is not absolute")));
    }
    let is_thermal = |path: &str| path.strip_prefix(THERMAL_PREFIX).is_some_and(|rest| rest.ends_with(THERMAL_SUFFIX));
    let of_all = given.iter().filter(|path| !is_thermal(path)).collect::<Vec<_>>();
    let is_default = of_all.len() == defaults.len() && defaults.iter().all(|path| of_all.iter().any(|one| one == path));
    Ok((!is_default).then(|| given.clone()))
}

/// Whether the container uses the node's namespace. `others` are the further modes; one that ends with a colon precedes
/// a name.
fn is_host(what: &str, mode: &str, others: &[&str]) -> Result<bool, RequestError> {
    let is_other = |other: &&str| if other.ends_with(':') { mode.starts_with(other) } else { mode == *other };
    match mode {
        "host" => Ok(true),
        _ if others.iter().any(is_other) => Ok(false),
        mode => Err(RequestError::bad_request(format!("invalid {what} mode: {mode}"))),
    }
}

/// `no-new-privileges[=true]`, `seccomp=unconfined`, … (moby `daemon/daemon_unix.go`, `parseSecurityOpt`).
fn security_option(option: &str, isolation: &mut Isolation) -> Result<(), RequestError> {
    let (name, value) = option.split_once('=').or_else(|| option.split_once(':')).unwrap_or((option, ""));
    match (name, value) {
        ("no-new-privileges", "" | "true") => isolation.no_new_privileges = true,
        ("no-new-privileges", "false") => isolation.no_new_privileges = false,
        ("no-new-privileges", _) => {
            return Err(RequestError::bad_request(format!("invalid --security-opt 2: \"{option}\"")));
        }
        ("seccomp", "unconfined") => isolation.seccomp_unconfined = true,
        // `builtin`, or the JSON of a profile, which the engine reads.
        ("seccomp", profile) if !profile.is_empty() => isolation.seccomp_unconfined = false,
        ("systempaths", "unconfined") => isolation.system_paths_unconfined = true,
        // The engine looks for the profile.
        ("apparmor", profile) if !profile.is_empty() => {}
        ("writable-cgroups", "" | "true") => isolation.writable_cgroups = true,
        ("writable-cgroups", "false") => isolation.writable_cgroups = false,
        // Containers have no SELinux labels, as with a dockerd without `--selinux-enabled`: see `label_warning`.
        ("label", "disable") => {}
        ("label", part)
            if ["user:", "role:", "type:", "level:", "filetype:"].iter().any(|key| part.starts_with(key)) => {}
        _ => return Err(RequestError::bad_request(format!("invalid --security-opt 2: \"{option}\""))),
    }
    Ok(())
}

/// The warning for options that ask for an SELinux label.
pub(super) fn label_warning(isolation: &Isolation) -> Option<String> {
    let is_label = |option: &String| option.starts_with("label") && !option.ends_with("disable");
    let text = "skep gives containers no SELinux labels. Security option label discarded.";
    isolation.security_options.iter().any(is_label).then(|| text.to_owned())
}

///
/// # Errors
/// 400 for an invalid access mode.
pub fn read_device(given: &DeviceRequest) -> Result<DeviceMapping, RequestError> {
    let access = if given.cgroup_permissions.is_empty() { "rwm" } else { &given.cgroup_permissions };
    if !access.chars().all(|c| "rwm".contains(c)) || access.len() > 3 {
        return Err(RequestError::bad_request(format!("invalid device mode: {access}")));
    }
    let container = if given.path_in_container.is_empty() { &given.path_on_host } else { &given.path_in_container };
    Ok(DeviceMapping { host: given.path_on_host.clone(), container: container.clone(), access: access.to_owned() })
}

pub fn show_devices(devices: &[DeviceMapping]) -> Vec<DeviceRequest> {
    let show = |device: &DeviceMapping| DeviceRequest {
        path_on_host: device.host.clone(),
        path_in_container: device.container.clone(),
        cgroup_permissions: device.access.clone(),
    };
    devices.iter().map(show).collect()
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::types::host_config::HostConfig;

    fn read(host: &HostConfig) -> Result<Isolation, RequestError> {
        super::read(&crate::spec::host_keys::split(host.clone()).1)
    }

    fn with(options: &[&str]) -> Result<Isolation, RequestError> {
        let security_opt = Some(options.iter().map(|option| (*option).to_owned()).collect());
        read(&HostConfig { security_opt, ..HostConfig::default() })
    }

    #[test]
    fn security_options_are_read_or_refused_by_name() {
        assert!(with(&["no-new-privileges"]).unwrap().no_new_privileges);
        assert!(with(&["no-new-privileges:true"]).unwrap().no_new_privileges);
        assert!(with(&["seccomp=unconfined"]).unwrap().seccomp_unconfined);
        assert!(with(&["systempaths=unconfined", "apparmor=unconfined"]).unwrap().system_paths_unconfined);
        assert!(!with(&["seccomp=unconfined", r#"seccomp={"a":1}"#]).unwrap().seccomp_unconfined);
        assert!(with(&["apparmor=mine", "label=disable"]).is_ok());
        assert!(with(&["writable-cgroups"]).unwrap().writable_cgroups);
        assert!(label_warning(&with(&["label=user:x"]).unwrap()).is_some());
        assert_eq!(label_warning(&with(&["label=disable"]).unwrap()), None);
        for refused in ["seccomp=", "label=x", "writable-cgroups=1", "apparmor", "fly=true", "no-new-privileges=maybe"]
        {
            assert!(with(&[refused]).is_err(), "{refused}");
        }
    }

    #[test]
    fn lists_of_paths_replace_the_default_ones() {
        let of = |masked: Option<&[&str]>| {
            let masked_paths = masked.map(|paths| paths.iter().map(|path| (*path).to_owned()).collect());
            read(&HostConfig { masked_paths, ..HostConfig::default() }).map(|isolation| isolation.masked_paths)
        };
        assert_eq!((of(None), of(Some(&MASKED_PATHS))), (Ok(None), Ok(None)));
        assert_eq!(of(Some(&[])), Ok(Some(Vec::new())));
        assert_eq!(of(Some(&["/etc/shadow"])), Ok(Some(vec!["/etc/shadow".to_owned()])));
        let sensor = "/sys/devices/system/cpu/cpu0/thermal_throttle";
        assert_eq!(of(Some(&[&MASKED_PATHS[..], &[sensor]].concat())), Ok(None));
        assert!(of(Some(&["proc"])).is_err());
    }

    #[test]
    fn namespaces_are_the_nodes_or_those_of_containers() {
        let of = |pid: &str, ipc: &str| {
            read(&HostConfig { pid_mode: pid.into(), ipc_mode: ipc.into(), ..HostConfig::default() })
        };
        let host = of("host", "host").unwrap();
        assert!(host.host_pid && host.host_ipc);
        assert!(of("", "none").unwrap().no_shm && of("", "shareable").unwrap().shareable_ipc);
        assert!(!of("container:x", "container:x").unwrap().host_pid);
        assert!(of("mine", "").is_err() && of("", "mine").is_err());
    }
}
