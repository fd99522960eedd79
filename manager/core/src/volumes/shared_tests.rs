//! Services with a record of their storage, as `skep apply` makes them.

use std::time::Duration;

use skep_proto::labels::STACK_LABEL;
use skep_proto::model::container::MountKind;
use skep_proto::model::service_storage::{RelativeMount, ServiceStorage};
use skep_proto::model::task::{NetworkAttachmentSpec, Reservations};
use skep_proto::model::{Availability, NodeState, ServiceId, ServiceMode, ServiceSpec};

use super::moves::tests::world;
use super::tests::mount;
use crate::placement::groups;
use crate::placement::groups::{GroupFit, ServiceGroup};
use crate::world::World;

const MINUTE: Duration = Duration::from_secs(60);

fn record(spec: &mut ServiceSpec) -> &mut ServiceStorage {
    spec.storage.get_or_insert_default()
}

fn once(names: &[&str]) -> impl FnOnce(&mut ServiceSpec) + use<> {
    let names: Vec<String> = names.iter().map(|name| (*name).to_owned()).collect();
    move |spec| {
        names.iter().for_each(|name| mount(name, None)(spec));
        record(spec).volumes = names;
    }
}

fn anonymous(spec: &mut ServiceSpec) {
    let name = format!("{}-{{{{.Task.Slot}}}}", spec.annotations.name);
    once(&[&name])(spec);
    record(spec).anonymous.push(format!("/{name}"));
}

fn homes<const N: usize>(world: &World, services: [ServiceId; N]) -> [String; N] {
    services.map(|id| world.homes(id).join(" "))
}

#[test]
fn services_that_share_volumes_through_others_start_and_move_together() {
    let mut world = world();
    let home = world.named("n2");
    let ids = [("web", &["data"][..], 3), ("worker", &["data", "more"], 1), ("cron", &["more"], 1)].map(
        |(name, volumes, replicas)| {
            world.deploy(name, replicas, |spec| {
                once(volumes)(spec);
                record(spec).home = Some(home);
            })
        },
    );
    assert_eq!(homes(&world, ids), ["n2", "n2", "n2"]);
    world.set_availability("n2", Availability::Drain);
    world.finish_moves();
    assert_eq!(homes(&world, ids), ["n1", "n1", "n1"]);
    assert_eq!((world.running(ids[0]).len(), world.view().volumes().values().count()), (3, 2));
}

#[test]
fn volumes_move_for_a_new_service_that_cannot_run_where_they_are() {
    let mut world = world();
    let a = world.deploy("a", 1, once(&["data"]));
    let b = world.deploy("b", 1, once(&["more"]));
    assert_eq!(homes(&world, [a, b]), ["n1", "n2"]);
    let home = world.named("n2");
    let both = world.deploy("both", 1, |spec| {
        once(&["data", "more"])(spec);
        record(spec).home = Some(home);
    });
    world.finish_moves();
    assert_eq!(homes(&world, [a, b, both]), ["n2", "n2", "n2"]);
    let choosy = world.deploy("choosy", 1, |spec| {
        once(&["more"])(spec);
        spec.task.placement.constraints.push("node.hostname==n3".into());
    });
    world.finish_moves();
    assert_eq!(homes(&world, [a, b, both, choosy]), ["n3", "n3", "n3", "n3"]);
}

#[test]
fn a_task_stays_with_its_host_paths_and_so_does_its_group() {
    let mut world = world();
    let node = world.named("n3");
    let db = world.deploy("db", 1, |spec| record(spec).nodes = vec![node]);
    let web = world.deploy("web", 1, |spec| {
        once(&["data"])(spec);
        record(spec).nodes = vec![node];
    });
    let before = [db, web].map(|id| world.running(id)[0].id);
    world.set_availability("n3", Availability::Drain);
    world.finish_moves();
    assert_eq!([db, web].map(|id| world.running(id)[0].id), before);
    world.set_state("n3", NodeState::Down);
    world.pass(MINUTE);
    assert_eq!(
        world.waits(db),
        "no suitable node (2 nodes not available for new tasks; 2 nodes do not have its host paths)"
    );
}

#[test]
fn recording_the_storage_replaces_no_task_and_runs_no_job_again() {
    let mut world = world();
    let job = ServiceMode::ReplicatedJob { max_concurrent: 1, total_completions: 1 };
    for id in [world.deploy("db", 1, mount("data", None)), world.add_service("job", job, mount("data", None))] {
        let before = world.service(id).unwrap().spec_version;
        world.update_service(id, |service| record(&mut service.spec).volumes.push("data".into()));
        assert_eq!(world.service(id).unwrap().spec_version, before);
    }
}

#[test]
fn an_anonymous_volume_is_waited_for_unless_it_is_empty() {
    let mut world = world();
    let one = world.deploy("one", 1, anonymous);
    let many = world.deploy("many", 3, anonymous);
    let blank = world.deploy("blank", 1, anonymous);
    let lost = [one, blank].map(|id| world.homes(id).remove(0));
    world.update_node(world.named(&lost[1]), |node| node.description.empty_volumes.push("blank-1".into()));
    lost.iter().for_each(|node| world.set_state(node, NodeState::Down));
    world.pass(MINUTE);
    assert!(world.waits(one).starts_with("the volume one-1 is on node"), "{}", world.waits(one));
    let survivors = |id| world.homes(id).into_iter().filter(|node| !lost.contains(node)).count();
    assert_eq!(survivors(blank), 1);
    assert!(world.waits(many).starts_with("the volume many-"), "{}", world.waits(many));
}

#[test]
fn a_task_waits_for_a_node_that_was_lost_before_it_reported_the_new_volume() {
    let mut world = world();
    let id = world.add_service("db", ServiceMode::Replicated { replicas: 1 }, once(&["data"]));
    world.settle();
    world.set_state(&world.homes(id)[0], NodeState::Down);
    world.pass(MINUTE);
    assert!(world.waits(id).starts_with("the volume data is on node"), "{}", world.waits(id));
}

#[test]
fn replicas_with_a_volume_each_are_spread_whatever_the_home_of_the_first() {
    let mut world = world();
    let home = world.named("n2");
    let id = world.deploy("web", 1, |spec| {
        anonymous(spec);
        record(spec).home = Some(home);
    });
    assert_eq!(world.homes(id), ["n2"]);
    world.scale(id, 3);
    assert_eq!(world.homes(id), ["n1", "n2", "n3"]);
}

#[test]
fn a_task_in_anothers_network_namespace_runs_and_moves_with_it() {
    let mut world = world();
    let app = world.add_service("app", ServiceMode::Replicated { replicas: 1 }, |spec| {
        once(&["data"])(spec);
        spec.task.networks.push(NetworkAttachmentSpec { target: "service:vpn".into(), ..Default::default() });
    });
    world.settle();
    assert_eq!(world.waits(app), "waits for a task of vpn, whose network it shares");
    let vpn = world.deploy("vpn", 1, |spec| record(spec).beside.push("data".into()));
    assert_eq!(homes(&world, [vpn, app]), ["n1", "n1"]);
    world.set_availability("n1", Availability::Drain);
    world.finish_moves();
    assert_eq!(homes(&world, [vpn, app]), ["n2", "n2"]);
}

#[test]
fn a_group_needs_room_for_all_its_tasks_on_one_node() {
    let mut world = world();
    let id = world.deploy("db", 1, |spec| {
        spec.task.resources.reservations = Some(Reservations { nano_cpus: 2_000_000_000, ..Default::default() });
    });
    let spec = |name: &str, replicas| {
        let mut spec = world.service(id).unwrap().spec.clone();
        spec.annotations.name = name.to_owned();
        spec.mode = ServiceMode::Replicated { replicas };
        spec
    };
    let group = |services| ServiceGroup { services, nodes: Vec::new(), preferred: None };
    let fit = |groups: &[ServiceGroup]| groups::fit(&world.view(), groups);
    let on = |node| GroupFit::Node(world.named(node));
    let pair = || group(vec![spec("a", 1), spec("b", 1)]);
    assert_eq!(fit(&[pair(), pair()]), [on("n2"), on("n3")]);
    // A member's present task does not count against it.
    let own = ServiceGroup { nodes: vec![world.named("n1")], ..group(vec![spec("db", 1), spec("a", 1)]) };
    assert_eq!(fit(&[own]), [on("n1")]);
    assert!(matches!(fit(&[group(vec![spec("a", 2), spec("b", 1)])])[0], GroupFit::NotTogether(_)));
}

#[test]
fn a_renamed_service_gets_no_node_while_its_predecessor_writes() {
    for (kind, source) in [(MountKind::Volume, "data"), (MountKind::Bind, "/srv/data")] {
        let mounts = |spec: &mut ServiceSpec| {
            mount(source, None)(spec);
            spec.task.containers[0].mounts[0].kind = kind;
        };
        let mut world = world();
        let old = world.deploy("db", 1, mounts);
        world.update_service(old, |service| service.pending_delete = true);
        let new = world.add_service("postgres", ServiceMode::Replicated { replicas: 1 }, mounts);
        // No agent reports.
        for _ in 0..5 {
            let groups = world.plans().groups;
            world.propose(groups);
        }
        assert_eq!(world.tasks(new).iter().map(|task| task.node).collect::<Vec<_>>(), [None], "{source}");
        world.settle();
        assert_eq!((world.tasks(old).len(), world.running(new).len()), (0, 1), "{source}");
    }
}

#[test]
fn the_removal_of_an_unrecorded_stack_records_its_folders_and_no_prune_takes_them() {
    let mut world = world();
    let id = world.deploy("shop_db", 1, |spec| {
        once(&["folder", "named"])(spec);
        spec.annotations.labels.insert(STACK_LABEL.into(), "shop".into());
        spec.task.containers[0].mounts[0].volume.get_or_insert_default().subpath = "content".into();
        record(spec).relative.push(RelativeMount {
            target: "/folder".into(),
            path: "./db".into(),
            import: String::new(),
        });
    });
    let change = |world: &World| {
        super::stack_storage::before_removal(&world.view(), &world.service(id).unwrap(), &mut rand::rng())
    };
    world.apply(change(&world).unwrap());
    assert_eq!(change(&world), None);
    world.update_service(id, |service| service.pending_delete = true);
    world.settle();
    let state = world.view();
    let node = state.nodes().get(world.named("n1")).unwrap();
    assert_eq!(super::choice::needed(&state, node, vec!["folder".into(), "named".into()]), ["folder"]);
}
