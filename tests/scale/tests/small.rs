//! What `tests/scripts/scale` does with a thousand nodes, with a few: so that it works when it is needed.

use std::time::Duration;

use anyhow::ensure;
use skep_proto::model::view::FULL_MESH;
use skep_scale::{Cluster, Fleet, Settings, run};
use skep_tests::{Lab, eventually};

#[test]
#[ignore = "needs root"]
fn simulated_nodes_join_run_tasks_and_are_replaced() {
    let settings = Settings { managers: 1, nodes: 10, density: 10, measured: Duration::from_secs(1), pictures: None };
    let report = run(&settings).unwrap();
    assert!(report.problems.is_empty(), "{:#?}", report.problems);
}

#[test]
#[ignore = "needs root"]
fn in_a_large_cluster_real_nodes_become_peers_when_they_need_each_other() {
    let cluster = Cluster { lab: Lab::up(1, 3, &[]) };
    let lab = &cluster.lab;
    // Nodes that are down count too.
    let fleet = Fleet::join(&cluster.access().unwrap(), FULL_MESH.try_into().unwrap()).unwrap();
    eventually("all nodes have described themselves", || {
        let described = cluster.nodes("m1")?.keys().filter(|name| name.starts_with('n')).count();
        ensure!(described == FULL_MESH, "{described}");
        Ok(())
    });
    drop(fleet);
    let wait_for_peers = |node: &str, wanted: &[&str]| {
        eventually(&format!("{node} reaches {wanted:?} and has no other real peer"), || {
            let output = lab.skep_command("m1", &format!("doctor --verbose --node {node}")).output()?;
            let text = String::from_utf8_lossy(&output.stdout);
            for other in ["m1", "w1", "w2", "w3"] {
                let check = text.lines().find(|line| line.contains(&format!("{node} -> {other}: tunnel: ")));
                let reaches = check.map(|line| !line.starts_with("FAILED"));
                ensure!(reaches == wanted.contains(&other).then_some(true), "{other}:\n{text}");
            }
            Ok(())
        });
    };
    wait_for_peers("w1", &["m1"]);

    let create = |name: &str, node: &str, more: &str| {
        let command = format!("service create -d --name {name} --constraint node.hostname=={node} {more} skep/whoami");
        lab.docker("m1", &command).unwrap();
        lab.wait_for_running("m1", name, 1);
    };
    lab.docker("m1", "network create -d overlay inner").unwrap();
    create("back", "w1", "--network inner");
    create("front", "w2", "--network inner -p 8080:80");
    eventually("a node without tasks routes to the published port", || lab.http("w3", 8080, "/").map(drop));
    wait_for_peers("w1", &["m1", "w2"]);
    wait_for_peers("w3", &["m1", "w2"]);

    lab.docker("m1", "service rm front").unwrap();
    wait_for_peers("w1", &["m1"]);
}
