//! Passes the policy of a stack on to its volumes, and gathers them on one node. Claims that kubectl has created stay
//! where they are, because their pods may be members of one database that must run apart.

use std::cmp::Reverse;
use std::collections::{BTreeMap, BTreeSet};

use skep_proto::labels::{FAILOVER_LABEL, STACK_LABEL, STANDBY_LABEL};
use skep_proto::model::document::{Kind, Unreadable};
use skep_proto::model::protection::Protection;
use skep_proto::model::service_storage::is_spread;
use skep_proto::model::stack::policy::Policy;
use skep_proto::model::stack::storage::{Storage, StorageKind};
use skep_proto::model::volume::{Inherited, STAY};
use skep_proto::model::{ClusterVolume, Document, Labels, Service, ServiceMode};

use super::{ROUND, Round, is_unique};
use crate::exposure::data::{claim, storage};
use crate::placement::mounts;
use crate::store::State;
use crate::volumes::group::VolumeGroup;

/// A protected stack.
struct Protected {
    policy: Policy,
    labels: Labels,
    storage: Vec<Storage>,
}

pub(super) fn depends_on(document: &Document) -> bool {
    matches!(Kind::of(document), Some(Kind::Stack | Kind::Policy))
}

/// Copies the policies of stacks into the records of their volumes, and returns whether a record changes. A volume that
/// no service uses stays with its last stack.
pub(super) fn pass_on(round: &mut Round<'_>) -> bool {
    let state = round.state;
    let before = round.changed.len();
    let mut stacks = BTreeMap::new();
    for record in state.volumes().values().filter(|record| record.folder.is_none() && !record.is_busy()) {
        let mut names: BTreeSet<_> = users(state, record).filter_map(stack_of).collect();
        if names.is_empty() {
            // The name of a claim's volume begins with its namespace, which has no underscore.
            let namespace = || Some(record.name().split_once('_')?.0).filter(|name| has_claims(state, name));
            names.extend(record.inherited.as_ref().map(|inherited| &*inherited.stack).or_else(namespace));
        }
        let inherit = |name| match stacks.entry(name).or_insert_with(|| Protected::of(state, name)) {
            Ok(stack) => stack.as_ref()?.for_volume(state, name, record),
            // An unreadable policy changes nothing here. It is reported as a finding.
            Err(_) => record.inherited.clone(),
        };
        let inherited = names.into_iter().find_map(inherit);
        if inherited != record.inherited && round.changed.len() < ROUND {
            round.change(vec![record], |record| record.inherited.clone_from(&inherited));
        }
    }
    round.changed.len() > before
}

fn users<'a>(state: &'a State, record: &'a ClusterVolume) -> impl Iterator<Item = &'a Service> {
    record.users.iter().filter_map(|user| state.services().named(&user.service)).map(|service| &**service)
}

pub(super) fn stack_of(service: &Service) -> Option<&str> {
    service.spec.annotations.labels.get(STACK_LABEL).map(String::as_str)
}

pub(super) fn services<'a>(state: &'a State, stack: &'a str) -> impl Iterator<Item = &'a Service> {
    state
        .services()
        .values()
        .map(|service| &**service)
        .filter(move |service| !service.pending_delete && stack_of(service) == Some(stack))
}

pub(super) fn policy(state: &State, stack: &str) -> Result<Option<Policy>, Unreadable> {
    Ok(Policy::in_force(stack, |path| state.documents().named(path).cloned())?.filter(|policy| policy.is_on))
}

fn has_claims(state: &State, namespace: &str) -> bool {
    state.documents().named_with_prefix(&Kind::Claim.path(namespace, "")).next().is_some()
}

/// Returns the storage of a namespace's claims, including claims that no pod mounts.
fn claims(state: &State, namespace: &str) -> Vec<Storage> {
    let documents = state.documents();
    let prefix = Kind::Claim.path(namespace, "");
    documents.named_with_prefix(&prefix).filter_map(|record| claim(record, |id| documents.get(id).is_some())).collect()
}

impl Protected {
    fn of(state: &State, name: &str) -> Result<Option<Self>, Unreadable> {
        let Some(policy) = policy(state, name)? else { return Ok(None) };
        let mut labels = policy.for_volumes();
        let mounted = storage(services(state, name).map(|service| &service.spec));
        let storage = [mounted, claims(state, name)].concat();
        // If the stack has a path on a node, a failover would take half of its data back in time, while the other half
        // waits for that node.
        let has_path = storage.iter().any(|one| {
            matches!(one.kind, StorageKind::NodePath { node: Some(_), .. }) && !policy.exclude.contains(&one.name)
        });
        let mut own = state.volumes().values().filter(|record| storage.iter().any(|one| one.is_in(record.name())));
        // With two nodes, the loss of the standby would also end the managers' majority, and the lease would freeze the
        // stack.
        let would_freeze = state.nodes().len() < 3;
        if ((has_path || would_freeze) && !policy.settings.contains_key(FAILOVER_LABEL))
            || own.any(|record| record.own_labels().get(FAILOVER_LABEL).is_some_and(|how| how == "manual"))
        {
            labels.remove(FAILOVER_LABEL);
        }
        Ok(Some(Self { policy, labels, storage }))
    }

    fn for_volume(&self, state: &State, stack: &str, record: &ClusterVolume) -> Option<Inherited> {
        let Some(entry) = self.storage.iter().find(|one| one.is_in(record.name())) else {
            return record.inherited.clone();
        };
        // Many images declare a volume that they never write to.
        let is_unused = matches!(entry.kind, StorageKind::Anonymous(_))
            && record.inherited.is_none()
            && state.nodes().get(record.owner).is_some_and(|owner| owner.description.is_volume_empty(record.name()));
        let is_per_node = record.inherited.is_none() && state.volumes_named(record.name()).len() > 1;
        if is_unused || is_per_node || self.policy.exclude.contains(entry.name_of(record.name())) {
            return None;
        }
        let has_replicas = |service: &Service| {
            matches!(service.spec.mode, ServiceMode::Replicated { replicas: 2.. }) || is_spread(&service.spec)
        };
        let is_of_replica = entry.volume() != Some(record.name())
            && (users(state, record).any(has_replicas) || record.users.iter().any(|user| user.slot > 1));
        let is_claim = entry.mounts.is_empty() || users(state, record).any(|service| service.spec.is_of_kubectl());
        let has_standby =
            Protection::of(&self.labels.clone().into_iter().chain(record.own_labels()).collect()).standbys > 0;
        let is_gathered = has_standby && !is_of_replica && !is_claim;
        // With fewer than three managers, the spare copy would be on a manager that the leases depend on.
        let has_spare = is_gathered
            && !self.policy.settings.contains_key(STANDBY_LABEL)
            && !record.own_labels().contains_key(STANDBY_LABEL)
            && state.managers().count() >= 3;
        Some(Inherited { stack: stack.to_owned(), labels: self.labels.clone(), is_gathered, has_spare })
    }
}

/// Gathers the volumes of a stack that are on several nodes, by beginning to move one node's volumes to another of
/// these nodes.
pub(super) fn gather<'a>(round: &mut Round<'a>, record: &'a ClusterVolume) -> Option<()> {
    let state = round.state;
    let stack = record.gathered_with()?;
    let all: Vec<_> = state.volumes().values().filter(|other| other.gathered_with() == Some(stack)).collect();
    let firsts: BTreeMap<_, _> = all.iter().map(|other| (other.owner, *other)).collect();
    if firsts.len() < 2
        || all.iter().any(|other| other.is_busy() || other.backup_run.is_some() || round.changed.contains(&other.id))
    {
        return None;
    }
    let mut groups: Vec<_> = firsts.into_values().map(|first| VolumeGroup::of(state, first)).collect();
    // Sizes are not known here. So the group that has a standby stays, or else the group with the most volumes, or else
    // the oldest.
    groups.sort_by_key(|group| {
        (group.records[0].standbys.is_empty(), Reverse(group.records.len()), group.records[0].meta.created_at)
    });
    let may_move = |group: &&VolumeGroup<'_>| {
        group.check_source().is_ok()
            && group.services().next().is_some()
            && group.services().all(|service| mounts::policy(service) != STAY)
            && group
                .records
                .iter()
                .all(|member| member.failure.is_none() && !member.is_busy() && is_unique(state, member))
    };
    for home in groups
        .iter()
        .filter(|group| group.services().next().is_some())
        .filter_map(|group| state.nodes().get(group.owner()))
    {
        for group in groups.iter().rev().filter(|group| group.owner() != home.id).filter(may_move) {
            if group.choose_target(round.targets(), [&**home].into_iter()).is_ok() {
                round.changed.extend(group.records.iter().map(|member| member.id));
                round.plan.groups.push(group.begin(home.id, true, round.epochs.next(), round.now));
                return Some(());
            }
        }
    }
    None
}
