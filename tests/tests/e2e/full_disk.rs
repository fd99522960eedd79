//! A manager whose disk is full: acknowledged writes persist, tasks keep running, and it participates again once there
//! is space.
#![expect(clippy::unwrap_used, reason = "a test that cannot be set up fails")]

use std::path::Path;
use std::process::Command;

use anyhow::{Context, ensure};
use skep_tests::{Lab, eventually};

/// A file system of a few megabytes, unmounted when dropped.
struct SmallDisk(tempfile::TempDir);

impl SmallDisk {
    fn new() -> Self {
        let dir = tempfile::tempdir().unwrap();
        let mounted = Command::new("mount").args(["-t", "tmpfs", "-o", "size=256m", "tmpfs"]).arg(dir.path()).status();
        assert!(mounted.unwrap().success());
        Self(dir)
    }

    fn path(&self) -> &Path {
        self.0.path()
    }

    fn fill(&self) {
        let mut file = std::fs::File::create(self.path().join("fill")).unwrap();
        assert!(std::io::copy(&mut std::io::repeat(1), &mut file).is_err(), "it is full now");
    }

    fn free(&self) {
        std::fs::remove_file(self.path().join("fill")).unwrap();
    }
}

impl Drop for SmallDisk {
    fn drop(&mut self) {
        // Nothing can be done about a failure here; the next check of the machine would find the leftover mount.
        let _ = Command::new("umount").arg("-l").arg(self.0.path()).status();
    }
}

#[test]
#[ignore = "needs root"]
fn a_manager_whose_disk_was_full_recovers_when_space_is_freed() {
    let disk = SmallDisk::new();
    let lab = Lab::up_below(disk.path(), 1, 0, &[]);
    let create = "service create -d --name web --replicas 2 -p 8080:80 skep/whoami:latest";
    lab.docker("m1", create).unwrap();
    lab.wait_for_running("m1", "web", 2);
    eventually("the port answers", || lab.http("m1", 8080, "/health").map(drop));
    let tasks = lab.running("m1", "web");
    disk.fill();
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
    disk.free();
    eventually("writes are accepted again", || lab.create_config("m1", "after", b"x"));
    let configs = lab.docker("m1", "config ls --format {{.Name}}").unwrap();
    let lost: Vec<_> = acknowledged.iter().filter(|name| !configs.lines().any(|line| line == **name)).collect();
    assert!(lost.is_empty(), "acknowledged and lost: {lost:?}");
    assert_eq!(lab.running("m1", "web"), tasks, "no task was restarted");
}
