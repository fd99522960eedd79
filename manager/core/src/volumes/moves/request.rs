//! An operator's request to move a volume, or to cancel a move.

use std::sync::Arc;

use rand::Rng;
use skep_proto::model::transfer::MoveRoute;
use skep_proto::model::volume::VolumeUser;
use skep_proto::model::{ClusterVolume, Node, VolumeId};

use super::attempt::{Attempt, MoveStep};
use crate::placement::mounts;
use crate::placement::targets::Targets;
use crate::store::{Group, State};
use crate::volumes::epochs::Epochs;
use crate::volumes::group::VolumeGroup;
use crate::volumes::recorder::new_record;

/// Why a volume is not moved.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum MoveError {
    #[error(
        "no node has a local volume {0}: `skep volume ls --cluster` lists them; those with options or of a plugin are not moved or copied"
    )]
    Unknown(String),
    #[error("{nodes} have a copy of {volume} each: name the one to move with --from NODE")]
    SeveralCopies { volume: String, nodes: String },
    #[error("node {node} has no current copy of {volume}")]
    NotThere { volume: String, node: String },
    #[error("the volume {volume} {why}")]
    Lost { volume: String, why: String },
    #[error("node {0} is not ready")]
    NotReady(String),
    #[error("the global service {0} uses the volume, and its task cannot leave its node")]
    Global(String),
    #[error("node {node} has a volume {volume} already: remove it there first")]
    Taken { volume: String, node: String },
    #[error("node {node} has another current copy of {volume}, and can only have one")]
    Owned { volume: String, node: String },
    #[error("the cluster has no other node")]
    NoOtherNode,
    #[error(
        "each node that could take the volume already runs another member, so its pod waits for the volume's own \
         node; `skep volume move {0} NODE` moves it anyway"
    )]
    BesideSibling(String),
    /// With the scheduler's explanation.
    #[error("{0}")]
    Unfit(String),
    #[error("the volume {0} is moving to another node: cancel that move with `skep volume move {0} --cancel`")]
    Moving(String),
    #[error("the volume {0} is being restored or fails over: wait for that")]
    Recovering(String),
    #[error("the volume {0} is not being moved")]
    AtRest(String),
    #[error(
        "the volume {volume} moves because its tasks must leave node {node}: activate the node, drain it with --leave-volumes, or undo the constraint"
    )]
    Follows { volume: String, node: String },
}

/// The result of an accepted request.
#[derive(Debug)]
pub struct Accepted {
    pub route: MoveRoute,
    /// `None` if the volume is on that node, or on its way there.
    pub changes: Option<Group>,
}

/// Begins to move a volume, together with the other volumes that its tasks use.
///
/// # Errors
/// [`MoveError`].
pub fn begin(
    state: &State,
    name: &str,
    from: Option<&Node>,
    to: &Node,
    rng: &mut dyn Rng,
) -> Result<Accepted, MoveError> {
    let record = find(state, name, from, rng)?;
    let route = MoveRoute { from: record.owner_name.clone(), to: to.description.hostname.clone() };
    if record.moving.as_ref().map_or(record.owner, |moving| moving.to) == to.id {
        return Ok(Accepted { route, changes: None });
    }
    let group = VolumeGroup::of(state, &record);
    if let Some(other) = group.records.iter().find(|record| record.moving.is_some()) {
        return Err(MoveError::Moving(other.name().to_owned()));
    }
    if let Some(other) = group.records.iter().find(|record| record.recovery.is_some()) {
        return Err(MoveError::Recovering(other.name().to_owned()));
    }
    group.check_source()?;
    group.choose_target(&mut Targets::new(state, state.now()), [to].into_iter())?;
    Ok(Accepted { route, changes: Some(group.begin(to.id, true, Epochs::of(state).next(), state.now())) })
}

/// Cancels the move of a volume. Its tasks continue, or start again, on its node.
///
/// # Errors
/// [`MoveError::AtRest`], [`MoveError::SeveralCopies`], [`MoveError::Follows`].
pub fn cancel(state: &State, name: &str, from: Option<&Node>) -> Result<Accepted, MoveError> {
    let mut moving = state.volumes_named(name);
    moving.retain(|record| record.moving.is_some() && from.is_none_or(|node| node.id == record.owner));
    let at_rest = || MoveError::AtRest(name.to_owned());
    let record = if moving.is_empty() { Err(at_rest()) } else { select(moving, name, None) }?;
    let mut attempts = Attempt::all(state).into_iter();
    let attempt = attempts.find(|one| one.group.records.iter().any(|r| r.id == record.id)).ok_or_else(at_rest)?;
    if !attempt.moving.requested && attempt.group.is_unwanted() {
        return Err(MoveError::Follows { volume: name.to_owned(), node: record.owner_name.clone() });
    }
    let to = state.nodes().get(attempt.moving.to).map(|node| node.description.hostname.clone()).unwrap_or_default();
    let changes = attempt.take(&MoveStep::Fail("it was cancelled".into()), Epochs::of(state).next(), state.now());
    Ok(Accepted { route: MoveRoute { from: record.owner_name.clone(), to }, changes: Some(changes) })
}

/// The record of a volume; a new one if no service has run on it.
///
/// # Errors
/// [`MoveError::Unknown`], [`MoveError::NotThere`], [`MoveError::SeveralCopies`].
pub fn find(state: &State, name: &str, on: Option<&Node>, rng: &mut dyn Rng) -> Result<ClusterVolume, MoveError> {
    let mut copies = state.volumes_named(name);
    if copies.is_empty() {
        let holders = state.nodes().values().filter(|node| node.description.has_volume(name));
        copies.extend(holders.map(|node| Arc::new(new_record(VolumeId::random(rng), name, node))));
    }
    Ok(with_all_users(state, &*select(copies, name, on)?))
}

/// Adds the users that the record lacks. A task that exits as soon as it starts is not recorded, but has to follow the
/// volume too.
fn with_all_users(state: &State, record: &ClusterVolume) -> ClusterVolume {
    let mut record = record.clone();
    for (_, row) in state.nodes().reference(record.owner).into_iter().flat_map(|node| state.rows_on_node(node)) {
        if row.slot == 0 {
            continue;
        }
        let Some(spec) = state.spec_of(row) else { continue };
        let user = VolumeUser { service: spec.service.spec.annotations.name.clone(), slot: row.slot };
        let has_copy = |other: &ClusterVolume| other.users.contains(&user);
        let is_new = !has_copy(&record) && !state.volumes_named(record.name()).iter().any(|other| has_copy(other));
        if is_new && mounts::of_task(state, row).iter().any(|volume| volume.name == record.name()) {
            record.users.push(user);
        }
    }
    record
}

fn select(
    mut copies: Vec<Arc<ClusterVolume>>,
    name: &str,
    from: Option<&Node>,
) -> Result<Arc<ClusterVolume>, MoveError> {
    let volume = name.to_owned();
    if copies.is_empty() {
        return Err(MoveError::Unknown(volume));
    }
    copies.retain(|copy| from.is_none_or(|node| node.id == copy.owner));
    match copies.as_slice() {
        [only] => Ok(Arc::clone(only)),
        [] => {
            Err(MoveError::NotThere { volume, node: from.map(|n| n.description.hostname.clone()).unwrap_or_default() })
        }
        several => {
            let nodes: Vec<&str> = several.iter().map(|copy| &*copy.owner_name).collect();
            Err(MoveError::SeveralCopies { volume, nodes: nodes.join(", ") })
        }
    }
}
