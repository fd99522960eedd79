//! Findings about standby copies, and about failovers and restores that have failed.

use std::collections::BTreeMap;

use skep_proto::command_line::quote;
use skep_proto::labels::{BACKUP_LABEL, MAX_LOSS_LABEL, STANDBY_INTERVAL_LABEL, STANDBY_LABEL};
use skep_proto::model::ClusterVolume;
use skep_proto::model::doctor::Outcome;
use skep_proto::model::finding::{Advice, Code, Finding};
use skep_proto::model::standby::{Lag, Standby};
use skep_proto::units::format_duration;

use super::{about_volume, volume_topic, volumes};
use crate::overview::{NodeOverview, Overview};

/// The volumes of a protected stack share their standbys, so a problem that several have is one finding.
pub fn find_all(overview: &Overview) -> Vec<Finding> {
    let mut found = Vec::<Finding>::new();
    let mut shared = BTreeMap::new();
    for record in &overview.volumes {
        for finding in find(overview, record) {
            // The topic without the volume's name keeps the damaged copies of two nodes apart.
            let topic = finding.topic.strip_prefix(&volume_topic(record.name(), "")).map(str::to_owned);
            let key = record
                .gathered_with()
                .map(|stack| (stack, record.owner, finding.code.as_str().to_owned(), finding.outcome, topic));
            let position = key.map_or(found.len(), |key| *shared.entry(key).or_insert(found.len()));
            match found.get_mut(position) {
                Some(first) => first.affected.push(finding.object),
                None => found.push(finding),
            }
        }
    }
    found
}

fn find(overview: &Overview, record: &ClusterVolume) -> Vec<Finding> {
    // Without its owner, no standby is placed or updated. An owner that is down has a finding of its own.
    let has_owner = overview.node_of(record.owner).is_some_and(NodeOverview::is_ready);
    let failing = || record.standbys.iter().find_map(|standby| failing(overview, record, standby));
    let behind = || record.standbys.iter().find_map(|standby| behind(overview, record, standby));
    let down = || record.standbys.iter().find_map(|standby| down(overview, record, standby));
    let standby = if has_owner {
        let stale = || failing().or_else(behind).map(|finding| beside_enough_copies(overview, record, finding));
        missing(overview, record).or_else(stale).or_else(down)
    } else {
        orphaned(overview, record)
    };
    let mut found = Vec::new();
    found.extend(failed_recovery(overview, record).or_else(|| blocked(overview, record)));
    found.extend(standby);
    found.extend(record.standbys.iter().filter_map(|standby| damaged(overview, record, standby)));
    found.extend(no_backup(record));
    found
}

/// The trouble of a spare standby is only a warning while the required ones are current.
fn beside_enough_copies(overview: &Overview, record: &ClusterVolume, mut finding: Finding) -> Finding {
    let Some(inherited) = record.inherited.as_ref().filter(|inherited| inherited.has_spare) else { return finding };
    let is_current = |standby: &&Standby| {
        overview.node_of(standby.node).is_some_and(|node| node.has_copy(standby))
            && behind(overview, record, standby).is_none()
    };
    if record.standbys.iter().filter(is_current).count() >= record.protection().standbys {
        finding.outcome = Outcome::Warning;
        finding.cause = "Another standby is current, so the stack survives one fault, but not two at once.".into();
        let command = format!("skep stack protect {} --standbys 1", quote(&inherited.stack));
        finding.advice.push(Advice::command("If one standby is enough", command));
    }
    finding
}

/// The owner was removed. No other finding says so unless a task waits for the volume.
fn orphaned(overview: &Overview, record: &ClusterVolume) -> Option<Finding> {
    if record.protection().standbys == 0
        || overview.node_of(record.owner).is_some()
        || record.recovery_failure.is_some()
    {
        return None;
    }
    let name = record.name();
    let node = &record.owner_name;
    let mut advice = volumes::recoveries(overview, record);
    advice.extend([
        Advice::command("See which nodes have a copy", "skep volume ls --cluster"),
        Advice::command("If you no longer need it", format!("skep volume forget {}", quote(name))),
    ]);
    if record.is_busy() {
        advice = vec![Advice::command("See the progress of its recovery", "skep volume ls --cluster")];
    }
    Some(Finding {
        outcome: if record.is_busy() { Outcome::Warning } else { Outcome::Failed },
        problem: format!("The volume {name} is on node {node}, which was removed from the cluster"),
        cause: "No task can use it, and no standby is placed or updated.".into(),
        advice,
        since: record.meta.updated_at,
        ..about_volume(Code::VolumeNodeRemoved, name, "standby")
    })
}

fn missing(overview: &Overview, record: &ClusterVolume) -> Option<Finding> {
    let name = record.name();
    let wanted = record.protection().standbys;
    let present = record.standbys.iter().filter(|standby| overview.node_of(standby.node).is_some()).count();
    let has = if present == 0 { "no standby".to_owned() } else { format!("{present} of {wanted} standbys") };
    let why = if record.is_busy() { "none is placed while it is moved or restored" } else { "no suitable node" };
    // The stack has the finding if its policy gets no standby at all, except during a restore.
    let is_of_stack = present == 0
        && record.recovery.is_none()
        && record.inherited.is_some()
        && !record.own_labels().contains_key(STANDBY_LABEL);
    (present < wanted && !is_of_stack).then(|| Finding {
        outcome: Outcome::Failed,
        problem: format!("The volume {name} has {has}: {why}"),
        cause: format!(
            "A standby needs another active node with the architecture of {}, on which the volume's tasks may run and \
             have room, and which has no volume of that name.",
            record.owner_name
        ),
        advice: vec![
            Advice::command("See which nodes are ready and active", "skep node ls"),
            Advice::command("Add a node", "skep swarm join-token worker"),
            Advice::text(&format!("Or lower the volume's label {STANDBY_LABEL}")),
        ],
        since: record.meta.updated_at,
        ..about_volume(Code::StandbyMissing, name, "standby")
    })
}

fn failing(overview: &Overview, record: &ClusterVolume, standby: &Standby) -> Option<Finding> {
    // A move or a restore interrupts the copying.
    if record.is_busy() {
        return None;
    }
    let node = overview.node_of(standby.node).filter(|node| node.is_ready())?;
    let error = node.standby_error(standby)?;
    Some(Finding {
        outcome: Outcome::Failed,
        problem: format!("The standby of the volume {} on node {} is not updated: {error}", record.name(), node.name()),
        cause:
            "A failover would lose everything that was written since its last complete copy. Another node gets a copy \
                too, if one is suitable."
                .into(),
        advice: vec![
            Advice::command("See how far it is behind", "skep volume ls --cluster"),
            Advice::command("Check the disks and the connections of the nodes", "skep doctor"),
        ],
        since: node.node.meta.updated_at,
        ..about_volume(Code::StandbyNotUpdated, record.name(), "standby")
    })
}

fn behind(overview: &Overview, record: &ClusterVolume, standby: &Standby) -> Option<Finding> {
    let name = record.name();
    let protection = record.protection();
    let node = overview.node_of(standby.node).filter(|node| node.is_ready())?;
    let lag = node.lag(standby)?;
    let late = Lag::late(protection.interval);
    let (outcome, limit, consequence) = match () {
        () if record.is_busy() => return None,
        () if lag.is_behind(&protection) => {
            let text = "It would take over only with your consent. Another node gets a copy too, if one is suitable.";
            (Outcome::Failed, protection.max_loss, text)
        }
        () if lag.exceeds(late) => (Outcome::Warning, late, "A failover would lose that much."),
        () => return None,
    };
    let owner = &record.owner_name;
    let limit = format_duration(limit);
    let label = if outcome == Outcome::Failed { MAX_LOSS_LABEL } else { STANDBY_INTERVAL_LABEL };
    Some(Finding {
        outcome,
        problem: format!("The standby of the volume {name} on node {} is more than {limit} behind", node.name()),
        cause: format!("The data changes faster than the disks or the link from {owner} can copy it. {consequence}"),
        advice: vec![
            Advice::command("See how far it is behind", "skep volume ls --cluster"),
            Advice::text(&format!(
                "Rounds read only what has changed if {owner} has Linux 6.4 or later, and its volumes on ext4 or XFS"
            )),
            Advice::text("Keep caches and temporary files out of the volume, or use a faster link or disk"),
            Advice::text(&format!("If that loss is acceptable, raise the volume's label {label}")),
        ],
        since: node.node.meta.updated_at,
        ..about_volume(Code::StandbyBehind, name, "standby")
    })
}

fn damaged(overview: &Overview, record: &ClusterVolume, standby: &Standby) -> Option<Finding> {
    let node = overview.node_of(standby.node)?;
    let difference = node.difference(standby)?;
    let node = node.name();
    let (outcome, state, cause) = match difference.is_repaired {
        true => (Outcome::Warning, "was damaged", "A round has repaired it. This finding ends a day after the damage."),
        false => (Outcome::Failed, "is damaged", "It does not take over by itself until a round has repaired it."),
    };
    Some(Finding {
        outcome,
        problem: format!("The copy of the volume {} on node {node} {state}: {}", record.name(), difference.what),
        cause: cause.into(),
        advice: vec![Advice::text(&format!(
            "Look for disk errors in the kernel's log of {node} and {}, and keep other programs out of volumes/.standbys",
            record.owner_name
        ))],
        since: difference.at,
        ..about_volume(Code::CopyDamaged, record.name(), &format!("damage-{node}"))
    })
}

/// A warning, since the node has a finding of its own.
fn down(overview: &Overview, record: &ClusterVolume, standby: &Standby) -> Option<Finding> {
    let node = overview.node_of(standby.node).filter(|node| node.is_lost() || node.is_silent())?;
    let state = if node.is_lost() { "down" } else { "silent" };
    Some(Finding {
        outcome: Outcome::Warning,
        problem: format!("The standby of the volume {} is on node {}, which is {state}", record.name(), node.name()),
        cause: "It cannot take over. After ten minutes another node gets a copy, if one is suitable.".into(),
        advice: vec![Advice::text(&format!("Start node {} again: its copy then catches up", node.name()))],
        since: node.node.meta.updated_at,
        ..about_volume(Code::StandbyDown, record.name(), "standby")
    })
}

fn no_backup(record: &ClusterVolume) -> Option<Finding> {
    let protection = record.protection();
    let has_backup = !protection.schedule.is_empty() || record.backups.as_ref().is_some_and(|all| all.last.is_some());
    (protection.standbys > 0 && !has_backup && record.inherited.is_none()).then(|| Finding {
        outcome: Outcome::Warning,
        problem: format!("The volume {} has a standby, but no backup", record.name()),
        cause: "A standby also copies mistakes, such as DROP TABLE. Only a backup has earlier data.".into(),
        advice: vec![
            Advice::command("See whether the cluster has a backup target", "skep backup-target ls"),
            Advice::command(
                "Back it up daily",
                format!("skep volume set {} {BACKUP_LABEL}=@daily", quote(record.name())),
            ),
        ],
        since: record.meta.created_at,
        ..about_volume(Code::StandbyWithoutBackup, record.name(), "no-backup")
    })
}

/// An automatic failover does not begin while no standby's node takes tasks.
fn blocked(overview: &Overview, record: &ClusterVolume) -> Option<Finding> {
    let is_silent = overview.node_of(record.owner).is_some_and(NodeOverview::is_silent);
    if !record.is_leased || record.is_busy() || is_silent || volumes::is_available(overview, record) {
        return None;
    }
    let obstacle = |node: &NodeOverview| match node.name() {
        name if node.is_lost() => Some(format!("{name} is down")),
        name if node.node.is_full() => Some(format!("the disk of {name} is full or has failed")),
        name if node.is_ready() && !node.is_available() => Some(format!("{name} is drained or paused")),
        _ => None,
    };
    let nodes = record.standbys.iter().filter_map(|standby| overview.node_of(standby.node));
    let obstacles = nodes.map(obstacle).collect::<Option<Vec<_>>>().filter(|all| !all.is_empty())?;
    Some(Finding {
        outcome: Outcome::Failed,
        problem: format!("The volume {} does not fail over: {}", record.name(), obstacles.join(", and ")),
        cause: format!("Node {} cannot serve it, and no node with a standby copy takes tasks.", record.owner_name),
        advice: vec![Advice::text(
            "Start or activate such a node, or free space on it; the failover then follows by itself",
        )],
        since: record.meta.updated_at,
        ..about_volume(Code::VolumeRecoveryFailed, record.name(), "recovery")
    })
}

fn failed_recovery(overview: &Overview, record: &ClusterVolume) -> Option<Finding> {
    let failure = record.recovery_failure.as_ref()?;
    let name = record.name();
    let owner = overview.node_of(record.owner);
    let is_available = volumes::is_available(overview, record);
    let start = owner.filter(|node| node.is_lost()).map(volumes::start_again);
    let mut advice: Vec<_> = start.into_iter().collect();
    advice.push(Advice::command("See its copies and its last backup", "skep volume ls --cluster"));
    if !is_available {
        advice.extend(volumes::recoveries(overview, record));
    }
    // The record does not say what an operator had asked for.
    let what = if failure.requested { "restore or failover" } else { "failover" };
    Some(Finding {
        outcome: if is_available { Outcome::Warning } else { Outcome::Failed },
        problem: format!("The {what} of the volume {name} has failed: {}", failure.reason),
        cause: match is_available {
            true => format!("The volume is unchanged, on node {}.", record.owner_name),
            false => "Its tasks wait until a node has its data.".into(),
        },
        advice,
        since: failure.at,
        ..about_volume(Code::VolumeRecoveryFailed, name, "recovery")
    })
}

#[cfg(test)]
mod tests {
    use std::time::Duration;

    use skep_proto::model::NodeState;
    use skep_proto::model::finding::Object;
    use skep_proto::model::recovery::{Origin, Recovery};
    use skep_proto::model::standby::{CopyCheck, CopyDifference};
    use skep_proto::model::transfer::{TransferReport, TransferStage};
    use skep_proto::model::volume::Inherited;

    use super::*;
    use crate::overview::testing::{Observed, Sample, failed_round, failure, volume};

    /// The volume `data` on m1 has its standby on w1.
    fn cluster() -> (Sample, ClusterVolume) {
        let world = Sample::new(&["m1", "w1"]);
        let mut record = volume("data", &world.nodes[0], &[("skep.standby", "1"), ("skep.backup", "@daily")]);
        record.standbys.push(Standby::new(world.nodes[1].id, 7));
        (world, record)
    }

    fn problems(world: &Sample, record: &ClusterVolume) -> Vec<String> {
        find(&world.overview(), record).iter().map(|found| format!("{:?}: {}", found.outcome, found.problem)).collect()
    }

    #[test]
    fn a_damaged_copy_is_a_failure_and_a_repaired_one_a_warning() {
        let (mut world, record) = cluster();
        let found = [false, true].map(|is_repaired| {
            let difference =
                Some(CopyDifference { at: record.meta.created_at, what: "t is missing".into(), is_repaired });
            let check = Some(CopyCheck { verified_at: None, difference });
            world.node("w1").description.transfers =
                vec![TransferReport { check, ..TransferReport::new("data", 7, TransferStage::CaughtUp) }];
            problems(&world, &record)
        });
        let expected = [
            ["Failed: The copy of the volume data on node w1 is damaged: t is missing"],
            ["Warning: The copy of the volume data on node w1 was damaged: t is missing"],
        ];
        assert_eq!(found, expected);
    }

    #[test]
    fn a_standby_that_is_missing_failing_or_down_is_a_finding_while_the_owner_is_up() {
        let (mut world, mut record) = cluster();
        assert_eq!(problems(&world, &record), [""; 0]);
        world.node("w1").description.transfers.push(failed_round("data", 7, "no space"));
        let failing = "Failed: The standby of the volume data on node w1 is not updated: no space";
        assert_eq!(problems(&world, &record), [failing]);
        world.node("w1").state = NodeState::Down;
        assert_eq!(problems(&world, &record), ["Warning: The standby of the volume data is on node w1, which is down"]);
        record.standbys.clear();
        assert_eq!(problems(&world, &record), ["Failed: The volume data has no standby: no suitable node"]);
        world.node("m1").state = NodeState::Down;
        assert_eq!(problems(&world, &record), [""; 0]);
    }

    #[test]
    fn a_protected_stack_with_fewer_standbys_than_it_asks_for_is_a_finding() {
        let (world, mut record) = cluster();
        record.labels.remove(STANDBY_LABEL);
        let labels = [(STANDBY_LABEL.to_owned(), "2".to_owned())].into();
        record.inherited = Some(Inherited { stack: "shop".into(), labels, is_gathered: true, has_spare: false });
        assert_eq!(problems(&world, &record), ["Failed: The volume data has 1 of 2 standbys: no suitable node"]);
        record.standbys.clear();
        assert_eq!(problems(&world, &record), [""; 0], "the stack has that finding");
        record.settings.insert(STANDBY_LABEL.into(), "1".into());
        assert_eq!(problems(&world, &record), ["Failed: The volume data has no standby: no suitable node"]);
    }

    #[test]
    fn a_standby_on_a_removed_node_is_missing() {
        let (mut world, record) = cluster();
        world.nodes.remove(1);
        assert_eq!(problems(&world, &record), ["Failed: The volume data has no standby: no suitable node"]);
    }

    #[test]
    fn a_removed_owner_is_a_finding_although_no_task_waits() {
        let (mut world, mut record) = cluster();
        world.nodes.remove(0);
        let removed = "Failed: The volume data is on node m1, which was removed from the cluster";
        assert_eq!(problems(&world, &record), [removed]);
        assert_eq!(find(&world.overview(), &record)[0].advice[0].command, "skep volume failover data --node-is-off");
        record.standbys.clear();
        assert_eq!(problems(&world, &record), [removed]);
        record.labels.remove("skep.standby");
        assert_eq!(problems(&world, &record), [""; 0]);
    }

    #[test]
    fn a_standby_without_a_backup_is_a_warning() {
        let (world, mut record) = cluster();
        record.labels.remove("skep.backup");
        assert_eq!(problems(&world, &record), ["Warning: The volume data has a standby, but no backup"]);
    }

    #[test]
    fn a_failed_failover_offers_first_what_loses_nothing() {
        let (mut world, mut record) = cluster();
        record.recovery_failure = Some(failure("no standby can take over"));
        world.node("m1").state = NodeState::Down;
        let problem = "Failed: The failover of the volume data has failed: no standby can take over";
        assert_eq!(problems(&world, &record), [problem]);
        assert!(find(&world.overview(), &record)[0].advice[0].text.starts_with("Start node m1 again"));
    }

    #[test]
    fn a_silent_node_or_a_restore_does_not_hide_that_no_standby_can_take_over() {
        let codes = |world: &Sample, record: &ClusterVolume| {
            find(&world.overview(), record).into_iter().map(|found| found.code).collect::<Vec<_>>()
        };
        let (mut world, mut record) = cluster();
        world.node("w1").state = NodeState::Unknown;
        assert_eq!(codes(&world, &record), [Code::StandbyDown]);
        record.standbys.clear();
        record.recovery = Some(Recovery {
            last_round: None,
            held_for: None,
            lost: None,
            group: record.id,
            origin: Some(Origin::default()),
            to: None,
            is_last: false,
            since: world.now,
            requested: true,
            accepts_loss: false,
            is_node_off: false,
        });
        assert_eq!(codes(&world, &record), [Code::StandbyMissing]);
        world.nodes.remove(0);
        assert_eq!(codes(&world, &record), [Code::VolumeNodeRemoved]);
    }

    #[test]
    fn the_volumes_of_a_stack_share_a_finding_that_names_them_all() {
        let (mut world, mut record) = cluster();
        world.node("w1").state = NodeState::Down;
        record.inherited =
            Some(Inherited { stack: "shop".into(), labels: Default::default(), is_gathered: true, has_spare: false });
        let other = ClusterVolume { path: ClusterVolume::path("files", record.owner), ..record.clone() };
        let mut overview = world.overview();
        overview.volumes.extend([record.into(), other.into()]);
        let [found] = &find_all(&overview)[..] else { panic!("there is not one finding") };
        assert!(["data", "files"].into_iter().all(|name| found.concerns(&Object::Volume(name.into()))));
    }

    #[test]
    fn a_copy_that_is_too_old_to_take_over_is_a_finding() {
        let mut world = Sample::new(&["m1", "w1"]);
        let mut record = volume("data", &world.nodes[0], &[("skep.standby", "1"), ("skep.backup", "@daily")]);
        record.standbys.push(Standby::new(world.nodes[1].id, 7));
        let mut with_bound = |every: &str, seconds| {
            record.labels.insert("skep.standby.every".into(), every.into());
            let bound = Duration::from_secs(seconds);
            let lag = Some(Lag { bound, worst: 2 * bound });
            world.nodes[1].description.transfers =
                vec![TransferReport { lag, ..TransferReport::new("data", 7, TransferStage::CaughtUp) }];
            problems(&world, &record)
        };
        assert_eq!(with_bound("10s", 60), [""; 0]);
        assert_eq!(
            with_bound("10s", 300),
            ["Warning: The standby of the volume data on node w1 is more than 1m behind"]
        );
        assert_eq!(with_bound("1h", 5400), [""; 0], "its owner has chosen that interval");
        assert_eq!(with_bound("1h", 7200).len(), 1);
        assert_eq!(
            with_bound("10s", 420),
            ["Failed: The standby of the volume data on node w1 is more than 5m behind"]
        );
    }

    #[test]
    fn each_damaged_standby_of_a_stack_is_one_finding() {
        let mut world = Sample::new(&["m1", "w1", "w2"]);
        let mut record = volume("data", &world.nodes[0], &[("skep.standby", "2"), ("skep.backup", "@daily")]);
        for name in ["w1", "w2"] {
            let difference = CopyDifference { at: world.now, what: "t is missing".into(), is_repaired: false };
            let check = Some(CopyCheck { verified_at: None, difference: Some(difference) });
            let report = TransferReport { check, ..TransferReport::new("data", 7, TransferStage::CaughtUp) };
            world.node(name).description.transfers = vec![report];
            record.standbys.push(Standby::new(world.node(name).id, 7));
        }
        record.inherited =
            Some(Inherited { stack: "shop".into(), labels: Default::default(), is_gathered: true, has_spare: false });
        let other = ClusterVolume { path: ClusterVolume::path("files", record.owner), ..record.clone() };
        let mut overview = world.overview();
        overview.volumes.extend([record.into(), other.into()]);
        let found = find_all(&overview);
        let problems: Vec<&str> = found.iter().map(|finding| finding.problem.as_str()).collect();
        let expected = [
            "The copy of the volume data on node w1 is damaged: t is missing",
            "The copy of the volume data on node w2 is damaged: t is missing",
        ];
        assert_eq!(problems, expected);
        assert_ne!(found[0].key(), found[1].key());
    }
}
