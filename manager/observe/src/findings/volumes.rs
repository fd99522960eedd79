//! Why a task waits for its volume, and what an operator can do, the safe action first.

use skep_proto::command_line::quote;
use skep_proto::model::action::Action;
use skep_proto::model::finding::Advice;
use skep_proto::model::standby::Standby;
use skep_proto::model::status::{Filter, Rejections, VolumeProblem};
use skep_proto::model::{Availability, ClusterVolume, NodeState};

use super::backups::age_in_words;
use super::placement::Diagnosis;
use crate::overview::{NodeOverview, Overview, ServiceOverview};

pub fn explain(overview: &Overview, volume: &str, problem: &VolumeProblem) -> Diagnosis {
    let (place, node, cause) = match problem {
        VolumeProblem::NodesUnsuitable { nodes, rejections, move_failure } => {
            let unmoved = move_failure.as_ref().map(|why| format!(", and it was not moved: {why}")).unwrap_or_default();
            let node = nodes.only().and_then(|name| overview.node(name));
            (format!("is on {nodes}"), node, format!("Scheduler: {rejections}{unmoved}."))
        }
        VolumeProblem::RecoveryFailed { node, detail } => {
            (format!("is not on node {node}"), None, format!("Scheduler: {detail}."))
        }
        VolumeProblem::NodeRemoved { .. }
        | VolumeProblem::Lost { .. }
        | VolumeProblem::Ambiguous { .. }
        | VolumeProblem::Split { .. } => {
            (problem.to_string(), None, "skep starts no task on an empty or older copy of its volume.".into())
        }
    };
    if let (Some(node), VolumeProblem::NodesUnsuitable { rejections, .. }) = (node, problem)
        && node.is_available()
    {
        return on_unsuitable_node(volume, node, rejections, cause);
    }
    let mut advice = Vec::new();
    let condition = match node {
        Some(node) if node.is_lost() => {
            advice.push(start_again(node));
            ", which is down"
        }
        Some(node) if node.node.spec.availability != Availability::Active => {
            let action = Action::SetAvailability { node: node.name().to_owned(), availability: Availability::Active };
            advice.push(Advice::action("Let the node take the task again", action));
            advice.push(Advice::command("Or move the volume", format!("skep volume move {} NODE", quote(volume))));
            if node.node.spec.availability == Availability::Drain { ", which is drained" } else { ", which is paused" }
        }
        Some(_) => ", which cannot take it",
        None => "",
    };
    if let Some(record) = overview.volume(volume).filter(|record| !is_available(overview, record)) {
        advice.extend(recoveries(overview, record));
    }
    let word = quote(volume);
    advice.push(Advice::command("See which nodes have a copy", "skep volume ls --cluster"));
    if has_other_copy(overview, volume, node) {
        let text = "Use the copy on another node, which may be older";
        advice.push(Advice::command(text, format!("skep volume use {word} NODE")));
    }
    advice
        .push(Advice::command("Or give up the data, and start empty", format!("skep volume use {word} NODE --empty")));
    Diagnosis { short: format!("its volume {volume} {place}{condition}"), cause, advice }
}

/// Whether `skep volume use` has a copy to choose. It needs a volume of that name, which a standby's copy is not.
fn has_other_copy(overview: &Overview, volume: &str, present: Option<&NodeOverview>) -> bool {
    overview.nodes.iter().any(|other| {
        let is_present = present.is_some_and(|present| present.node.id == other.node.id);
        !is_present && !other.is_lost() && other.node.description.has_volume(volume)
    })
}

/// The data is sound and within reach, so no advice gives it up.
fn on_unsuitable_node(volume: &str, node: &NodeOverview, rejections: &Rejections, cause: String) -> Diagnosis {
    let name = node.name();
    let (condition, first) = if rejections.has(Filter::Disk) {
        let text = "Free space there, and the task starts by itself. See what uses it";
        ("whose disk is full", Advice::command(text, format!("skep doctor --node {}", quote(name))))
    } else if rejections.has(Filter::Resources) {
        ("which cannot take it", Advice::text("Reserve less for this service, or for others on that node"))
    } else {
        ("which cannot take it", Advice::text("Change the service or the node, so that the scheduler accepts it"))
    };
    let advice = vec![first, Advice::command("Or move the volume", format!("skep volume move {} NODE", quote(volume)))];
    Diagnosis { short: format!("its volume {volume} is on node {name}, {condition}"), cause, advice }
}

/// A task waits for the one node with the host paths of its group.
pub fn explain_host_paths(overview: &Overview, service: &ServiceOverview, cause: &str) -> Option<Diagnosis> {
    let [node] = service.service.spec.storage.as_ref()?.nodes[..] else { return None };
    let (place, first) = match overview.node_of(node) {
        None => ("a node that was removed".to_owned(), None),
        Some(node) if node.is_lost() => (format!("node {}, which is down", node.name()), Some(start_again(node))),
        Some(node) if node.is_available() => return None,
        Some(node) => {
            let action = Action::SetAvailability { node: node.name().to_owned(), availability: Availability::Active };
            (
                format!("node {}, which takes no tasks", node.name()),
                Some(Advice::action("Let it take the task", action)),
            )
        }
    };
    let other = "Or copy the folders to another node, add the constraint node.hostname==NODE, and apply the file";
    Some(Diagnosis {
        short: format!("the folders that it needs are on {place}"),
        cause: format!("{cause} skep does not move a node's own folders, and starts no task on empty ones."),
        advice: first.into_iter().chain([Advice::text(other)]).collect(),
    })
}

/// A task waits for a failover or a restore.
pub fn explain_recovery(overview: &Overview, volume: &str, is_failover: bool) -> Diagnosis {
    let has_record = overview.volumes.iter().any(|record| record.name() == volume);
    let silent = overview.nodes.iter().find(|node| node.node.state == NodeState::Unknown && !node.name().is_empty());
    if let Some(node) = silent
        && overview.restored_at.is_some()
        && !has_record
    {
        let remove = format!("skep node rm --force {}", quote(node.name()));
        return Diagnosis {
            short: format!("its volume {volume} may be on node {}, which has not reported yet", node.name()),
            cause:
                "After a restore of the managers or --force-new-cluster, a new volume waits until each node has reported \
                 or is down."
                    .into(),
            advice: vec![start_again(node), Advice::command("Or, if the node is gone for good", remove)],
        };
    }
    let (what, cause) = match (is_failover, has_record) {
        (true, _) => ("fails over to a standby", "The standby takes over when the old node can no longer write."),
        (false, true) => ("is being restored", "The task starts when the data is complete."),
        (false, false) => ("is to be restored", "The restore begins when a node can take the task."),
    };
    let advice = vec![Advice::command("See the progress", "skep volume ls --cluster")];
    Diagnosis { short: format!("its volume {volume} {what}"), cause: cause.into(), advice }
}

/// Whether the volume's node is up and has it.
pub fn is_available(overview: &Overview, record: &ClusterVolume) -> bool {
    let has_it = |node: &NodeOverview| record.may_be_empty || !node.node.description.lacks_volume(record.name());
    overview.node_of(record.owner).is_some_and(|node| node.is_ready() && has_it(node))
}

pub fn start_again(node: &NodeOverview) -> Advice {
    if node.is_outdated() {
        let text = format!("Upgrade node {}: the task continues there with its data", node.name());
        return Advice::command(&text, "skep cluster upgrade");
    }
    Advice::text(&format!("Start node {} again: the task continues there with its data", node.name()))
}

/// The ways to get a volume back without its node, first the one that loses less.
pub fn recoveries(overview: &Overview, record: &ClusterVolume) -> Vec<Advice> {
    let may_run = !overview.node_of(record.owner).is_some_and(NodeOverview::is_ready);
    let advise = |text: &str, verb: &str, must_be_off: bool| {
        let command = format!("skep volume {verb} {}", quote(record.name()));
        if !must_be_off {
            return Advice::command(&format!("Without the data of node {}, {text}", record.owner_name), command);
        }
        let text = format!("If node {} is off, and not only cut off, {text}", record.owner_name);
        Advice::command(&text, format!("{command} --node-is-off"))
    };
    let is_damaged = |standby: &Standby| {
        let difference = overview.node_of(standby.node).and_then(|node| node.difference(standby));
        difference.is_some_and(|difference| !difference.is_repaired)
    };
    let failover = (!record.standbys.is_empty()).then(|| {
        let must_be_off = may_run && !record.is_leased;
        if !record.standbys.iter().all(is_damaged) {
            return advise("continue on the standby, which lacks the last writes", "failover", must_be_off);
        }
        let mut advice = advise("continue on a damaged copy, and check its data", "failover", must_be_off);
        advice.command += " --accept-loss";
        advice
    });
    let restore = record.backups.iter().flat_map(|history| &history.last).map(|last| {
        let age = age_in_words(overview.now.since(last.at));
        advise(&format!("restore the last backup, which is {age} old"), "restore", may_run)
    });
    failover.into_iter().chain(restore).collect()
}

#[cfg(test)]
mod tests {
    use skep_proto::model::backup::{BackupHistory, SavedBackup};
    use skep_proto::model::standby::{CopyCheck, CopyDifference};
    use skep_proto::model::status::{FilterCount, NodeNames};
    use skep_proto::model::transfer::{TransferReport, TransferStage};

    use super::*;
    use crate::overview::testing::{Observed, Sample, volume};

    fn on_w1() -> VolumeProblem {
        VolumeProblem::NodesUnsuitable {
            nodes: NodeNames::one("w1"),
            rejections: Rejections::default(),
            move_failure: None,
        }
    }

    #[test]
    fn the_finding_names_the_drain_and_offers_first_what_keeps_the_data() {
        let mut world = Sample::new(&["m1", "w1"]);
        world.node("w1").spec.availability = Availability::Drain;
        let overview = world.overview();
        let drained = explain(&overview, "data", &on_w1());
        assert_eq!(drained.short, "its volume data is on node w1, which is drained");
        assert_eq!(drained.advice[0].command, "skep node update --availability active w1");
        let removed = explain(&overview, "data", &VolumeProblem::NodeRemoved { node: "w2".into() });
        assert_eq!(removed.short, "its volume data is on node w2, which was removed from the cluster");
        assert_eq!(removed.advice.last().unwrap().command, "skep volume use data NODE --empty");
    }

    #[test]
    fn a_standby_and_a_backup_are_offered_when_the_node_is_lost() {
        let mut world = Sample::new(&["m1", "w1"]);
        world.node("w1").state = NodeState::Down;
        let commands = |record: &ClusterVolume| {
            let mut overview = world.overview();
            overview.volumes.push(record.clone().into());
            explain(&overview, "data", &on_w1())
                .advice
                .into_iter()
                .map(|advice| advice.command)
                .take(3)
                .collect::<Vec<_>>()
        };
        let mut record = volume("data", &world.nodes[1], &[]);
        assert_eq!(commands(&record), ["", "skep volume ls --cluster", "skep volume use data NODE --empty"]);
        record.standbys.push(Standby::new(world.nodes[0].id, 1));
        record.backups = Some(BackupHistory { last: Some(SavedBackup::default()), ..BackupHistory::default() });
        let restore = "skep volume restore data --node-is-off";
        assert_eq!(commands(&record), ["", "skep volume failover data --node-is-off", restore]);
        record.is_leased = true;
        assert_eq!(commands(&record), ["", "skep volume failover data", restore]);
    }

    #[test]
    fn a_new_volume_after_a_restore_names_the_node_that_it_waits_for() {
        let mut world = Sample::new(&["m1", "w1"]);
        world.node("w1").state = NodeState::Unknown;
        let mut overview = world.overview();
        assert_eq!(explain_recovery(&overview, "data", false).short, "its volume data is to be restored");
        overview.restored_at = Some(overview.now);
        let found = explain_recovery(&overview, "data", false);
        assert_eq!(found.short, "its volume data may be on node w1, which has not reported yet");
        assert_eq!(found.advice[1].command, "skep node rm --force w1");
    }

    #[test]
    fn a_full_disk_is_no_reason_to_give_up_data() {
        let rejections =
            Rejections { counts: vec![FilterCount { filter: Filter::Disk, nodes: 1, drivers: Vec::new() }] };
        let problem = VolumeProblem::NodesUnsuitable { nodes: NodeNames::one("w1"), rejections, move_failure: None };
        let found = explain(&Sample::new(&["m1", "w1"]).overview(), "data", &problem);
        assert_eq!(found.short, "its volume data is on node w1, whose disk is full");
        assert_eq!(
            found.advice.iter().map(|advice| &advice.command).collect::<Vec<_>>(),
            ["skep doctor --node w1", "skep volume move data NODE"]
        );
    }

    #[test]
    fn another_copy_is_offered_only_if_a_node_that_is_up_has_one() {
        let is_offered = |world: &Sample| {
            let found = explain(&world.overview(), "data", &on_w1());
            found.advice.iter().any(|advice| advice.command == "skep volume use data NODE")
        };
        let mut world = Sample::new(&["m1", "w1", "w2"]);
        world.node("w1").description.volumes.push("data".into());
        world.node("w1").spec.availability = Availability::Drain;
        assert!(!is_offered(&world));
        world.node("w2").description.volumes.push("data".into());
        assert!(is_offered(&world));
        world.node("w2").state = NodeState::Down;
        assert!(!is_offered(&world));
    }

    #[test]
    fn a_failover_needs_consent_only_if_all_copies_are_damaged() {
        let mut world = Sample::new(&["m1", "w1", "w2"]);
        world.node("w1").state = NodeState::Down;
        let mut record = volume("data", &world.nodes[1], &[]);
        record.is_leased = true;
        record.standbys = vec![Standby::new(world.nodes[0].id, 7), Standby::new(world.nodes[2].id, 7)];
        for (damaged, failover) in
            [("m1", "skep volume failover data"), ("w2", "skep volume failover data --accept-loss")]
        {
            let difference = CopyDifference { at: world.now, what: "t is missing".into(), is_repaired: false };
            let check = Some(CopyCheck { verified_at: None, difference: Some(difference) });
            let report = TransferReport { check, ..TransferReport::new("data", 7, TransferStage::CaughtUp) };
            world.node(damaged).description.transfers = vec![report];
            let mut overview = world.overview();
            overview.volumes.push(record.clone().into());
            let found = explain(&overview, "data", &on_w1());
            let commands: Vec<&str> = found.advice.iter().map(|advice| advice.command.as_str()).collect();
            assert_eq!(commands, ["", failover, "skep volume ls --cluster", "skep volume use data NODE --empty"]);
        }
    }
}
