//! Chooses what a restore of a stack brings back, and says what it would replace. It changes nothing.
//!
//! A client shows the plan, asks its user, and sends [`RestorePlan::restore`] as a [job](crate::protection::begin).

use std::cmp::Reverse;
use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use serde::{Deserialize, Serialize};
use skep_core::exposure::OBJECTS;
use skep_core::view::View;
use skep_operations::Backend;
use skep_proto::ControlError;
use skep_proto::model::Timestamp;
use skep_proto::model::backup::{BackupList, repository_of};
use skep_proto::model::recovery::{Snapshot, SnapshotList};
use skep_proto::model::repository::{Backup, BackupChoice, is_backup_id, larger_before};
use skep_proto::model::stack::points::{Restore, Snapshots, Summary, has_started_empty};
use skep_proto::text::printable;

use crate::{StackError, inventory, is_stack_name, protection};

/// The longest time between the snapshots that a returning node makes of one stack's volumes.
const SET_ASIDE_TOGETHER: Duration = Duration::from_secs(60);

#[derive(Debug, Clone, Default, Serialize, Deserialize)]
#[serde(default, deny_unknown_fields)]
pub struct RestoreChoice {
    /// Empty for the stack's target, or the only one.
    pub target: String,
    /// The beginning of a backup's id. For a copy, also the name of snapshots. By default the latest backup.
    pub from: Option<String>,
    /// Take the latest backup up to this time.
    pub at: Option<Timestamp>,
    /// The name of a copy. Without it, the stack itself is replaced.
    pub into: Option<String>,
}

#[derive(Debug, Clone, Default, Serialize, Deserialize)]
#[serde(default)]
pub struct RestorePlan {
    /// For the whole stack.
    pub restore: Restore,
    /// With the size of all its parts. `None` for snapshots.
    pub backup: Option<Backup>,
    /// An earlier backup that is much larger than the one taken by default: the stack may have started empty since.
    pub larger_backup: Option<Backup>,
    /// The stack that is restored into has services or data.
    pub is_replacing: bool,
    /// It has objects of kubectl, which are not kept.
    pub has_objects: bool,
}

/// # Errors
/// When nothing fits the choice. The error is never "not found", because a client reads status 404 as a manager
/// that lacks this route.
pub async fn plan(backend: &Backend, stack: &str, choice: &RestoreChoice) -> Result<RestorePlan, StackError> {
    if choice.into.as_deref() == Some(stack) {
        return Err(StackError::Invalid(format!("--as needs another name than {stack}")));
    }
    if let Some(name) = choice.into.as_deref().filter(|name| !is_stack_name(name)) {
        return Err(StackError::Invalid(format!("{name:?} is not a valid name of a stack")));
    }
    let control = backend.control()?;
    let mut plan = match choice.from.as_deref() {
        Some(name) if !is_backup_id(name) => {
            if choice.into.is_none() {
                let text = format!("{name} is no id of a backup; to open a snapshot as a copy, add --as");
                return Err(StackError::Invalid(text));
            }
            let snapshots = backend.snapshots().await?;
            let state = control.current_state().await?;
            let volumes = volumes_of(&state, stack)?;
            RestorePlan { restore: choose_snapshots(snapshots, stack, &volumes, name)?, ..RestorePlan::default() }
        }
        _ => {
            let list =
                protection::list(control.protect()?.points(), stack, &choice.target).await.map_err(as_invalid)?;
            choose_backup(list, stack, choice, &*control.current_state().await?)?
        }
    };
    let state = control.current_state().await?;
    let into = choice.into.as_deref().unwrap_or(stack);
    // A stack that the cluster does not know has no data.
    let data = protection::exposure(&state, into).map(|exposure| exposure.data).unwrap_or_default();
    plan.has_objects = data.iter().any(|one| one.name == OBJECTS);
    // Storage whose record cannot be read may have data.
    let may_have_storage = !inventory::list(&state, into).is_ok_and(|storage| storage.is_empty());
    plan.is_replacing = !data.is_empty() || may_have_storage || !service_names(&state, into).is_empty();
    Ok(plan)
}

/// The recovery points of a stack, or of all for an empty name, each with the size of all its parts.
pub fn points_of(backups: Vec<Backup>, stack: &str) -> Vec<Backup> {
    let mut points = Vec::new();
    for backup in backups {
        if let Some(summary) = Summary::of(&backup)
            && (stack.is_empty() || summary.stack == stack)
        {
            points.push(Backup { size: summary.size, added: summary.added, ..backup });
        }
    }
    points
}

/// The point of another stack is never chosen: it would replace this stack by a copy of that one.
fn choose_backup(
    list: BackupList,
    stack: &str,
    choice: &RestoreChoice,
    state: &View,
) -> Result<RestorePlan, StackError> {
    let BackupList { target, backups, damaged, .. } = list;
    let points = points_of(backups, stack);
    let chosen = BackupChoice { id: choice.from.as_deref(), at: choice.at }.among(&points, &damaged, "--from");
    let Some(chosen) = chosen.map_err(|error| StackError::Invalid(error.to_string()))? else {
        return Err(StackError::Invalid(format!(
            "{target} has no such backup of {stack}: see `skep stack backups {stack}`, or name another --target"
        )));
    };
    if choice.from.is_none() && choice.at.is_none() && choice.into.is_none() {
        check_no_empty_start(&points, &new_volumes(state, stack))?;
    }
    let mut larger_backup = None;
    if choice.from.is_none() {
        let usual_size = chosen.size + chosen.size / 10;
        larger_backup = larger_before(&points, chosen).filter(|other| other.size > usual_size).cloned();
    }
    let restore = Restore { target, point: chosen.id.clone(), ..Restore::default() };
    Ok(RestorePlan { restore, backup: Some(chosen.clone()), larger_backup, ..RestorePlan::default() })
}

/// The volumes of the stack that have lately started empty, each with the time of that.
fn new_volumes(state: &View, stack: &str) -> BTreeMap<String, Timestamp> {
    let own = volumes_of(state, stack).unwrap_or_default();
    let mut records = state.volumes();
    records.retain(|record| own.contains(record.name()) && has_started_empty(record, state.now()));
    records.iter().map(|record| (record.name().to_owned(), record.meta.created_at)).collect()
}

/// A backup from after an empty start lacks the data that its user most likely wants back. `points` end with the latest.
fn check_no_empty_start(points: &[Backup], new_volumes: &BTreeMap<String, Timestamp>) -> Result<(), StackError> {
    let [.., previous, latest] = points else { return Ok(()) };
    let parts = |point: &Backup| Summary::of(point).unwrap_or_default().parts;
    let refusal = |cause: &str, earlier: &Backup| {
        Err(StackError::Invalid(format!(
            "{cause}: add --from {:.8} for the earlier data, or --from {:.8} for the latest backup",
            earlier.id, latest.id
        )))
    };
    for (volume, started_at) in new_volumes {
        let has_volume = |point: &Backup| {
            protection::with_predecessor(volume).any(|name| parts(point).contains_key(&repository_of(&name)))
        };
        let earlier = points.iter().rfind(|point| point.at < *started_at && has_volume(point));
        if let Some(earlier) = earlier.filter(|earlier| earlier.id != latest.id) {
            return refusal(&format!("{volume} has started empty, and the latest backup lacks what it had"), earlier);
        }
    }
    // A namespace that is created again is saved before it has claims.
    if parts(latest).is_empty() && !parts(previous).is_empty() {
        return refusal("the latest backup has no storage", previous);
    }
    Ok(())
}

/// `name` may lack the number of a snapshot that skep has made, and then means the latest one.
fn choose_snapshots(
    list: SnapshotList,
    stack: &str,
    volumes: &BTreeSet<String>,
    name: &str,
) -> Result<Restore, StackError> {
    let SnapshotList { mut snapshots, warnings } = list;
    let has_name = |whole: &str| whole == name || whole.rsplit_once('-').is_some_and(|(kind, _)| kind == name);
    snapshots.retain(|one| has_name(&one.name) && volumes.contains(&one.volume));
    let last = snapshots.iter().max_by_key(|one| (one.name == name, one.at));
    // The node that is away may have the latest.
    if !warnings.is_empty() && last.is_none_or(|last| last.name != name) {
        return Err(StackError::Invalid(format!(
            "{}: start that node, or give the whole name of a snapshot from `skep volume snapshot ls`",
            printable(&warnings.join("; "))
        )));
    }
    let Some(last) = last else {
        let text = format!("no volume of {stack} has a snapshot {name}: see `skep volume snapshot ls`");
        return Err(StackError::Invalid(text));
    };
    let mut chosen = Snapshots { stack: stack.to_owned(), node: last.node.clone(), ..Snapshots::default() };
    // A restore with --node-is-off gives each volume a number of its own, and their node sets them aside together.
    let is_together = |one: &Snapshot| one.name == last.name || last.at.since(one.at) < SET_ASIDE_TOGETHER;
    let mut together: Vec<_> = snapshots.iter().filter(|one| one.node == last.node && is_together(one)).collect();
    together.sort_by_key(|one| Reverse((one.name == last.name, one.at)));
    for one in together {
        if chosen.volumes.insert(one.volume.clone()) && one.name != last.name {
            chosen.names.insert(one.volume.clone(), one.name.clone());
        }
    }
    Ok(Restore { point: last.name.clone(), snapshots: Some(chosen), ..Restore::default() })
}

/// The volumes that the stack's services use.
fn volumes_of(state: &View, stack: &str) -> Result<BTreeSet<String>, StackError> {
    let services = service_names(state, stack);
    if services.is_empty() {
        let text = format!("the stack {stack} has no services: restore single volumes with `skep volume restore`");
        return Err(StackError::Invalid(text));
    }
    let mut copies = skep_operations::volumes::copies(state);
    copies.retain(|copy| copy.services.iter().any(|service| services.contains(service)));
    Ok(copies.into_iter().map(|copy| copy.name).collect())
}

fn service_names(state: &View, stack: &str) -> BTreeSet<String> {
    let services = state.services();
    let own = services.iter().filter(|service| !service.pending_delete && service.spec.annotations.is_of(stack));
    own.map(|service| service.spec.annotations.name.clone()).collect()
}

fn as_invalid(error: StackError) -> StackError {
    match error {
        StackError::NotFound(_) | StackError::Control(ControlError::NotFound { .. }) => {
            StackError::Invalid(error.to_string())
        }
        other => other,
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn choose(name: &str, warnings: &[&str]) -> Result<Restore, StackError> {
        let snapshot = |volume: &str, name: &str, at| Snapshot {
            volume: volume.into(),
            name: name.into(),
            node: "w1".into(),
            at: Timestamp(at),
            size: 0,
        };
        let snapshots = vec![
            snapshot("shop_db", "diverged-1", 1),
            snapshot("shop_db", "diverged-2", 2),
            snapshot("shop_files", "diverged-2", 2),
            snapshot("other_db", "diverged-3", 3),
            snapshot("shop_files", "replaced-4", 4),
            snapshot("shop_db", "replaced-5", 100_000),
            snapshot("shop_db", "moved-6", 200_000),
            snapshot("shop_files", "moved-7", 200_020),
        ];
        let warnings = warnings.iter().map(|text| (*text).to_owned()).collect();
        let volumes = ["shop_db".to_owned(), "shop_files".to_owned()].into();
        choose_snapshots(SnapshotList { snapshots, warnings }, "shop", &volumes, name)
    }

    #[test]
    fn the_latest_backup_is_not_taken_unasked_after_an_empty_start() {
        let point = |id: &str, at, volume: &str| {
            let parts = [(repository_of(volume), id.to_owned())].into();
            let labels = Summary { stack: "shop".into(), parts, ..Summary::default() }.labels();
            Backup { id: id.into(), at: Timestamp(at), labels, ..Backup::default() }
        };
        let points = [point("first", 10, "shop_db"), point("second", 20, "shop_db"), point("empty", 40, "shop_db.2")];
        let check = |volume: &str, started_at| {
            check_no_empty_start(&points, &[(volume.to_owned(), Timestamp(started_at))].into())
        };
        for volume in ["shop_db", "shop_db.2"] {
            let refusal = check(volume, 30).unwrap_err().to_string();
            assert!(refusal.contains("--from second for the earlier data"), "{refusal}");
        }
        assert!(check("shop_db", 5).is_ok(), "the first start of a stack");
        assert!(check("shop_db.2", 50).is_ok(), "the latest backup is from before the start");
        assert!(check("shop_cache", 30).is_ok(), "a volume that was added");
        let bare = [points[1].clone(), Backup { id: "bare".into(), ..Backup::default() }];
        assert!(check_no_empty_start(&bare, &BTreeMap::new()).unwrap_err().to_string().contains("--from second"));
    }

    #[test]
    fn a_name_without_a_number_means_the_latest_snapshots_of_the_stack() {
        let restore = choose("diverged", &[]).unwrap();
        assert_eq!(restore.point, "diverged-2");
        assert_eq!(restore.snapshots.unwrap().volumes.len(), 2);
        assert!(choose("diverged-3", &[]).unwrap_err().to_string().starts_with("no volume of shop"));
    }

    #[test]
    fn snapshots_of_one_moment_belong_together_also_with_different_numbers() {
        let restore = choose("moved", &[]).unwrap();
        let snapshots = restore.snapshots.unwrap();
        assert_eq!(restore.point, "moved-7");
        assert_eq!(snapshots.volumes.len(), 2);
        assert_eq!(snapshots.names, [("shop_db".to_owned(), "moved-6".to_owned())].into());
        assert_eq!(choose("replaced", &[]).unwrap().snapshots.unwrap().volumes, ["shop_db".to_owned()].into());
    }

    #[test]
    fn a_silent_node_allows_only_a_whole_name() {
        let warnings = ["w2 does not answer"];
        assert!(choose("diverged", &warnings).unwrap_err().to_string().contains("start that node"));
        assert_eq!(choose("diverged-1", &warnings).unwrap().point, "diverged-1");
    }
}
