//! A single manager whose host has no network link, so no other node can confirm that it is alive.

use anyhow::ensure;
use skep_tests::{Lab, eventually};

const WHOAMI: &str = "skep/whoami:latest";

#[test]
#[ignore = "needs root"]
fn the_only_manager_keeps_its_tasks_without_its_address() {
    let lab = Lab::up(1, 0, &[]);
    lab.docker("m1", &format!("service create -d --name web --replicas 2 {WHOAMI}")).unwrap();
    lab.wait_for_running("m1", "web", 2);
    let before = lab.running("m1", "web");
    let address = format!("{}/24", lab.address("m1"));
    lab.lab(&format!("exec m1 -- ip address del {address} dev eth0")).unwrap();
    // A new daemon has no connection from before.
    lab.lab("kill m1").unwrap();
    lab.lab("start m1").unwrap();
    eventually("the node is in its cluster", || {
        let state = lab.docker("m1", "node inspect -f {{.Status.State}} self")?;
        ensure!(state.trim() == "ready", "it is {state}");
        Ok(())
    });
    lab.docker("m1", &format!("service create -d --name more {WHOAMI}")).unwrap();
    lab.wait_for_running("m1", "more", 1);
    assert_eq!(lab.running("m1", "web"), before, "the tasks from before are the same");
}
