//! Volumes move with their services, and lose nothing that was written.
#![expect(clippy::unwrap_used, reason = "a test that cannot be set up fails")]

use std::os::unix::fs::MetadataExt;
use std::path::{Path, PathBuf};

use anyhow::ensure;
use skep_tests::{Lab, eventually, images};

/// Counts on from the last number in its volume, and acknowledges each number in a file of the host. A lost write or a
/// second writer would acknowledge a number twice.
const COUNTER: &str = "trap exit TERM; n=$(cat /v/last || echo 0); \
                       while :; do n=$((n + 1)); echo $n >/v/next; mv /v/next /v/last; echo $n >>/out/seen; sleep 0.05; done";

struct Counter {
    lab: Lab,
    seen: PathBuf,
}

impl Counter {
    /// It begins on w1, with a second volume.
    fn start(managers: u16) -> Self {
        let lab = Lab::up(managers, 2, &[]);
        images::load_busybox(&lab);
        let out = lab.root("m1").join("out");
        std::fs::create_dir(&out).unwrap();
        let fill =
            "chown 999:998 /f; chmod 2750 /f; busybox dd if=/dev/urandom of=/f/big bs=1M count=8; ln /f/big /f/same";
        lab.docker("w1", "volume create --label owner=me files").unwrap();
        lab.docker("w1", &["run", "--rm", "-v", "files:/f", "busybox:test", "sh", "-c", fill]).unwrap();
        // It is there already; the command waits until the managers know that.
        lab.skep("m1", "volume move files w1").unwrap();
        let mounts = format!(
            "--mount src=data,dst=/v --mount src=files,dst=/f --mount type=bind,src={},dst=/out",
            out.display()
        );
        let create = format!("service create --name count {mounts} busybox:test sh -c");
        lab.docker("m1", &create.split(' ').chain([COUNTER]).collect::<Vec<_>>()).unwrap();
        let this = Self { lab, seen: out.join("seen") };
        this.counts_on("w1");
        this
    }

    fn acknowledged(&self) -> Vec<usize> {
        let text = std::fs::read_to_string(&self.seen).unwrap_or_default();
        let numbers: Vec<usize> = text.lines().map(|line| line.parse().unwrap()).collect();
        assert!(numbers.is_sorted_by(|a, b| a < b), "a number was acknowledged again: {numbers:?}");
        numbers
    }

    fn counts_on(&self, node: &str) {
        self.wait_for_list(&format!("data {node} current count\nfiles {node} current count"));
        let before = self.acknowledged().len();
        eventually(&format!("it counts on {node}"), || {
            ensure!(!self.lab.docker(node, "ps -q --filter name=count")?.is_empty(), "it has no container there");
            ensure!(self.acknowledged().len() > before + 1, "it stands");
            Ok(())
        });
    }

    /// Each line of `skep volume ls --cluster` begins like one of these.
    fn wait_for_list(&self, wanted: &str) {
        eventually(&format!("the volumes are {wanted:?}"), || {
            let listed = self.lab.skep("m1", "volume ls --cluster")?;
            let rows: Vec<String> =
                listed.lines().skip(1).map(|l| l.split_whitespace().collect::<Vec<_>>().join(" ")).collect();
            let is_like = rows.iter().zip(wanted.lines()).all(|(row, wanted)| row.starts_with(wanted));
            ensure!(is_like && rows.len() == wanted.lines().count(), "{listed}");
            Ok(())
        });
    }

    fn files(&self, node: &str) -> PathBuf {
        self.lab.daemon_root(node).join("volumes/files/_data")
    }

    fn refused(&self, command: &str, words: &str) {
        let text = self.lab.skep("m1", command).unwrap_err().to_string();
        assert!(text.contains(words), "{command}: {text}");
    }
}

fn facts(dir: &Path) -> (Vec<u8>, u32, u32, u32, u64) {
    let (root, big) = (dir.metadata().unwrap(), dir.join("big"));
    (std::fs::read(&big).unwrap(), root.uid(), root.gid(), root.mode(), big.metadata().unwrap().nlink())
}

#[test]
#[ignore = "needs root"]
fn volumes_follow_a_command_a_drain_and_a_constraint() {
    let counter = Counter::start(1);
    let (lab, before) = (&counter.lab, facts(&counter.files("w1")));
    lab.skep("m1", "volume move data w2").unwrap();
    counter.counts_on("w2");
    assert!(facts(&counter.files("w2")) == before);
    assert_eq!(lab.docker("w2", "volume inspect --format {{.Labels.owner}} files").unwrap(), "me\n");

    lab.docker("m1", "node update --availability pause m1").unwrap();
    lab.skep("m1", "node drain w2 --wait").unwrap();
    counter.counts_on("w1");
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
