//! Power cuts that lose the page cache, and records that are damaged in other ways.

use std::fs;
use std::path::Path;
use std::process::Command;

use anyhow::ensure;
use skep_tests::{Lab, Programs, eventually, images};

/// The generator of `tests/scripts/power-cuts`.
const GENERATOR: &str = concat!(env!("CARGO_MANIFEST_DIR"), "/power/main.py");

#[test]
#[ignore = "needs root"]
fn nothing_acknowledged_is_lost_on_ext4() {
    cut_during_work("ext4");
}

#[test]
#[ignore = "needs root"]
fn nothing_acknowledged_is_lost_on_xfs() {
    cut_during_work("xfs");
}

fn cut_during_work(file_system: &str) {
    let mut generator = Command::new("python3");
    generator.args(["-B", GENERATOR, file_system, "--seed", "1", "--cuts", "6"]);
    generator.env("SKEP", Programs::current().skep);
    generator.env("BUSYBOX", skep_test_support::programs::static_busybox());
    let output = generator.output().unwrap();
    let printed = [output.stdout, output.stderr].concat();
    assert!(output.status.success(), "{}", String::from_utf8_lossy(&printed));
}

#[test]
#[ignore = "needs root"]
fn a_node_with_a_disk_loses_what_it_has_not_flushed() {
    for file_system in ["ext4", "xfs"] {
        let lab = Lab::up(1, 0, &["--no-cluster", "--disks", file_system]);
        // The daemon flushes too, and writes nothing from here on.
        lab.lab("power-off m1").unwrap();
        let flushed = lab.root("m1").join("flushed");
        let unflushed = lab.root("m1").join("unflushed");
        fs::write(&flushed, "text").unwrap();
        fs::File::open(&flushed).unwrap().sync_all().unwrap();
        fs::write(&unflushed, "text").unwrap();
        // It keeps the old file system alive beyond the cut.
        let _open = fs::File::open(&flushed).unwrap();
        lab.lab("power-off m1").unwrap();
        assert_eq!(fs::read(&flushed).unwrap(), b"text", "{file_system}");
        assert_eq!(fs::read(&unflushed).unwrap(), b"", "{file_system}");

        fs::remove_file(&flushed).unwrap();
        lab.lab("power-off m1 --lose-journal").unwrap();
        assert_eq!(fs::read(&flushed).unwrap(), b"text", "{file_system}");
        lab.lab("start m1").unwrap();
    }
}

#[test]
#[ignore = "needs root"]
fn what_a_damaged_record_has_lost_is_a_finding_until_its_advice_is_followed() {
    let lab = Lab::up(1, 0, &[]);
    images::load_busybox(&lab);
    lab.docker("m1", "network create back").unwrap();
    lab.docker("m1", "volume create data").unwrap();
    lab.docker("m1", "run -d --name kept --restart always busybox:test sleep 999").unwrap();
    let lost = lab.docker("m1", "create --name lost busybox:test true").unwrap();
    lab.lab("power-off m1").unwrap();
    let root = lab.daemon_root("m1");
    let container = root.join("containers").join(lost.trim());
    let records = ["content/images.redb", "network/local.json", "volumes/data/volume.json", "state/agent.redb"];
    for record in records {
        fill_with_zeros(&root.join(record));
    }
    fill_with_zeros(&container.join("container.json"));
    fill_with_zeros(&container.join("container.flushed.json"));
    lab.lab("start m1").unwrap();

    let findings = || String::from_utf8(lab.skep_command("m1", "doctor").output().unwrap().stdout).unwrap();
    let damaged = [root.join("content/images.redb.damaged"), root.join("network/local.json.damaged")];
    for path in damaged.into_iter().chain([root.join("volumes/data"), container]) {
        let command = format!("rm {}{}", if path.is_dir() { "-r " } else { "" }, path.display());
        eventually(&format!("doctor advises {command}"), || {
            let found = findings();
            ensure!(found.contains("m1: records: ") && found.contains(&command), "{found}");
            Ok(())
        });
        lab.lab(&format!("exec m1 -- {command}")).unwrap();
    }
    eventually("the finding has ended", || {
        let found = findings();
        ensure!(!found.contains("records"), "{found}");
        Ok(())
    });

    // The container keeps the layers of its lost image.
    lab.docker("m1", "image prune --all --force").unwrap();
    lab.docker("m1", "restart -t 0 kept").unwrap();
    lab.docker("m1", "exec kept true").unwrap();
    images::load_busybox(&lab);
    lab.docker("m1", "network create --subnet 10.99.0.0/24 back").unwrap();
    let routes = lab.docker("m1", "run --rm --name lost --network back -v data:/data busybox:test ip route").unwrap();
    assert!(routes.contains("10.99.0.0/24"), "{routes}");
}

#[test]
#[ignore = "needs root"]
fn a_manager_with_a_wiped_log_says_so_and_runs_its_plain_containers() {
    let lab = Lab::up(1, 0, &[]);
    lab.docker("m1", "run -d --name kept --restart always skep/whoami:latest").unwrap();
    lab.lab("power-off m1").unwrap();
    fill_with_zeros(&lab.daemon_root("m1").join("raft/00000000.log"));
    lab.lab("start m1").unwrap();
    eventually("the daemon names the damage, and the container runs", || {
        let error = lab.docker("m1", "info --format {{.Swarm.Error}}")?;
        ensure!(error.contains("the raft log is damaged"), "{error}");
        ensure!(lab.docker("m1", "inspect --format {{.State.Running}} kept")?.trim() == "true");
        Ok(())
    });
    lab.docker("m1", "swarm leave --force").unwrap();
}

fn fill_with_zeros(path: &Path) {
    let size = fs::read(path).unwrap().len();
    fs::write(path, vec![0; size]).unwrap();
}
