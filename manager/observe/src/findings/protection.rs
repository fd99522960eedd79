//! Findings about volumes that are less protected than their labels suggest, before anything has failed.

use skep_proto::command_line::quote;
use skep_proto::labels::BACKUP_TARGET_LABEL;
use skep_proto::model::ClusterVolume;
use skep_proto::model::doctor::Outcome;
use skep_proto::model::finding::{Advice, Code, Finding, Object};
use skep_proto::model::protection::Protection;
use skep_proto::model::volume::Failover;

use super::about_volume;
use crate::overview::Overview;

pub fn find(overview: &Overview) -> Vec<Finding> {
    let of_record = |record: &ClusterVolume| match super::speaks_for_stack(overview, record) {
        true => {
            let failovers = (0..record.failovers.len()).map(|position| failover(overview, record, position));
            target(overview, record).into_iter().chain(lease(overview, record)).chain(failovers).collect::<Vec<_>>()
        }
        false => target(overview, record).into_iter().collect::<Vec<_>>(),
    };
    let of_records = overview.volumes.iter().flat_map(|record| of_record(record)).chain(diverged(overview));
    let of_records = of_records.chain(overview.volumes.iter().filter_map(|record| apart(overview, record)));
    paused(overview).into_iter().chain(unrecorded(overview)).chain(templated(overview)).chain(of_records).collect()
}

fn paused(overview: &Overview) -> Option<Finding> {
    if overview.backup_targets.is_empty() {
        return None;
    }
    let since = overview.restored_at?;
    Some(Finding {
        outcome: Outcome::Failed,
        topic: "state-restored".into(),
        problem: "No backups are made: the cluster continues from a backup or from one manager's state".into(),
        cause: "That state may be old or a drill's, so no target is written until the former workers are back.".into(),
        advice: vec![Advice::command("If it has replaced the old cluster", "skep backup-target resume")],
        since,
        ..Finding::new(Code::BackupsPaused, Object::ManagerState)
    })
}

/// A failed backup has a finding of its own.
fn target(overview: &Overview, record: &ClusterVolume) -> Option<Finding> {
    let history =
        record.backups.as_ref().filter(|history| history.scheduled_since.0 > 0 && history.failure.is_none())?;
    let name = record.name();
    let named = record.protection().target;
    let all = &overview.backup_targets;
    let last = history.usual_target().and_then(|target| all.get_key_value(target));
    let only = if all.len() == 1 { all.iter().next() } else { None };
    let set = format!("skep volume set {} {BACKUP_TARGET_LABEL}=TARGET", quote(name));
    let (code, problem) = match if named.is_empty() { last.or(only) } else { all.get_key_value(&named) } {
        Some((target, node)) if *node == Some(record.owner) => (
            Code::BackupOnSameNode,
            format!("The backups of the volume {name} are on its own node, in the target {target}"),
        ),
        Some(_) => return None,
        None if all.is_empty() => (
            Code::BackupTargetMissing,
            format!("The volume {name} has a schedule, but the cluster has no backup target"),
        ),
        None if named.is_empty() => (
            Code::BackupTargetMissing,
            format!("The volume {name} has a schedule, but names none of the backup targets"),
        ),
        None => (Code::BackupTargetMissing, format!("The backup target {named} of the volume {name} does not exist")),
    };
    let outcome = if code == Code::BackupOnSameNode { Outcome::Warning } else { Outcome::Failed };
    let advice = vec![Advice::command("Add a target", "skep backup-target add"), Advice::command("Name a target", set)];
    Some(Finding { outcome, problem, advice, since: history.scheduled_since, ..about_volume(code, name, "target") })
}

/// The first volume by name has the finding. Another schedule, or `live`, is a decision against a common moment.
fn apart(overview: &Overview, record: &ClusterVolume) -> Option<Finding> {
    let last = record.backups.as_ref()?.last.as_ref()?;
    let own = record.protection();
    let name = record.name();
    if own.schedule.is_empty() || own.capture.is_live {
        return None;
    }
    let mut siblings = overview
        .volumes
        .iter()
        .filter(|other| other.name() > name && other.users.iter().any(|user| record.users.contains(user)));
    let other = siblings.find(|other| {
        let Protection { schedule, target, capture, .. } = other.protection();
        let saved = other.backups.as_ref().and_then(|history| history.last.as_ref());
        schedule == own.schedule
            && target != own.target
            && !capture.is_live
            && saved.is_some_and(|saved| saved.sequence != last.sequence)
    })?;
    Some(Finding {
        outcome: Outcome::Warning,
        problem: format!("The volumes {name} and {} of one task are saved at different moments", other.name()),
        cause: format!("Their labels {BACKUP_TARGET_LABEL} differ."),
        advice: vec![Advice::text("If their data must match, name the same target; otherwise use two schedules")],
        since: last.at,
        ..about_volume(Code::BackupsApart, name, "apart")
    })
}

/// A lease comes from the leader, or from all standbys.
fn lease(overview: &Overview, record: &ClusterVolume) -> Option<Finding> {
    let managers: Vec<_> = overview.nodes.iter().filter(|node| record.is_leased && node.is_manager()).collect();
    let is_involved = |node| node == record.owner || record.standbys.iter().any(|standby| standby.node == node);
    let vital = managers.iter().find(|manager| managers.len() < 3 && is_involved(manager.node.id))?;
    let name = record.name();
    let node = vital.name();
    let problem = match vital.node.id == record.owner {
        true => format!("The volume {name} cannot fail over: without its node {node} the managers have no leader"),
        false => {
            format!("The service of the volume {name} would freeze without {node}, which is its standby and a manager")
        }
    };
    let advice = vec![Advice::command("Have three managers", "skep node promote NODE")];
    Some(Finding {
        outcome: Outcome::Warning,
        problem,
        advice,
        since: record.meta.updated_at,
        ..about_volume(Code::VolumeLeaseAtRisk, name, "lease")
    })
}

fn failover(overview: &Overview, record: &ClusterVolume, position: usize) -> Finding {
    let Failover { at, from, lost } = &record.failovers[position];
    let name = record.name();
    let topic = if position == 0 { "failover".to_owned() } else { format!("failover-{}", position + 1) };
    let what = record
        .gathered_with()
        .map_or_else(|| format!("The volume {name}"), |stack| format!("The data of the stack {stack}"));
    let time = |seconds: u64| jiff::Timestamp::from_second(seconds.try_into().unwrap_or_default()).unwrap_or_default();
    let writes = lost.map_or_else(
        || "may lack its last writes".to_owned(),
        |lost| {
            format!(
                "lacks what {from} has written from {} until it stopped, at {} or before",
                time(lost.from.0 / 1000),
                time(lost.to.0.div_ceil(1000))
            )
        },
    );
    let former = overview.nodes.iter().find(|node| node.name() == from.as_str());
    let cause = match former {
        Some(node) if node.is_ready() && record.leftovers.iter().any(|left| left.node == node.node.id) => {
            format!("{from} has those writes, and turns them into a diverged-… snapshot as soon as its disk allows.")
        }
        Some(node) if node.is_ready() => format!("{from} is back, and keeps those writes in a diverged-… snapshot."),
        Some(_) => format!("When {from} is back, it keeps those writes in a diverged-… snapshot."),
        None => format!("{from} was removed from the cluster; those writes are only on its disk."),
    };
    let mut advice = Vec::new();
    advice.extend(former.map(|_| match record.gathered_with() {
        Some(stack) if position + 1 == record.failovers.len() => Advice::command(
            "Open them as a copy of the stack",
            format!("skep stack restore {} --from diverged --as {}", quote(stack), quote(&format!("{stack}-lost"))),
        ),
        Some(_) | None => Advice::command("Find the snapshot", "skep volume snapshot ls"),
    }));
    advice.push(Advice::command("End this finding", format!("skep volume failover {} --acknowledge", quote(name))));
    Finding {
        outcome: Outcome::Warning,
        problem: format!("{what} has failed over from {from}, and {writes}"),
        cause,
        advice,
        since: *at,
        ..about_volume(Code::VolumeFailedOver, name, &topic)
    }
}

/// Takeovers that restored managers have not adopted. A move or a recovery of their own ends with a later epoch.
fn diverged(overview: &Overview) -> impl Iterator<Item = Finding> {
    let taken =
        overview.nodes.iter().flat_map(|node| node.node.description.volume_epochs.iter().map(move |one| (node, one)));
    taken.filter_map(|(node, (name, epoch))| {
        let record = overview.volume(name).filter(|record| record.owner != node.node.id && !record.is_busy())?;
        let is_later = *epoch >= record.epoch && *epoch > record.meta.created_at.0;
        let owner = record.owner_name.as_str();
        let other = node.name();
        let choose = |host: &str| format!("skep volume use {} {}", quote(name), quote(host));
        (is_later && node.node.description.has_volume(name)).then(|| Finding {
            outcome: Outcome::Failed,
            problem: format!("Tasks use the volume {name} on {owner}, but {other} had taken it over"),
            cause: "The managers were restored from an earlier backup. Each copy may have writes of its own.".into(),
            advice: vec![
                Advice::command("Stop its services, and take the other copy", choose(other)),
                Advice::command("Or keep the present one", choose(owner)),
            ],
            since: record.meta.updated_at,
            ..about_volume(Code::VolumeDiverged, name, &format!("diverged-{}", node.node.id))
        })
    })
}

/// Volumes with labels whose name depends on the node or the task. They get no record.
fn templated(overview: &Overview) -> impl Iterator<Item = Finding> {
    let mounts = overview.services.iter().flat_map(|one| one.service.spec.mounts().map(move |mount| (one, mount)));
    mounts.filter_map(|(service, mount)| {
        let name = &mount.source;
        let protection = Protection::of(&mount.volume.as_ref()?.labels);
        let varies = [".Node.", ".Task.ID", ".Task.Name", ".Service.ID", ".Service.Labels"]
            .iter()
            .any(|field| name.contains("{{") && name.contains(field));
        (varies && (protection.standbys > 0 || !protection.schedule.is_empty())).then(|| Finding {
            outcome: Outcome::Failed,
            problem: format!("The labels of the volume {name} of {} protect nothing: its name changes", service.name()),
            advice: vec![Advice::text("Give it a fixed name, or one with {{.Task.Slot}}")],
            since: service.service.meta.updated_at,
            ..about_volume(Code::VolumeNameAmbiguous, name, "labels")
        })
    })
}

/// Volumes with labels of their own whose name another node has too. Backups are found by that name.
fn unrecorded(overview: &Overview) -> impl Iterator<Item = Finding> {
    let labelled = overview
        .nodes
        .iter()
        .flat_map(|node| node.node.description.volume_labels.iter().map(move |one| (node, &one.name)));
    labelled.filter_map(|(node, name)| {
        let first = overview.volumes.partition_point(|record| record.name() < name.as_str());
        let mut records = overview.volumes[first..].iter().take_while(|record| record.name() == name);
        let is_unrelated =
            records.all(|record| record.has_own_labels && record.epoch == 0 && record.owner != node.node.id);
        let mut others = overview.nodes.iter().filter(|other| is_unrelated && other.node.id != node.node.id);
        let other = others.find(|other| other.node.description.has_volume(name))?;
        Some(Finding {
            outcome: Outcome::Failed,
            problem: format!(
                "The labels of the volume {name} on {} protect nothing: {} has a volume of that name too",
                node.name(),
                other.name()
            ),
            advice: vec![Advice::text("Give each of them a name of its own")],
            since: node.node.meta.updated_at,
            ..about_volume(Code::VolumeNameAmbiguous, name, &format!("labels-{}", node.node.id))
        })
    })
}

#[cfg(test)]
mod tests {
    use std::sync::Arc;

    use skep_proto::model::Timestamp;
    use skep_proto::model::backup::{BackupHistory, SavedBackup};
    use skep_proto::model::volume::VolumeUser;

    use super::*;
    use crate::overview::testing::{Observed, Sample, volume};

    fn problems(labels: &[(&str, &str)], change: impl FnOnce(&mut ClusterVolume, &mut Overview)) -> Vec<String> {
        let world = Sample::new(&["m1", "w1"]);
        let mut overview = world.overview();
        let mut record = volume("data", &world.nodes[0], labels);
        change(&mut record, &mut overview);
        overview.volumes = vec![Arc::new(record)];
        find(&overview).into_iter().map(|finding| finding.problem).collect()
    }

    #[test]
    fn a_target_that_cannot_help_is_named_before_the_first_backup() {
        let with = |target| {
            problems(&[(BACKUP_TARGET_LABEL, target)], |record, overview| {
                record.backups = Some(BackupHistory { scheduled_since: Timestamp(1), ..BackupHistory::default() });
                overview.backup_targets = [("offsite".into(), None), ("here".into(), Some(record.owner))].into();
            })
        };
        assert_eq!(with("offsite"), [""; 0]);
        assert_eq!(with("ofsite"), ["The backup target ofsite of the volume data does not exist"]);
        assert_eq!(with("here"), ["The backups of the volume data are on its own node, in the target here"]);
    }

    #[test]
    fn a_failover_and_a_lease_that_needs_one_machine_are_findings() {
        let failed_over = problems(&[], |record, _| {
            record.failovers = vec![Failover { at: Timestamp(1), from: "w1".into(), lost: None }]
        });
        assert_eq!(failed_over, ["The volume data has failed over from w1, and may lack its last writes"]);
        assert!(problems(&[], |record, _| record.is_leased = true)[0].contains("cannot fail over"));
    }

    #[test]
    fn a_takeover_that_the_managers_do_not_know_is_a_finding() {
        let with = |epoch: u64| {
            problems(&[], |record, overview| {
                record.epoch = 5;
                let other = overview.nodes.iter_mut().find(|node| node.name() == "w1").unwrap();
                let description = &mut Arc::make_mut(&mut other.node).description;
                description.volumes.push("data".into());
                description.volume_epochs.insert("data".into(), epoch);
            })
        };
        assert_eq!(with(4), [""; 0]);
        assert_eq!(with(6), ["Tasks use the volume data on m1, but w1 had taken it over"]);
    }

    #[test]
    fn two_targets_split_the_backup_of_one_task() {
        let world = Sample::new(&["m1"]);
        let saved = |name: &str, schedule: &str, target: &str, sequence: u64| {
            let mut record = volume(name, &world.nodes[0], &[("skep.backup", schedule), (BACKUP_TARGET_LABEL, target)]);
            record.users.push(VolumeUser { service: "db".into(), slot: 1 });
            record.backups.get_or_insert_default().last = Some(SavedBackup { sequence, ..SavedBackup::default() });
            Arc::new(record)
        };
        for (schedule, target, findings) in [("@daily", "far", 0), ("@hourly", "near", 0), ("@daily", "near", 1)] {
            let mut overview = world.overview();
            overview.volumes = vec![saved("data", "@daily", "far", 1), saved("log", schedule, target, 2)];
            assert_eq!(find(&overview).len(), findings, "{schedule} {target}");
        }
    }

    #[test]
    fn a_failover_says_where_the_last_writes_are() {
        let mut world = Sample::new(&["m1", "w1", "w2"]);
        world.node("w2").state = skep_proto::model::NodeState::Down;
        for (from, start) in [("w1", "w1 is back"), ("w2", "When w2 is back"), ("w3", "w3 was removed")] {
            let mut record = volume("data", &world.nodes[0], &[]);
            record.failovers = vec![Failover { at: Timestamp(1), from: from.into(), lost: None }];
            let cause = failover(&world.overview(), &record, 0).cause;
            assert!(cause.starts_with(start), "{cause}");
        }
    }
}
