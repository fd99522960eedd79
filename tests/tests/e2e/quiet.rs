//! A cluster in which nothing happens costs next to nothing: its daemons sleep.
//!
//! Counted are the times that a thread went to sleep again, of all threads of a node's daemon and of the process beside it. That
//! does not depend on how fast the machine is or who else uses it.

use std::path::Path;
use std::time::Duration;

use anyhow::{Context, ensure};
use skep_tests::{Lab, eventually, host};

const IMAGE: &str = "skep/whoami:latest";
/// What is counted in one go: any timer that runs all the time shows in it.
const WINDOW: Duration = Duration::from_secs(10);
/// A node alone: some 75 were seen, for its session's heartbeats, the look at its volumes each second and sweeps. One more timer of
/// 100 ms makes 100 more.
const ALONE: u64 = 150;
/// One of three managers: 100 rounds of heartbeats, each sent to two others and answered by them, at two threads that wake each other.
/// Some 1000 were seen at the leader; openraft's ticks make 350 more.
const OF_THREE: u64 = 1300;

/// How often the threads of a process went to sleep since they began, by thread.
fn sleeps(pid: u64) -> anyhow::Result<Vec<(String, u64)>> {
    let mut threads = Vec::new();
    for thread in std::fs::read_dir(format!("/proc/{pid}/task"))?.flatten() {
        // The thread may have ended since the directory was read.
        let Ok(status) = std::fs::read_to_string(thread.path().join("status")) else { continue };
        let field = |name: &str| status.lines().find_map(|line| line.strip_prefix(name)).map(str::trim);
        let count = field("voluntary_ctxt_switches:").context("the kernel counts switches")?.parse()?;
        threads.push((format!("{} {}", thread.file_name().display(), field("Name:").unwrap_or_default()), count));
    }
    Ok(threads)
}

/// How often any thread of a node's processes wakes up in a window, and which ones do.
fn wakes(daemon: u64, root: &Path) -> anyhow::Result<(u64, String)> {
    let pids: Vec<u64> = host::name_servers(root).into_iter().chain([daemon]).collect();
    ensure!(pids.len() == 2, "a node has a daemon and one process beside it: {pids:?}");
    let count = || pids.iter().map(|pid| sleeps(*pid)).collect::<anyhow::Result<Vec<_>>>();
    let before = count()?.concat();
    std::thread::sleep(WINDOW);
    let mut woken: Vec<(u64, String)> = Vec::new();
    for (thread, after) in count()?.concat() {
        let earlier = before.iter().find(|(name, _)| *name == thread).map_or(0, |(_, count)| *count);
        woken.push((after - earlier, thread));
    }
    woken.sort_unstable_by(|a, b| b.cmp(a));
    let who: Vec<String> = woken.iter().take(8).map(|(count, thread)| format!("{thread}: {count}")).collect();
    Ok((woken.iter().map(|(count, _)| count).sum(), who.join(", ")))
}

/// Waits until every node of a lab has at most `most` wake-ups in a window.
fn wait_until_quiet(lab: &mut Lab, most: u64) {
    let daemons: Vec<_> = lab.nodes().into_iter().map(|node| (lab.pid(&node), lab.root(&node), node)).collect();
    std::thread::scope(|scope| {
        for (pid, root, node) in daemons {
            scope.spawn(move || {
                eventually(&format!("{node} sleeps"), || {
                    let (count, who) = wakes(pid, &root)?;
                    println!("{node}: {count} in {} s; {who}", WINDOW.as_secs());
                    ensure!(count <= most, "{count} wake-ups in {} s, {most} are expected: {who}", WINDOW.as_secs());
                    Ok(())
                });
            });
        }
    });
}

#[test]
#[ignore = "needs root"]
fn the_only_manager_sleeps_when_nothing_happens() {
    let mut lab = Lab::up(1, 0, &[]);
    lab.docker("m1", &format!("service create -d --name web --replicas 10 {IMAGE}")).unwrap();
    lab.wait_for_running("m1", "web", 10);
    wait_until_quiet(&mut lab, ALONE);
    eventually("the kernel reports nothing", || {
        let reported = lab.lab("exec m1 -- sh -c 'timeout 3 ip monitor link address route || true'")?;
        ensure!(reported.is_empty(), "{reported}");
        Ok(())
    });
}

#[test]
#[ignore = "needs root"]
fn three_managers_wake_up_for_their_heartbeats_and_little_else() {
    let mut lab = Lab::up(3, 0, &[]);
    lab.docker("m1", &format!("service create -d --name web --replicas 6 {IMAGE}")).unwrap();
    lab.wait_for_running("m1", "web", 6);
    wait_until_quiet(&mut lab, OF_THREE);
}
