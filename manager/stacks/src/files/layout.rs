//! The mounts of a request that get files, and how their paths nest. Pure.

use std::collections::{BTreeMap, BTreeSet};
use std::path::Path;

use skep_proto::model::ServiceSpec;
use skep_proto::model::container::{Mount, MountKind};
use skep_proto::model::sent_files::{SentFiles, SentPart};
use skep_proto::model::service_storage::RelativeMount;
use skep_proto::model::stack::wanted::Wanted;
use skep_proto::model::stack::wanted::checkout::{Checkout, PathKind};

use super::known::Known;

/// A volume mount for a relative path.
pub struct SentMount {
    pub service: String,
    pub relative: RelativeMount,
    /// Empty for a copy.
    pub volume: String,
    pub subpath: String,
    /// Where other mounts of the service are below it, and hide what it has there.
    pub covered: BTreeSet<String>,
}

/// A mounted path without the mounted paths below it.
#[derive(Debug, Default, PartialEq, Eq)]
pub struct Tree {
    /// One that mounts it.
    pub service: String,
    /// The paths below it, by where they are from it.
    pub nested: BTreeMap<String, String>,
    /// The volumes that have it.
    pub places: BTreeSet<VolumePath>,
    pub is_on_client: bool,
}

#[derive(Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct VolumePath {
    pub volume: String,
    /// The path in that volume.
    pub location: String,
}

/// What a path is to have.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Choice {
    /// What each mount has now.
    Unchanged,
    These(SentPart),
}

pub fn mounts(wanted: &Wanted) -> Vec<SentMount> {
    let of_service = |spec: &ServiceSpec| {
        let all = spec.task.containers.first().into_iter().flat_map(|container| &container.mounts);
        let one = |mount: &Mount| {
            let relative = spec.storage.as_ref()?.relative_at(&mount.target)?.clone();
            let subpath = mount.volume.as_ref().map(|volume| volume.subpath.clone()).unwrap_or_default();
            let below =
                |other: &Mount| Some(Path::new(&other.target).strip_prefix(&mount.target).ok()?.to_str()?.to_owned());
            let covered = spec.mounts().filter_map(below).filter(|at| !at.is_empty()).collect();
            let service = spec.annotations.name.clone();
            let volume = mount.source.clone();
            Some(SentMount { service, relative, volume, subpath, covered })
        };
        all.filter(|mount| mount.kind == MountKind::Volume).filter_map(one).collect::<Vec<_>>()
    };
    wanted.services.values().flat_map(of_service).collect()
}

/// By relative path. Paths that are only bound on a node have none, and are left out of the trees around them.
pub fn trees(mounts: &[SentMount], checkout: &Checkout) -> BTreeMap<String, Tree> {
    let mut trees = BTreeMap::<String, Tree>::new();
    for mount in mounts {
        let path = &mount.relative.path;
        trees.entry(path.clone()).or_insert_with(|| Tree {
            service: mount.service.clone(),
            nested: nested(path, checkout),
            places: BTreeSet::new(),
            is_on_client: checkout
                .paths
                .get(path)
                .is_some_and(|on| matches!(on.kind, PathKind::File | PathKind::Directory)),
        });
    }
    for mount in mounts.iter().filter(|mount| !mount.volume.is_empty()) {
        let below = trees[&mount.relative.path].nested.clone();
        let below = below.into_iter().filter(|(at, _)| !mount.covered.contains(at));
        let below = below.map(|(at, path)| (format!("{}/{at}", mount.subpath), path));
        for (location, path) in below.chain([(mount.subpath.clone(), mount.relative.path.clone())]) {
            if let Some(tree) = trees.get_mut(&path) {
                tree.places.insert(VolumePath { volume: mount.volume.clone(), location });
            }
        }
    }
    trees
}

fn nested(path: &str, checkout: &Checkout) -> BTreeMap<String, String> {
    let Some(own) = checkout.paths.get(path) else { return BTreeMap::new() };
    let below = checkout.paths.iter().filter_map(|(path, other)| {
        let at = Path::new(&other.absolute).strip_prefix(&own.absolute).ok()?.to_str()?;
        (!at.is_empty()).then(|| (at.to_owned(), path.clone()))
    });
    below.collect()
}

/// The field of one mount.
pub fn files(
    mount: &SentMount,
    tree: &Tree,
    choices: &BTreeMap<String, Choice>,
    checkout: &Checkout,
    known: &Known,
) -> SentFiles {
    let RelativeMount { target, path, import } = &mount.relative;
    let present =
        known.of_mount(&mount.service, target).filter(|files| files.parts.first().is_some_and(|own| own.path == *path));
    let part = |(at, path): (&String, &String)| {
        let own = present.and_then(|files| files.parts.iter().find(|part| part.path == *path));
        let part = match choices.get(path) {
            Some(_) if mount.covered.contains(at) => None,
            Some(Choice::These(part)) => Some(part),
            Some(Choice::Unchanged) => own.or_else(|| known.latest(path)),
            None => None,
        };
        SentPart { path: path.clone(), at: at.clone(), ..part.cloned().unwrap_or_default() }
    };
    let parts: Vec<SentPart> = [(&String::new(), path)].into_iter().chain(&tree.nested).map(part).collect();
    let on_client = checkout.paths.get(path);
    // Without any files it does not matter which paths below it are mounted, and a change would replace the tasks.
    let is_unsent = |parts: &[SentPart]| parts.iter().all(|part| part.listing.is_empty());
    let is_same = |files: &&SentFiles| {
        on_client.is_none()
            || (is_unsent(&files.parts) && is_unsent(&parts))
            || files.parts.iter().map(|part| &part.listing).eq(parts.iter().map(|part| &part.listing))
    };
    let mut files = match present.filter(is_same) {
        Some(same) if on_client.is_none() => same.clone(),
        Some(same) if is_unsent(&same.parts) && is_unsent(&parts) => same.clone(),
        Some(same) => SentFiles { parts, ..same.clone() },
        None => {
            let (node, original) = checkout.node.zip(on_client.map(|on| on.absolute.clone())).unzip();
            let import = present.map(|files| files.import.clone()).unwrap_or_default();
            SentFiles { parts, node, original: original.unwrap_or_default(), import }
        }
    };
    if mount.volume.is_empty() {
        files.import.clear();
    } else {
        files.node = None;
        files.original = String::new();
    }
    if !import.is_empty() && !mount.volume.is_empty() {
        files.import.clone_from(import);
    }
    files
}

pub fn set(spec: &mut ServiceSpec, target: &str, files: &SentFiles) {
    let mounts = spec.task.containers.iter_mut().take(1).flat_map(|container| &mut container.mounts);
    for mount in mounts.filter(|mount| mount.target == target) {
        mount.volume.get_or_insert_default().files = Some(Box::new(files.clone()));
    }
}
