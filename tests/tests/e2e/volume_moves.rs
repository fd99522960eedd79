//! Volumes move with their services, and lose nothing that was written.

use anyhow::ensure;
use skep_tests::eventually;

use crate::counter::{Counter, facts};

#[test]
#[ignore = "needs root"]
fn volumes_follow_a_command_a_drain_and_a_constraint() {
    let counter = Counter::start(1);
    let lab = &counter.lab;
    let before = facts(&counter.files("w1"));
    lab.skep("m1", "volume move data w2").unwrap();
    counter.counts_on("w2");
    assert!(facts(&counter.files("w2")) == before);
    assert_eq!(lab.docker("w2", "volume inspect --format {{.Labels.owner}} files").unwrap(), "me\n");

    lab.docker("m1", "node update --availability pause m1").unwrap();
    lab.skep("m1", "node drain w2 --wait").unwrap();
    counter.counts_on("w1");
    lab.skep("m1", "node activate w2").unwrap();
    crate::kubectl::Kubectl::new(lab, "m1", "admin").run("drain w1 --force").unwrap();
    let volumes = lab.skep("m1", "volume ls --cluster").unwrap();
    assert_eq!(
        volumes.lines().filter(|line| line.split_whitespace().skip(1).take(2).eq(["w2", "current"])).count(),
        2,
        "{volumes}"
    );
    lab.skep("m1", "node activate w1").unwrap();
    lab.skep("m1", "node activate m1").unwrap();
    lab.docker("m1", "service update --constraint-add node.role==manager count").unwrap();
    counter.counts_on("m1");
    assert!(facts(&counter.files("m1")) == before);
    eventually("the other nodes have no volumes", || {
        ensure!(lab.docker("w1", "volume ls -q")? + &lab.docker("w2", "volume ls -q")? == "");
        Ok(())
    });
    counter.refused("volume move data w1", "scheduling constraints not satisfied");
    counter.refused("volume move data w9", "node w9 not found");
    counter.refused("volume move data --cancel", "is not being moved");
}

#[test]
#[ignore = "needs root"]
fn a_move_that_cannot_complete_leaves_the_service_running() {
    let counter = Counter::start(1);
    let lab = &counter.lab;
    lab.docker("w1", "create --name visitor -v files:/f busybox:test true").unwrap();
    counter.refused("volume move data w2", "the container visitor uses the volume files");
    lab.docker("w1", "rm visitor").unwrap();

    let replicas = lab.daemon_root("w2").join("volumes/.replicas");
    std::fs::create_dir_all(&replicas).unwrap();
    let replicas = replicas.to_str().unwrap();
    lab.lab(&["exec", "w2", "--", "mount", "-t", "tmpfs", "-o", "size=1m", "small", replicas]).unwrap();
    counter.refused("volume move data w2", "free");
    counter.counts_on("w1");
    lab.lab(&["exec", "w2", "--", "umount", "--lazy", replicas]).unwrap();

    lab.skep("m1", "volume move data w2").unwrap();
    counter.counts_on("w2");
}

#[test]
#[ignore = "needs root"]
fn a_move_outlasts_the_daemons_of_both_nodes_and_the_leader() {
    let counter = Counter::start(3);
    let lab = &counter.lab;
    // A task that does not stop holds the move in its last phase.
    let hold = "trap '' TERM; sleep 1000";
    let create = "service create --name slow --stop-grace-period 10m --mount src=data,dst=/v busybox:test sh -c";
    lab.docker("m1", &create.split(' ').chain([hold]).collect::<Vec<_>>()).unwrap();
    counter.wait_for_list("data w1 current count, slow\nfiles w1");
    let stopping = "data w1 current count, slow stopping\nfiles w1";
    lab.skep("m1", "volume move --detach data w2").unwrap();
    counter.wait_for_list(stopping);
    for node in ["w2", "w1", "m1"] {
        lab.lab(&["kill", node]).unwrap();
        lab.lab(&["start", node]).unwrap();
    }
    eventually("the move ends once the slow task has", || {
        for container in lab.docker("w1", "ps -q --filter name=slow")?.lines() {
            lab.docker("w1", &["kill", container])?;
        }
        ensure!(lab.skep("m1", "volume ls --cluster --format {{.Node}}")? == "w2\nw2\n");
        Ok(())
    });
    counter.counts_on("w2");

    lab.wait_for_running("m1", "slow", 1);
    lab.skep("m1", "volume move --detach data w1").unwrap();
    counter.wait_for_list(&stopping.replace("w1", "w2"));
    lab.skep("m1", "volume move data --cancel").unwrap();
    lab.docker("w2", &["kill", lab.docker("w2", "ps -q --filter name=slow").unwrap().trim()]).unwrap();
    counter.counts_on("w2");
}
