//! Backup targets, and the access to their repositories.

use std::path::{Component, Path};

use skep_key_formats::recovery::RecoveryPassword;
use skep_proto::model::backup::{BackupTarget, NewTarget, NodeFolder, Place, RepositoryAccess};
use skep_proto::model::protection::is_name;
use skep_proto::model::repository::{Bucket, Confidential};
use skep_proto::model::{Cluster, Node};

use super::{ProtectionError, check_node};
use crate::store::State;

/// Targets are limited because they are stored in the cluster's record.
const MAX_TARGETS: usize = 16;
const MAX_CERTIFICATE_BYTES: usize = 32 << 10;

/// Returns the target with that name. An empty name stands for the only target.
///
/// # Errors
/// If there is no such target.
pub fn find<'a>(state: &'a State, name: &str) -> Result<&'a BackupTarget, ProtectionError> {
    match (state.cluster().map_or(&[][..], |cluster| &cluster.backup_targets), name) {
        ([], _) => Err(ProtectionError::NoTarget),
        ([only], "") => Ok(only),
        (_, "") => Err(ProtectionError::SeveralTargets),
        (all, _) => all.iter().find(|t| t.name == name).ok_or_else(|| ProtectionError::UnknownTarget(name.to_owned())),
    }
}

/// Returns the location and the key of the repository at `path` in a target.
///
/// # Errors
/// If there is no such target, or its node was removed.
pub fn access(state: &State, target: &str, path: &str) -> Result<RepositoryAccess, ProtectionError> {
    access_to(state, find(state, target)?, path)
}

/// Like [`access`], for a target that need not be stored.
///
/// # Errors
/// If its node was removed.
pub fn access_to(state: &State, target: &BackupTarget, path: &str) -> Result<RepositoryAccess, ProtectionError> {
    let node_index = node_index(state, target)?;
    let key = password(&target.password)?.key(path);
    Ok(RepositoryAccess {
        target: target.name.clone(),
        place: target.place.clone(),
        node_index,
        path: path.into(),
        key,
    })
}

/// Checks that [`access`] would succeed, without the cost of deriving a key.
pub(super) fn check(state: &State, target: &str) -> Result<(), ProtectionError> {
    node_index(state, find(state, target)?).map(drop)
}

fn node_index(state: &State, target: &BackupTarget) -> Result<u16, ProtectionError> {
    let Place::Folder(folder) = &target.place else { return Ok(0) };
    Ok(state.nodes().get(folder.node).ok_or_else(|| ProtectionError::TargetGone(target.name.clone()))?.index)
}

fn password(text: &Confidential) -> Result<RecoveryPassword, ProtectionError> {
    text.0.parse::<RecoveryPassword>().map_err(|error| ProtectionError::Invalid(error.to_string()))
}

/// The node and the path of `node://NODE/PATH`.
pub fn split_node_url(url: &str) -> Option<(&str, &str)> {
    let rest = url.strip_prefix("node://")?;
    Some(rest.split_at(rest.find('/').unwrap_or(rest.len())))
}

/// Returns the target that a request describes. `keys` are the access keys of a bucket, and `node` is the node of a
/// folder. An existing target with that name keeps its password, so that its keys can be changed.
///
/// # Errors
/// [`ProtectionError`].
pub fn describe(
    state: &State,
    new: &NewTarget,
    keys: &str,
    node: Option<&Node>,
    drawn: &RecoveryPassword,
) -> Result<BackupTarget, ProtectionError> {
    let invalid = |text: &str| ProtectionError::Invalid(text.to_owned());
    if !is_name(&new.name) {
        return Err(invalid("the name of a target may have letters, digits and _.- only"));
    }
    let place = match node.zip(split_node_url(&new.url)) {
        Some((node, (_, path))) => {
            check_node(node)?;
            if [&*new.endpoint, &new.region, keys, &new.certificates].iter().any(|option| !option.is_empty()) {
                return Err(invalid("a target on a node has no endpoint, region, keys or certificates"));
            }
            let path = path.trim_end_matches('/');
            let is_plain = Path::new(path).components().skip(1).all(|part| matches!(part, Component::Normal(_)));
            if path.is_empty() || path.len() > 1024 || !is_plain || path.contains(char::is_control) {
                return Err(invalid("a target on a node is a folder, like node://w3/srv/backups"));
            }
            Place::Folder(NodeFolder { node: node.id, hostname: node.description.hostname.clone(), path: path.into() })
        }
        None => {
            let mut bucket = Bucket::parse(&new.url, &new.endpoint, &new.region)
                .map_err(|error| ProtectionError::Invalid(error.to_string()))?;
            if keys.len() > 16 << 10 || new.certificates.len() > MAX_CERTIFICATE_BYTES || new.endpoint.len() > 1024 {
                return Err(invalid(
                    "the keys may have at most 16 KiB, the certificates 32 KiB, and the endpoint 1 KiB",
                ));
            }
            bucket
                .set_keys(keys.as_bytes())
                .map_err(|why| invalid(&format!("{why}: give them with --keys-file or --secret")))?;
            Place::Bucket(Bucket { certificates: new.certificates.clone(), ..bucket })
        }
    };
    let given = (!new.password.0.is_empty()).then(|| password(&new.password)).transpose()?;
    let password = match (find(state, &new.name).ok(), given) {
        (Some(known), Some(given)) if given.as_str() != known.password.0 => {
            return Err(invalid("a target of that name has another recovery password: choose another name"));
        }
        (Some(known), None) if !is_same_place(&known.place, &place) => {
            return Err(invalid(
                "a target of that name is elsewhere: choose another name, or give its recovery password to move it",
            ));
        }
        (Some(known), _) => known.password.clone(),
        (None, given) => Confidential(given.as_ref().unwrap_or(drawn).as_str().to_owned()),
    };
    Ok(BackupTarget { name: new.name.clone(), place, password })
}

pub fn is_same_place(a: &Place, b: &Place) -> bool {
    match (a, b) {
        (Place::Bucket(a), Place::Bucket(b)) => (&a.endpoint, &a.name, &a.prefix) == (&b.endpoint, &b.name, &b.prefix),
        (Place::Folder(a), Place::Folder(b)) => (a.node, &a.path) == (b.node, &b.path),
        (Place::Bucket(_), Place::Folder(_)) | (Place::Folder(_), Place::Bucket(_)) => false,
    }
}

/// Returns the cluster's record with `target` added, or replacing the target with the same name.
///
/// # Errors
/// If there are too many targets, or another request has just added that name.
pub fn put(cluster: &Cluster, target: &BackupTarget) -> Result<Cluster, ProtectionError> {
    let mut cluster = cluster.clone();
    cluster.backup_targets.retain(|known| (&known.name, &known.password) != (&target.name, &target.password));
    if cluster.backup_targets.len() >= MAX_TARGETS || cluster.backup_targets.iter().any(|t| t.name == target.name) {
        return Err(ProtectionError::Invalid(format!(
            "a cluster has at most {MAX_TARGETS} targets, of different names"
        )));
    }
    cluster.backup_targets.push(target.clone());
    cluster.backup_targets.sort_by(|a, b| a.name.cmp(&b.name));
    Ok(cluster)
}

/// Returns `named`, or if that is empty, the target that the volume used last. So adding a second target does not stop
/// the backups of a volume that names none.
pub fn usual<'a>(state: &'a State, named: &'a str, last: Option<&'a str>) -> &'a str {
    last.filter(|last| named.is_empty() && find(state, last).is_ok()).unwrap_or(named)
}

/// Refuses to remove a target that scheduled backups use.
///
/// # Errors
/// [`ProtectionError::Invalid`], with the first user.
pub fn check_unused(state: &State, name: &str) -> Result<(), ProtectionError> {
    let of_state = state.cluster().and_then(|cluster| cluster.state_backups.as_ref());
    let of_state = of_state.filter(|backups| !backups.schedule.is_empty() && backups.target == name);
    let of_volume = state.volumes().values().find(|record| {
        !record.protection().schedule.is_empty()
            && find(state, &super::backups::target_of(state, record)).is_ok_and(|target| target.name == name)
    });
    let user =
        of_state.map(|_| "the managers' state".to_owned()).or(of_volume.map(|v| format!("the volume {}", v.name())));
    user.map_or(Ok(()), |user| {
        Err(ProtectionError::Invalid(format!(
            "{user} has scheduled backups to {name}: change that first, or add --force"
        )))
    })
}
