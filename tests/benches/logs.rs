//! A search through the archived logs of three nodes, beside `zstd -dc | grep` over the same files, and its memory.
//!
//! `SKEP=… SKEP_SHIM=… cargo bench -p skep-tests --bench logs [-- MEGABYTES]`, as root. The default is 1000 MB of text.

use std::process::{Command, Stdio};
use std::time::{Duration, Instant};

use anyhow::ensure;
use skep_tests::images::load_busybox;
use skep_tests::{Lab, eventually_within};

const TIMEOUT: Duration = Duration::from_secs(1800);
/// Polling interval for the memory of the client and the daemons.
const POLL: Duration = Duration::from_millis(5);
const RUNS: usize = 5;
/// Each node has a task of each service.
const SERVICES: usize = 2;
/// Bytes of a line, roughly.
const LINE: usize = 125;
/// A word in one of 100,000 lines, an expression, and one that ignores case.
const PATTERNS: [(&str, &str); 3] = [
    ("deadlock", "deadlock"),
    ("status=5[0-9]+ took=[0-9]{3}ms", "'status=5[0-9]+ took=[0-9]{3}ms'"),
    ("(?i)DeadLock", "-i DeadLock"),
];

/// An access log with random ids.
const PROGRAM: &str = r#"BEGIN { srand(SEED); for (n = 1; n <= LINES; n++) {
    printf "level=info request=%08x%08x method=GET path=/api/orders/%d user=%d status=%d took=%dms agent=Mozilla/5.0 %s\n",
        rand() * 2147483647, rand() * 2147483647, rand() * 1000000, rand() * 5000, n % 5000 ? 200 : 503, rand() * 300,
        n % 100000 == 1 ? "deadlock" : "ok" } }"#;

fn main() {
    let megabytes = std::env::args().skip(1).find_map(|argument| argument.parse::<usize>().ok()).unwrap_or(1000);
    let mut lab = Lab::up(1, 2, &[]);
    load_busybox(&lab);
    let nodes = lab.nodes();
    write(&lab, &nodes, megabytes * 1_000_000 / LINE / SERVICES / nodes.len());
    let files: Vec<_> =
        nodes.iter().map(|node| format!("{}/history/1/logs/*/*.zst", lab.daemon_root(node).display())).collect();
    let shell = |script: String| {
        let mut command = Command::new("sh");
        command.args(["-c", &script]).env("LC_ALL", "C");
        command
    };
    let count = |program: &str| {
        let output = shell(format!("{program} {} | wc -c", files.join(" "))).output().unwrap();
        String::from_utf8_lossy(&output.stdout).trim().parse::<u64>().unwrap() / 1_000_000
    };
    println!("{} MB of text in {} MB on {} nodes", count("zstd -dc"), count("cat"), nodes.len());
    let daemons: Vec<_> = nodes.iter().map(|node| lab.pid(node)).collect();
    for (pattern, for_grep) in PATTERNS {
        let mut ours = Vec::new();
        let mut theirs = Vec::new();
        for _ in 0..RUNS {
            ours.push(run(lab.skep_command("m1", &["stack", "logs", "--raw", "--grep", pattern, "shop"]), &daemons));
            theirs.push(run(shell(format!("zstd -dc {} | grep -E {for_grep}", files.join(" "))), &daemons));
        }
        assert_eq!(ours[0].lines, theirs[0].lines, "both find the same lines");
        println!("{pattern}: {} lines", ours[0].lines);
        println!("    skep stack logs: {:.2} s; zstd -dc | grep: {:.2} s (medians)", median(&ours), median(&theirs));
        report_memory(&ours);
    }
    let all = run(lab.skep_command("m1", "stack logs --raw shop"), &daemons);
    println!("all {} lines, merged: {:.2} s", all.lines, all.seconds);
    report_memory(&[all]);
}

/// Runs the tasks, removes them, and waits until only the archive has their lines.
fn write(lab: &Lab, nodes: &[String], lines: usize) {
    let options =
        "--mode global-job --label com.docker.stack.namespace=shop --log-opt max-size=-1 --log-opt max-file=1";
    let names: Vec<_> = (0..SERVICES).map(|number| format!("shop_{number}")).collect();
    for (seed, name) in names.iter().enumerate() {
        let awk = format!("awk -v SEED={seed} -v LINES={lines} '{PROGRAM}'");
        lab.skep("m1", &format!("service create -d --name {name} {options} busybox:test {awk}")).unwrap();
    }
    eventually_within(TIMEOUT, "all lines are written", || {
        let states = lab.docker("m1", &format!("service ps --format {{{{.CurrentState}}}} {}", names.join(" ")))?;
        ensure!(states.matches("Complete").count() == SERVICES * nodes.len(), "{states}");
        Ok(())
    });
    lab.docker("m1", &format!("service rm {}", names.join(" "))).unwrap();
    eventually_within(TIMEOUT, "all lines are archived", || {
        for node in nodes {
            ensure!(std::fs::read_dir(lab.daemon_root(node).join("containers"))?.count() == 0, "{node} has logs");
        }
        Ok(())
    });
}

struct Run {
    seconds: f64,
    lines: usize,
    /// The peak of the client's own memory, and the growth of each daemon's, in KiB.
    memory: Vec<u64>,
}

fn run(mut command: Command, daemons: &[u64]) -> Run {
    let before: Vec<_> = [0].into_iter().chain(daemons.iter().map(|pid| memory(*pid))).collect();
    let began = Instant::now();
    let mut child = command.stdout(Stdio::piped()).spawn().unwrap();
    let counter =
        Command::new("wc").arg("-l").stdin(child.stdout.take().unwrap()).stdout(Stdio::piped()).spawn().unwrap();
    let pids = [&[u64::from(child.id())], daemons].concat();
    let mut peaks = before.clone();
    while child.try_wait().unwrap().is_none() {
        peaks.iter_mut().zip(&pids).for_each(|(peak, pid)| *peak = memory(*pid).max(*peak));
        std::thread::sleep(POLL);
    }
    let seconds = began.elapsed().as_secs_f64();
    assert!(child.wait().unwrap().success(), "{command:?}");
    let lines = String::from_utf8_lossy(&counter.wait_with_output().unwrap().stdout).trim().parse().unwrap();
    Run { seconds, lines, memory: peaks.iter().zip(before).map(|(peak, before)| peak - before).collect() }
}

/// Anonymous memory in KiB; 0 for a process that has ended.
fn memory(pid: u64) -> u64 {
    let status = std::fs::read_to_string(format!("/proc/{pid}/status")).unwrap_or_default();
    let field = status.lines().find_map(|line| line.strip_prefix("RssAnon:")?.split_whitespace().next()?.parse().ok());
    field.unwrap_or_default()
}

fn median(runs: &[Run]) -> f64 {
    let mut seconds: Vec<_> = runs.iter().map(|run| run.seconds).collect();
    seconds.sort_by(f64::total_cmp);
    seconds[seconds.len() / 2]
}

fn report_memory(runs: &[Run]) {
    let Some(Run { memory, .. }) = runs.iter().max_by_key(|run| run.memory.iter().sum::<u64>()) else { return };
    println!("    memory: {} KiB in the client; the daemons grew by {:?} KiB", memory[0], &memory[1..]);
}
