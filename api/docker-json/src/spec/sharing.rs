//! What a container shares with other containers: namespaces and volumes.

use std::collections::{BTreeMap, BTreeSet};

use skep_proto::model::container::{ANONYMOUS_VOLUME, BindOptions, Mount, MountKind, VolumeOptions};
use skep_proto::model::engine::{Container, ResolvedMount};

use super::host_keys::IsolationKeys;
use super::{container_mounts, mount};
use crate::RequestError;

/// Other containers by the client's names, which only the engine can resolve.
#[derive(Debug, Default, PartialEq, Eq)]
pub struct Sharing {
    /// `--pid container:X`.
    pub pid_of: Option<String>,
    /// `--ipc container:X`.
    pub ipc_of: Option<String>,
    /// `--volumes-from X[:ro]`.
    pub volumes_from: Vec<VolumesFrom>,
}

#[derive(Debug, PartialEq, Eq)]
pub struct VolumesFrom {
    pub container: String,
    pub read_only: bool,
}

///
/// # Errors
/// 400 with Docker's message.
pub(super) fn read(host: &IsolationKeys, volumes: &[String]) -> Result<Sharing, RequestError> {
    let container = |what: &str, mode: &str| match mode.strip_prefix("container:") {
        Some("") => Err(RequestError::bad_request(format!("invalid {what} mode: {mode}"))),
        name => Ok(name.map(str::to_owned)),
    };
    Ok(Sharing {
        pid_of: container("PID", &host.pid_mode)?,
        ipc_of: container("IPC", &host.ipc_mode)?,
        volumes_from: volumes.iter().map(|text| volumes_from(text)).collect::<Result<_, _>>()?,
    })
}

fn volumes_from(text: &str) -> Result<VolumesFrom, RequestError> {
    let (container, mode) = text.split_once(':').unwrap_or((text, "rw"));
    if container.is_empty() {
        return Err(RequestError::bad_request(format!("invalid volumes-from specification: '{text}'")));
    }
    let read_only = match mode {
        "ro" => true,
        // `z` and `Z` set SELinux labels, which skep does not use.
        "rw" | "z" | "Z" => false,
        _ => return Err(RequestError::bad_request(format!("invalid mode for volumes-from: {mode}"))),
    };
    Ok(VolumesFrom { container: container.to_owned(), read_only })
}

/// Adds the binds and volumes of another container. They replace anonymous volumes and the mounts of earlier
/// containers, but not those at the targets `named`.
pub fn add_mounts(mounts: &mut Vec<Mount>, named: &BTreeSet<String>, other: &Container, read_only: bool) {
    let requested = container_mounts::requested(other);
    let inherit = |resolved: &ResolvedMount| {
        let target = mount::clean(&resolved.target);
        let inherited = copy(resolved, requested.get(&target).copied(), read_only)?;
        (!named.contains(&target)).then_some((target, inherited))
    };
    let inherited: BTreeMap<String, Mount> = other.mounts.iter().filter_map(inherit).collect();
    mounts.retain(|own| !inherited.contains_key(&own.target));
    mounts.extend(inherited.into_values());
}

/// `wanted` is the other container's request for the mount.
fn copy(mount: &ResolvedMount, wanted: Option<&Mount>, read_only: bool) -> Option<Mount> {
    let (kind, source, bind, volume) = match mount.kind {
        "volume" => {
            let given = wanted.and_then(|wanted| wanted.volume.clone()).unwrap_or_default();
            let subpath = given.subpath;
            let driver = given.driver;
            let mut options = VolumeOptions { no_copy: true, subpath, driver, ..VolumeOptions::default() };
            // It stays anonymous, so that `docker rm -v` removes it with its last container.
            if wanted.is_none_or(|wanted| wanted.source.is_empty()) || given.labels.contains_key(ANONYMOUS_VOLUME) {
                options.labels.insert(ANONYMOUS_VOLUME.to_owned(), String::new());
            }
            (MountKind::Volume, mount.name.clone(), None, Some(options))
        }
        "bind" => {
            let options = wanted.and_then(|wanted| wanted.bind.clone()).unwrap_or_default();
            let options = BindOptions { create_mountpoint: false, ..options };
            (MountKind::Bind, mount.source.display().to_string(), Some(options), None)
        }
        _ => return None,
    };
    Some(Mount {
        kind,
        source,
        target: mount::clean(&mount.target),
        read_only: read_only || !mount.writable,
        consistency: String::new(),
        bind,
        volume,
        tmpfs: None,
    })
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::types::host_config::HostConfig;

    fn read(host: &HostConfig) -> Result<Sharing, RequestError> {
        super::read(&crate::spec::host_keys::split(host.clone()).1, &[])
    }

    #[test]
    fn other_containers_are_named_with_a_mode() {
        let from = |text: &str| volumes_from(text).map(|from| (from.container, from.read_only));
        assert_eq!(from("data"), Ok(("data".into(), false)));
        assert_eq!(from("data:ro"), Ok(("data".into(), true)));
        assert!(from("data:fast").is_err() && from(":ro").is_err());
        let host =
            |pid: &str, ipc: &str| HostConfig { pid_mode: pid.into(), ipc_mode: ipc.into(), ..Default::default() };
        let shared = read(&host("container:a", "container:b")).unwrap();
        assert_eq!((shared.pid_of.as_deref(), shared.ipc_of.as_deref()), (Some("a"), Some("b")));
        assert_eq!(read(&host("host", "shareable")), Ok(Sharing::default()));
        assert!(read(&host("container:", "")).is_err());
    }
}
