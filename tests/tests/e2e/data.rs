//! The data of a service is never replaced by an empty or older copy, written by two tasks, or pruned.

use std::path::{Path, PathBuf};

use anyhow::ensure;
use skep_tests::{Lab, eventually, images};

/// Locks the volume until a second after it is told to stop, and adds a row. One that finds the lock taken says so.
const DATABASE: &str = "trap 'sleep 1; rmdir /v/lock; exit' TERM; \
                        { mkdir /v/lock && echo row || echo second; } >>/v/table; sleep 600 & wait";

#[test]
#[ignore = "needs root"]
fn a_database_keeps_its_data_through_updates_drains_prunes_and_the_loss_of_its_node() {
    let lab = Lab::up(1, 2, &[]);
    images::load_busybox(&lab);
    lab.docker("w1", "run --rm -v data:/v busybox:test sh -c 'echo first >/v/table'").unwrap();
    wait_for_copies(&lab, &["data w1 local"]);
    create(&lab);
    wait_for_table(&lab, "w1", "first\nrow\n");
    wait_for_copies(&lab, &["data w1 current"]);

    lab.docker("m1", "service update -d --update-order start-first --force db").unwrap();
    wait_for_table(&lab, "w1", "first\nrow\nrow\n");
    it_keeps_running_on_a_drained_or_silent_node(&lab);
    no_prune_takes_the_volume(&lab);
    an_older_copy_is_used_only_on_request(&lab);
    a_lost_copy_is_given_up_only_on_request(&lab);

    lab.lab("start w1").unwrap();
    eventually("the node that returns says that it was removed", || {
        let error = lab.docker("w1", "info -f {{.Swarm.Error}}")?;
        ensure!(error.starts_with("this node was removed from the cluster"), "{error}");
        Ok(())
    });
}

fn it_keeps_running_on_a_drained_or_silent_node(lab: &Lab) {
    lab.wait_for_running("m1", "db", 1);
    let task = lab.running("m1", "db");
    lab.skep("m1", "node drain w1 --wait --leave-volumes").unwrap();
    wait_for_error(lab, "the volume data is on node w1");
    lab.skep("m1", "node activate w1").unwrap();
    assert_eq!(lab.docker("m1", "node inspect --format {{.Spec.Labels}} w1").unwrap(), "map[]\n");
    lab.docker("m1", "service update -d --label-add skep.volume-policy=stay db").unwrap();
    let refused = lab.skep("m1", "node drain w1 --wait").unwrap_err().to_string();
    assert!(refused.contains("db.1: the volume data is on node w1"), "{refused}");
    lab.skep("m1", "node activate w1").unwrap();
    wait_until_nothing_waits(lab);
    lab.detect_failures();
    lab.lab("kill w1").unwrap();
    wait_for_error(lab, "the volume data is on node w1");
    lab.lab("start w1").unwrap();
    wait_until_nothing_waits(lab);
    assert_eq!(lab.running("m1", "db"), task);
}

fn no_prune_takes_the_volume(lab: &Lab) {
    lab.docker("m1", "service scale -d db=0").unwrap();
    eventually("the database has stopped", || {
        ensure!(lab.containers("w1")?.is_empty(), "it runs");
        Ok(())
    });
    lab.docker("w1", "volume create unused").unwrap();
    lab.docker("w1", "container prune -f").unwrap();
    lab.docker("w1", "volume prune -af").unwrap();
    assert_eq!(lab.docker("w1", "volume ls -q").unwrap(), "data\n");
}

fn an_older_copy_is_used_only_on_request(lab: &Lab) {
    lab.docker("w2", "run --rm -v data:/v busybox:test sh -c 'echo older >/v/table'").unwrap();
    lab.docker("m1", "service rm db").unwrap();
    wait_for_copies(lab, &["data w1 current", "data w2 outdated"]);
    create(lab);
    wait_for_table(lab, "w1", "first\nrow\nrow\nrow\n");
    let refused = lab.skep("m1", "volume use data w2").unwrap_err().to_string();
    assert!(refused.contains("service db still uses data on node w1"), "{refused}");

    lab.lab("power-off w1").unwrap();
    wait_for_error(lab, "the volume data is on node w1");
    lab.docker("m1", "node rm --force w1").unwrap();
    wait_for_error(lab, "is on node w1, which was removed from the cluster");
    let doctor = lab.skep_command("m1", "doctor").output().unwrap();
    assert!(String::from_utf8_lossy(&doctor.stdout).contains("its volume data is on node w1"), "{doctor:?}");
    lab.skep("m1", "volume use data w2").unwrap();
    wait_for_table(lab, "w2", "older\nrow\n");
}

fn a_lost_copy_is_given_up_only_on_request(lab: &Lab) {
    lab.docker("w2", "swarm leave").unwrap();
    wait_for_error(lab, "the volume data is on node w2");
    let refused = lab.skep("m1", "volume use data m1").unwrap_err().to_string();
    assert!(refused.contains("add --empty"), "{refused}");
    lab.skep("m1", "volume use data m1 --empty").unwrap();
    wait_for_table(lab, "m1", "row\n");
}

fn create(lab: &Lab) {
    let flags = "service create -d --name db --stop-grace-period 1m --mount src=data,dst=/v busybox:test sh -c";
    lab.docker("m1", &flags.split(' ').chain([DATABASE]).collect::<Vec<_>>()).unwrap();
}

fn table(lab: &Lab, node: &str) -> anyhow::Result<PathBuf> {
    Ok(Path::new(lab.docker(node, "volume inspect --format {{.Mountpoint}} data")?.trim()).join("table"))
}

fn wait_for_table(lab: &Lab, node: &str, rows: &str) {
    eventually(&format!("the table on {node} is {rows:?}"), || {
        let found = std::fs::read_to_string(table(lab, node)?)?;
        ensure!(found == rows, "{found:?}");
        Ok(())
    });
}

fn wait_for_copies(lab: &Lab, copies: &[&str]) {
    eventually(&format!("the copies are {copies:?}"), || {
        let listed = lab.skep("m1", "volume ls --cluster")?;
        let rows = listed.lines().skip(1).map(|line| line.split_whitespace().take(3).collect::<Vec<_>>().join(" "));
        ensure!(rows.eq(copies.iter().copied()), "{listed}");
        Ok(())
    });
}

fn errors(lab: &Lab) -> anyhow::Result<String> {
    let live = ["running", "ready"].map(|state| {
        lab.docker("m1", &format!("service ps --no-trunc --filter desired-state={state} --format {{{{.Error}}}} db"))
    });
    live.into_iter().collect()
}

fn wait_for_error(lab: &Lab, wanted: &str) {
    eventually(&format!("the database waits: {wanted}"), || {
        let errors = errors(lab)?;
        ensure!(errors.contains(wanted), "{errors}");
        Ok(())
    });
}

fn wait_until_nothing_waits(lab: &Lab) {
    eventually("the database has one task", || {
        let errors = errors(lab)?;
        ensure!(errors == "\n", "{errors}");
        Ok(())
    });
}
