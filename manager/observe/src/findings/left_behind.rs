//! Findings about data that is on one node, while its service runs on another copy of the volume.
//!
//! A node that is cut off cannot report a new volume. The managers learn of it when the node returns. Managers that
//! were restored from a backup do not know the volumes and tasks that came after it.

use std::collections::{BTreeMap, BTreeSet};

use skep_proto::command_line::quote;
use skep_proto::model::doctor::Outcome;
use skep_proto::model::finding::{Advice, Code, Finding, Object};
use skep_proto::model::{ClusterVolume, NodeId, ServiceMode, TaskState};

use super::{about_volume, nodes};
use crate::overview::{NodeOverview, Overview, ServiceOverview, is_live};

/// A slot that writes to a recorded copy.
#[derive(Clone, Copy)]
struct Writer<'a> {
    service: &'a ServiceOverview,
    record: &'a ClusterVolume,
}

pub fn find(overview: &Overview) -> Vec<Finding> {
    let mut records: BTreeMap<&str, Vec<&ClusterVolume>> = BTreeMap::new();
    overview.volumes.iter().for_each(|record| records.entry(record.name()).or_default().push(record));
    let mut services: BTreeMap<&str, Vec<&ServiceOverview>> = BTreeMap::new();
    for service in &overview.services {
        written_volumes(service).for_each(|name| services.entry(name).or_default().push(service));
    }
    let named: BTreeMap<_, _> = overview.services.iter().map(|service| (service.name(), service)).collect();
    let of_volume = |(name, holders): (&str, Vec<&NodeOverview>)| {
        of_volume(&named, records.get(name)?, services.get(name).map_or(&[], Vec::as_slice), holders)
    };
    unrecorded_copies(overview).into_iter().filter_map(of_volume).collect()
}

/// `records` are those of one name, `services` write to a volume of exactly that name, and `holders` have its other
/// copies.
fn of_volume(
    named: &BTreeMap<&str, &ServiceOverview>,
    records: &[&ClusterVolume],
    services: &[&ServiceOverview],
    mut holders: Vec<&NodeOverview>,
) -> Option<Finding> {
    if records.iter().any(|record| is_chosen(record)) {
        return None;
    }
    let writers = writers(named, records);
    let any_writer = *writers.values().next()?;
    let ran_on = earlier_nodes(&writers);
    // As in Swarm, a global service or a new replica may have a copy of its own. An apply allows only one copy.
    let is_applied = writers.values().any(|writer| writer.service.service.spec.storage.is_some());
    let is_global = services.iter().any(|service| service.service.spec.mode == ServiceMode::Global);
    let live = services.iter().flat_map(|service| service.tasks.iter()).filter(|task| is_live(task));
    let in_use: BTreeSet<_> = live.filter_map(|task| task.node).collect();
    holders.retain(|holder| {
        let id = holder.node.id;
        let is_of_another_task = !is_applied && (is_global || in_use.contains(&id));
        let is_leftover = records.iter().flat_map(|record| &record.leftovers).any(|left| left.node == id);
        !is_leftover && (ran_on.contains_key(&id) || !is_of_another_task)
    });
    let known = holders.iter().find_map(|holder| Some((*ran_on.get(&holder.node.id)?, *holder)));
    let (writer, likeliest) = known.or_else(|| Some((any_writer, *holders.first()?)))?;
    Some(finding(writer, &holders, likeliest, records.len()))
}

/// Whether an operator or a move has made this copy the current one. Standbys raise the epoch too, without a choice.
fn is_chosen(record: &ClusterVolume) -> bool {
    record.epoch > 0 && record.standbys.is_empty()
}

/// Returns, by the name of a volume, the ready nodes that have data under that name without a record.
fn unrecorded_copies(overview: &Overview) -> BTreeMap<&str, Vec<&NodeOverview>> {
    let recorded: BTreeSet<_> = overview.volumes.iter().map(|record| (record.name(), record.owner)).collect();
    let mut holders: BTreeMap<&str, Vec<&NodeOverview>> = BTreeMap::new();
    for node in overview.nodes.iter().filter(|node| node.is_ready()) {
        let own = &node.node.description;
        let with_data = own.volumes.iter().chain(&own.local_volumes).filter(|name| !own.is_volume_empty(name));
        for name in with_data.filter(|name| !recorded.contains(&(name.as_str(), node.node.id))) {
            holders.entry(name).or_default().push(node);
        }
    }
    holders
}

/// Returns the writers of these records by service and slot. A service that is scaled to 0 still counts.
fn writers<'a>(
    named: &BTreeMap<&str, &'a ServiceOverview>,
    records: &[&'a ClusterVolume],
) -> BTreeMap<(&'a str, u32), Writer<'a>> {
    let users = records.iter().flat_map(|record| record.users.iter().map(move |user| (*record, user)));
    let writers = users.filter_map(|(record, user)| {
        let service = *named.get(user.service.as_str())?;
        let needs_data = !service.service.spec.may_start_empty() && writes(service, record.name());
        needs_data.then_some(((service.name(), user.slot), Writer { service, record }))
    });
    writers.collect()
}

/// Returns the nodes on which a task of one of these slots has ended, as far as the history of tasks goes.
fn earlier_nodes<'a>(writers: &BTreeMap<(&'a str, u32), Writer<'a>>) -> BTreeMap<NodeId, Writer<'a>> {
    let services: BTreeMap<_, _> = writers.iter().map(|((name, _), writer)| (*name, writer.service)).collect();
    let tasks = services.into_iter().flat_map(|(name, service)| service.tasks.iter().map(move |task| (name, task)));
    let ended = tasks.filter(|(_, task)| !is_live(task) && task.status.state != TaskState::Rejected);
    ended.filter_map(|(name, task)| Some((task.node?, *writers.get(&(name, task.slot))?))).collect()
}

/// The names may be templates.
fn written_volumes(service: &ServiceOverview) -> impl Iterator<Item = &str> {
    let mounts = service.service.spec.task.containers.iter().flat_map(|container| &container.mounts);
    mounts.filter(|mount| !mount.read_only && !mount.is_per_node()).filter_map(|mount| mount.local_volume())
}

fn writes(service: &ServiceOverview, volume: &str) -> bool {
    let names = |source: &str| source.split_once("{{").map_or(source == volume, |(start, _)| volume.starts_with(start));
    written_volumes(service).any(names)
}

/// The advice offers the copy on `likeliest`, which is one of `holders`. `copies` is the number of recorded copies.
fn finding(writer: Writer<'_>, holders: &[&NodeOverview], likeliest: &NodeOverview, copies: usize) -> Finding {
    let service = writer.service.name();
    let name = writer.record.name();
    let present = writer.record.owner_name.as_str();
    let others = nodes::list(holders);
    let other = likeliest.name();
    let mut advice = vec![
        Advice::text(&format!("Copy what you need from {others}, then remove the volume there")),
        Advice::command(
            &format!("Or stop the service, and continue with the copy on {other}"),
            format!("skep volume use {} {} --instead-of {}", quote(name), quote(other), quote(present)),
        ),
    ];
    if copies == 1 && writer.record.standbys.is_empty() {
        let confirm = format!("skep volume use {} {}", quote(name), quote(present));
        advice.push(Advice::command("Or, if the service does not need that data, confirm its present copy", confirm));
    }
    Finding {
        outcome: Outcome::Warning,
        affected: vec![Object::Service(service.to_owned())],
        problem: format!("The volume {name} has other data on {others} than on {present}, where {service} uses it"),
        cause: "An earlier task or a plain container has written that data, and the managers have no record of it. \
                skep never merges copies."
            .into(),
        advice,
        since: writer.record.meta.created_at,
        ..about_volume(Code::StorageSplit, name, "left-behind")
    }
}

#[cfg(test)]
mod tests {
    use skep_proto::labels::VOLUME_POLICY_LABEL;
    use skep_proto::model::container::{Mount, MountKind};
    use skep_proto::model::volume::{EMPTY, FOLLOW, VolumeUser};

    use super::*;
    use crate::overview::testing::{Observed, Sample, volume};

    const LEFT: &str = "The volume data has other data on w1 than on m1, where db uses it";

    /// Of a service that ran on w1 and now runs on m1, with a volume on both. w2 has none.
    fn problems(policy: &str, change: fn(&mut Sample, &mut Vec<ClusterVolume>)) -> Vec<String> {
        let mut world = Sample::new(&["m1", "w1", "w2"]);
        world.nodes[..2].iter_mut().for_each(|node| node.description.local_volumes.push("data".into()));
        let kind = MountKind::Volume;
        let source = "data".into();
        let target = "/data".into();
        let consistency = String::new();
        let mount =
            Mount { kind, source, target, read_only: false, consistency, bind: None, volume: None, tmpfs: None };
        let db = world.add_service("db", 1).with(|service| {
            service.spec.task.containers[0].mounts.push(mount);
            service.spec.annotations.labels.insert(VOLUME_POLICY_LABEL.into(), policy.into());
        });
        db.task(1, "w1", TaskState::Shutdown).task(1, "m1", TaskState::Running);
        let users = vec![VolumeUser { service: "db".into(), slot: 1 }];
        let mut records = vec![ClusterVolume { users, epoch: 0, ..volume("data", &world.nodes[0], &[]) }];
        change(&mut world, &mut records);
        let mut overview = world.overview();
        overview.volumes = records.into_iter().map(Into::into).collect();
        find(&overview).into_iter().map(|finding| finding.problem).collect()
    }

    #[test]
    fn data_that_a_node_reports_after_its_task_was_replaced_is_a_finding() {
        assert_eq!(problems(FOLLOW, |_, _| {}), [LEFT]);
    }

    fn forget_ended_tasks(world: &mut Sample) {
        world.tasks.retain(|task| task.status.state == TaskState::Running);
    }

    /// Adds a second service, whose task on w1 mounts the same volume.
    fn share(world: &mut Sample, read_only: bool) {
        let mount = Mount { read_only, ..world.services[0].spec.task.containers[0].mounts[0].clone() };
        let other = world.add_service("other", 1).with(|service| service.spec.task.containers[0].mounts.push(mount));
        other.task(1, "w1", TaskState::Running);
    }

    #[test]
    fn left_data_is_a_finding_also_if_its_task_is_forgotten() {
        assert_eq!(problems(FOLLOW, |world, _| forget_ended_tasks(world)), [LEFT]);
    }

    #[test]
    fn a_copy_that_another_task_writes_is_a_finding_only_with_a_further_sign() {
        fn written(world: &mut Sample) {
            forget_ended_tasks(world);
            share(world, false);
        }
        assert_eq!(problems(FOLLOW, |world, _| written(world)).len(), 0);
        let has_run_there = problems(FOLLOW, |world, _| share(world, false));
        let is_applied = problems(FOLLOW, |world, _| {
            written(world);
            world.services[0].spec.storage = Some(Default::default());
        });
        let is_only_read = problems(FOLLOW, |world, _| {
            forget_ended_tasks(world);
            share(world, true);
        });
        assert_eq!([has_run_there, is_applied, is_only_read], [[LEFT]; 3]);
    }

    #[test]
    fn the_finding_stays_while_the_service_is_stopped() {
        assert_eq!(problems(FOLLOW, |world, _| world.tasks.clear()), [LEFT]);
    }

    #[test]
    fn the_copy_of_a_global_service_on_a_drained_node_is_no_finding() {
        let found = problems(FOLLOW, |world, _| {
            share(world, false);
            world.tasks.retain(|task| task.node == Some(world.nodes[0].id));
            world.services[1].spec.mode = ServiceMode::Global;
        });
        assert_eq!(found.len(), 0);
    }

    #[test]
    fn a_copy_that_was_given_up_for_one_replica_is_not_offered_to_another() {
        let found = problems(FOLLOW, |world, records| {
            records.push(ClusterVolume { epoch: 1, ..volume("data", &world.nodes[2], &[]) });
        });
        assert_eq!(found.len(), 0);
    }

    #[test]
    fn all_nodes_with_left_data_are_named() {
        let found = problems(FOLLOW, |world, _| world.nodes[2].description.local_volumes.push("data".into()));
        assert_eq!(found, ["The volume data has other data on w1, w2 than on m1, where db uses it"]);
    }

    #[test]
    fn a_cache_a_choice_an_empty_copy_and_that_of_another_replica_are_none() {
        let none: [&str; 0] = [];
        assert_eq!(problems(EMPTY, |_, _| {}), none);
        assert_eq!(problems(FOLLOW, |_, records| records[0].epoch = 1), none);
        assert_eq!(problems(FOLLOW, |world, _| world.nodes[1].description.empty_volumes.push("data".into())), none);
        assert_eq!(problems(FOLLOW, |world, records| records.push(volume("data", &world.nodes[1], &[]))), none);
    }
}
