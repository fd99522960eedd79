//! Upgrades under load: node by node from 0.6.0 on, and with all daemons stopped from earlier releases.
//!
//! `SKEP_RELEASE` lists directories, separated by colons, each with the `skep` and `skep-shim` of an earlier release.

use std::net::Ipv4Addr;
use std::path::{Path, PathBuf};
use std::process::Command;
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

fn earlier_releases() -> Vec<PathBuf> {
    optional("SKEP_RELEASE").map_or_else(Vec::new, |folders| std::env::split_paths(&folders).collect())
}

/// Those of the earlier releases whose nodes and clients work beside today's.
pub fn compatible_releases() -> Vec<Programs> {
    earlier_releases().iter().map(|release| programs(release)).filter(is_compatible).collect()
}

fn is_compatible(programs: &Programs) -> bool {
    version(programs) >= vec![0, 6, 0]
}

/// 0.2.0 calls itself 0.1.0.
fn version(programs: &Programs) -> Vec<u32> {
    let printed = String::from_utf8(Command::new(&programs.skep).arg("--version").output().unwrap().stdout).unwrap();
    printed.split_whitespace().nth(1).unwrap().split('.').map(|number| number.parse().unwrap()).collect()
}

/// The programs of one release, for a test of what only it does.
pub fn programs_of(commit: &str) -> Option<Programs> {
    let release = earlier_releases().into_iter().find(|folder| folder.ends_with(commit));
    if release.is_none() {
        skep_test_support::missing::left_out(&format!("the release {commit}"));
    }
    release.as_deref().map(programs)
}

fn programs(release: &Path) -> Programs {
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
        let stop = Arc::new(AtomicBool::default());
        let socket = lab.socket(manager).to_owned();
        let seen = stop.clone();
        let name = manager.to_owned();
        let thread = std::thread::spawn(move || {
            let mut answers = 0;
            let mut failures = Vec::new();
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

/// A cluster's containers, and clients that use its published port, its route and its names without pause.
struct InUse {
    tasks: Vec<String>,
    processes: Vec<Vec<u64>>,
    from_outside: Vec<Load>,
    from_inside: Clients,
}

impl InUse {
    fn start(old: &Programs) -> (Lab, Self) {
        let lab = Lab::up_with(old.clone(), &std::env::temp_dir(), 3, 2, &[]);
        lab.tolerate_silence();
        let has_routes = version(old) >= vec![0, 3, 0];
        lab.docker("m1", "network create -d overlay --attachable back").unwrap();
        // `Load` asks for this host.
        let route = if has_routes { "--label skep.route=http://test" } else { "" };
        let create = format!("service create -d --name web --replicas 5 --network back -p 8080:80 {route} {IMAGE}");
        lab.docker("m1", &create).unwrap();
        lab.wait_for_running("m1", "web", 5);
        let database = "--mount src=data,dst=/data --constraint node.hostname==w2";
        lab.docker("m1", &format!("service create -d --name db {database} {IMAGE}")).unwrap();
        lab.wait_for_running("m1", "db", 1);
        lab.docker("w1", &format!("run -d --name plain --restart always --network back {IMAGE}")).unwrap();
        let nodes = lab.nodes();
        for node in &nodes {
            eventually("the port answers", || lab.http(node, 8080, "/health").map(drop));
            if has_routes {
                eventually("the route answers", || lab.curl(node, "http://test/").map(drop));
            }
        }

        let load = |port: &u16| {
            let addresses: Vec<String> = nodes.iter().map(|node| format!("{}:{port}", lab.address(node))).collect();
            Load::start(&addresses, 2)
        };
        let ports: &[u16] = if has_routes { &[8080, 80] } else { &[8080] };
        let pid = lab.docker("w1", "inspect --format {{.State.Pid}} plain").unwrap();
        let vip = "{{range .Endpoint.VirtualIPs}}{{.Addr}} {{end}}";
        let vip = lab.docker("m1", &["service", "inspect", "--format", vip, "web"]).unwrap();
        let vip: Ipv4Addr = vip.split_whitespace().last().unwrap().split('/').next().unwrap().parse().unwrap();
        let names = ["web".to_owned(), "tasks.web".to_owned()];
        let namespace = format!("/proc/{}/ns/net", pid.trim());
        let in_use = Self {
            tasks: lab.running("m1", "web"),
            processes: processes(&lab),
            from_outside: ports.iter().map(load).collect(),
            from_inside: Clients::start(Path::new(&namespace), &names, (vip, 80).into(), &Arc::default()),
        };
        (lab, in_use)
    }

    /// Checks that no container has restarted and no request was lost, and that the new release can update a service.
    fn finish(self, lab: &Lab) {
        wait_for_copy(lab, "data w2 current");
        for load in self.from_outside {
            load.wait_for(load.answered() + 50);
            let (_, failures) = load.finish();
            assert!(failures.is_empty(), "{failures:?}");
        }
        let seen = self.from_inside.finish();
        assert!(seen.answers > 0 && seen.connections > 0 && seen.failures.is_empty(), "{seen:?}");
        assert_eq!(lab.running("m1", "web"), self.tasks);
        assert_eq!(processes(lab), self.processes);
        lab.docker("m1", "service update -d --env-add A=1 web").unwrap();
        eventually("the service is updated by the new release", || {
            let now = lab.running("m1", "web");
            ensure!(now.len() == 5 && now.iter().all(|task| !self.tasks.contains(task)), "{now:?}");
            Ok(())
        });
    }
}

/// Those of the containers, by node.
pub fn processes(lab: &Lab) -> Vec<Vec<u64>> {
    lab.nodes().iter().map(|node| host::pids_of(&lab.cgroup(), node)).collect()
}

/// After a stopped upgrade the nodes are still recorded as ready, so only their version shows that they are back.
pub fn wait_until_upgraded(lab: &Lab) {
    let numbers: Vec<String> = version(&Programs::current()).iter().map(u32::to_string).collect();
    let current = numbers.join(".");
    eventually("every node has reported the new release", || {
        let versions = lab.docker("m1", "node ls --format {{.EngineVersion}}")?;
        ensure!(versions.lines().all(|version| version == current), "{versions}");
        Ok(())
    });
    wait_until_whole(lab, "m1");
}

#[test]
#[ignore = "needs root"]
fn a_cluster_is_upgraded_node_by_node_while_clients_use_it() {
    compatible_releases().iter().for_each(upgrade_node_by_node);
}

fn upgrade_node_by_node(old: &Programs) {
    let new = Programs::current();
    let (mut lab, in_use) = InUse::start(old);

    // Workers first, and one of them returns to the earlier release.
    change(&mut lab, &new, "w1");
    change(&mut lab, old, "w1");
    change(&mut lab, &new, "w1");
    change(&mut lab, &new, "w2");
    // The first upgraded manager follows a leader of the earlier release, then leads two such managers, then is
    // downgraded.
    let leading = leader(&lab, "m1").unwrap();
    let first = if leading == "m1" { "m2" } else { "m1" };
    change(&mut lab, &new, first);
    println!("all new daemons are killed");
    lab.kill_daemons(&["w1", "w2", first]);
    lab.start_with(&new, &["w1", "w2", first]);
    wait_until_whole(&lab, first);
    writes_reach_everybody(&lab, "following");
    elect(&mut lab, old, first);
    assert_eq!(leader(&lab, first).unwrap(), first, "the upgraded manager was never elected");
    writes_reach_everybody(&lab, "leading");
    change(&mut lab, old, first);
    writes_reach_everybody(&lab, "back");
    for manager in ["m1", "m2", "m3"] {
        change(&mut lab, &new, manager);
    }
    wait_until_upgraded(&lab);
    writes_reach_everybody(&lab, "upgraded");
    in_use.finish(&lab);
}

#[test]
#[ignore = "needs root"]
fn clusters_of_earlier_releases_are_upgraded_with_all_daemons_stopped_while_clients_use_them() {
    let all = earlier_releases().into_iter().map(|release| programs(&release));
    all.filter(|old| !is_compatible(old)).for_each(|old| upgrade_stopped(&old));
}

fn upgrade_stopped(old: &Programs) {
    println!("from {}", old.skep.display());
    let new = Programs::current();
    let (mut lab, in_use) = InUse::start(old);
    let name_servers = host::name_servers(&lab.daemon_root("w1"));
    assert_eq!(name_servers.len(), 1);
    lab.stop_all();
    // These two managers can elect a leader, which begins to migrate the state.
    let started = ["w1", "w2", "m1", "m2"];
    lab.start_with(&new, &started);
    lab.kill_daemons(&started);
    lab.start_all_with(&new);
    wait_until_upgraded(&lab);
    eventually("the old name server has ended", || {
        let now = host::name_servers(&lab.daemon_root("w1"));
        ensure!(now.len() == 1 && now != name_servers, "{now:?}");
        Ok(())
    });
    writes_reach_everybody(&lab, "upgraded");
    in_use.finish(&lab);
}

#[test]
#[ignore = "needs root"]
fn a_worker_a_client_and_a_daemon_of_0_4_0_get_a_message_that_names_the_upgrade() {
    let Some(old) = programs_of("f89ea3b") else { return };
    let new = Programs::current();
    let mut lab = Lab::up_with(old.clone(), &std::env::temp_dir(), 1, 1, &[]);
    lab.tolerate_silence();
    let folder = tempfile::tempdir().unwrap();
    let file = folder.path().join("compose.yml");
    std::fs::write(&file, format!("services: {{web: {{image: '{IMAGE}'}}}}")).unwrap();
    let socket = format!("unix://{}", lab.socket("m1"));
    let refusal = |client: &Programs| {
        let mut apply = Command::new(&client.skep);
        let output = apply.args(["-H", &socket, "apply", "-d", "--stack", "shop", "-f"]).arg(&file).output().unwrap();
        assert!(!output.status.success(), "{output:?}");
        String::from_utf8(output.stderr).unwrap()
    };
    let said = refusal(&new);
    assert!(said.contains("the daemon runs skep 0.4.0") && said.contains("skep cluster upgrade"), "{said}");

    lab.restart_with(&new, &["m1"]);
    eventually("the worker is told what to do", || {
        let log = std::fs::read_to_string(lab.root("w1").join("daemon.log"))?;
        ensure!(log.contains("before 0.6.0") && log.contains("skep cluster upgrade"), "{log}");
        Ok(())
    });
    let said = refusal(&old);
    assert!(said.contains("this `skep` is of a release before 0.6.0") && said.contains("upgrade it"), "{said}");
    assert_eq!(lab.docker("m1", "service ls -q").unwrap(), "");

    lab.restart_with(&new, &["w1"]);
    wait_until_upgraded(&lab);
}
