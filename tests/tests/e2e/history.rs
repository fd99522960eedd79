//! Logs, failures and changes outlive their tasks.

use std::io::{BufRead, BufReader};
use std::process::Stdio;

use anyhow::ensure;
use rustix::process::{Pid, Signal, kill_process};
use skep_tests::images::load_busybox;
use skep_tests::small_disk::SmallDisk;
use skep_tests::{Lab, eventually};

/// Creates a service of the stack `shop` that runs a script once on a node.
fn create(lab: &Lab, name: &str, node: &str, options: &str, script: &str) {
    let stack = "com.docker.stack.namespace=shop";
    let options = format!("--label {stack} --container-label {stack} --constraint node.hostname=={node} {options}");
    let create = format!("service create -d --name {name} --restart-condition none --stop-signal KILL {options}");
    lab.docker("m1", &format!("{create} busybox:test sh -c '{script}'")).unwrap();
}

fn until_shown(lab: &Lab, command: &str, expected: &str) {
    eventually(expected, || {
        let shown = lab.skep("m1", command)?;
        ensure!(shown.contains(expected), "{shown}");
        Ok(())
    });
}

/// Waits until a node has deleted the logs of all but `count` containers.
fn until_containers(lab: &Lab, node: &str, count: usize) {
    eventually("the containers' own logs are deleted", || {
        let left = std::fs::read_dir(lab.daemon_root(node).join("containers"))?.count();
        ensure!(left <= count, "{left} are left");
        Ok(())
    });
}

#[test]
#[ignore = "needs root"]
fn the_first_of_30_releases_keeps_its_line_and_its_cause() {
    let lab = Lab::up(1, 1, &[]);
    load_busybox(&lab);
    lab.docker("m1", "swarm update --task-history-limit 1").unwrap();
    let script = "echo release $R; [ $R = 1 ] && echo out of pages >&2 && exec tail /dev/zero; exec sleep 600";
    create(&lab, "shop_web", "w1", "-e R=1 --limit-memory 16m --update-monitor 1ms", script);
    until_shown(&lab, "stack failures shop", "out of memory");
    let mut follower = lab.skep_command("m1", "stack logs -f --raw --grep ^release shop");
    let mut follower = follower.stdout(Stdio::piped()).stderr(Stdio::null()).spawn().unwrap();
    let mut followed = BufReader::new(follower.stdout.take().unwrap()).lines().map(Result::unwrap);
    assert_eq!(followed.next().unwrap(), "release 1");
    for release in 2..=30 {
        let (from, to) = if release % 2 == 0 { ("w1", "m1") } else { ("m1", "w1") };
        let moved = format!("--constraint-rm node.hostname=={from} --constraint-add node.hostname=={to}");
        // The version of the service also changes while the update before it completes.
        eventually("the update is accepted", || {
            lab.skep("m1", &format!("service update -d --env-add R={release} {moved} shop_web")).map(drop)
        });
        assert_eq!(followed.next().unwrap(), format!("release {release}"));
        if release == 10 {
            ["kill", "start"].iter().for_each(|verb| drop(lab.lab(&[verb, "w1"]).unwrap()));
        }
    }
    follower.kill().and_then(|()| follower.wait()).unwrap();
    lab.docker("m1", "service rm shop_web").unwrap();
    ["m1", "w1"].iter().for_each(|node| until_containers(&lab, node, 0));

    let failures = lab.skep("m1", "stack failures shop").unwrap();
    assert!(
        failures.contains("@w1: out of memory (exit code 137)") && failures.contains("| out of pages"),
        "{failures}"
    );
    let releases: String = (1..=30).map(|release| format!("release {release}\n")).collect();
    assert_eq!(lab.skep("m1", "service logs --raw shop_web").unwrap(), releases);
    let found = lab.skep("m1", "stack logs --since 1d --grep pages shop").unwrap();
    assert!(found.starts_with("shop_web.1.") && found.ends_with("@w1    | out of pages\n"), "{found}");
    assert_eq!(lab.skep("m1", "stack logs --raw -n 2 shop").unwrap(), "release 29\nrelease 30\n");
    let changes = lab.skep("m1", "changes shop").unwrap();
    assert_eq!(changes.lines().filter(|line| line.contains("environment")).count(), 29, "{changes}");
    for (command, refusal) in [
        ("stack logs --grep ( shop", "unclosed group"),
        ("stack logs shpo", "no such stack: shpo"),
        ("stack metrics --step 7m shop", "multiple of 5m"),
    ] {
        let said = lab.skep("m1", command).unwrap_err().to_string();
        assert!(said.contains(refusal), "{command}: {said}");
    }

    lab.detect_failures();
    lab.lab(&["kill", "w1"]).unwrap();
    let output = lab.skep_command("m1", "stack logs --raw -n 2 shop").output().unwrap();
    assert_eq!(String::from_utf8_lossy(&output.stdout), "release 28\nrelease 30\n");
    assert!(String::from_utf8_lossy(&output.stderr).contains("the part of node w1 is missing"), "{output:?}");
}

#[test]
#[ignore = "needs root"]
fn a_full_disk_loses_old_logs_and_no_service() {
    let dir = tempfile::tempdir().unwrap();
    let disk = SmallDisk::mount(dir.path()).unwrap();
    // The one node sees the host's files: its small disk is mounted there.
    let mut lab = Lab::up_below(dir.path(), 1, 0, &[]);
    lab.tolerate_silence();
    load_busybox(&lab);
    create(&lab, "shop_web", "m1", "", "echo serving; exec sleep 600");
    create(&lab, "shop_old", "m1", "", "head -c 2000000 /dev/urandom | base64; echo the end; exit 3");
    until_shown(&lab, "stack failures shop", "| the end");
    lab.docker("m1", "service rm shop_old").unwrap();
    until_containers(&lab, "m1", 1);
    assert_eq!(lab.skep("m1", "stack logs --raw --grep 'the end' shop").unwrap(), "the end\n");
    let tasks = lab.running("m1", "shop_web");

    // Stop the daemon while the disk is filled, or `fill` could use the space that the archive frees.
    let daemon = Pid::from_raw(lab.pid("m1").try_into().unwrap()).unwrap();
    kill_process(daemon, Signal::STOP).unwrap();
    disk.fill().unwrap();
    kill_process(daemon, Signal::CONT).unwrap();
    eventually("the archive has made room", || {
        let room = rustix::fs::statvfs(dir.path())?;
        ensure!(room.f_bavail * room.f_frsize > 1 << 20, "the disk is full");
        Ok(())
    });
    eventually("only the lines of the existing task are left", || {
        let shown = lab.skep("m1", "stack logs --raw shop")?;
        ensure!(shown == "serving\n", "{} bytes", shown.len());
        Ok(())
    });
    until_shown(&lab, "stack failures shop", "non-zero exit (3)");
    disk.free().unwrap();
    eventually("the manager answers", || lab.docker("m1", "service ps shop_web").map(drop));
    assert_eq!(lab.running("m1", "shop_web"), tasks);
}
