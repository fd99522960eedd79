//! The tunnel as a second way to a node: for its session, and to find out whether its tasks still serve.

use std::collections::BTreeSet;

use anyhow::ensure;
use skep_tests::{Lab, eventually};

const IMAGE: &str = "skep/whoami:latest";
const PORT: u16 = 18_480;

/// The names of the tasks that answer on the published port.
fn answering(lab: &Lab) -> anyhow::Result<BTreeSet<String>> {
    let name = |answer: String| answer.lines().filter(|line| line.starts_with("Hostname")).collect();
    (0..12).map(|_| lab.http("m1", PORT, "/").map(name)).collect()
}

fn wait_for_answering(lab: &Lab, what: &str, count: usize) {
    eventually(what, || {
        let answers = answering(lab)?;
        ensure!(answers.len() == count, "{answers:?}");
        Ok(())
    });
}

#[test]
#[ignore = "needs root"]
fn a_worker_serves_without_the_clusters_port_and_without_its_daemon_until_its_host_is_gone() {
    let lab = Lab::up(1, 1, &[]);
    lab.docker("m1", &format!("service create -d --name web --mode global -p {PORT}:80 {IMAGE}")).unwrap();
    wait_for_answering(&lab, "both tasks answer", 2);

    let rule = "add table inet fault; add chain inet fault out { type filter hook output priority -500; }; \
                add rule inet fault out tcp dport 2377 drop";
    lab.lab(&["exec", "w1", "--", "nft", rule]).unwrap();
    lab.docker("m1", &format!("service create -d --name late --constraint node.role==worker {IMAGE}")).unwrap();
    lab.wait_for_running("m1", "late", 1);
    assert_eq!(lab.inspect("m1", "node", "w1").unwrap()["Status"]["Addr"], lab.address("w1"));

    lab.detect_failures();
    lab.lab("kill w1").unwrap();
    lab.wait_for_node("m1", "w1", "down");
    wait_for_answering(&lab, "its task keeps its traffic", 2);

    lab.lab("power-off w1").unwrap();
    wait_for_answering(&lab, "its task is withdrawn", 1);
}
