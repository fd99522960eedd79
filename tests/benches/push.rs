//! The time from `git push` and its webhook until the new version answers, and the number of failed requests.
//!
//! `tests/scripts/bench-push` starts it. Three managers follow a repository by SSH.

use std::process::Command;
use std::sync::atomic::{AtomicBool, Ordering::Relaxed};
use std::thread::sleep;
use std::time::{Duration, Instant};

use anyhow::ensure;
use serde_json::Value;
use skep_tests::git::GitServer;
use skep_tests::{Lab, eventually, images};

/// A commit changes the last layer of the image.
const DOCKERFILE: &str = "FROM busybox:test\nRUN mkdir /site\nCOPY version /site/index.html\n";
const COMPOSE: &str = "
services:
  web:
    build: .
    command: httpd -f -p 80 -h /site
    init: true
    x-route: http://test
";
/// Of every version of the page.
const END: &str = "</html>";
const PLAIN_RUNS: usize = 5;
const KILLS: usize = 3;
/// Between two requests.
const PAUSE: Duration = Duration::from_millis(10);
const TIMEOUT: Duration = Duration::from_secs(120);

struct Shop {
    lab: Lab,
    git: GitServer,
    secret: String,
}

fn main() {
    let shop = Shop::new();
    println!("| | seconds until the new version answers | requests | failed |\n|---|---|---|---|");
    for (name, runs, kills) in [("a push", PLAIN_RUNS, false), ("with the leader killed", KILLS, true)] {
        let all: Vec<_> = (0..runs).map(|run| shop.release(&format!("{name} {run}{END}"), kills)).collect();
        let times: Vec<_> = all.iter().map(|(took, ..)| format!("{:.1}", took.as_secs_f64())).collect();
        let (requests, failed) =
            all.iter().fold((0, 0), |sum, (_, requests, failed)| (sum.0 + requests, sum.1 + failed));
        println!("| {name} | {} | {requests} | {failed} |", times.join(", "));
    }
}

fn field<'a>(output: &'a str, name: &str) -> &'a str {
    output.lines().find_map(|line| line.strip_prefix(name)).unwrap_or_else(|| panic!("{output}")).trim()
}

impl Shop {
    fn new() -> Self {
        let lab = Lab::up(3, 0, &["--daemon-arg=--dashboard=0.0.0.0:7443"]);
        let git = GitServer::start(&lab).unwrap().expect("git and sshd are there");
        images::load_busybox(&lab);
        for (name, text) in [("compose.yml", COMPOSE), ("Dockerfile", DOCKERFILE), ("version", END)] {
            std::fs::write(git.tree().join(name), text).unwrap();
        }
        let first = git.commit("First", &[]).unwrap();
        let output =
            lab.skep_command("m1", &["stack", "follow", "shop", "--interval", "0s", &git.ssh_url]).output().unwrap();
        let said = String::from_utf8([output.stdout, output.stderr].concat()).unwrap();
        git.authorize(field(&said, "Deploy key:")).unwrap();
        let shop = Self { lab, git, secret: field(&said, "Webhook secret:").to_owned() };
        shop.hook("m1");
        shop.wait_for_end("m1", &first);
        shop.lab.detect_failures();
        shop
    }

    /// The time, and the numbers of all and of failed requests until the release has ended.
    fn release(&self, version: &str, kills: bool) -> (Duration, usize, usize) {
        let nodes = self.lab.docker("m1", &["node", "ls", "--format", "{{.ManagerStatus}} {{.Hostname}}"]).unwrap();
        let leader = field(&nodes, "Leader");
        let has_ended = AtomicBool::new(false);
        let other = if leader == "m1" { "m2" } else { "m1" };
        std::fs::write(self.git.tree().join("version"), version).unwrap();
        let began = Instant::now();
        let measured = std::thread::scope(|scope| {
            let client = scope.spawn(|| {
                let mut took = None;
                let mut requests = 0;
                let mut failed = 0;
                while (took.is_none() || !has_ended.load(Relaxed)) && began.elapsed() < TIMEOUT {
                    match self.lab.http(other, 80, "/") {
                        Ok(page) if page.ends_with(version) => drop(took.get_or_insert_with(|| began.elapsed())),
                        Ok(page) if page.ends_with(END) => {}
                        other => {
                            eprintln!("after {:?}: {other:?}", began.elapsed());
                            failed += 1;
                        }
                    }
                    requests += 1;
                    sleep(PAUSE);
                }
                (took.expect("the new version answers"), requests, failed)
            });
            let commit = self.git.commit(version, &[]).unwrap();
            self.hook(other);
            if kills {
                // Halfway: the image is built, and the apply has begun.
                while !self.lab.skep(other, "stack history shop").unwrap().contains(&commit) {
                    assert!(began.elapsed() < TIMEOUT, "the apply does not begin");
                }
                self.lab.lab(&["kill", leader]).unwrap();
            }
            self.wait_for_end(other, &commit);
            has_ended.store(true, Relaxed);
            client.join().unwrap()
        });
        if kills {
            self.lab.lab(&["start", leader]).unwrap();
            eventually("all managers are back", || {
                let nodes = self.lab.docker(leader, &["node", "ls", "--format", "{{.Status}} {{.ManagerStatus}}"])?;
                ensure!(nodes.lines().all(|line| matches!(line, "Ready Leader" | "Ready Reachable")), "{nodes}");
                Ok(())
            });
        }
        measured
    }

    fn hook(&self, node: &str) {
        let url = format!("https://{}:7443/skep/hooks/shop", self.lab.address(node));
        let mut curl = Command::new("curl");
        curl.args(["-q", "-sfk", "--noproxy", "*", "-d", "{}", "-o", "/dev/null", &url]);
        assert!(curl.arg("-H").arg(format!("X-Gitlab-Token: {}", self.secret)).status().unwrap().success());
    }

    fn wait_for_end(&self, node: &str, commit: &str) {
        eventually("the commit is deployed", || {
            let state: Value = serde_json::from_str(&self.lab.skep(node, "stack following shop --json")?)?;
            let last = &state["last"];
            let is_pending = state["is_pending"] == true;
            ensure!(last["commit"]["id"].as_str().is_some_and(|id| id.starts_with(commit)) && !is_pending, "{state}");
            ensure!(last["failure"].as_str().is_none_or(str::is_empty), "{state}");
            Ok(())
        });
    }
}
