//! Findings about data that is on one node, while its service runs on another copy of the volume.
//!
//! A node that is cut off cannot report a new volume. The managers learn of it when the node returns. Managers that
//! were restored from a backup do not know the volumes and tasks that came after it.

use std::collections::{BTreeMap, BTreeSet};

use skep_proto::command_line::quote;
use skep_proto::model::doctor::Outcome;
use skep_proto::model::finding::{Advice, Code, Finding, Object};
use skep_proto::model::{ClusterVolume, NodeId, Task, TaskSpec, TaskState};

use super::about_volume;
use crate::overview::{NodeOverview, Overview, is_live};

pub fn find(overview: &Overview) -> Vec<Finding> {
    let mut of_slot: BTreeMap<(&str, u32), Vec<&ClusterVolume>> = BTreeMap::new();
    for record in overview.volumes.iter().filter(|record| !is_chosen(record)) {
        record.users.iter().for_each(|user| of_slot.entry((&user.service, user.slot)).or_default().push(record));
    }
    let holders = unrecorded_copies(overview);
    let in_use = copies_in_use(overview, &holders);
    let services = BTreeSet::from_iter(of_slot.keys().map(|(service, _)| *service));
    let users = overview.services.iter().filter(|one| services.contains(one.name()));
    let mut found = BTreeMap::new();
    for one in users.filter(|one| !one.service.spec.may_start_empty()) {
        // An ended task shows which replica has left a copy, so those tasks come first.
        let (live, ended): (Vec<_>, Vec<_>) = one.tasks.iter().partition(|task| is_live(task));
        for task in ended.into_iter().chain(live).filter(|task| task.status.state != TaskState::Rejected) {
            for record in of_slot.get(&(one.name(), task.slot)).into_iter().flatten() {
                let is_left = |node: &&&NodeOverview| {
                    let has_run_there = !is_live(task) && task.node == Some(node.node.id);
                    // As in Swarm, a global service or a new replica may have a copy of its own, except under an apply.
                    let is_of_another_task =
                        one.service.spec.storage.is_none() && in_use.contains(&(record.name(), node.node.id));
                    (has_run_there || !is_of_another_task)
                        && record.leftovers.iter().all(|left| left.node != node.node.id)
                };
                if let Some(node) = holders.get(record.name()).into_iter().flatten().find(is_left)
                    && writes(task, record.name())
                {
                    found.entry(record.name()).or_insert_with(|| finding(one.name(), record, node));
                }
            }
        }
    }
    found.into_values().collect()
}

/// Whether an operator or a move has made this copy the current one. Standbys raise the epoch too, without a choice.
fn is_chosen(record: &ClusterVolume) -> bool {
    record.epoch > 0 && record.standbys.is_empty()
}

/// Returns, by the name of a volume, the ready nodes that have data under that name without a record.
fn unrecorded_copies(overview: &Overview) -> BTreeMap<&str, Vec<&NodeOverview>> {
    let recorded = BTreeSet::from_iter(overview.volumes.iter().map(|record| (record.name(), record.owner)));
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

/// Returns the copies of the volumes in `holders` that a live task writes to.
fn copies_in_use<'a>(
    overview: &'a Overview,
    holders: &BTreeMap<&str, Vec<&NodeOverview>>,
) -> BTreeSet<(&'a str, NodeId)> {
    let mut copies = BTreeSet::new();
    for one in &overview.services {
        for name in written_volumes(&one.service.spec.task).filter(|name| holders.contains_key(name)) {
            copies.extend(one.tasks.iter().filter(|task| is_live(task)).filter_map(|task| Some((name, task.node?))));
        }
    }
    copies
}

/// The names may be templates.
fn written_volumes(spec: &TaskSpec) -> impl Iterator<Item = &str> {
    let mounts = spec.containers.iter().flat_map(|container| &container.mounts);
    mounts.filter(|mount| !mount.read_only && !mount.is_per_node()).filter_map(|mount| mount.local_volume())
}

fn writes(task: &Task, volume: &str) -> bool {
    let names = |source: &str| source.split_once("{{").map_or(source == volume, |(start, _)| volume.starts_with(start));
    written_volumes(&task.spec).any(names)
}

fn finding(service: &str, record: &ClusterVolume, other: &NodeOverview) -> Finding {
    let (name, present, other) = (record.name(), record.owner_name.as_str(), other.name());
    let switch = format!("skep volume use {} {} --instead-of {}", quote(name), quote(other), quote(present));
    Finding {
        outcome: Outcome::Warning,
        affected: vec![Object::Service(service.to_owned())],
        problem: format!("The service {service} uses the volume {name} on {present}, but {other} has data in it too"),
        cause: format!(
            "The managers have no record of the copy on {other}. An earlier task of the service may have written it, \
             or a plain container. skep never merges copies."
        ),
        advice: vec![
            Advice::text(&format!("Copy what you need from {other}, then remove the volume there")),
            Advice::command(&format!("Or stop the service, and continue with the copy on {other}"), switch),
        ],
        since: record.meta.created_at,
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

    const LEFT: &str = "The service db uses the volume data on m1, but w1 has data in it too";

    /// Of a service that ran on w1 and now runs on m1, with a volume on both.
    fn problems(policy: &str, change: fn(&mut Sample, &mut Vec<ClusterVolume>)) -> Vec<String> {
        let mut world = Sample::new(&["m1", "w1"]);
        world.nodes.iter_mut().for_each(|node| node.description.local_volumes.push("data".into()));
        let (kind, source, target, consistency) = (MountKind::Volume, "data".into(), "/data".into(), String::new());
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
    fn a_cache_a_choice_an_empty_copy_and_that_of_another_replica_are_none() {
        let none: [&str; 0] = [];
        assert_eq!(problems(EMPTY, |_, _| {}), none);
        assert_eq!(problems(FOLLOW, |_, records| records[0].epoch = 1), none);
        assert_eq!(problems(FOLLOW, |world, _| world.nodes[1].description.empty_volumes.push("data".into())), none);
        assert_eq!(problems(FOLLOW, |world, records| records.push(volume("data", &world.nodes[1], &[]))), none);
    }
}
