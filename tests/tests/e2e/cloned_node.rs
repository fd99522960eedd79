//! A second host with a copy of a node's disk, and therefore with its certificate and its WireGuard key.

use std::process::Command;

use anyhow::ensure;
use skep_tests::{Lab, eventually};

#[test]
#[ignore = "needs root"]
fn a_refused_copy_leaves_the_tunnels_to_the_original_and_takes_over_when_that_is_gone() {
    let lab = Lab::up(1, 2, &[]);
    lab.docker("m1", "service create -d --name web --constraint node.role==manager -p 8080:80 skep/whoami").unwrap();
    let reaches_the_task = |node: &str| lab.http(node, 8080, "/health").map(drop);
    eventually("w1 reaches the task", || reaches_the_task("w1"));
    for node in ["w1", "w2"] {
        lab.lab(&["power-off", node]).unwrap();
    }
    std::fs::remove_dir_all(lab.daemon_root("w2")).unwrap();
    let copy = Command::new("cp").arg("-a").arg(lab.daemon_root("w1")).arg(lab.daemon_root("w2")).status();
    assert!(copy.unwrap().success());
    lab.lab(&["start", "w1"]).unwrap();
    eventually("w1 is back", || reaches_the_task("w1"));

    lab.lab(&["start", "w2"]).unwrap();
    eventually("the copy is refused", || {
        let error = lab.docker("w2", "info --format {{.Swarm.Error}}")?;
        ensure!(error.contains("has a copy of its disk"), "{error}");
        Ok(())
    });
    eventually("only the original has a tunnel", || {
        ensure!(reaches_the_task("w2").is_err(), "the copy reaches the task");
        reaches_the_task("w1")
    });

    lab.detect_failures();
    lab.lab(&["power-off", "w1"]).unwrap();
    eventually("the copy is the node now", || reaches_the_task("w2"));
}
