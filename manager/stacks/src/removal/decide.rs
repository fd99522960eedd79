//! Which objects a removal takes, in which order, and which storage it may delete. Pure.

use std::collections::BTreeSet;

use skep_core::release::StoredRelease;
use skep_core::view::View;
use skep_proto::labels::{REVISION_LABEL, STACK_LABEL};
use skep_proto::model::container::{Mount, MountKind};
use skep_proto::model::engine::LocalNetwork;
use skep_proto::model::stack::storage::{Origin, Storage, StorageKind};
use skep_proto::model::{ConfigId, NetworkId, SecretId, ServiceId, route};
use skep_proto::text::listed;

use super::messages::{PlannedObject, RemovalPlan};
use crate::StackError;
use crate::inventory::{self, Listed};

/// All that has the stack's label, and its revisions.
#[derive(Default)]
pub(crate) struct StackObjects {
    pub services: Vec<StackObject>,
    /// In the order of their removal, which follows that of the services.
    pub others: Vec<StackObject>,
    has_routes: bool,
    has_volumes: bool,
}

pub(crate) struct StackObject {
    pub id: ObjectId,
    pub name: String,
    /// A plan does not list it.
    is_history: bool,
}

/// The variants are in the order of removal.
#[derive(PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum ObjectId {
    Service(ServiceId),
    Secret(SecretId),
    Config(ConfigId),
    Revision(u64),
    Network(NetworkId),
    LocalNetwork(String),
}

/// What becomes of the storage when the stack is removed with its data.
#[derive(Default)]
pub(crate) struct StorageDecision {
    /// The entries that leave the stack's record. Only those that are [data](Self::data) lose their content.
    pub removed: Vec<Storage>,
    /// The data that another stack has too.
    shared: Vec<Storage>,
}

/// `local` are the networks of this node.
pub(crate) fn objects(state: &View, local: &[LocalNetwork], stack: &str) -> StackObjects {
    let mut objects = StackObjects::default();
    for service in state.services().iter().filter(|one| one.spec.annotations.is_of(stack)) {
        objects.services.push(StackObject::new(ObjectId::Service(service.id), &service.spec.annotations.name));
        objects.has_routes |= route::has_any(&service.spec.annotations.labels);
        objects.has_volumes |= service.spec.mounts().any(is_named_volume);
    }
    for secret in state.secrets().iter().filter(|one| one.spec.annotations.is_of(stack)) {
        objects.others.push(StackObject::new(ObjectId::Secret(secret.id), &secret.spec.annotations.name));
    }
    for config in state.configs().iter().filter(|one| one.spec.annotations.is_of(stack)) {
        let name = config.spec.annotations.name.clone();
        let is_history = config.spec.annotations.labels.contains_key(REVISION_LABEL);
        objects.others.push(StackObject { id: ObjectId::Config(config.id), name, is_history });
    }
    for stored in StoredRelease::each(state, stack).flatten().filter(|one| one.release.specs.is_some()) {
        let number = stored.release.number;
        objects.others.push(StackObject { id: ObjectId::Revision(number), name: number.to_string(), is_history: true });
    }
    for network in state.networks().iter().filter(|one| one.spec.annotations.is_of(stack)) {
        objects.others.push(StackObject::new(ObjectId::Network(network.id), &network.spec.annotations.name));
    }
    for network in local.iter().filter(|one| one.labels.get(STACK_LABEL).is_some_and(|own| own == stack)) {
        objects.others.push(StackObject::new(ObjectId::LocalNetwork(network.id.clone()), &network.name));
    }
    objects.services.sort_by(|a, b| a.name.cmp(&b.name));
    objects.others.sort_by(|a, b| a.id.cmp(&b.id));
    objects
}

/// # Errors
/// When the stack's document cannot be read.
pub(crate) fn storage(state: &View, stack: &str) -> Result<StorageDecision, StackError> {
    Ok(StorageDecision::of(inventory::list(state, stack)?))
}

pub(super) fn plan(objects: &StackObjects, storage: &StorageDecision) -> RemovalPlan {
    let shown = objects.services.iter().chain(&objects.others).filter(|object| !object.is_history);
    let planned = shown.map(|object| PlannedObject { kind: object.id.kind().to_owned(), name: object.name.clone() });
    RemovalPlan {
        objects: planned.collect(),
        has_routes: objects.has_routes,
        has_volumes: objects.has_volumes,
        data: storage.data().cloned().collect(),
        shared: storage.shared.clone(),
    }
}

impl StackObjects {
    /// After an interrupted apply, a stack may have objects but no service.
    pub fn is_empty(&self) -> bool {
        self.services.is_empty() && self.others.is_empty()
    }
}

impl StackObject {
    fn new(id: ObjectId, name: &str) -> Self {
        Self { id, name: name.to_owned(), is_history: false }
    }
}

impl ObjectId {
    pub fn kind(&self) -> &'static str {
        match self {
            Self::Service(_) => "service",
            Self::Secret(_) => "secret",
            Self::Config(_) => "config",
            Self::Revision(_) => "revision",
            Self::Network(_) | Self::LocalNetwork(_) => "network",
        }
    }
}

impl StorageDecision {
    fn of(all: Vec<Listed>) -> Self {
        let mut decision = Self::default();
        for Listed { storage, is_shared, .. } in all {
            if is_shared && is_data(&storage) {
                decision.shared.push(storage);
            } else {
                decision.removed.push(storage);
            }
        }
        decision
    }

    /// What is deleted for good.
    pub fn data(&self) -> impl Iterator<Item = &Storage> {
        self.removed.iter().filter(|entry| is_data(entry))
    }

    /// Refuses to delete data whose key is not among `accepted`.
    pub fn check_consent(&self, stack: &str, accepted: &BTreeSet<String>) -> Result<(), StackError> {
        let unaccepted = self.data().filter(|entry| !accepted.contains(entry.key()));
        let names: Vec<String> = unaccepted.map(|entry| entry.name.clone()).collect();
        if names.is_empty() {
            return Ok(());
        }
        Err(StackError::Invalid(format!(
            "the stack {stack} also has {}, whose deletion was not confirmed; nothing was changed: run this again",
            listed(&names, "and")
        )))
    }

    /// Leaves out the data whose key is not among `accepted`.
    pub fn within(mut self, accepted: &BTreeSet<String>) -> Self {
        self.removed.retain(|entry| !is_data(entry) || accepted.contains(entry.key()));
        self
    }
}

/// An external volume and a node's path are not the stack's to delete, and a copy has only sent files.
fn is_data(storage: &Storage) -> bool {
    storage.origin != Origin::External && !matches!(storage.kind, StorageKind::NodePath { .. } | StorageKind::Copy)
}

fn is_named_volume(mount: &Mount) -> bool {
    mount.kind == MountKind::Volume && !mount.source.is_empty()
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::testing::{Cluster, STACK};

    fn entry(name: &str, kind: StorageKind, origin: Origin, is_shared: bool) -> Listed {
        let storage = Storage { name: name.into(), kind, origin, mounts: [].into(), is_replaced: false };
        Listed { storage, nodes: Vec::new(), services: Vec::new(), is_shared }
    }

    fn decision() -> StorageDecision {
        let volume = |name: &str| StorageKind::Volume(name.into());
        let path = StorageKind::NodePath { path: "/srv".into(), node: None };
        StorageDecision::of(vec![
            entry("db", volume("demo_db"), Origin::Containers, false),
            entry("./app", StorageKind::Folder("demo_app".into()), Origin::SentFiles, false),
            entry("both", volume("both"), Origin::Containers, true),
            entry("outside", volume("outside"), Origin::External, true),
            entry("/srv", path, Origin::External, false),
            entry("./conf", StorageKind::Copy, Origin::SentFiles, false),
        ])
    }

    fn names<'a>(entries: impl IntoIterator<Item = &'a Storage>) -> Vec<&'a str> {
        entries.into_iter().map(|entry| entry.name.as_str()).collect()
    }

    #[test]
    fn only_the_stacks_own_unshared_data_is_deleted() {
        let decision = decision();
        assert_eq!(names(decision.data()), ["db", "./app"]);
        assert_eq!(names(&decision.shared), ["both"]);
        assert_eq!(names(&decision.removed), ["db", "./app", "outside", "/srv", "./conf"]);
    }

    #[test]
    fn data_that_the_user_has_not_seen_is_not_deleted() {
        let mut accepted = BTreeSet::from(["demo_db".to_owned(), "both".to_owned()]);
        let refusal = decision().check_consent(STACK, &accepted).unwrap_err().to_string();
        assert!(refusal.contains("also has ./app,"), "{refusal}");
        assert_eq!(names(decision().within(&accepted).data()), ["db"]);
        accepted.insert("./app".to_owned());
        assert!(decision().check_consent(STACK, &accepted).is_ok());
    }

    #[test]
    fn services_come_first_and_other_stacks_stay() {
        let mut cluster = Cluster::new();
        let file = crate::tests::file(&["web"], "x", "on");
        cluster.apply(&file);
        cluster.stack = "demo-2";
        cluster.apply(&file);
        let found = objects(&cluster.state(), &[], STACK);
        let kinds: Vec<_> = found.services.iter().chain(&found.others).map(|object| object.id.kind()).collect();
        assert_eq!(kinds, ["service", "secret", "config", "revision", "network"]);
        let shown = plan(&found, &StorageDecision::default()).objects;
        assert_eq!(shown.len(), 4);
        assert!(shown.iter().all(|object| object.name.starts_with("demo_")));
    }
}
