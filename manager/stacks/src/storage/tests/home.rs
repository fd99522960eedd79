//! Which node a new group gets.

use super::*;

#[test]
fn new_data_and_the_hosts_network_go_where_the_stack_has_data() {
    let mut site = Site::new();
    site.put_path("w1", "/srv/a", FoundPath::default());
    let services = [
        "a: volumes: ['/srv/a:/a']",
        "b: volumes: ['/srv/b:/b']",
        "c: network_mode: host",
        "db: volumes: ['v:/v']",
        "web: init: true",
    ];
    for _ in 0..2 {
        site.apply(&services, "v: ").unwrap();
        assert_eq!(["a", "b", "c"].map(|key| site.nodes(key)), [[id("w1")]; 3].map(Vec::from));
        assert_eq!(
            ["db", "web"].map(|key| site.spec(key).storage.as_ref().map(|own| own.home)),
            [Some(Some(id("w1"))), None]
        );
    }
    assert_eq!(site.changes, 0);
}

#[test]
fn a_copy_that_is_reported_after_the_apply_changes_no_service() {
    // An export sorts the constraints, and drops their spaces.
    let written = "node.labels.b != x, node.labels.a != x";
    for (first, second) in [("", ""), (written, written), (written, "node.labels.a!=x, node.labels.b!=x")] {
        let mut site = Site::new();
        for (node, constraints) in [("w1", first), ("w2", second)] {
            site.put_volume(node, "demo_v");
            let db = format!("db: volumes: ['v:/v'], deploy: {{placement: {{constraints: [{constraints}]}}}}");
            site.apply(&[&db], "v: ").unwrap();
        }
        assert_eq!(site.changes, 0, "{second}: {}", site.text);
    }
}

#[test]
fn a_service_and_its_data_go_to_the_node_with_its_gpu() {
    let mut site = Site::new();
    let services = ["a: gpus: all, volumes: ['v:/v']", "b: volumes: ['v:/v']"];
    for node in NODES {
        let allow = skep_proto::labels::ALLOW_LABEL.into();
        site.change_node(node, |node| _ = node.spec.annotations.labels.insert(allow, "device".into()));
    }
    assert!(site.apply(&services, "v: ").unwrap_err().starts_with("no node has the device nvidia.com/gpu=all"));
    site.facts.surveys.get_mut(&id("w2")).unwrap().devices.insert("nvidia.com/gpu=all".into());
    site.apply(&services, "v: ").unwrap();
    assert_eq!((site.nodes("a"), site.nodes("b")), (vec![id("w2")], vec![id("w2")]));
    site.facts.surveys.remove(&id("w2"));
    site.apply(&services, "v: ").unwrap();
    assert_eq!(site.changes, 0);
}

#[test]
fn the_socket_binds_a_service_to_the_managers_unless_a_worker_has_its_data() {
    let mut site = Site::new();
    site.put_volume("w1", "demo_v");
    let services = ["a: volumes: ['/run/docker.sock:/s']", "b: volumes: ['/run/docker.sock:/s', 'v:/v']"];
    for changes in [3, 0] {
        site.apply(&services, "v: ").unwrap();
        assert_eq!((site.nodes("a"), site.nodes("b"), site.changes), (vec![id("m1")], vec![], changes));
    }
}

#[test]
fn a_removed_service_stops_first_if_only_its_old_task_has_the_volume() {
    let mut site = Site::new();
    site.apply(&["pg: volumes: ['v:/v']"], "v: ").unwrap();
    site.start("pg", "w1");
    site.cluster.change_service("demo_pg", |own| own.spec.task.containers[0].mounts.clear());
    site.how.force = true;
    site.apply(&["db: volumes: ['v:/v']"], "v: ").unwrap();
    assert!(site.text.contains("demo_pg stops before demo_db starts"), "{}", site.text);
}
