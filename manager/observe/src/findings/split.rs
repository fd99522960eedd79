//! Findings about storage that services of one stack mount under one name, but on different nodes.

use std::collections::{BTreeMap, BTreeSet};

use skep_proto::command_line::quote;
use skep_proto::labels::{PER_NODE_LABEL, STACK_LABEL};
use skep_proto::model::container::Mount;
use skep_proto::model::doctor::Outcome;
use skep_proto::model::finding::{Advice, Code, Finding, Object};
use skep_proto::model::mount_source::is_system_path;
use skep_proto::model::service_storage::is_spread;
use skep_proto::model::{Service, TaskState, Timestamp};

use super::volume_topic;
use crate::overview::Overview;

#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
enum Source<'a> {
    Volume(&'a str),
    Path(&'a str),
}

/// The running tasks that mount one source.
#[derive(Default)]
struct Users<'a> {
    /// The names of services, by the name of their node.
    nodes: BTreeMap<&'a str, BTreeSet<&'a str>>,
    is_written: bool,
    /// Some service is not bound to its node by the file.
    is_by_chance: bool,
    /// The file asks for a copy on each node.
    is_wanted: bool,
    since: Timestamp,
}

pub fn find(overview: &Overview) -> Vec<Finding> {
    let mut all: BTreeMap<(&str, Source<'_>), Users<'_>> = BTreeMap::new();
    for one in &overview.services {
        let service = &*one.service;
        let spec = &one.service.spec;
        let Some(stack) = spec.annotations.labels.get(STACK_LABEL) else { continue };
        for mount in spec.task.containers.iter().flat_map(|container| &container.mounts) {
            let Some(source) = source(mount) else { continue };
            let users = all.entry((stack, source)).or_default();
            users.is_written |= !mount.read_only;
            users.is_by_chance |= spec.task.placement.constraints.is_empty();
            users.is_wanted |= is_per_node(service, mount);
            let running = one.tasks.iter();
            for task in running.filter(|task| task.status.state == TaskState::Running) {
                if task.desired > TaskState::Running {
                    continue;
                }
                let node = task.node.and_then(|node| overview.node_of(node));
                let Some(node) = node.filter(|node| node.is_ready()) else { continue };
                // Shared storage that was created beforehand is not reported.
                if !matches!(source, Source::Volume(name) if node.node.description.lacks_volume(name)) {
                    users.nodes.entry(node.name()).or_default().insert(one.name());
                    users.since = users.since.max(task.meta.created_at);
                }
            }
        }
    }
    all.into_iter().filter_map(|((stack, source), users)| finding(stack, source, &users)).collect()
}

fn source(mount: &Mount) -> Option<Source<'_>> {
    match (mount.host_path(), mount.local_volume()) {
        (Some(path), _) => (!is_system_path(path, mount.read_only)).then_some(Source::Path(path)),
        (None, Some(name)) => (!name.contains("{{")).then_some(Source::Volume(name)),
        (None, None) => None,
    }
}

fn is_per_node(service: &Service, mount: &Mount) -> bool {
    // An apply has found that path on a network file system, or has bound its writers to a node.
    let is_shared = mount.host_path().is_some() && service.spec.storage.iter().any(|own| own.nodes.len() != 1);
    is_spread(&service.spec) || is_shared || mount.is_per_node() || service.spec.may_start_empty()
}

/// Replicas of one service with a copy each are Swarm's way, and no finding.
fn finding(stack: &str, source: Source<'_>, users: &Users<'_>) -> Option<Finding> {
    let services: BTreeSet<&str> = users.nodes.values().flatten().copied().collect();
    if users.nodes.len() < 2 || services.len() < 2 || !users.is_written || users.is_wanted || !users.is_by_chance {
        return None;
    }
    let place = |(node, services): (&&str, &BTreeSet<&str>)| {
        format!("{} on {node}", services.iter().copied().collect::<Vec<_>>().join(" and "))
    };
    let places = users.nodes.iter().map(place).collect::<Vec<_>>().join(", ");
    let stop = services.iter().map(|name| format!("{}=0", quote(name))).collect::<Vec<_>>().join(" ");
    let mut advice = vec![
        Advice::command("Stop the services", format!("skep service scale {stop}")),
        Advice::text("Copy what you need into one of the copies"),
    ];
    let (what, name, object) = match source {
        Source::Volume(name) => {
            advice.extend([
                Advice::command("Choose that copy", format!("skep volume use {} NODE", quote(name))),
                Advice::command("Start them together", format!("skep apply --force --stack {}", quote(stack))),
                Advice::text(&format!("Or, if each node is to have its own, label the volume {PER_NODE_LABEL}=true")),
            ]);
            ("volume", name, Object::Volume(name.to_owned()))
        }
        Source::Path(path) => {
            advice.push(Advice::text("Give the services the constraint node.hostname==NODE, and apply the file"));
            ("path", path, Object::HostPath(path.to_owned()))
        }
    };
    Some(Finding {
        outcome: Outcome::Warning,
        topic: volume_topic(name, "split"),
        affected: vec![Object::Stack(stack.to_owned())],
        problem: format!("The {what} {name} of the stack {stack} is split: {places}"),
        cause: "Each node has its own copy, so these services do not see each other's files. skep never merges or \
                chooses copies."
            .into(),
        advice,
        since: users.since,
        ..Finding::new(Code::StorageSplit, object)
    })
}

#[cfg(test)]
mod tests {
    use skep_proto::model::ServiceSpec;
    use skep_proto::model::container::MountKind;

    use super::*;
    use crate::overview::testing::{Observed, Sample};

    /// The problems of two services that mount `source`, the second one on `node` and with `change`.
    fn problems(source: &str, node: &str, change: fn(&mut ServiceSpec)) -> Vec<String> {
        let mut world = Sample::new(&["m1", "w1"]);
        world.nodes.iter_mut().for_each(|node| node.description.local_volumes.push("media".into()));
        let kind = if source.starts_with('/') { MountKind::Bind } else { MountKind::Volume };
        let source = source.to_owned();
        let target = "/data".to_owned();
        let consistency = String::new();
        let mount =
            Mount { kind, source, target, read_only: false, consistency, bind: None, volume: None, tmpfs: None };
        let add = |service: &mut Service| service.spec.task.containers[0].mounts.push(mount.clone());
        world.add_service("left", 1).stack("shop").with(add).task(1, "m1", TaskState::Running);
        let right = world.add_service("right", 1).stack("shop").with(add);
        right.with(|service| change(&mut service.spec)).task(1, node, TaskState::Running);
        find(&world.overview()).into_iter().map(|finding| finding.problem).collect()
    }

    #[test]
    fn services_that_write_to_one_name_on_two_nodes_are_a_finding() {
        let split = |what| [format!("The {what} of the stack shop is split: left on m1, right on w1")];
        assert_eq!(problems("media", "w1", |_| {}), split("volume media"));
        assert_eq!(problems("/srv/media", "w1", |_| {}), split("path /srv/media"));
    }

    #[test]
    fn one_node_shared_storage_and_what_the_file_asks_for_are_none() {
        let none: [&str; 0] = [];
        assert_eq!(problems("media", "m1", |_| {}), none);
        assert_eq!(problems("on-nfs", "w1", |_| {}), none);
        assert_eq!(problems("/var/run/docker.sock", "w1", |_| {}), none);
        assert_eq!(problems("media", "w1", |spec| spec.mode = skep_proto::model::ServiceMode::Global), none);
    }
}
