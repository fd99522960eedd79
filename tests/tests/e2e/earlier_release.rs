//! Nodes of two releases work together during an upgrade.
//!
//! `SKEP_RELEASE` lists directories, separated by colons, each with the `skep` and `skep-shim` of an earlier release.

use std::net::Ipv4Addr;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::thread::JoinHandle;
use std::time::Duration;

use anyhow::{Context, ensure};
use skep_test_support::missing::optional;
use skep_tests::api::Api;
use skep_tests::churn::client::Clients;
use skep_tests::load::Load;
use skep_tests::{Lab, Programs, eventually, host};

const IMAGE: &str = "skep/whoami:latest";

pub fn earlier_releases() -> Vec<PathBuf> {
    optional("SKEP_RELEASE").map_or_else(Vec::new, |folders| std::env::split_paths(&folders).collect())
}

/// The programs of one release, for a test of what only it does.
pub fn programs_of(commit: &str) -> Option<Programs> {
    let release = earlier_releases().into_iter().find(|folder| folder.ends_with(commit));
    if release.is_none() {
        skep_test_support::missing::left_out(&format!("the release {commit}"));
    }
    release.as_deref().map(programs)
}

pub fn programs(release: &Path) -> Programs {
    Programs { skep: release.join("skep"), shim: Some(release.join("skep-shim")) }
}

pub fn leader(lab: &Lab, from: &str) -> anyhow::Result<String> {
    let nodes = lab.docker(from, "node ls --format '{{.Hostname}} {{.ManagerStatus}}'")?;
    let line = nodes.lines().find(|l| l.ends_with("Leader")).context("no leader")?;
    Ok(line.split(' ').next().unwrap_or_default().to_owned())
}

pub fn wait_until_whole(lab: &Lab, from: &str) {
    eventually("every node is ready and every manager reachable", || {
        let nodes = lab.docker(from, "node ls --format '{{.Hostname}} {{.Status}} {{.ManagerStatus}}'")?;
        let is_well = |line: &str| line.contains(" Ready") && !line.contains("Unreachable");
        ensure!(nodes.lines().count() == lab.nodes().len() && nodes.lines().all(is_well), "{nodes}");
        leader(lab, from).map(drop)
    });
}

pub fn wait_for_copy(lab: &Lab, copy: &str) {
    eventually("the volume of a task from before the upgrade is recorded", || {
        let listed = lab.skep("m1", "volume ls --cluster")?;
        ensure!(listed.lines().any(|line| line.split_whitespace().take(3).eq(copy.split(' '))), "{listed}");
        Ok(())
    });
}

/// Asks a manager for all services without pause, until it is dropped or the manager is to be restarted.
struct Asker {
    stop: Arc<AtomicBool>,
    thread: JoinHandle<(usize, Vec<String>)>,
}

impl Asker {
    fn start(lab: &Lab, manager: &str) -> Self {
        let (stop, socket) = (Arc::new(AtomicBool::default()), lab.socket(manager).to_owned());
        let (seen, name) = (stop.clone(), manager.to_owned());
        let thread = std::thread::spawn(move || {
            let (mut answers, mut failures) = (0, Vec::new());
            while !seen.load(Ordering::Relaxed) {
                // One connection per request: reuse of idle connections is not under test.
                match Api::new(&socket, Duration::from_secs(30)).get("/services") {
                    Ok(_) => answers += 1,
                    Err(error) => failures.push(format!("{name}: {error:#}")),
                }
                std::thread::sleep(Duration::from_millis(20));
            }
            (answers, failures)
        });
        Self { stop, thread }
    }

    fn finish(self) {
        self.stop.store(true, Ordering::Relaxed);
        let (answers, failures) = self.thread.join().unwrap();
        assert!(answers > 0 && failures.is_empty(), "{answers} answers, and {failures:?}");
    }
}

/// Restarts a node's daemon with other programs, while the two other managers are asked all the time.
fn change(lab: &mut Lab, programs: &Programs, node: &str) {
    println!("{node} gets {}", programs.skep.display());
    let others: Vec<String> = lab.nodes().into_iter().filter(|n| n.starts_with('m') && n != node).collect();
    let askers: Vec<Asker> = others.iter().map(|manager| Asker::start(lab, manager)).collect();
    lab.restart_with(programs, &[node]);
    wait_until_whole(lab, &others[0]);
    askers.into_iter().for_each(Asker::finish);
}

/// Makes a manager the leader: the only other one that runs has missed a write, and so cannot win.
pub fn elect(lab: &mut Lab, programs: &Programs, manager: &str) {
    let others: Vec<&str> = ["m1", "m2", "m3"].into_iter().filter(|other| *other != manager).collect();
    let (behind, absent) = others.split_at(1);
    lab.stop(behind);
    eventually("a write succeeds", || lab.docker(manager, "node update --label-add missed=1 w1").map(drop));
    lab.stop(absent);
    lab.start_with(programs, behind);
    eventually("the manager leads", || {
        ensure!(leader(lab, manager)? == manager, "another one leads");
        Ok(())
    });
    lab.start_with(programs, absent);
    wait_until_whole(lab, manager);
}

/// Checks that each manager's writes are visible on all others.
fn writes_reach_everybody(lab: &Lab, name: &str) {
    let managers: Vec<String> = lab.nodes().into_iter().filter(|n| n.starts_with('m')).collect();
    for writer in &managers {
        let config = format!("{name}-{writer}");
        lab.create_config(writer, &config, b"content").unwrap();
        for reader in &managers {
            lab.docker(reader, &format!("config inspect {config}")).unwrap();
        }
    }
}

#[test]
#[ignore = "needs root"]
fn a_cluster_is_upgraded_node_by_node_while_clients_use_it() {
    for release in earlier_releases() {
        upgrade_from(&release);
    }
}

fn upgrade_from(release: &Path) {
    let (old, new) = (programs(release), Programs::current());
    let mut lab = Lab::up_with(old.clone(), &std::env::temp_dir(), 3, 2, &[]);
    lab.tolerate_silence();
    lab.docker("m1", "network create -d overlay --attachable back").unwrap();
    let create = format!("service create -d --name web --replicas 5 --network back -p 8080:80 {IMAGE}");
    lab.docker("m1", &create).unwrap();
    lab.wait_for_running("m1", "web", 5);
    let database = "--mount src=data,dst=/data --constraint node.hostname==w2";
    lab.docker("m1", &format!("service create -d --name db {database} {IMAGE}")).unwrap();
    lab.wait_for_running("m1", "db", 1);
    lab.docker("w1", &format!("run -d --name plain --restart always --network back {IMAGE}")).unwrap();
    let nodes = lab.nodes();
    nodes.iter().for_each(|node| eventually("the port answers", || lab.http(node, 8080, "/health").map(drop)));
    let processes = |lab: &Lab| -> Vec<_> { nodes.iter().map(|node| host::pids_of(&lab.cgroup(), node)).collect() };
    let before = (lab.running("m1", "web"), processes(&lab));

    let addresses: Vec<String> = nodes.iter().map(|node| format!("{}:8080", lab.address(node))).collect();
    let load = Load::start(&addresses, 4);
    let pid = lab.docker("w1", "inspect --format {{.State.Pid}} plain").unwrap();
    let vip = "{{range .Endpoint.VirtualIPs}}{{.Addr}} {{end}}";
    let vip = lab.docker("m1", &["service", "inspect", "--format", vip, "web"]).unwrap();
    let vip: Ipv4Addr = vip.split_whitespace().last().unwrap().split('/').next().unwrap().parse().unwrap();
    let names = ["web".to_owned(), "tasks.web".to_owned()];
    let namespace = format!("/proc/{}/ns/net", pid.trim());
    let inside = Clients::start(Path::new(&namespace), &names, (vip, 80).into(), &Arc::default());

    // Workers first, and one of them returns to the earlier release.
    change(&mut lab, &new, "w1");
    change(&mut lab, &old, "w1");
    change(&mut lab, &new, "w1");
    change(&mut lab, &new, "w2");
    // The first upgraded manager follows a leader of the earlier release, then leads two such managers, then is
    // downgraded.
    let first = nodes.iter().find(|n| n.starts_with('m') && **n != leader(&lab, "m1").unwrap()).unwrap().clone();
    change(&mut lab, &new, &first);
    writes_reach_everybody(&lab, "following");
    elect(&mut lab, &old, &first);
    assert_eq!(leader(&lab, &first).unwrap(), first, "the upgraded manager was never elected");
    writes_reach_everybody(&lab, "leading");
    change(&mut lab, &old, &first);
    writes_reach_everybody(&lab, "back");
    for manager in ["m1", "m2", "m3"] {
        change(&mut lab, &new, manager);
    }
    writes_reach_everybody(&lab, "upgraded");

    assert_eq!((lab.running("m1", "web"), processes(&lab)), before, "the same tasks, the same processes");
    let (answered, failures) = load.finish();
    assert!(answered > 0 && failures.is_empty(), "{answered} answers, and {failures:?}");
    let seen = inside.finish();
    assert!(seen.answers > 0 && seen.connections > 0 && seen.failures.is_empty(), "{seen:?}");
    wait_for_copy(&lab, "data w2 current");
    lab.docker("m1", "service update -d --env-add A=1 web").unwrap();
    eventually("the service is updated by the new release", || {
        let now = lab.running("m1", "web");
        ensure!(now.len() == 5 && now.iter().all(|task| !before.0.contains(task)), "{now:?}");
        Ok(())
    });
}
