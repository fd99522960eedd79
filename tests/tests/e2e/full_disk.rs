//! A manager whose disk is full: acknowledged writes persist, tasks keep running, and it participates again once there
//! is space.

use std::fs::File;
use std::io::Write;

use anyhow::{Context, ensure};
use skep_tests::small_disk::SmallDisk;
use skep_tests::{Lab, eventually, images};

#[test]
#[ignore = "needs root"]
fn a_manager_whose_disk_was_full_recovers_when_space_is_freed() {
    let dir = tempfile::tempdir().unwrap();
    let disk = SmallDisk::mount(dir.path()).unwrap();
    // The one node sees the host's files: its small disk is mounted there.
    let lab = Lab::up_below(dir.path(), 1, 0, &[]);
    let create = "service create -d --name web --replicas 2 -p 8080:80 skep/whoami:latest";
    lab.docker("m1", create).unwrap();
    lab.wait_for_running("m1", "web", 2);
    eventually("the port answers", || lab.http("m1", 8080, "/health").map(drop));
    let tasks = lab.running("m1", "web");
    let signals = tempfile::tempdir().unwrap();
    images::load_busybox(&lab);
    let script = "until [ -e /signals/end ]; do sleep 1; done; exit 7";
    lab.docker(
        "m1",
        &format!("run -d --name ends -v {}:/signals busybox:test sh -c '{script}'", signals.path().display()),
    )
    .unwrap();
    disk.fill().unwrap();
    // Also the last block of the daemon's log.
    let mut log = File::options().append(true).open(lab.root("m1").join("daemon.log")).unwrap();
    assert!(log.write_all(&[b' '; 1 << 16]).is_err());
    let content = vec![b'x'; 400_000];
    let mut acknowledged = Vec::new();
    let mut refused = 0;
    // The log uses up its preallocated space before it needs more.
    for n in 0..200 {
        let name = format!("c{n}");
        match lab.create_config("m1", &name, &content).is_ok() {
            true => acknowledged.push(name),
            false => refused += 1,
        }
        if refused == 2 {
            break;
        }
    }
    assert_eq!(refused, 2, "the disk was never full");
    lab.http("m1", 8080, "/health").unwrap();
    let refusal = lab.docker("m1", "create skep/whoami").unwrap_err().to_string();
    assert!(refusal.contains("no space left on device"), "{refusal}");
    eventually("the manager says why it has stopped", || {
        let refusal = lab.create_config("m1", "more", &content).err().context("a write was accepted")?.to_string();
        ensure!(refusal.contains("manager has stopped: it cannot write its log"), "{refusal}");
        let found = String::from_utf8(lab.skep_command("m1", "doctor").output()?.stdout)?;
        ensure!(found.contains("manager: it has stopped: it cannot write its log"), "{found}");
        Ok(())
    });
    let refusal = lab.docker("m1", "swarm leave").unwrap_err().to_string();
    assert!(refusal.contains("--force"), "{refusal}");
    File::create(signals.path().join("end")).unwrap();
    assert_eq!(lab.docker("m1", "wait ends").unwrap().trim(), "7");
    disk.free().unwrap();
    eventually("writes are accepted again", || lab.create_config("m1", "after", b"x"));
    let configs = lab.docker("m1", "config ls --format {{.Name}}").unwrap();
    let lost: Vec<_> = acknowledged.iter().filter(|name| !configs.lines().any(|line| line == **name)).collect();
    assert!(lost.is_empty(), "acknowledged and lost: {lost:?}");
    assert_eq!(lab.running("m1", "web"), tasks, "no task was restarted");
}
