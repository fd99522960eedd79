//! What operators do to the records of volumes, and which volumes services need.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use rand::Rng;
use skep_proto::model::volume::VolumeChoice;
use skep_proto::model::{ClusterVolume, Node, NodeState, ServiceMode, VolumeId};
use skep_proto::template::task::{TaskContext, expand_text, is_template};

use super::epochs::Epochs;
use super::recorder::new_record;
use crate::placement::{location, mounts};
use crate::store::{Change, State};

/// Why a choice is refused.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum ChoiceError {
    #[error("no node has or had a volume {0}: `skep volume ls --cluster` lists them")]
    Unknown(String),
    #[error("node {node} has no volume {volume}: copy the data there first, or add --empty to start without it")]
    NoCopy { volume: String, node: String },
    #[error("the volume {volume} on node {node} is not empty: remove it there first, or use its data without --empty")]
    NotEmpty { volume: String, node: String },
    #[error("replicas have their own copies of {volume} on {nodes}: name the one to give up with --instead-of NODE")]
    SeveralCopies { volume: String, nodes: String },
    #[error("node {node} has no current copy of {volume}")]
    NotCurrent { volume: String, node: String },
    #[error(
        "service {service} still uses {volume} on node {node}: stop it first (docker service scale {service}=0), then copy the data"
    )]
    InUse { volume: String, node: String, service: String },
    #[error("the volume {0} is being moved: wait for the move, or cancel it with `skep volume move {0} --cancel`")]
    Moving(String),
    #[error("the volume {0} is being restored or fails over: wait until that has finished, or end it with --cancel")]
    Recovering(String),
    #[error("no copy of {0} is lost: remove the volume on its node instead")]
    NotLost(String),
    #[error(
        "service {service} waits for {volume} and would start without its data: remove the service first, or let it \
         start empty with `skep volume use {volume} NODE --empty`"
    )]
    Awaited { volume: String, service: String },
}

/// Makes the copy on `node` the current one. The slots that used the other copies follow it.
///
/// # Errors
/// [`ChoiceError`].
pub fn choose(
    state: &State,
    name: &str,
    node: &Node,
    choice: &VolumeChoice,
    rng: &mut dyn Rng,
) -> Result<Vec<Change>, ChoiceError> {
    let VolumeChoice { node: _, empty, instead_of } = choice;
    let volume = name.to_owned();
    let hostname = node.description.hostname.clone();
    let records = state.volumes_named(name);
    if is_unknown(state, name) {
        return Err(ChoiceError::Unknown(volume));
    }
    if records.iter().any(|record| record.moving.is_some()) {
        return Err(ChoiceError::Moving(volume));
    }
    if records.iter().any(|record| record.recovery.is_some()) {
        return Err(ChoiceError::Recovering(volume));
    }
    match (node.description.has_volume(name), *empty) {
        (false, false) => return Err(ChoiceError::NoCopy { volume, node: hostname }),
        (true, true) if !node.description.is_volume_empty(name) => {
            return Err(ChoiceError::NotEmpty { volume, node: hostname });
        }
        _ => {}
    }
    let given_up = given_up(&records, name, node, instead_of)?;
    given_up.iter().try_for_each(|record| check_unused(state, record))?;
    let stored = state.volume_on(name, node.id);
    let mut chosen = stored.map_or_else(|| new_record(VolumeId::random(rng), name, node), |stored| (**stored).clone());
    chosen.users.extend(given_up.iter().flat_map(|record| record.users.iter().cloned()));
    chosen.may_be_empty = *empty;
    if let (None, [before]) = (stored, &given_up[..]) {
        chosen.labels = before.labels.clone();
        chosen.settings = before.settings.clone();
        chosen.backups = before.backups.clone();
        chosen.has_own_labels = before.has_own_labels;
    }
    // The backups of an empty volume must not expire those of the lost data.
    if *empty && let Some(history) = &mut chosen.backups {
        history.lineage.clear();
    }
    // A new epoch opens a copy that was sealed for a move of which the managers know nothing.
    chosen.epoch = Epochs::of(state).next();
    chosen.leftovers.extend(given_up.iter().flat_map(|record| record.leftovers.iter().cloned()));
    let put = if stored.is_some() { Change::update(&chosen) } else { Change::create(&chosen) };
    Ok(given_up.iter().map(|record| Change::delete(&***record)).chain([put]).collect())
}

fn is_unknown(state: &State, name: &str) -> bool {
    state.volumes_named(name).is_empty() && !state.nodes().values().any(|node| node.description.has_volume(name))
}

/// The records that the copy on `node` replaces.
fn given_up<'a>(
    records: &'a [Arc<ClusterVolume>],
    name: &str,
    node: &Node,
    instead_of: &str,
) -> Result<Vec<&'a Arc<ClusterVolume>>, ChoiceError> {
    let others = records.iter().filter(|record| record.owner != node.id);
    if !instead_of.is_empty() {
        let named: Vec<_> =
            others.filter(|r| r.owner_name == instead_of || r.owner.to_string() == instead_of).collect();
        let unknown = || ChoiceError::NotCurrent { volume: name.to_owned(), node: instead_of.to_owned() };
        return if named.is_empty() { Err(unknown()) } else { Ok(named) };
    }
    let mut copies: BTreeMap<&str, BTreeSet<&str>> = BTreeMap::new();
    for record in records {
        for user in &record.users {
            copies.entry(&user.service).or_default().insert(&record.owner_name);
        }
    }
    match copies.into_values().find(|nodes| nodes.len() > 1) {
        Some(nodes) => Err(ChoiceError::SeveralCopies {
            volume: name.to_owned(),
            nodes: nodes.into_iter().collect::<Vec<_>>().join(", "),
        }),
        None => Ok(others.collect()),
    }
}

/// Refuses while a task uses the volume, because data that is still changing cannot have been copied completely.
fn check_unused(state: &State, record: &ClusterVolume) -> Result<(), ChoiceError> {
    let is_ready = state.nodes().get(record.owner).is_some_and(|node| node.state == NodeState::Ready);
    if !is_ready {
        return Ok(());
    }
    let node = state.nodes().reference(record.owner);
    let mut tasks = node.into_iter().flat_map(|node| state.rows_on_node(node)).map(|(_, row)| row);
    let user = tasks.find(|row| {
        row.slot > 0 && row.occupies_node() && mounts::of_task(state, row).iter().any(|v| v.name == record.name())
    });
    match user.and_then(|row| state.spec_of(row)) {
        Some(spec) => Err(ChoiceError::InUse {
            volume: record.name().to_owned(),
            node: record.owner_name.clone(),
            service: spec.service.spec.annotations.name.clone(),
        }),
        None => Ok(()),
    }
}

/// Deletes the records of a volume's lost copies.
///
/// # Errors
/// [`ChoiceError::Unknown`], [`ChoiceError::NotLost`], [`ChoiceError::Awaited`].
pub fn forget(state: &State, name: &str) -> Result<Vec<Change>, ChoiceError> {
    if is_unknown(state, name) {
        return Err(ChoiceError::Unknown(name.to_owned()));
    }
    let mut lost = state.volumes_named(name);
    lost.retain(|record| location::owner(state, record).is_err());
    if lost.is_empty() {
        return Err(ChoiceError::NotLost(name.to_owned()));
    }
    let mut waiting = state.rows().map(|(_, row)| row).filter(|row| row.is_live() && !row.occupies_node());
    let user = waiting.find(|row| mounts::of_task(state, row).iter().any(|volume| volume.name == name));
    if let Some(spec) = user.and_then(|row| state.spec_of(row)) {
        return Err(ChoiceError::Awaited {
            volume: name.to_owned(),
            service: spec.service.spec.annotations.name.clone(),
        });
    }
    Ok(lost.iter().map(|record| Change::delete(&**record)).collect())
}

/// Creates records for the volumes of a node that is being removed, if services need them and no task has run on any
/// copy. Once the node's report is gone, nothing else would show that these volumes exist.
pub fn before_removal(state: &State, node: &Node, rng: &mut dyn Rng) -> Vec<Change> {
    let description = &node.description;
    let mounted = mounted(state, node);
    let is_only_copy =
        |name: &str| !state.nodes().values().any(|other| other.id != node.id && other.description.has_volume(name));
    let unrecorded = description.volumes.iter().chain(&description.local_volumes).filter(|name| {
        (mounted.contains(*name) || description.volumes.contains(name))
            && !description.is_volume_empty(name)
            && state.volumes_named(name).is_empty()
            && is_only_copy(name)
    });
    unrecorded.map(|name| Change::create(&new_record(VolumeId::random(rng), name, node))).collect()
}

/// Returns the volumes among `names` that a prune on `node` must keep: volumes of services, even of services without
/// tasks; claims, which exist without a service; folders of stacks; and volumes with a schedule or a standby.
pub fn needed(state: &State, node: &Node, mut names: Vec<String>) -> Vec<String> {
    let mounted = mounted(state, node);
    let folders = super::stack_storage::folders(state);
    let has_user = |record: &Arc<ClusterVolume>| {
        let mut services = record.users.iter().filter_map(|user| Some((state.services().named(&user.service)?, user)));
        services.any(|(service, user)| {
            mounts::of_slot(&service.spec.task, service, user.slot).iter().any(|volume| volume.name == record.name())
        })
    };
    let is_protected = |record: &ClusterVolume| !record.protection().schedule.is_empty() || !record.standbys.is_empty();
    names.retain(|name| {
        mounted.contains(name)
            || folders.contains(name)
            || node.description.volumes.contains(name)
            || state.volume_on(name, node.id).is_some_and(|record| has_user(record) || is_protected(record))
    });
    names
}

/// The names of the volumes that services would mount on `node`.
pub(super) fn mounted(state: &State, node: &Node) -> BTreeSet<String> {
    let mut names = BTreeSet::new();
    for service in state.services().values().filter(|service| !service.pending_delete) {
        let slots: Vec<String> = match service.spec.mode {
            ServiceMode::Replicated { replicas: slots }
            | ServiceMode::ReplicatedJob { total_completions: slots, .. } => {
                (1..=slots.max(1)).map(|slot| slot.to_string()).collect()
            }
            ServiceMode::Global | ServiceMode::GlobalJob => vec![node.id.to_string()],
        };
        for mount in mounts::named(&service.spec.task) {
            if !is_template(&mount.source) {
                names.insert(mount.source.clone());
                continue;
            }
            let mut context = TaskContext {
                service_id: service.id.to_string(),
                service_name: service.spec.annotations.name.clone(),
                service_labels: service.spec.annotations.labels.to_labels(),
                node_id: node.id.to_string(),
                hostname: node.description.hostname.clone(),
                ..TaskContext::default()
            };
            for slot in &slots {
                context.slot.clone_from(slot);
                names.extend(expand_text(&mount.source, &context));
            }
        }
    }
    names
}
