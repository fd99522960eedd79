//! A service that writes to its volumes all the time, for the tests of moves, backups and standbys.

use std::os::unix::fs::MetadataExt;
use std::path::{Path, PathBuf};

use anyhow::ensure;
use skep_tests::{Lab, eventually, images};

/// Counts on from the last number in its volume, and acknowledges each number in a file of the host. A lost write or a
/// second writer would acknowledge a number twice.
const COUNTER: &str = "trap exit TERM; n=$(cat /v/last || echo 0); \
                       while :; do n=$((n + 1)); echo $n >/v/next; mv /v/next /v/last; echo $n $HOSTNAME >>/out/seen; sleep 0.05; done";

pub struct Counter {
    pub lab: Lab,
    out: tempfile::TempDir,
}

impl Counter {
    /// It begins on w1, with a second volume.
    pub fn start(managers: u16) -> Self {
        let lab = Lab::up(managers, 2, &[]);
        images::load_busybox(&lab);
        let out = skep_tests::shared_folder();
        let fill =
            "chown 999:998 /f; chmod 2750 /f; busybox dd if=/dev/urandom of=/f/big bs=1M count=8; ln /f/big /f/same";
        lab.docker("w1", "volume create --label owner=me files").unwrap();
        lab.docker("w1", &["run", "--rm", "-v", "files:/f", "busybox:test", "sh", "-c", fill]).unwrap();
        // It is there already; the command waits until the managers know that.
        lab.skep("m1", "volume move files w1").unwrap();
        // In the order into which `docker service update` sorts them, so that it replaces no task.
        let mounts = format!(
            "--mount type=bind,src={},dst=/out --mount src=data,dst=/v --mount src=files,dst=/f",
            out.path().display()
        );
        let create = format!("service create --name count {mounts} busybox:test sh -c");
        lab.docker("m1", &create.split(' ').chain([COUNTER]).collect::<Vec<_>>()).unwrap();
        let this = Self { lab, out };
        this.counts_on("w1");
        this
    }

    /// The numbers in the order of their acknowledgement, each with the container that wrote it.
    pub fn log(&self) -> Vec<(usize, String)> {
        let text = std::fs::read_to_string(self.out.path().join("seen")).unwrap_or_default();
        let entries = text.lines().map(|line| line.split_once(' ').unwrap());
        entries.map(|(number, writer)| (number.parse().unwrap(), writer.to_owned())).collect()
    }

    fn acknowledged(&self) -> usize {
        let numbers: Vec<usize> = self.log().into_iter().map(|(number, _)| number).collect();
        assert!(numbers.is_sorted_by(|a, b| a < b), "a number was acknowledged again: {numbers:?}");
        numbers.len()
    }

    pub fn counts_on(&self, node: &str) {
        self.wait_for_list(&format!("data {node} current count\nfiles {node} current count"));
        let before = self.acknowledged();
        eventually(&format!("it counts on {node}"), || {
            ensure!(!self.lab.docker(node, "ps -q --filter name=count")?.is_empty(), "it has no container there");
            ensure!(self.acknowledged() > before + 1, "it stands");
            Ok(())
        });
    }

    /// Waits until a container other than those so far has counted on that node. Returns its first number.
    pub fn continues_on(&self, node: &str, before: &[(usize, String)]) -> usize {
        let new = || self.log().into_iter().filter(|(_, writer)| before.iter().all(|(_, known)| known != writer));
        eventually(&format!("it continues on {node}"), || {
            ensure!(!self.lab.docker(node, "ps -q --filter name=count")?.is_empty(), "it has no container there");
            ensure!(new().count() > 1, "it stands: {}", self.lab.skep("m1", "volume ls --cluster")?);
            Ok(())
        });
        new().next().unwrap().0
    }

    /// Each line of `skep volume ls --cluster` begins like one of these.
    pub fn wait_for_list(&self, wanted: &str) {
        eventually(&format!("the volumes are {wanted:?}"), || {
            let listed = self.lab.skep("m1", "volume ls --cluster")?;
            let rows: Vec<String> =
                listed.lines().skip(1).map(|l| l.split_whitespace().collect::<Vec<_>>().join(" ")).collect();
            let is_like = rows.iter().zip(wanted.lines()).all(|(row, wanted)| row.starts_with(wanted));
            ensure!(is_like && rows.len() == wanted.lines().count(), "{listed}");
            Ok(())
        });
    }

    pub fn files(&self, node: &str) -> PathBuf {
        self.lab.daemon_root(node).join("volumes/files/_data")
    }

    pub fn refused(&self, command: &str, words: &str) {
        let text = self.lab.skep("m1", command).unwrap_err().to_string();
        assert!(text.contains(words), "{command}: {text}");
    }
}

pub fn facts(dir: &Path) -> (Vec<u8>, u32, u32, u32, u64) {
    let root = dir.metadata().unwrap();
    let big = dir.join("big");
    (std::fs::read(&big).unwrap(), root.uid(), root.gid(), root.mode(), big.metadata().unwrap().nlink())
}
