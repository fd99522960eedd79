//! The data that the services of a stack mount now, and where it is.

use std::collections::{BTreeMap, BTreeSet};

use skep_proto::model::container::{Mount, MountKind};
use skep_proto::model::document::Kind;
use skep_proto::model::document::records::ClaimRecord;
use skep_proto::model::service_storage::is_spread;
use skep_proto::model::stack::points::folder_name;
use skep_proto::model::stack::storage::{
    ORDINAL, Origin, SLOT, StackStorage, Storage, StorageKind, without_generation,
};
use skep_proto::model::{Document, DocumentId, NodeId, ServiceMode, ServiceSpec};

use crate::view::View;

#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Data {
    /// As the file has it. The volumes of replicas share one.
    pub name: String,
    pub place: Place,
}

#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Place {
    Volume {
        name: String,
        node: NodeId,
    },
    /// `name` is that of its record and its repository.
    Folder {
        name: String,
        path: String,
        node: NodeId,
    },
    /// Each node has its own.
    PerNode,
    /// A volume with options, or of a plugin.
    Elsewhere,
    /// A volume that ends with its task, as in Swarm.
    Unnamed,
}

pub struct Copies {
    /// The nodes that have each volume: by its records, or else by their reports.
    nodes: BTreeMap<String, Vec<NodeId>>,
    /// By namespace.
    claims: BTreeMap<String, Vec<Storage>>,
}

impl Data {
    fn of(entry: &Storage, place: Place) -> Self {
        let name = place.source().map_or(&*entry.name, |(volume, _)| entry.name_of(volume));
        Self { name: name.to_owned(), place }
    }
}

impl Place {
    /// The name of its record and its node, if it can be copied.
    pub fn source(&self) -> Option<(&String, NodeId)> {
        match self {
            Self::Volume { name, node } | Self::Folder { name, node, .. } => Some((name, *node)),
            Self::PerNode | Self::Elsewhere | Self::Unnamed => None,
        }
    }
}

impl Copies {
    pub fn of(state: &View) -> Self {
        let mut reported = BTreeMap::<_, Vec<_>>::new();
        let mut recorded = BTreeMap::<_, Vec<_>>::new();
        for node in state.nodes() {
            for name in node.description.volumes.iter().chain(&node.description.local_volumes) {
                reported.entry(name.clone()).or_default().push(node.id);
            }
        }
        for record in state.volumes() {
            recorded.entry(record.name().to_owned()).or_default().push(record.owner);
        }
        reported.extend(recorded);
        let mut claims = BTreeMap::<_, Vec<_>>::new();
        for record in state.documents(&Kind::Claim.prefix()) {
            let claim = claim(&record, |id| state.document_with(id).is_some());
            claims.entry(record.namespace().to_owned()).or_default().extend(claim);
        }
        Self { nodes: reported, claims }
    }

    /// With the claims that no pod mounts, but without volumes that no node has yet.
    pub fn data<'a>(&self, stack: &str, services: impl Iterator<Item = &'a ServiceSpec> + Clone) -> Vec<Data> {
        let storage = storage(services.clone());
        let spread: Vec<_> = services
            .clone()
            .filter(|spec| is_spread(spec) && !matches!(spec.mode, ServiceMode::Replicated { .. }))
            .flat_map(Storage::of_service)
            .collect();
        let mut all = Vec::new();
        for entry in &storage {
            let places = match &entry.kind {
                _ if spread.iter().any(|other| other.key() == entry.key()) => vec![Place::PerNode],
                StorageKind::NodePath { node: None, .. } => vec![Place::PerNode],
                StorageKind::NodePath { path, node: Some(node) } => {
                    vec![Place::Folder { name: folder_name(stack, path), path: path.clone(), node: *node }]
                }
                StorageKind::Volume(name) | StorageKind::Folder(name) | StorageKind::Anonymous(name) => {
                    self.volumes(entry, name)
                }
                StorageKind::Copy => Vec::new(),
            };
            all.extend(places.into_iter().map(|place| Data::of(entry, place)));
        }
        let mounted: BTreeSet<_> = all.iter().filter_map(|data| Some(data.place.source()?.0.clone())).collect();
        for claim in self.claims.get(stack).into_iter().flatten().filter(|claim| !mounted.contains(claim.key())) {
            all.extend(self.volumes(claim, claim.key()).into_iter().map(|place| Data::of(claim, place)));
        }
        let elsewhere: BTreeSet<_> = services
            .clone()
            .flat_map(ServiceSpec::mounts)
            .filter(|mount| is_elsewhere(mount))
            .map(|mount| &mount.source)
            .collect();
        let in_file = |name: &str| name.strip_prefix(&format!("{stack}_")).unwrap_or(name).to_owned();
        all.extend(elsewhere.into_iter().map(|name| Data { name: in_file(name), place: Place::Elsewhere }));
        for spec in services.filter(|spec| !spec.mode.is_job()) {
            let name = |mount: &Mount| format!("{}:{}", in_file(&spec.annotations.name), mount.target);
            all.extend(
                spec.mounts()
                    .filter(|mount| is_unnamed(mount))
                    .map(|mount| Data { name: name(mount), place: Place::Unnamed }),
            );
        }
        all
    }

    fn volumes(&self, entry: &Storage, source: &str) -> Vec<Place> {
        if !source.contains(ORDINAL) && source.replace(SLOT, "").contains("{{") {
            return vec![Place::PerNode];
        }
        let start = source.split("{{").next().unwrap_or(source);
        let alike = self.nodes.range(start.to_owned()..).take_while(|(name, _)| name.starts_with(start));
        let place = |(name, nodes): (&String, &Vec<NodeId>)| match nodes[..] {
            [node] => Place::Volume { name: name.clone(), node },
            _ => Place::PerNode,
        };
        alike.filter(|(name, _)| entry.is_in(name)).map(place).collect()
    }
}

/// What these services of a stack keep: no sent files, no caches, and no path within another.
pub fn storage<'a>(services: impl Iterator<Item = &'a ServiceSpec>) -> Vec<Storage> {
    let mut all = StackStorage::default();
    all.record(services.filter(|spec| !spec.may_start_empty()));
    let contains = |outer: &Storage, inner: &Storage| match (&outer.kind, &inner.kind) {
        (StorageKind::NodePath { path: around, node }, StorageKind::NodePath { path, node: other }) => {
            node == other
                && std::path::Path::new(path).starts_with(around)
                && (path != around || outer.name < inner.name)
        }
        _ => false,
    };
    all.entries
        .iter()
        .filter(|one| one.kind != StorageKind::Copy && !all.entries.iter().any(|outer| contains(outer, one)))
        .cloned()
        .collect()
}

/// The storage of a [`ClaimRecord`], if its claim still `exists`.
pub fn claim(record: &Document, exists: impl Fn(DocumentId) -> bool) -> Option<Storage> {
    let ClaimRecord { claim, volume, .. } = record.read().ok()?;
    let name = without_generation(&volume).strip_prefix(record.namespace())?.strip_prefix('_')?.to_owned();
    let kind = StorageKind::Volume(volume);
    let origin = Origin::Containers;
    exists(claim.parse().ok()?).then_some(Storage { name, kind, origin, mounts: BTreeSet::new(), is_replaced: false })
}

/// Whether it writes to a volume whose data is on no node.
pub fn is_elsewhere(mount: &Mount) -> bool {
    let driver = mount.volume.as_ref().and_then(|options| options.driver.as_ref());
    mount.kind == MountKind::Volume
        && !mount.read_only
        && !mount.source.is_empty()
        && mount.local_volume().or(mount.host_path()).is_none()
        && driver.is_some_and(|driver| driver.options.get("type").is_none_or(|kind| kind != "tmpfs"))
}

fn is_unnamed(mount: &Mount) -> bool {
    mount.kind == MountKind::Volume
        && mount.source.is_empty()
        && !mount.read_only
        && mount.volume.as_ref().is_none_or(|options| !options.scratch)
}
