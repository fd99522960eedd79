//! Which stack has each volume, and the protection that an admin has given it.

use std::collections::BTreeSet;
use std::sync::Arc;

use skep_proto::labels::{PER_NODE_LABEL, STACK_LABEL, VOLUME_POLICY_LABEL};
use skep_proto::model::document::Kind;
use skep_proto::model::protection::{self, Protection};
use skep_proto::model::service_storage::is_spread;
use skep_proto::model::stack::Stack;
use skep_proto::model::stack::storage::{Origin, SLOT, Storage, is_name_of};
use skep_proto::model::{ClusterVolume, Labels, Service, ServiceSpec};

use crate::view::View;

/// A setting by which a service does not follow the one copy of a volume.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Copies {
    service: String,
    /// `None` for all that the service has had, also those of its image.
    volume: Option<String>,
    pub(super) cause: String,
    /// As `KEY=VALUE`; an admin approves the setting by it.
    pub(super) label: String,
}

impl Copies {
    pub fn of(spec: &ServiceSpec) -> Vec<Self> {
        let service = &spec.annotations.name;
        let per_node = format!("{PER_NODE_LABEL}=true");
        let new = |volume: Option<&str>, cause: String, label: &str| Self {
            service: service.clone(),
            volume: volume.map(str::to_owned),
            cause,
            label: label.to_owned(),
        };
        let mut all = Vec::new();
        if spec.may_start_empty() {
            let label = format!("{VOLUME_POLICY_LABEL}={}", spec.annotations.labels[VOLUME_POLICY_LABEL]);
            let volumes = spec.mounts().filter_map(|mount| mount.local_volume()).map(Some).chain([None]);
            all.extend(volumes.map(|volume| new(volume, format!("the label {label}"), &label)));
        }
        for (mount, volume) in spec.mounts().filter_map(|mount| Some((mount, mount.local_volume()?))) {
            if mount.is_per_node() {
                all.push(new(Some(volume), format!("the label {per_node}"), &per_node));
            } else if is_spread(spec) && !volume.contains(SLOT) {
                all.push(new(Some(volume), "tasks on several nodes".into(), &per_node));
            }
        }
        all
    }
}

pub(super) struct Volumes {
    /// Each stack with the storage that it declares, or has declared.
    pub declared: Vec<(String, Storage)>,
    services: Vec<Arc<Service>>,
    records: Vec<Arc<ClusterVolume>>,
}

impl Volumes {
    pub fn of(state: &View) -> Self {
        let services = state.services();
        let mut declared = Vec::new();
        for stack in state.documents(&Kind::Stack.prefix()).iter().filter_map(|one| one.read::<Stack>().ok()) {
            declared.extend(stack.storage.entries.into_iter().map(|entry| (stack.name.clone(), entry)));
        }
        // `docker stack deploy` and kubectl write no record of storage.
        for service in &services {
            let Some(stack) = service.spec.annotations.labels.get(STACK_LABEL) else { continue };
            declared.extend(Storage::of_service(&service.spec).map(|entry| (stack.clone(), entry)));
        }
        declared.retain(|(_, entry)| entry.origin != Origin::External && entry.volume().is_some());
        Self { declared, services, records: state.volumes() }
    }

    pub fn is_foreign(&self, volume: &str, stack: &str) -> bool {
        let owners = self.declared.iter().filter(|(_, entry)| entry.is_in(volume)).map(|(owner, _)| owner.as_str());
        let owners: BTreeSet<_> = owners.into_iter().collect();
        let is_mounted = self.mounts(volume, stack).next().is_some();
        if !owners.is_empty() {
            // One that two stacks have stays with both while they mount it.
            return !owners.contains(stack) || (owners.len() > 1 && !is_mounted);
        }
        // Nobody declares it, or a release before 0.5.0 has removed its stack. Then only the names of its last services
        // are known, and `shop_old_web` may have been one of `shop_old`.
        let is_own = |user: &str| match self.services.iter().find(|service| service.spec.annotations.name == user) {
            Some(service) => service.spec.annotations.is_of(stack),
            None => user.strip_prefix(&format!("{stack}_")).is_some_and(|key| is_mounted || !key.contains('_')),
        };
        let mut users = self.records.iter().filter(|record| record.name() == volume).flat_map(|record| &record.users);
        let mut others = self.services.iter().filter(|service| !service.spec.annotations.is_of(stack));
        users.any(|user| !is_own(&user.service))
            || (!is_mounted
                && others.any(|service| service.spec.mounts().any(|mount| is_name_of(&mount.source, volume))))
    }

    /// The first of the labels, as `KEY=VALUE`, that protects the volume less than its stack's policy or an admin's
    /// setting does, and less than its labels do now.
    pub fn weakening(&self, volume: &str, labels: &Labels, stack: &str, state: &View) -> Option<String> {
        let policy = state.policy(stack).ok().flatten().filter(|policy| policy.is_on);
        let records = self.records.iter().filter(|record| is_name_of(volume, record.name()));
        let settings: Labels = records.flat_map(|record| record.settings.clone()).collect();
        if policy.is_none() && settings.is_empty() {
            return None;
        }
        let inherited = policy.map(|policy| policy.for_volumes()).unwrap_or_default();
        let with = |own: &Labels| {
            Protection::of(
                &inherited
                    .iter()
                    .chain(own)
                    .chain(&settings)
                    .map(|(key, value)| (key.clone(), value.clone()))
                    .collect(),
            )
        };
        let present = self.mounts(volume, stack).flatten().map(|(key, value)| (key.clone(), value.clone())).collect();
        let set = with(&Labels::new());
        let now = with(&present);
        let weakens = |(key, value): &(&String, &String)| {
            let mut changed = present.clone();
            changed.insert((*key).clone(), (*value).clone());
            protection::is_label(key)
                && with(&[((*key).clone(), (*value).clone())].into()).is_weaker_than(&set)
                && with(&changed).is_weaker_than(&now)
        };
        labels.iter().find(weakens).map(|(key, value)| format!("{key}={value}"))
    }

    /// The volume with an admin's protection that the setting would leave behind, unless the service has it already.
    pub fn left_behind(&self, copies: &Copies, state: &View) -> Option<&str> {
        if state.service_named(&copies.service).is_some_and(|present| Copies::of(&present.spec).contains(copies)) {
            return None;
        }
        let is_meant = |record: &ClusterVolume| match &copies.volume {
            Some(volume) => is_name_of(volume, record.name()),
            None => record.users.iter().any(|user| user.service == copies.service),
        };
        let mut protected =
            self.records.iter().filter(|record| record.inherited.is_some() || !record.settings.is_empty());
        protected.find(|record| is_meant(record)).map(|record| record.name())
    }

    /// The labels of each mount of the volume in the stack's services.
    fn mounts<'a>(&'a self, volume: &'a str, stack: &'a str) -> impl Iterator<Item = &'a Labels> {
        static NONE: Labels = Labels::new();
        let own = self.services.iter().filter(move |service| service.spec.annotations.is_of(stack));
        let mounts =
            own.flat_map(|service| service.spec.mounts()).filter(move |mount| is_name_of(&mount.source, volume));
        mounts.map(|mount| mount.volume.as_ref().map_or(&NONE, |options| &options.labels))
    }
}
