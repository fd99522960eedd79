//! Standbys take over from a node that is lost, and no two nodes ever acknowledge writes at once.

use std::time::{Duration, Instant};

use anyhow::ensure;
use skep_tests::eventually;

use crate::counter::{Counter, facts};

/// Longer than a lease.
const LEASE_WAIT: Duration = Duration::from_secs(17);

/// Gives the counter a standby on w2, and waits until that has what was written so far. Returns that number.
fn protect(counter: &Counter, failover: &str) -> usize {
    counter.lab.docker("m1", "node update --availability pause m1").unwrap();
    let labels = format!("skep.standby=1 skep.standby.every=1s skep.failover={failover} skep.max-pause=1m");
    counter.lab.skep("m1", &format!("volume set data {labels}")).unwrap();
    has_copied(counter, "w2")
}

fn has_copied(counter: &Counter, standby: &str) -> usize {
    let number = counter.log().last().unwrap().0;
    let began = Instant::now();
    eventually(&format!("the standby on {standby} is up to date"), || {
        let waited = began.elapsed().as_secs();
        let listed = counter.lab.skep("m1", "volume ls --cluster --format {{.Standby}}")?;
        let behind = |line: &str| line.strip_prefix(standby)?.strip_circumfix(", ", " s behind")?.parse().ok();
        ensure!(listed.lines().all(|line| behind(line).is_some_and(|seconds: u64| seconds < waited)), "{listed}");
        Ok(())
    });
    number
}

/// Each container's acknowledgements follow all of those before it.
fn assert_one_writer(counter: &Counter) {
    let mut writers: Vec<String> = counter.log().into_iter().map(|(_, writer)| writer).collect();
    writers.dedup();
    assert!(writers.iter().enumerate().all(|(at, writer)| !writers[..at].contains(writer)), "{writers:?}");
}

#[test]
#[ignore = "needs root"]
fn a_node_that_is_cut_off_stops_before_its_standby_takes_over() {
    let counter = Counter::start(1);
    let lab = &counter.lab;
    let files = facts(&counter.files("w1"));
    let copied = protect(&counter, "auto");
    counter.refused("volume failover data", "is up and has the volume");
    lab.detect_failures();
    // Only the shim is left to stop the writer.
    let before = counter.log();
    lab.lab(&["cut", "w1"]).unwrap();
    lab.lab(&["kill", "w1"]).unwrap();
    assert!(counter.continues_on("w2", &before) > copied);
    assert!(facts(&counter.files("w2")) == files);

    lab.lab(&["start", "w1"]).unwrap();
    lab.lab(&["heal", "w1"]).unwrap();
    let copied = has_copied(&counter, "w1");
    assert!(lab.skep("m1", "volume snapshot ls data --format {{.Name}}").unwrap().starts_with("diverged-"));

    let before = counter.log();
    lab.lab(&["power-off", "w2"]).unwrap();
    assert!(counter.continues_on("w1", &before) > copied);
    assert_one_writer(&counter);
}

#[test]
#[ignore = "needs root"]
fn a_standby_takes_over_from_a_disk_that_has_turned_read_only() {
    let counter = Counter::start(1);
    let lab = &counter.lab;
    let copied = protect(&counter, "auto");
    // The container keeps its own mount and writes on, so only the lease can stop it.
    let before = counter.log();
    let folder = lab.daemon_root("w1").join("volumes/data").display().to_string();
    lab.lab(&["exec", "w1", "--", "mount", "--bind", "-o", "ro", &folder, &folder]).unwrap();
    assert!(counter.continues_on("w2", &before) > copied);
    assert_one_writer(&counter);
}

#[test]
#[ignore = "needs root"]
fn a_leased_volume_outlives_the_managers_or_its_standby_but_not_both() {
    let counter = Counter::start(1);
    let lab = &counter.lab;
    protect(&counter, "auto");
    let counts = || {
        let before = counter.log().len();
        std::thread::sleep(Duration::from_secs(2));
        counter.log().len() > before
    };
    lab.lab(&["kill", "m1"]).unwrap();
    std::thread::sleep(LEASE_WAIT);
    eventually("the standby's grants keep it running", || counts().ok_or_else(|| anyhow::anyhow!("it stands")));
    lab.lab(&["kill", "w2"]).unwrap();
    std::thread::sleep(LEASE_WAIT);
    assert!(!counts(), "it runs without a lease");
    lab.lab(&["start", "m1"]).unwrap();
    counter.counts_on("w1");
    assert!(counter.log().iter().all(|(_, writer)| *writer == counter.log()[0].1), "the same container continues");
}

#[test]
#[ignore = "needs root"]
fn without_a_lease_an_operator_decides() {
    let counter = Counter::start(1);
    let lab = &counter.lab;
    let copied = protect(&counter, "manual");
    lab.detect_failures();
    lab.lab(&["power-off", "w1"]).unwrap();
    // The copy is on disk, and needs no owner to be found again.
    lab.lab(&["power-off", "w2"]).unwrap();
    lab.lab(&["start", "w2"]).unwrap();
    let before = counter.log();
    counter.wait_for_list("data w1 unavailable\nfiles w1 unavailable");
    counter.refused("volume failover data", "--node-is-off");
    eventually("the standby's node is back", || lab.skep("m1", "volume failover files --node-is-off").map(drop));
    assert!(counter.continues_on("w2", &before) > copied);
    assert_one_writer(&counter);
}

#[test]
#[ignore = "needs root"]
fn a_damaged_copy_is_repaired_and_reported_and_takes_over_only_with_consent() {
    let counter = Counter::start(1);
    let lab = &counter.lab;
    // A small volume is scrubbed every ten seconds.
    std::fs::write(counter.files("w1").join("big"), "small").unwrap();
    protect(&counter, "manual");
    let copy = lab.daemon_root("w2").join("volumes/.standbys/data/volumes/files/_data/big");
    std::fs::write(&copy, "other").unwrap();
    eventually("the copy is repaired", || {
        let findings = String::from_utf8(lab.skep_command("m1", "doctor").output()?.stdout)?;
        ensure!(findings.contains("on node w2 was damaged"), "{findings}");
        Ok(())
    });
    assert_eq!(std::fs::read_to_string(&copy).unwrap(), "small");

    lab.detect_failures();
    lab.lab(&["power-off", "w1"]).unwrap();
    std::fs::remove_file(&copy).unwrap();
    let before = counter.log();
    counter.wait_for_list("data w1 unavailable\nfiles w1 unavailable");
    counter.refused("volume failover data --node-is-off", "its copy is damaged");
    lab.skep("m1", "volume failover data --node-is-off --accept-loss").unwrap();
    counter.continues_on("w2", &before);
}
