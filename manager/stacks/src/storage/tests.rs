mod home;
mod moving_in;
mod site;

use std::collections::BTreeMap;

use skep_core::store::Change;
use skep_proto::model::TaskState;
use skep_proto::model::document::Kind;
use skep_proto::model::mount_source::MountSource;
use skep_proto::model::stack::plan::Prune;
use skep_proto::model::stack::storage::Origin;
use skep_proto::model::stack::wanted::checkout::ImportSource;
use skep_proto::model::survey::{FoundContainer, FoundPath, FoundVolume};

use self::site::{NODES, Site, id};
use crate::Request;
use crate::testing::STACK;

#[test]
fn a_volume_exists_once_unless_the_file_demands_several_nodes() {
    let on = |node: &str| format!("volumes: ['v:/v'], deploy: {{placement: {{constraints: [node.hostname=={node}]}}}}");
    let left = format!("a: {}", on("w1"));
    let right = format!("b: {}", on("w2"));
    let limited = "b: volumes: ['v:/v'], deploy: {replicas: 2, placement: {max_replicas_per_node: 1}}";
    for (services, volume, why) in [
        (["a: volumes: ['v:/v']", "b: volumes: ['v:/v:ro'], scale: 3"], "v: ", None),
        (
            ["a: volumes: ['v:/v']", "b: volumes: ['v:/v'], deploy: {mode: global}"],
            "v: ",
            Some("demo_b runs on several"),
        ),
        (["a: volumes: ['v:/v']", limited], "v: ", Some("demo_b runs on several")),
        ([&*left, &*right], "v: ", Some("exclude each other")),
        (["a: volumes: ['v:/v']", "b: volumes: ['v:/v']"], "v: {labels: {skep.per-node: yes}}", Some("its label")),
    ] {
        let mut site = Site::new();
        site.apply(&services, volume).unwrap();
        let once: Vec<_> = why.is_none().then_some("demo_v".to_owned()).into_iter().collect();
        assert_eq!((site.once("a"), site.once("b")), (once.clone(), once), "{services:?}");
        assert!(site.notes[0].contains(why.unwrap_or("demo_a and demo_b run together on node w2")), "{:?}", site.notes);
        site.apply(&services, volume).unwrap();
        assert_eq!((site.changes, &site.notes[..]), (0, &[][..]), "{services:?}");
    }
}

#[test]
fn nested_paths_are_one_tree_and_what_nobody_writes_is_copied() {
    let mut site = Site::new();
    let services = ["db: volumes: ['./data/db:/db', './conf:/conf:ro']", "backup: volumes: ['./data:/data:ro']"];
    site.apply(&services, "").unwrap();
    assert_eq!(site.mounts("db"), ["/conf=", "/db=demo_data/content/db"]);
    assert_eq!(site.mounts("backup"), ["/data=demo_data/content"]);
    assert_eq!(site.once("db"), site.once("backup"));
    // Another checkout, even one on a node, changes nothing.
    site.directory = "/srv/other";
    site.client_node = Some(id("m1"));
    site.apply(&services, "").unwrap();
    assert_eq!(site.changes, 0);
}

#[test]
fn a_tree_keeps_its_volume_when_the_paths_around_it_change() {
    let mut site = Site::new();
    site.apply(&["db: volumes: ['./data/db:/db']"], "").unwrap();
    site.apply(&["db: volumes: ['./data/db:/db']", "all: volumes: ['./data:/data']"], "").unwrap();
    assert_eq!(site.mounts("db"), ["/db=demo_data-db/content"]);
    assert_eq!(site.mounts("all"), ["/data/db=demo_data-db/content", "/data=demo_data/content"]);
    site.apply(&["db: volumes: ['./data/db/wal:/wal', './data/new:/new']"], "").unwrap();
    assert_eq!(site.mounts("db"), ["/new=demo_data/content/new", "/wal=demo_data-db/content/wal"]);
    // The stack is removed, and applied again on a node.
    let name = site.spec("db").mounts().next().unwrap().source.clone();
    site.put_volume("w1", &name);
    site.cluster.remove_services();
    site.client_node = Some(id("m1"));
    site.apply(&["db: volumes: ['./data/db/wal:/wal']"], "").unwrap();
    assert_eq!(site.mounts("db"), ["/wal=demo_data-db/content/wal"]);
}

#[test]
fn a_rollback_that_drops_the_only_path_unties_the_service() {
    let mut site = Site::new();
    site.directory = "/srv/demo";
    site.client_node = Some(id("m1"));
    site.apply(&["db: volumes: ['v:/v']"], "v: ").unwrap();
    let first = skep_proto::model::stack::wanted::Wanted {
        services: [("demo_db".into(), site.spec("db"))].into(),
        is_rollback: true,
        ..Default::default()
    };
    site.apply(&["db: volumes: ['v:/v', './c:/c']"], "v: ").unwrap();
    assert_eq!(site.nodes("db"), [id("m1")]);
    let request = Request { wanted: first, ..Request::default() };
    let resolved = skep_core::apply::resolve_storage(
        &request.proposal(),
        &site.cluster.history(),
        &site.facts,
        &site.cluster.state(),
    );
    assert_eq!(resolved.services["demo_db"].storage.as_ref().unwrap().nodes, []);
}

#[test]
fn on_a_node_a_relative_path_is_its_folder_until_it_is_imported() {
    let mut site = Site::new();
    let services = ["db: volumes: ['./db:/db', 'v:/v']", "web: volumes: ['v:/v']"];
    site.directory = "/srv/demo";
    site.client_node = Some(id("m1"));
    site.apply(&services, "v: ").unwrap();
    site.put_path("m1", "/srv/demo/db", FoundPath::default());
    assert_eq!(site.mounts("db"), ["/db=/srv/demo/db", "/v=demo_v"]);
    assert_eq!((site.nodes("db"), site.nodes("web")), (vec![id("m1")], vec![id("m1")]));
    site.directory = "/laptop/demo";
    site.client_node = None;
    site.apply(&services, "v: ").unwrap();
    assert_eq!(site.changes, 0);
    assert!(site.notes[0].starts_with("./db is /srv/demo/db on node m1"), "{:?}", site.notes);

    site.imports.push("./db");
    site.apply(&services, "v: ").unwrap();
    assert_eq!((site.mounts("db")[0].as_str(), site.nodes("db")), ("/db=demo_db/content", vec![id("m1")]));
    assert_eq!(site.spec("db").storage.as_ref().unwrap().relative[0].import, "/srv/demo/db");
    let name = site.spec("db").mounts().next().unwrap().source.clone();
    site.put_volume("m1", &name);
    let tasks = site.tasks();
    site.imports.clear();
    site.apply(&services, "v: ").unwrap();
    assert_eq!((site.nodes("db"), site.tasks()), (vec![], tasks.clone()));
    // The folder is out of date by now.
    let revisions = site.cluster.history().revisions;
    site.run(Request::of_rollback(&revisions[0], revisions.last().unwrap())).unwrap();
    assert_eq!(site.tasks(), tasks);
}

#[test]
fn data_is_not_left_behind_when_its_path_is_renamed_or_its_project_is_moved() {
    let mut site = Site::new();
    site.apply(&["db: volumes: ['./data:/db']"], "").unwrap();
    let name = site.spec("db").mounts().next().unwrap().source.clone();
    site.put_volume("w2", &name);
    let refusal = site.apply(&["db: volumes: ['../data:/db']"], "").unwrap_err();
    assert!(refusal.starts_with("/db was ./data and is now ../data") && refusal.contains(&name), "{refusal}");
    site.apply(&["db: volumes: ['../data:/db', './data:/old']"], "").unwrap();

    let mut site = Site::new();
    site.directory = "/srv/old";
    site.client_node = Some(id("m1"));
    site.apply(&["db: volumes: ['./data:/db']"], "").unwrap();
    site.directory = "/srv/new";
    site.apply(&["db: volumes: ['./data:/db']"], "").unwrap();
    assert_eq!((site.mounts("db"), site.nodes("db")), (vec!["/db=/srv/new/data".to_owned()], vec![id("m1")]));
}

#[test]
fn an_apply_closes_the_ports_on_internal_networks_also_with_swarms_life_cycle() {
    let deploy = "deploy: {restart_policy: {condition: any}, update_config: {parallelism: 2}}";
    for (is_swarm, expected) in [(false, 0), (true, 1)] {
        let mut site = Site { is_swarm, ..Site::new() };
        let service = format!("db: ports: ['5432:5432'], networks: [back], {deploy}");
        // The helper closes the last brace.
        site.apply(&[&service], "}\nnetworks: {back: {internal: true}").unwrap();
        site.cluster.settle();
        assert_eq!(site.cluster.service("demo_db").endpoint.ports.len(), expected, "{is_swarm}");
    }
}

#[test]
fn files_from_two_directories_do_not_share_a_path_by_its_name() {
    let mut site = Site::new();
    site.apply(&["one: volumes: ['./data:/d']"], "").unwrap();
    site.directory = "/laptop/two";
    site.how.force = true;
    let refusal = site.apply(&["two: volumes: ['./data:/d']"], "").unwrap_err();
    assert!(
        refusal.starts_with("./data is storage of demo_one already, which was applied from /laptop/demo"),
        "{refusal}"
    );
    // The same project from another checkout, with a further service.
    site.apply(&["one: volumes: ['./data:/d']", "two: volumes: ['./data:/d']"], "").unwrap();
}

#[test]
fn writers_of_a_host_path_go_to_its_content_and_stay() {
    let mut site = Site::new();
    site.put_path("m1", "/srv/a/x", FoundPath::default());
    site.put_path("w1", "/srv/a", FoundPath { is_empty: true, ..FoundPath::default() });
    site.put_path("w1", "/media", FoundPath::default());
    site.put_path("w2", "/media", FoundPath::default());
    NODES.iter().for_each(|node| site.put_path(node, "/nas", FoundPath { is_shared: true, ..FoundPath::default() }));
    site.put_path("w2", "/srv/new", FoundPath { is_empty: true, ..FoundPath::default() });
    let mut services = vec![
        "a: volumes: ['/srv/a:/a:ro']",
        "x: volumes: ['/srv/a/x:/x']",
        "new: volumes: ['/srv/new:/new']",
        "reader: volumes: ['/media:/media:ro']",
        "free: volumes: ['/nas:/nas', '/etc/localtime:/etc/localtime', '/dev/dri:/dev/dri', '/run/a.sock:/a.sock']",
    ];
    site.apply(&services, "").unwrap();
    let nodes = |site: &Site| ["a", "x", "new", "reader", "free"].map(|key| site.nodes(key));
    let expected = [vec![id("m1")], vec![id("m1")], vec![id("w2")], vec![id("w1"), id("w2")], vec![]];
    assert_eq!(nodes(&site), expected);
    site.put_path("w2", "/srv/a", FoundPath::default());
    site.facts.surveys.remove(&id("w1"));
    site.apply(&services, "").unwrap();
    assert_eq!((nodes(&site), site.changes), (expected, 0));

    site.put_path("w2", "/srv/new", FoundPath::default());
    services[2] = "new: volumes: ['/srv/new:/new'], deploy: {placement: {constraints: [node.hostname==m1]}}";
    assert!(site.apply(&services, "").unwrap_err().starts_with("/srv/new is on node w2, where demo_new can no longer"));
    site.put_path("m1", "/srv/new", FoundPath::default());
    site.apply(&services, "").unwrap();
    assert_eq!(site.nodes("new"), [id("m1")]);
}

#[test]
fn a_new_host_path_is_not_created_while_a_node_that_may_have_it_is_silent() {
    let mut site = Site::new();
    site.facts.surveys.remove(&id("w1"));
    let refusal = site.apply(&["db: volumes: ['/srv/db:/db']"], "").unwrap_err();
    assert!(refusal.starts_with("node w1 did not answer, and may have /srv/db"), "{refusal}");
}

#[test]
fn a_first_writer_gathers_the_readers_of_a_path() {
    let mut site = Site::new();
    let mut services = vec!["a: volumes: ['/srv/x:/x:ro']", "b: volumes: ['/srv/x:/x:ro']"];
    site.apply(&services, "").unwrap();
    [("a", "m1"), ("b", "w1")].iter().for_each(|(key, node)| _ = site.start(key, node));
    services.push("writer: volumes: ['/srv/x:/x']");
    site.apply(&services, "").unwrap();
    assert_eq!(["a", "b", "writer"].map(|key| site.nodes(key)), [[id("w2")]; 3].map(Vec::from));
}

#[test]
fn an_earlier_stack_is_recorded_where_it_runs_and_no_task_changes() {
    let mut site = Site::new();
    let services = [
        "notes: volumes: ['./notes:/notes', /cache]",
        "left: volumes: ['/srv/x:/x', 'v:/v']",
        "right: volumes: ['/srv/x:/x']",
    ];
    site.directory = "/srv/old";
    site.is_swarm = true;
    site.apply(&services, "v: ").unwrap();
    [("notes", "w1"), ("left", "m1"), ("right", "w2")].iter().for_each(|(key, node)| _ = site.start(key, node));
    site.put_volume("m1", "demo_v");
    let tasks = site.tasks();
    site.directory = "/laptop/demo";
    site.is_swarm = false;
    site.apply(&services, "v: ").unwrap();
    assert_eq!(site.tasks(), tasks);
    assert_eq!(["notes", "left", "right"].map(|key| site.nodes(key)), ["w1", "m1", "w2"].map(|node| vec![id(node)]));
    // Neither does a client that knows no storage.
    let specs: Vec<_> = site.cluster.services().iter().map(|service| service.spec.storage.clone()).collect();
    site.is_swarm = true;
    site.apply(&services, "v: ").unwrap();
    assert_eq!(site.tasks(), tasks);
    assert!(site.cluster.services().iter().map(|service| &service.spec.storage).eq(&specs));
}

#[test]
fn anonymous_volumes_belong_to_their_slot_and_volumes_from_shares_them() {
    let mut site = Site::new();
    site.facts.replaced.insert("demo_app".into(), Some(vec!["/image/".into(), "/conf".into()]));
    let services = ["app: volumes: [/own, './conf:/conf:ro'], tmpfs: /tmp", "copy: volumes_from: ['app:ro']"];
    site.apply(&services, "").unwrap();
    let own = ["/conf=", "/image=demo_app-{{.Task.Slot}}-image", "/own=demo_app-{{.Task.Slot}}-own", "/tmp="];
    assert_eq!(site.mounts("app"), own);
    assert_eq!(site.mounts("copy"), ["/conf=", "/image=demo_app-1-image", "/own=demo_app-1-own"]);
    assert!(site.spec("copy").mounts().all(|mount| mount.read_only));
    assert!(site.notes[0].starts_with("demo_app and demo_copy run together"), "{:?}", site.notes);
    // The image cannot be read this time.
    site.facts.replaced.insert("demo_app".into(), None);
    site.apply(&services, "").unwrap();
    assert_eq!(site.changes, 0);
}

#[test]
fn an_external_volume_must_exist_and_options_cannot_change() {
    let mut site = Site::new();
    let services = ["db: volumes: ['v:/v']"];
    let missing = site.apply(&services, "v: {external: true, name: old}").unwrap_err();
    assert!(missing.starts_with("external volume \"old\" not found:"), "{missing}");
    site.put_volume("w1", "old");
    site.apply(&services, "v: {external: true, name: old}").unwrap();
    assert_eq!(site.notes, ["demo_db runs on node w1, with the volume old"]);

    let options = BTreeMap::from([("type", "nfs"), ("device", ":/a")].map(|(key, value)| (key.into(), value.into())));
    site.facts
        .surveys
        .get_mut(&id("w2"))
        .unwrap()
        .volumes
        .insert("demo_v".into(), FoundVolume { driver: "local".into(), options });
    site.apply(&services, "v: {driver_opts: {type: nfs, device: ':/a'}}").unwrap();
    assert_eq!((site.once("db"), site.nodes("db")), (vec![], vec![]));
    let changed = site.apply(&services, "v: {driver_opts: {type: nfs, device: ':/b'}}").unwrap_err();
    assert!(changed.starts_with("the volume demo_v exists on node w2 with another driver"), "{changed}");
}

#[test]
fn services_in_one_network_namespace_follow_each_others_volumes() {
    let mut site = Site::new();
    site.apply(&["vpn: volumes: ['a:/a']", "app: volumes: ['b:/b'], network_mode: 'service:vpn'"], "a: , b: ").unwrap();
    let beside = |key| site.spec(key).storage.as_ref().unwrap().beside.clone();
    assert_eq!((beside("vpn"), beside("app")), (vec!["demo_b".to_owned()], vec!["demo_a".to_owned()]));
}

#[test]
fn each_kind_of_storage_is_recorded_by_its_name_in_the_file_and_outlives_its_services() {
    let mut site = Site::new();
    site.put_volume("w2", "old");
    let services = ["db: volumes: ['v:/v', 'old:/o', './data:/d', './conf:/c:ro', '/usr/src/shop:/s', /cache]"];
    site.apply(&services, "v: , old: {external: true}").unwrap();
    let list = |site: &Site| {
        let all = crate::inventory::list(&site.cluster.state(), STACK).unwrap().into_iter();
        all.map(|one| (one.storage.name, one.storage.origin, one.nodes.concat())).collect::<Vec<_>>()
    };
    let expected = [
        ("./data", Origin::Containers, ""),
        ("/usr/src/shop", Origin::External, "w2"),
        ("./conf", Origin::SentFiles, ""),
        ("db:/cache", Origin::Containers, ""),
        ("v", Origin::Containers, ""),
        ("old", Origin::External, "w2"),
    ];
    let mut expected = Vec::from(expected.map(|(name, origin, node)| (name.to_owned(), origin, node.to_owned())));
    assert_eq!(list(&site), expected);
    site.cluster.remove_services();
    expected.remove(2);
    assert_eq!(list(&site), expected);
}

#[test]
fn a_removed_stack_finds_its_folder_on_a_node_from_anywhere() {
    let mut site = Site::new();
    site.directory = "/srv/demo";
    site.client_node = Some(id("m1"));
    site.apply(&["db: volumes: ['./data:/db']"], "").unwrap();
    site.cluster.remove_services();
    site.directory = "/laptop/demo";
    site.client_node = None;
    let loss = site.apply(&["pg: volumes: ['./data:/db']"], "").unwrap_err();
    assert!(loss.starts_with("./data was /srv/demo/data on node m1, which is gone"), "{loss}");
    NODES.iter().for_each(|node| site.put_path(node, "/srv/demo/data", FoundPath::default()));
    site.apply(&["pg: volumes: ['./data:/db']"], "").unwrap();
    assert_eq!((site.mounts("pg"), site.nodes("pg")), (vec!["/db=/srv/demo/data".to_owned()], vec![id("m1")]));
}

#[test]
fn a_path_has_what_a_removed_stack_wrote_below_it() {
    let mut site = Site::new();
    site.apply(&["app: volumes: ['./data/db:/app/db']"], "").unwrap();
    let name = site.spec("app").mounts().next().unwrap().source.clone();
    site.put_volume("w1", &name);
    site.cluster.remove_services();
    let record = site.cluster.state().documents(&Kind::Stack.prefix()).remove(0);
    site.cluster.world.apply(Change::delete(&*record));
    assert!(site.apply(&["app: volumes: ['./data:/app']"], "").unwrap_err().contains(&name), "without a record");
    site.cluster.put(&record.path, record.content.clone());
    site.apply(&["app: volumes: ['./data:/app']"], "").unwrap();
    assert_eq!(site.mounts("app"), ["/app/db=demo_data-db/content", "/app=demo_data/content"]);
}

#[test]
fn new_storage_in_the_place_of_data_is_a_loss_also_after_a_removal() {
    for (before, after, expected) in [
        ("db: volumes: ['a:/db']", "db: volumes: ['b:/db']", "/db was a and is now b"),
        ("db: volumes: ['a:/db']", "pg: volumes: ['./a:/db']", "/db was a and is now ./a"),
        ("db: volumes: [/db]", "pg: volumes: [/db]", "/db was db:/db and is now pg:/db"),
    ] {
        let mut site = Site::new();
        site.apply(&[before], "a: , b: ").unwrap();
        let name = site.spec("db").mounts().next().unwrap().source.replace("{{.Task.Slot}}", "1");
        site.put_volume("w2", &name);
        for _ in 0..2 {
            let loss = site.apply(&[after], "a: , b: ").unwrap_err();
            assert!(loss.starts_with(expected), "{loss}");
            site.cluster.remove_services();
        }
    }
}

#[test]
fn a_renamed_writer_is_removed_first_and_another_checkout_must_say_so() {
    let mut site = Site::new();
    let is_removed_first =
        |site: &Site| site.text.find("remove service").unwrap() < site.text.find("create service").unwrap();
    site.apply(&["db: volumes: ['v:/v']"], "v: ").unwrap();
    site.apply(&["pg: volumes: ['v:/v']"], "v: ").unwrap();
    assert!(is_removed_first(&site), "{}", site.text);
    site.directory = "/ci/demo";
    let refusal = site.apply(&["postgres: volumes: ['v:/v']"], "v: ").unwrap_err();
    assert!(refusal.starts_with("demo_postgres would write to the volume demo_v beside demo_pg"), "{refusal}");
    site.how.prune = Prune::Labelled;
    site.apply(&["postgres: volumes: ['v:/v']"], "v: ").unwrap();
    assert!(is_removed_first(&site), "{}", site.text);
}

#[test]
fn storage_passes_to_another_service_only_after_its_writer_has_stopped() {
    let mut site = Site::new();
    site.apply(&["app: volumes: ['v:/v']"], "v: ").unwrap();
    let task = site.start("app", "w1");
    let split = ["app: depends_on: [db]", "db: volumes: ['v:/v']"];
    for _ in 0..2 {
        let refusal = site.apply(&split, "v: ").unwrap_err();
        assert!(refusal.starts_with("demo_db would write to the volume demo_v while the present tasks"), "{refusal}");
        site.apply(&["app: init: true"], "v: ").unwrap();
    }
    site.report(task, TaskState::Shutdown);
    site.apply(&split, "v: ").unwrap();
    site.start("db", "w1");
    site.apply(&["app: volumes: ['v:/v']", split[1]], "v: ").expect("services may share it");
}

#[test]
fn a_return_to_storage_that_was_replaced_is_a_loss() {
    let mut site = Site::new();
    let first = ["db: volumes: ['a:/db']"];
    let second = ["db: volumes: ['b:/db']"];
    site.apply(&first, "a: , b: ").unwrap();
    site.put_volume("w2", "demo_a");
    site.apply(&[second[0], "backup: volumes: ['a:/a:ro']"], "a: , b: ")
        .expect_err("only another service reads the data");
    site.apply(&["db: volumes: ['a:/old:ro', 'b:/db']"], "a: , b: ").unwrap();
    site.put_volume("w2", "demo_b");
    assert!(site.apply(&first, "a: , b: ").unwrap_err().starts_with("/db was b and is now a"));
    site.apply(&second, "a: , b: ").unwrap();
    for _ in 0..2 {
        let loss = site.apply(&first, "a: , b: ").unwrap_err();
        assert!(loss.starts_with("/db was b and is now a"), "{loss}");
        site.cluster.remove_services();
    }
    site.apply(&second, "a: , b: ").unwrap();
    let revisions = site.cluster.history().revisions;
    let loss = site.run(Request::of_rollback(&revisions[0], revisions.last().unwrap())).unwrap_err();
    assert!(loss.starts_with("demo_db would run without the data in b"), "{loss}");
}

#[test]
fn a_volume_of_an_image_that_could_not_be_read_is_not_dropped_without_consent() {
    let mut site = Site::new();
    site.apply(&["db: init: false"], "").unwrap();
    site.facts.replaced.insert("demo_db".into(), Some(vec!["/db".into()]));
    site.facts.present = site.facts.replaced.clone();
    for next in ["db: init: true", "db: volumes: ['v:/db']"] {
        let loss = site.apply(&[next], "v: ").unwrap_err();
        assert!(loss.starts_with("demo_db:/db starts without the data that the present tasks have"), "{loss}");
    }
    site.facts.present.insert("demo_db".into(), Some(Vec::new()));
    site.apply(&["db: init: true"], "").expect("only the new image has the volume");
}

#[test]
fn a_volume_that_no_node_has_reported_yet_is_data_too() {
    let mut site = Site::new();
    site.apply(&["db: volumes: ['a:/db']"], "a: ").unwrap();
    let task = site.assign("db", "w2");
    for state in [TaskState::Assigned, TaskState::Running] {
        site.report(task, state);
        assert!(site.apply(&["pg: volumes: ['b:/db']"], "b: ").unwrap_err().starts_with("/db was a and is now b"));
    }
}
