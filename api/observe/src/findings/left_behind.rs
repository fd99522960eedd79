//! Findings about data that a task has written on a node, and that its successor runs without.
//!
//! A node that is cut off cannot report a new volume. The managers learn of it when the node returns. Managers that
//! were restored from a backup do not know the volumes and tasks that came after it.

use std::collections::{BTreeMap, BTreeSet};

use skep_proto::command_line::quote;
use skep_proto::model::doctor::Outcome;
use skep_proto::model::finding::{Advice, Code, Finding, Object};
use skep_proto::model::{ClusterVolume, Task, TaskState};

use super::about_volume;
use crate::overview::{NodeOverview, Overview, is_live};

pub fn find(overview: &Overview) -> Vec<Finding> {
    let recorded = BTreeSet::from_iter(overview.volumes.iter().map(|record| (record.name(), record.owner)));
    let mut of_slot: BTreeMap<(&str, u32), Vec<&ClusterVolume>> = BTreeMap::new();
    // Without standbys, an epoch means that the copy was chosen or moved.
    for record in overview.volumes.iter().filter(|record| record.epoch == 0 || !record.standbys.is_empty()) {
        record.users.iter().for_each(|user| of_slot.entry((&user.service, user.slot)).or_default().push(record));
    }
    let mut holders: BTreeMap<&str, Vec<&NodeOverview>> = BTreeMap::new();
    for node in overview.nodes.iter().filter(|node| node.is_ready()) {
        let own = &node.node.description;
        let with_data = own.volumes.iter().chain(&own.local_volumes).filter(|name| !own.is_volume_empty(name));
        for name in with_data.filter(|name| !recorded.contains(&(name.as_str(), node.node.id))) {
            holders.entry(name).or_default().push(node);
        }
    }
    let services = BTreeSet::from_iter(of_slot.keys().map(|(service, _)| *service));
    let users = overview.services.iter().filter(|one| services.contains(one.name()));
    let mut found = BTreeMap::new();
    for one in users.filter(|one| !one.service.spec.may_start_empty()) {
        // An apply gives a volume one place. Any other copy counts, also one whose task the managers have never known.
        let has_one_place = one.service.spec.storage.is_some();
        for task in one.tasks.iter().filter(|task| task.status.state != TaskState::Rejected) {
            for record in of_slot.get(&(one.name(), task.slot)).into_iter().flatten() {
                let is_left = |node: &&&NodeOverview| {
                    let has_run_there = !is_live(task) && task.node == Some(node.node.id);
                    (has_one_place || has_run_there) && record.leftovers.iter().all(|left| left.node != node.node.id)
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

fn writes(task: &Task, volume: &str) -> bool {
    let names = |source: &str| source.split_once("{{").map_or(source == volume, |(start, _)| volume.starts_with(start));
    let mut mounts = task.spec.containers.iter().flat_map(|container| &container.mounts);
    mounts.any(|mount| mount.local_volume().is_some_and(names) && !mount.read_only && !mount.is_per_node())
}

fn finding(service: &str, record: &ClusterVolume, earlier: &NodeOverview) -> Finding {
    let (name, present, earlier) = (record.name(), record.owner_name.as_str(), earlier.name());
    let go_back = format!("skep volume use {} {} --instead-of {}", quote(name), quote(earlier), quote(present));
    Finding {
        outcome: Outcome::Warning,
        affected: vec![Object::Service(service.to_owned())],
        problem: format!("The service {service} uses the volume {name} on {present}, and has left data on {earlier}"),
        cause: format!(
            "Its task started while the managers had no record of the copy on {earlier}. skep never merges copies."
        ),
        advice: vec![
            Advice::text(&format!("Copy what you need from {earlier}, then remove the volume there")),
            Advice::command("Or stop the service, and return to the earlier copy", go_back),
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
        assert_eq!(problems(FOLLOW, |_, _| {}), ["The service db uses the volume data on m1, and has left data on w1"]);
    }

    #[test]
    fn the_data_of_an_applied_service_is_a_finding_also_if_its_task_is_forgotten() {
        fn forget(world: &mut Sample) {
            world.tasks.retain(|task| task.status.state == TaskState::Running);
        }
        assert_eq!(problems(FOLLOW, |world, _| forget(world)).len(), 0);
        let applied = problems(FOLLOW, |world, _| {
            forget(world);
            world.services[0].spec.storage = Some(Default::default());
        });
        assert_eq!(applied, ["The service db uses the volume data on m1, and has left data on w1"]);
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
