//! Mounts of a container: paths, volumes and memory, with anonymous volumes for those that its image declares.

use std::collections::{BTreeMap, BTreeSet, HashSet};
use std::path::{Component, Path, PathBuf};

use sha2::{Digest, Sha256};
use skep_engine::volumes::{NewVolume, Volumes};
use skep_proto::labels::PINNED_LABEL;
use skep_proto::model::container::{ANONYMOUS_VOLUME as ANONYMOUS, ContainerSpec, Mount, MountKind};
use skep_proto::model::engine::{ImageConfig, ResolvedMount};
use skep_proto::model::kube::details::PodDetails;
use skep_proto::model::{ContainerId, Labels};
use skep_proto::path::clean_absolute;

use super::RunError;

mod subpath;

/// Finds or creates the source of each mount, and an anonymous volume for each one that the image declares. Volumes are
/// mounted when this returns. `driver` creates those whose mount names none.
///
/// # Errors
/// [`RunError::Invalid`], [`RunError::BindSourceMissing`], [`RunError::Volume`]. Anonymous volumes of this container are
/// removed again.
pub async fn resolve(
    volumes: &Volumes,
    container: ContainerId,
    spec: &ContainerSpec,
    image: &ImageConfig,
    driver: &str,
) -> Result<Vec<ResolvedMount>, RunError> {
    let wanted = wanted(spec, image)?;
    let mut resolved = Vec::with_capacity(wanted.len());
    for mount in &wanted {
        let one = match mount.kind {
            MountKind::Bind => bind(mount).await,
            MountKind::Volume => volume(volumes, container, mount, driver, PodDetails::of(spec).is_some()).await,
            MountKind::Tmpfs => Ok(show(mount, "tmpfs", String::new(), PathBuf::new(), String::new())),
        };
        match one {
            Ok(mount) => resolved.push(mount),
            Err(error) => {
                remove_anonymous(volumes, anonymous(container, &resolved)).await;
                return Err(error);
            }
        }
    }
    Ok(resolved)
}

/// The volumes that [`resolve`] uses. Pure.
///
/// # Errors
/// [`RunError::Invalid`].
pub fn volume_names(
    container: ContainerId,
    spec: &ContainerSpec,
    image: &ImageConfig,
) -> Result<BTreeSet<String>, RunError> {
    let mounts = wanted(spec, image)?;
    let volumes = mounts.iter().filter(|mount| mount.kind == MountKind::Volume);
    Ok(volumes.map(|mount| volume_name(container, mount)).collect())
}

/// The name of the volume that is mounted. That of an anonymous one is not random, so that a creation that is repeated
/// after a crash finds the same volume.
fn volume_name(container: ContainerId, mount: &Mount) -> String {
    if mount.source.is_empty() { anonymous_name(container, &mount.target) } else { mount.source.clone() }
}

/// The mounts of the spec, and those of the image whose target is not among them. Pure.
fn wanted(spec: &ContainerSpec, image: &ImageConfig) -> Result<Vec<Mount>, RunError> {
    let mut targets = HashSet::new();
    for mount in &spec.mounts {
        if !mount.target.starts_with('/') {
            return Err(invalid(mount, &format!("invalid mount path: '{}' mount path must be absolute", mount.target)));
        }
        if clean_absolute(&mount.target) == "/" {
            return Err(invalid(mount, "invalid specification: destination can't be '/'"));
        }
        if !targets.insert(clean_absolute(&mount.target)) {
            return Err(RunError::Invalid(format!("Duplicate mount point: {}", mount.target)));
        }
    }
    let implied = image.volumes.iter().filter(|target| targets.insert(clean_absolute(target))).map(|target| Mount {
        kind: MountKind::Volume,
        source: String::new(),
        target: clean_absolute(target),
        read_only: false,
        consistency: String::new(),
        bind: None,
        volume: None,
        tmpfs: None,
    });
    Ok(spec.mounts.iter().cloned().chain(implied).collect())
}

fn invalid(mount: &Mount, what: &str) -> RunError {
    let kind = match mount.kind {
        MountKind::Bind => "bind",
        MountKind::Volume => "volume",
        MountKind::Tmpfs => "tmpfs",
    };
    RunError::Invalid(format!("invalid mount config for type \"{kind}\": {what}"))
}

fn show(mount: &Mount, kind: &'static str, name: String, source: PathBuf, propagation: String) -> ResolvedMount {
    ResolvedMount { kind, name, source, target: mount.target.clone(), writable: !mount.read_only, propagation }
}

async fn bind(mount: &Mount) -> Result<ResolvedMount, RunError> {
    let source = PathBuf::from(&mount.source);
    let options = mount.bind.clone().unwrap_or_default();
    if !source.is_absolute() {
        return Err(invalid(mount, &format!("invalid mount path: '{}' mount path must be absolute", mount.source)));
    }
    match tokio::fs::metadata(&source).await {
        Ok(_) => {}
        Err(error) if error.kind() == std::io::ErrorKind::NotFound && options.create_mountpoint => {
            tokio::fs::create_dir_all(&source).await.map_err(|e| {
                RunError::Invalid(format!("error while creating mount source path '{}': {e}", source.display()))
            })?;
        }
        Err(error) if error.kind() == std::io::ErrorKind::NotFound => {
            return Err(RunError::BindSourceMissing(source));
        }
        Err(error) => return Err(invalid(mount, &format!("stat {}: {error}", source.display()))),
    }
    let propagation = if options.propagation.is_empty() { "rprivate".to_owned() } else { options.propagation };
    Ok(show(mount, "bind", String::new(), source, propagation))
}

async fn volume(
    volumes: &Volumes,
    container: ContainerId,
    mount: &Mount,
    default_driver: &str,
    is_pod: bool,
) -> Result<ResolvedMount, RunError> {
    let options = mount.volume.clone().unwrap_or_default();
    if !Path::new(&options.subpath).components().all(|part| matches!(part, Component::Normal(_) | Component::CurDir)) {
        return Err(invalid(mount, "subpath must be a relative path within the volume"));
    }
    let mut driver = options.driver.unwrap_or_default();
    if driver.name.is_empty() {
        default_driver.clone_into(&mut driver.name);
    }
    let mut labels: Labels = options.labels;
    let name = volume_name(container, mount);
    if mount.source.is_empty() {
        labels.entry(ANONYMOUS.to_owned()).or_default();
    }
    let mut new = NewVolume { name, driver: driver.name, options: driver.options, labels };
    if options.pinned {
        new.labels.entry(PINNED_LABEL.to_owned()).or_default();
    }
    // A new claim is open to every user, as with k3s.
    let is_open = options.scratch || (is_pod && options.pinned && volumes.get(&new.name).is_err());
    let name = volumes.create(new).await?.name;
    let root = match volumes.mount(&name).await {
        Ok(root) => grant_write(&root, is_open, options.gid).await.map(|()| root).map_err(RunError::Invalid),
        Err(error) => Err(error.into()),
    };
    let source = match root {
        // A subpath may be created before the start, which looks for it again.
        Ok(root) => Ok(subpath::below(&name, root, &options.subpath, false).await.unwrap_or_default()),
        Err(error) => Err(error),
    };
    match source {
        Ok(source) => Ok(show(mount, "volume", name, source, String::new())),
        Err(error) => {
            if mount.source.is_empty() {
                remove_anonymous(volumes, vec![name]).await;
            }
            Err(error)
        }
    }
}

/// Makes the root of a volume writable: for everybody, and for a group that the mount names.
async fn grant_write(root: &Path, everybody: bool, group: Option<u32>) -> Result<(), String> {
    use std::os::unix::fs::{MetadataExt, PermissionsExt};
    if !everybody && group.is_none() {
        return Ok(());
    }
    let root = root.to_owned();
    let change = move || {
        let known = std::fs::metadata(&root)?;
        let mode = known.mode() & 0o7777 | if everybody { 0o777 } else { 0 } | if group.is_some() { 0o2070 } else { 0 };
        if let Some(group) = group.filter(|group| *group != known.gid()) {
            std::os::unix::fs::chown(&root, None, Some(group))?;
        }
        std::fs::set_permissions(&root, std::fs::Permissions::from_mode(mode))
    };
    let changed: std::io::Result<()> =
        skep_io::task::spawn_blocking(change).await.unwrap_or_else(|error| Err(std::io::Error::other(error)));
    changed.map_err(|error| format!("giving the volume to the task's processes: {error}"))
}

/// Name of the anonymous volume for `target`: 64 hexadecimal digits.
fn anonymous_name(container: ContainerId, target: &str) -> String {
    let mut hash = Sha256::new();
    hash.update(container.0);
    hash.update(target);
    hash.finalize().iter().map(|byte| format!("{byte:02x}")).collect()
}

/// The anonymous volumes of a container.
pub fn anonymous(container: ContainerId, mounts: &[ResolvedMount]) -> Vec<String> {
    let own = |m: &&ResolvedMount| m.kind == "volume" && m.name == anonymous_name(container, &m.target);
    mounts.iter().filter(own).map(|m| m.name.clone()).collect()
}

/// The anonymous volumes of other containers that a container has (`--volumes-from`).
pub fn inherited(spec: &ContainerSpec) -> impl Iterator<Item = String> {
    let is_generated = |name: &str| name.len() == 64 && name.bytes().all(|byte| byte.is_ascii_hexdigit());
    let is_anonymous =
        |mount: &Mount| mount.volume.as_ref().is_some_and(|volume| volume.labels.contains_key(ANONYMOUS));
    spec.mounts.iter().filter(move |mount| is_anonymous(mount) && is_generated(&mount.source)).map(|m| m.source.clone())
}

/// Mounts the volumes before a start: a reboot, or the end of the last container that used one, has unmounted it.
/// Returns the sources that have changed, by target.
///
/// # Errors
/// [`RunError::BindSourceMissing`], [`RunError::Invalid`] when a subpath does not exist, [`RunError::Volume`].
pub async fn remount(
    volumes: &Volumes,
    spec: &ContainerSpec,
    mounts: &[ResolvedMount],
) -> Result<BTreeMap<String, PathBuf>, RunError> {
    let subpaths: BTreeMap<&str, &str> =
        spec.mounts.iter().filter_map(|mount| Some((&*mount.target, &*mount.volume.as_ref()?.subpath))).collect();
    let mut changed = BTreeMap::new();
    for mount in mounts {
        if mount.kind == "bind" && tokio::fs::metadata(&mount.source).await.is_err() {
            return Err(RunError::BindSourceMissing(mount.source.clone()));
        }
        if mount.kind == "volume" {
            let subpath = subpaths.get(mount.target.as_str()).copied().unwrap_or_default();
            let root = volumes.mount(&mount.name).await?;
            let source = subpath::below(&mount.name, root, subpath, spec.is_of_pod()).await?;
            if source != mount.source {
                changed.insert(mount.target.clone(), source);
            }
        }
    }
    Ok(changed)
}

/// Removes anonymous volumes that no container uses. A volume that cannot be removed is logged and stays.
pub async fn remove_anonymous(volumes: &Volumes, names: Vec<String>) {
    for name in names {
        if let Err(error) = volumes.remove(&name, true, &[]).await {
            tracing::warn!(volume = %name, error = %skep_proto::chain(&error), "cannot remove an anonymous volume");
        }
    }
}

#[cfg(test)]
mod tests;
