//! Snapshots and backups of volumes that are being written, and restores from them.

use std::path::{Path, PathBuf};
use std::process::{Command, Stdio};

use anyhow::ensure;
use skep_tests::s3::{Server, restic, restic_command};
use skep_tests::{TIMEOUT, eventually, eventually_within};

use crate::counter::{Counter, facts};

/// Adds the target `near` on m1. Returns its folder and its password.
fn add_target(counter: &Counter) -> (PathBuf, String) {
    let folder = counter.lab.root("m1").join("backups");
    let added = counter.lab.skep("m1", &format!("backup-target add near node://m1{}", folder.display()));
    (folder, added.unwrap())
}

fn last_number(counter: &Counter) -> usize {
    counter.log().last().unwrap().0
}

fn packs(repository: &Path) -> Vec<PathBuf> {
    let folders = std::fs::read_dir(repository.join("data")).unwrap().flatten();
    let mut packs: Vec<_> =
        folders.flat_map(|dir| std::fs::read_dir(dir.path()).unwrap().flatten()).map(|pack| pack.path()).collect();
    packs.sort_by_key(|pack| pack.metadata().unwrap().len());
    packs
}

#[test]
#[ignore = "needs root"]
fn a_snapshot_brings_back_its_moment_and_keeps_what_it_replaces() {
    let counter = Counter::start(1);
    let lab = &counter.lab;
    let earliest = last_number(&counter);
    lab.skep("m1", "volume snapshot data good").unwrap();
    let latest = last_number(&counter) + 1;
    counter.refused("volume snapshot data good", "has a snapshot good already");
    counter.refused("volume snapshot data ../x", "letters, digits");
    counter.refused("volume restore data --from bad --yes", "has no snapshot bad");
    counter.refused("volume restore data --from good", "nothing was restored");
    counter.counts_on("w1");

    lab.skep("m1", "volume restore files --from good --as copy").unwrap();
    assert!(facts(&lab.daemon_root("w1").join("volumes/copy/_data")) == facts(&counter.files("w1")));
    assert_eq!(lab.docker("w1", "volume inspect --format {{.Labels.owner}} copy").unwrap(), "me\n");

    let before = counter.log();
    lab.skep("m1", "volume restore data --from good --yes").unwrap();
    assert!((earliest..=latest).contains(&(counter.continues_on("w1", &before) - 1)));
    let names = lab.skep("m1", "volume snapshot ls data --format {{.Name}}").unwrap();
    let replaced = names.strip_prefix("good\n").unwrap().trim();
    let kept = lab.daemon_root("w1").join(format!("volumes/.snapshots/data/{replaced}/_data/last"));
    assert!(std::fs::read_to_string(kept).unwrap().trim().parse::<usize>().unwrap() >= before.last().unwrap().0);
    lab.skep("m1", &format!("volume snapshot rm data good {replaced}")).unwrap();
    assert_eq!(lab.skep("m1", "volume snapshot ls --format {{.Volume}}").unwrap(), "files\n");
}

#[test]
#[ignore = "needs root"]
fn backups_on_a_node_run_their_hooks_and_restic_reads_them() {
    let counter = Counter::start(1);
    let lab = &counter.lab;
    counter.refused("volume backup data", "has no backup target");
    counter.refused("backup-target add wrong node://m1/proc/backups", "/proc/backups");
    let (folder, password) = add_target(&counter);
    counter.refused(&format!("backup-target add near node://m1{}2", folder.display()), "is elsewhere");
    let unmounted = folder.with_file_name("unmounted");
    std::fs::rename(&folder, &unmounted).unwrap();
    counter.refused("volume backup data", "mount the target's disk");
    counter.refused("cluster backup --to near", "mount the target's disk");
    assert!(!folder.exists());
    std::fs::rename(unmounted, &folder).unwrap();
    let repository = |volume: &str| folder.join("volumes").join(volume).display().to_string();
    let hook = |label: &str| lab.docker("m1", &["service", "update", "-d", "--label-add", label, "count"]).unwrap();
    hook("skep.backup.after=busybox touch /v/after");
    hook("skep.backup.before=echo no way >&2; exit 3");
    counter.refused("volume backup data", "code 3");
    let after = lab.daemon_root("w1").join("volumes/data/_data/after");
    eventually("the last hook has run", || Ok(std::fs::remove_file(&after)?));

    hook("skep.backup.before=echo ready >/v/before");
    hook("skep.backup.dump=echo dumped");
    lab.skep("m1", "volume set data skep.backup.keep=last=2").unwrap();
    (0..3).for_each(|_| drop(lab.skep("m1", "volume backup data").unwrap()));
    assert!(after.exists());
    let count =
        |volume| lab.skep("m1", &format!("volume backup ls {volume} --format {{{{.ID}}}}")).unwrap().lines().count();
    assert_eq!([count("data"), count("files")], [3, 3], "a backup by hand removes nothing");
    let listed = lab.skep("m1", "volume backup ls data --format {{.ID}}").unwrap();
    lab.skep("m1", &format!("volume backup rm data {}", listed.lines().next().unwrap())).unwrap();
    assert_eq!([count("data"), count("files")], [2, 3]);
    for (path, content) in [("/data/_data/before", "ready\n"), ("/data/dump", "dumped\n")] {
        assert_eq!(restic(&repository("data"), &password, &["dump", "latest", path]).unwrap(), content);
    }
    let restored = lab.root("m1").join("restored");
    restic(&repository("files"), &password, &["restore", "latest", "--target", restored.to_str().unwrap()]).unwrap();
    assert!(facts(&restored.join("data/_data")) == facts(&counter.files("w1")));
    lab.skep("m1", "volume backup verify files").unwrap();

    let pack = packs(Path::new(&repository("files"))).pop().unwrap();
    let mut bytes = std::fs::read(&pack).unwrap();
    bytes[100_000] ^= 1;
    std::fs::write(&pack, bytes).unwrap();
    let intact = facts(&counter.files("w1"));
    counter.refused("volume backup verify files", "damaged");
    counter.refused("volume restore files --yes", "damaged");
    assert!(facts(&counter.files("w1")) == intact);
    assert!(counter.log().iter().all(|(_, writer)| *writer == counter.log()[0].1), "the task was never replaced");

    let mended = lab.skep("m1", "volume backup files").unwrap();
    lab.skep("m1", "volume backup verify files").unwrap();
    restic(&repository("files"), &password, &["check", "--read-data"]).unwrap();
    damage_snapshot(&folder.join("volumes/files"), &mended);
    counter.refused("volume restore files --yes", "may be newer");
    lab.skep("m1", &format!("volume backup rm files {}", mended.trim())).unwrap();
    lab.skep("m1", "volume restore files --as copy --node w1").unwrap();
    assert!(facts(&lab.daemon_root("w1").join("volumes/copy/_data")) == intact);

    locks_hold_between_skep_and_restic(&counter, &folder.join("volumes/data"), &password);
}

fn damage_snapshot(repository: &Path, id: &str) {
    let mut files = std::fs::read_dir(repository.join("snapshots")).unwrap().flatten();
    let file = files.find(|file| file.file_name().to_string_lossy().starts_with(id.trim())).unwrap();
    std::fs::write(file.path(), "damaged").unwrap();
}

fn locks_hold_between_skep_and_restic(counter: &Counter, repository: &Path, password: &str) {
    let lab = &counter.lab;
    let restic = || restic_command(repository.to_str().unwrap(), password);
    let wait_for_locks = |count| {
        eventually("the repository has so many locks", || {
            let files = std::fs::read_dir(repository.join("locks"))?.flatten();
            ensure!(files.filter(|file| file.file_name().len() == 64).count() == count);
            Ok(())
        });
    };
    // It holds its lock until its input ends.
    let mut holder = restic().args(["backup", "--quiet", "--stdin"]).stdin(Stdio::piped()).spawn().unwrap();
    wait_for_locks(1);
    let ids = lab.skep("m1", "volume backup ls data --format {{.ID}}").unwrap();
    counter.refused(
        &format!("volume backup rm data {}", ids.lines().next().unwrap()),
        &format!("locked by process {}", holder.id()),
    );
    holder.wait().unwrap();
    wait_for_locks(0);

    // A pipe among the index files stops the backup while it has its lock.
    let pipe = repository.join("index").join("a".repeat(64));
    assert!(Command::new("mkfifo").arg(&pipe).status().unwrap().success());
    lab.skep("m1", "volume backup --detach data").unwrap();
    wait_for_locks(1);
    assert!(restic().arg("unlock").status().unwrap().success());
    wait_for_locks(1);
    let refusal = String::from_utf8(restic().arg("prune").output().unwrap().stderr).unwrap();
    assert!(refusal.contains("already locked") && refusal.contains("(skep)"), "{refusal}");
    std::fs::write(&pipe, "").unwrap();
    wait_for_locks(0);
}

#[test]
#[ignore = "needs root"]
fn a_scheduled_backup_replaces_a_node_that_is_lost() {
    let counter = Counter::start(1);
    let lab = &counter.lab;
    let files = facts(&counter.files("w1"));
    add_target(&counter);
    for volume in ["data", "files"] {
        lab.skep("m1", &["volume", "set", volume, "skep.backup=* * * * *"]).unwrap();
    }
    let earliest = last_number(&counter);
    // The next full minute may be a whole one away.
    eventually_within(2 * TIMEOUT, "both volumes have a backup", || {
        let listed = lab.skep("m1", "volume ls --cluster --format {{.Backup}}")?;
        anyhow::ensure!(listed.lines().all(|backup| backup.ends_with("ago")), "{listed}");
        Ok(())
    });
    counter.refused("backup-target rm near", "has scheduled backups");

    lab.detect_failures();
    lab.lab(&["power-off", "w1"]).unwrap();
    let before = counter.log();
    counter.wait_for_list("data w1 unavailable\nfiles w1 unavailable");
    counter.refused("volume restore data --yes", "--node-is-off");
    lab.skep("m1", "volume restore data --yes --node-is-off --node w2").unwrap();
    lab.skep("m1", "volume restore files --yes --node-is-off").unwrap();
    assert!(counter.continues_on("w2", &before) > earliest);
    assert!(facts(&counter.files("w2")) == files);

    lab.lab(&["start", "w1"]).unwrap();
    eventually("the old node keeps its data as snapshots", || {
        let listed = lab.skep("m1", "volume snapshot ls --format {{.Node}}-{{.Name}}")?;
        ensure!(listed.lines().filter(|line| line.starts_with("w1-diverged-")).count() == 2, "{listed}");
        ensure!(lab.docker("w1", "volume ls -q")?.is_empty());
        Ok(())
    });
}

#[test]
#[ignore = "needs root"]
fn a_bucket_is_tested_when_it_is_added_and_restic_reads_it() {
    let counter = Counter::start(1);
    let lab = &counter.lab;
    let Some(server) = Server::start(lab) else { return };
    let add = |url: &str, keys: &str| format!("backup-target add far {url} --endpoint {} {keys}", server.endpoint);
    let keys = format!("--keys-file {}", server.keys_file().display());
    counter.refused(&add("s3://backups/shop", ""), "--keys-file");
    counter.refused(&add("s3://missing/shop", &keys), "missing");
    lab.docker_with_input("m1", "secret create wrong -", "AWS_ACCESS_KEY_ID=tests\nAWS_SECRET_ACCESS_KEY=no").unwrap();
    counter.refused(&add("s3://backups/shop", "--secret wrong"), "key");
    assert_eq!(lab.skep("m1", "backup-target ls --format {{.Name}}").unwrap(), "");

    let password = lab.skep("m1", &add("s3://backups/shop", &keys)).unwrap();
    assert_eq!(lab.skep("m1", &add("s3://backups/shop", &keys)).unwrap(), password);
    lab.skep("m1", "volume backup files").unwrap();
    lab.skep("m1", "cluster backup --to far").unwrap();
    for path in ["volumes/files", "cluster"] {
        restic(&format!("s3:{}/backups/shop/{path}", server.endpoint), &password, &["check", "--read-data"]).unwrap();
    }
    counter.refused(&add("s3://backups/shop", &keys).replace(" far ", " other "), "password");
    drop(server);
    counter.refused("volume backup files", "has failed");
    counter.counts_on("w1");
}
