//! The mounts of a plain container: from the keys of a request, and as inspections show them.

use std::collections::{BTreeMap, BTreeSet, HashMap};

use skep_proto::model::container::{Mount, MountKind};
use skep_proto::model::engine::{Container, ResolvedMount};
use skep_proto::model::validate;

use super::host_keys::MountKeys;
use super::mount;
use crate::RequestError;
use crate::types::Empty;
use crate::types::container as json;
use crate::types::host_config::HostConfig;
use crate::types::service;

/// Returns the mounts, and the targets of those that the client named. The others are anonymous volumes at the targets
/// `anonymous` where nothing else is mounted.
pub(super) fn read(
    keys: MountKeys,
    anonymous: impl Iterator<Item = String>,
) -> Result<(Vec<Mount>, BTreeSet<String>), RequestError> {
    let binds = keys.binds.iter().flatten().map(|bind| mount::read_bind(bind));
    let tmpfs = keys.tmpfs.iter().map(|(target, options)| mount::read_tmpfs(target, options));
    let all = binds.chain(keys.mounts.into_iter().map(read_structured)).chain(tmpfs);
    let mut mounts = all.collect::<Result<Vec<_>, _>>()?;
    mounts.iter_mut().for_each(|mount| mount.target = mount::clean(&mount.target));
    let named: BTreeSet<String> = mounts.iter().map(|mount| mount.target.clone()).collect();
    let anonymous: BTreeSet<String> = anonymous.map(|target| mount::clean(&target)).collect();
    mounts.extend(anonymous.difference(&named).map(|target| Mount {
        kind: MountKind::Volume,
        source: String::new(),
        target: target.clone(),
        read_only: false,
        consistency: String::new(),
        bind: None,
        volume: None,
        tmpfs: None,
    }));
    validate::mounts(&mounts).map_err(RequestError::bad_request)?;
    Ok((mounts, named))
}

/// Reads an entry of `HostConfig.Mounts`. Docker checks these more strictly than those of services, in other words.
fn read_structured(given: service::Mount) -> Result<Mount, RequestError> {
    let kind = given.kind.as_str();
    let missing = |field| format!("field {field} must not be empty");
    let extra = |field| format!("field {field} must not be specified");
    let problem = match kind {
        _ if given.target.is_empty() => missing("Target"),
        "bind" if given.source.is_empty() => missing("Source"),
        _ if given.volume_options.as_ref().is_some_and(|options| options.files.is_some()) => extra("Files"),
        "bind" if given.volume_options.is_some() => extra("VolumeOptions"),
        "volume" | "tmpfs" if given.bind_options.is_some() => extra("BindOptions"),
        "tmpfs" if !given.source.is_empty() => extra("Source"),
        "bind" | "volume" | "tmpfs" | "npipe" | "cluster" | "image" => return mount::read(given),
        _ => "mount type unknown".to_owned(),
    };
    Err(RequestError::bad_request(format!("invalid mount config for type \"{kind}\": {problem}")))
}

/// The mounts of a container's configuration, by target.
pub(super) fn requested(container: &Container) -> HashMap<String, &Mount> {
    container.config.spec.mounts.iter().map(|wanted| (mount::clean(&wanted.target), wanted)).collect()
}

/// `Mounts` of an inspection: without those of `--tmpfs`, and with the modes that dockerd shows.
pub(super) fn show(container: &Container, host: &HostConfig) -> Vec<json::MountPoint> {
    let requested = requested(container);
    let tmpfs: BTreeSet<String> = host.tmpfs.keys().map(|target| mount::clean(target)).collect();
    let mut modes: HashMap<String, &str> = host.mounts.iter().map(|given| (mount::clean(&given.target), "")).collect();
    for bind in host.binds.iter().flatten() {
        let mut parts = bind.split(':').skip(1);
        modes.extend(parts.next().map(|target| (mount::clean(target), parts.next().unwrap_or_default())));
    }
    let one = |resolved: &ResolvedMount| {
        let target = mount::clean(&resolved.target);
        let is_volume = resolved.kind == "volume";
        let options = requested.get(&target).and_then(|wanted| wanted.volume.as_ref()?.driver.as_ref());
        let drivers = [options.map_or("", |driver| &driver.name), &container.config.volume_driver];
        let driver = drivers.into_iter().find(|name| !name.is_empty()).unwrap_or("local");
        let mode = match modes.get(&target) {
            // The SELinux mode of dockerd's volumes.
            Some(&"") if is_volume => "z",
            Some(mode) => mode,
            None => "",
        };
        (!tmpfs.contains(&target)).then(|| json::MountPoint {
            kind: resolved.kind.to_owned(),
            name: resolved.name.clone(),
            source: resolved.source.display().to_string(),
            destination: target.clone(),
            driver: if is_volume { driver.to_owned() } else { String::new() },
            mode: mode.to_owned(),
            rw: resolved.writable,
            propagation: resolved.propagation.clone(),
        })
    };
    container.mounts.iter().filter_map(one).collect()
}

/// Targets of anonymous volumes that the client or the image requested.
pub(super) fn anonymous_volumes(container: &Container) -> Option<BTreeMap<String, Empty>> {
    let requested = requested(container);
    let volumes = container.mounts.iter().filter(|mount| mount.kind == "volume");
    let is_anonymous = |target: &String| requested.get(target).is_none_or(|wanted| wanted.source.is_empty());
    let targets = volumes.map(|volume| mount::clean(&volume.target)).filter(is_anonymous);
    Some(targets.map(|target| (target, Empty {})).collect::<BTreeMap<_, _>>()).filter(|all| !all.is_empty())
}
