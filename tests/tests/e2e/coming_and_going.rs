//! Nodes that bring networks of their own, lose a link or their manager's address, and retire.

use std::net::TcpStream;

use anyhow::ensure;
use skep_tests::{Lab, eventually};

const PORT: u16 = 8080;

#[test]
#[ignore = "needs root"]
fn nodes_come_and_go_without_a_trap() {
    let mut lab = Lab::up(1, 2, &[]);
    let flags = format!("--mode global --constraint node.role==worker -p {PORT}:80");
    lab.docker("m1", &format!("service create -d --name web {flags} skep/whoami:latest")).unwrap();
    overlays_avoid_the_networks_of_nodes(&lab);
    lab.wait_for_running("m1", "web", 2);
    a_published_port_avoids_a_task_behind_a_cut_link(&lab);
    a_retired_node_refuses_visitors(&lab);
    a_worker_is_given_the_new_address_of_its_manager(&mut lab);
}

fn overlays_avoid_the_networks_of_nodes(lab: &Lab) {
    lab.docker("m1", "network create -d overlay --subnet 10.0.0.0/24 earlier").unwrap();
    lab.lab("exec w1 -- ip link add lan type bridge").unwrap();
    lab.lab("exec w1 -- ip address add 10.0.0.5/22 dev lan").unwrap();
    lab.lab("exec w1 -- ip link set lan up").unwrap();
    eventually("the overlap is a finding", || {
        let text = String::from_utf8(lab.skep_command("m1", "doctor").output()?.stdout)?;
        ensure!(text.contains("earlier (10.0.0.0/24) overlaps 10.0.0.0/22 of node w1"), "{text}");
        Ok(())
    });
    lab.docker("m1", "network create -d overlay later").unwrap();
    let subnet = lab.docker("m1", &["network", "inspect", "-f", "{{(index .IPAM.Config 0).Subnet}}", "later"]);
    assert_eq!(subnet.unwrap().trim(), "10.0.4.0/24");
}

/// The different answers to some requests that arrive at `w1`.
fn answers(lab: &Lab) -> anyhow::Result<usize> {
    let mut names = std::collections::BTreeSet::new();
    for _ in 0..20 {
        let answer = lab.http("w1", PORT, "/")?;
        names.extend(answer.lines().next().map(str::to_owned));
    }
    Ok(names.len())
}

fn a_published_port_avoids_a_task_behind_a_cut_link(lab: &Lab) {
    let wait_for_tasks = |wanted: usize| {
        eventually(&format!("{wanted} tasks answer all requests"), || {
            let found = answers(lab)?;
            ensure!(found == wanted, "{found} do");
            Ok(())
        });
    };
    wait_for_tasks(2);
    lab.lab("cut w1 w2").unwrap();
    wait_for_tasks(1);
    lab.lab("heal w1 w2").unwrap();
    wait_for_tasks(2);
}

fn a_retired_node_refuses_visitors(lab: &Lab) {
    assert!(lab.skep("m1", "node retire w2 --dry-run").unwrap().contains("stops"));
    lab.skep("m1", "node retire w2").unwrap();
    eventually("the node has left", || {
        let state = lab.docker("w2", "info -f {{.Swarm.LocalNodeState}}")?;
        ensure!(state.trim() == "error", "it is {state}");
        ensure!(TcpStream::connect((lab.address("w2"), PORT)).is_err(), "its port is open");
        Ok(())
    });
    lab.docker("w2", "swarm leave --force").unwrap();
}

fn a_worker_is_given_the_new_address_of_its_manager(lab: &mut Lab) {
    let before = lab.running("m1", "web");
    lab.lab("kill m1").unwrap();
    let new = format!("{}.200", lab.address("m1").rsplit_once('.').unwrap().0);
    lab.move_node("m1", &new);
    lab.lab("start m1").unwrap();
    lab.skep("w1", &format!("swarm reconnect {new}")).unwrap();
    lab.wait_for_node("m1", "w1", "ready");
    assert_eq!(lab.running("m1", "web"), before);
    let refusal = lab.skep("m1", &format!("swarm reconnect {new}")).unwrap_err().to_string();
    assert!(refusal.contains("this node is a manager"), "{refusal}");
}
