//! Key rotation while one node's daemon is down: its containers' connections survive.

use std::collections::BTreeSet;
use std::fs;

use anyhow::ensure;
use skep_tests::{Lab, eventually, images};

/// Starts a plain container on the network of the test.
fn run(lab: &Lab, node: &str, name: &str, command: &str) {
    let start = ["run", "-d", "--name", name, "--network", "sealed", "busybox:test", "sh", "-c", command];
    lab.docker(node, &start).unwrap();
}

/// Starts a server on the first worker, and a client on `from` that sends continuously over one connection.
fn connect(lab: &Lab, from: &str) {
    let server = format!("server-{from}");
    run(lab, "w1", &server, "nc -ll -p 7 > /said");
    let say = "sh -c 'while echo still; do sleep 0.1; done'";
    run(lab, from, "client", &format!("while ! nc {server} 7 -e {say}; do sleep 0.2; done"));
    eventually("lines arrive from the client", || {
        ensure!(lines_received(lab, from) > 0);
        Ok(())
    });
}

fn lines_received(lab: &Lab, from: &str) -> usize {
    lab.docker("w1", &format!("exec server-{from} cat /said")).unwrap().lines().count()
}

fn wait_for_traffic(lab: &Lab, from: &str, when: &str) {
    let before = lines_received(lab, from);
    eventually(when, || {
        ensure!(lines_received(lab, from) > before + 10);
        Ok(())
    });
}

/// A node's keys: the one in use, and all that it has.
fn keys(lab: &Lab, node: &str) -> (String, BTreeSet<String>) {
    let dir = lab.daemon_root(node).join("network/keys");
    let names = fs::read_dir(&dir).unwrap().map(|entry| entry.unwrap().file_name().into_string().unwrap());
    let all = names.filter_map(|name| name.strip_suffix(".key").map(str::to_owned)).collect();
    (fs::read_to_string(dir.join("current")).unwrap(), all)
}

fn rotate(lab: &Lab) {
    lab.docker("m1", "swarm ca --rotate -d").unwrap();
    for node in ["m1", "w1"] {
        eventually("the node has another key", || {
            ensure!(keys(lab, node).1.len() == 2);
            Ok(())
        });
    }
}

fn stop_daemon(lab: &Lab) {
    lab.detect_failures();
    lab.lab("kill w2").unwrap();
    lab.wait_for_node("m1", "w2", "down");
}

/// Waits until the nodes use new keys and have deleted the old ones.
fn wait_for_new_keys(lab: &Lab, before: &[(&str, String)]) {
    for (node, old) in before {
        eventually("the node uses its other key, and has forgotten the former", || {
            let (current, all) = keys(lab, node);
            ensure!(current != *old && all == BTreeSet::from([current]), "{all:?}");
            Ok(())
        });
    }
}

#[test]
#[ignore = "needs root"]
fn new_keys_wait_for_a_node_whose_daemon_is_down_until_it_is_back_or_removed() {
    let lab = Lab::up(1, 2, &[]);
    images::load_busybox(&lab);
    lab.docker("m1", "network create -d overlay --attachable sealed").unwrap();
    // The node whose daemon goes down, and a control node to distinguish its silence from a general outage.
    for node in ["w2", "m1"] {
        connect(&lab, node);
    }
    let current = |node: &'static str| (node, keys(&lab, node).0);

    stop_daemon(&lab);
    let before = [current("m1"), current("w1")];
    rotate(&lab);
    // Longer than a change of keys takes.
    for _ in 0..5 {
        wait_for_traffic(&lab, "w2", "the connection works while the daemon is down");
    }
    assert_eq!([current("m1"), current("w1")], before, "the former keys are in use");
    lab.lab("start w2").unwrap();
    wait_for_new_keys(&lab, &before);
    wait_for_traffic(&lab, "w2", "the connection works with the new keys");

    stop_daemon(&lab);
    let before = [current("m1"), current("w1")];
    rotate(&lab);
    wait_for_traffic(&lab, "w2", "the connection works while the daemon is down again");
    lab.docker("m1", "node rm --force w2").unwrap();
    wait_for_new_keys(&lab, &before);
    eventually("nothing arrives from a removed node", || {
        let before = lines_received(&lab, "w2");
        wait_for_traffic(&lab, "m1", "lines arrive from other nodes");
        ensure!(lines_received(&lab, "w2") == before);
        Ok(())
    });
}
