//! A Compose file that was written for one host, on nodes with separate file systems: ports on loopback, a fixed address,
//! a shared network namespace, Docker's socket, container names, and services without a restart policy.

use anyhow::ensure;
use skep_tests::images::load_busybox;
use skep_tests::{Lab, eventually};

const FILE: &str = r#"
name: home
x-base: &base {image: "busybox:test", stop_grace_period: 2s}
services:
  vpn:
    <<: *base
    container_name: gluetun
    command: [sh, -c, "echo RELEASE >/tmp/index.html; trap 'exit 0' TERM; httpd -p 10.77.0.53:80 -h /tmp; sleep 999 & wait"]
    networks: {default: {ipv4_address: 10.77.0.53}}
    ports: ["127.0.0.1:8080:81"]
    deploy: {placement: {constraints: [node.hostname == w1]}}
  client:
    <<: *base
    container_name: torrents
    command: [sh, -c, "echo client >/tmp/index.html; exec httpd -f -p 81 -h /tmp"]
    network_mode: service:vpn
    stop_signal: SIGKILL
  watcher:
    <<: *base
    container_name: watcher
    command: httpd -f
    stop_signal: SIGKILL
    healthcheck: {test: "nc -w 1 watcher 80 </dev/null", interval: 1s, retries: 90}
    volumes: ["/var/run/docker.sock:/var/run/docker.sock:ro"]
  migrate: {<<: *base, command: "true"}
networks:
  default: {driver: bridge, ipam: {config: [{subnet: 10.77.0.0/24}]}}
"#;

/// The body of the answer that a container gets.
fn get(lab: &Lab, container: &str, address: &str) -> anyhow::Result<String> {
    let script = format!("printf 'GET / HTTP/1.0\\r\\n\\r\\n' | nc -w 2 {address} 80 | tail -n 1");
    Ok(lab.docker("m1", &["exec", container, "sh", "-c", &script])?.trim().to_owned())
}

fn is_served(lab: &Lab, release: &str) {
    eventually(&format!("{release} is served"), || {
        let answer = get(lab, "watcher", "10.77.0.53")?;
        ensure!(answer == release, "the fixed address answers {answer:?}");
        for node in ["m1", "w1"] {
            let curl = ["curl", "-q", "-fsS", "-m", "2", "--noproxy", "*", "http://127.0.0.1:8080"];
            ensure!(lab.lab(&[&["exec", node, "--"], &curl[..]].concat())? == "client\n");
        }
        Ok(())
    });
    assert!(lab.http("m1", 8080, "/").is_err() && lab.http("w1", 8080, "/").is_err());
}

/// Asks for the version through the socket that the watcher has.
fn reaches_daemon(lab: &Lab) {
    let pid = lab.inspect("m1", "container", "watcher").unwrap()["State"]["Pid"].clone();
    let socket = format!("unix:///proc/{pid}/root/var/run/docker.sock");
    let output =
        std::process::Command::new(skep_tests::docker_program()).args(["-H", &socket, "version"]).output().unwrap();
    assert!(output.status.success(), "{}", String::from_utf8_lossy(&output.stderr));
}

#[test]
#[ignore = "needs root"]
fn a_file_for_one_host_runs_on_two_through_an_update_and_a_power_failure() {
    let lab = Lab::up(1, 1, &[]);
    load_busybox(&lab);
    let project = tempfile::tempdir().unwrap();
    let path = project.path().join("compose.yml");
    let file = path.to_str().unwrap();
    let apply = |release: &str| {
        std::fs::write(file, FILE.replace("RELEASE", release)).unwrap();
        lab.skep("m1", &["apply", "-f", file, "--timeout", "90s"])
    };
    let refusal = apply("one").unwrap_err().to_string();
    assert!(refusal.contains("`skep node policy m1 --allow socket`"), "{refusal}");
    let has = |node: &str, path: &str| lab.lab(&["exec", node, "--", "test", "-e", path]).is_ok();
    lab.lab(&["exec", "w1", "--", "mkdir", "/skep-own", "/etc/skep-own"]).unwrap();
    assert!(!has("m1", file) && !has("m1", "/skep-own") && !std::path::Path::new("/etc/skep-own").exists());
    lab.skep("m1", "node policy m1 --allow socket").unwrap();
    apply("one").unwrap();
    is_served(&lab, "one");
    assert_eq!(get(&lab, "torrents", "10.77.0.53").unwrap(), "one");
    reaches_daemon(&lab);

    // Docker's client does not know the port's address.
    lab.docker("m1", "service update -d --label-add a=b home_vpn").unwrap();
    let list = lab.skep("m1", "service ls").unwrap();
    assert!(list.contains("127.0.0.1:8080->81/tcp") && list.contains("0/1 (1/1 completed)"), "{list}");
    apply("two").unwrap();
    is_served(&lab, "two");

    // It exits with 0, and has not completed.
    lab.docker("m1", "stop gluetun").unwrap();
    lab.lab("kill m1").unwrap();
    lab.lab("start m1").unwrap();
    eventually("it is started", || lab.docker("m1", "start gluetun").map(drop));
    is_served(&lab, "two");
    reaches_daemon(&lab);

    let watcher = || lab.inspect("m1", "container", "watcher").unwrap()["State"]["StartedAt"].clone();
    let before = watcher();
    lab.docker("m1", "restart watcher").unwrap();
    assert_ne!(watcher(), before);

    lab.lab("power-off w1").unwrap();
    lab.lab("start w1").unwrap();
    assert!(has("w1", "/etc/skep-own") && lab.node_path("w1", "/skep-own").is_dir());
    is_served(&lab, "two");
    assert_eq!(lab.docker("m1", "service ps -q home_migrate").unwrap().lines().count(), 1);
}
