//! Applied Compose services live as on one host.

use anyhow::ensure;
use skep_tests::images::load_busybox;
use skep_tests::{Lab, eventually};

/// Its page has a line for each start of its container.
const COUNTER: &str = r#"
name: home
services:
  web:
    image: busybox:test
    container_name: web
    restart: unless-stopped
    init: true
    command: [sh, -c, "hostname >>/tmp/index.html; exec httpd -f -h /tmp"]
    ports: ["8080:80"]
    deploy: {placement: {constraints: [node.hostname == w1]}}
"#;

fn apply(lab: &Lab, text: &str) -> anyhow::Result<String> {
    let project = tempfile::tempdir()?;
    let file = project.path().join("compose.yml");
    std::fs::write(&file, text)?;
    lab.skep("m1", &["apply", "-f", file.to_str().unwrap(), "--timeout", "90s"])
}

fn has_started(lab: &Lab, through: &str, times: usize) {
    eventually(&format!("start {times} of the same container serves"), || {
        let page = lab.http(through, 8080, "/")?;
        ensure!(page.lines().count() == times && page.lines().all(|name| page.starts_with(name)), "{page}");
        Ok(())
    });
}

fn crash(lab: &Lab, node: &str, service: &str) {
    let all = lab.docker(node, &["ps", "-q", "-f", &format!("name={service}")]).unwrap();
    // The command may end together with its container.
    lab.docker_output(node, &["exec", all.lines().next().unwrap(), "sh", "-c", "kill -9 $(pidof httpd)"]);
}

fn shows(lab: &Lab, command: &str, text: &str) {
    eventually(&format!("`{command}` shows {text}"), || {
        let output = String::from_utf8(lab.skep_command("m1", command).output()?.stdout)?;
        ensure!(output.contains(text), "{output}");
        Ok(())
    });
}

#[test]
#[ignore = "needs root"]
fn a_container_outlives_crashes_stops_and_reboots() {
    let lab = Lab::up(1, 1, &[]);
    load_busybox(&lab);
    let file = format!("{COUNTER}    configs: [settings]\nconfigs: {{settings: {{content: kept}}}}");
    apply(&lab, &file).unwrap();
    crash(&lab, "w1", "home_web");
    has_started(&lab, "m1", 2);
    lab.docker("m1", "restart web").unwrap();
    has_started(&lab, "m1", 3);
    assert_eq!(lab.docker("m1", "exec web cat /settings").unwrap(), "kept");
    let reboot = || ["power-off w1", "start w1"].map(|command| lab.lab(command).unwrap());
    reboot();
    has_started(&lab, "m1", 4);

    lab.docker("m1", "stop web").unwrap();
    shows(&lab, "service ls", "0/1");
    reboot();
    shows(&lab, "inspect web", "exited");
    lab.docker("m1", "start web").unwrap();
    has_started(&lab, "m1", 5);
    shows(&lab, "service ls", "1/1");

    lab.docker("m1", "kill web").unwrap();
    shows(&lab, "service ls", "0/1");
    apply(&lab, &file).unwrap();
    has_started(&lab, "m1", 1);
}

#[test]
#[ignore = "needs root"]
fn failures_are_reported_and_replace_no_task() {
    let lab = Lab::up(1, 1, &[]);
    load_busybox(&lab);
    let file = format!("{COUNTER}    healthcheck: {{test: test -e /well, interval: 1s, retries: 1}}");
    std::thread::scope(|scope| {
        let applying = scope.spawn(|| apply(&lab, &file));
        shows(&lab, "doctor", "home_web fails its health check");
        has_started(&lab, "m1", 1);
        lab.docker("m1", "exec web touch /well").unwrap();
        applying.join().unwrap().unwrap();
    });
    for (stack, keys) in [("seed", ""), ("loop", ", restart: always")] {
        let file =
            format!("name: {stack}\nservices: {{web: {{image: 'busybox:test', command: sh -c 'exit 7'{keys}}}}}");
        let failure = apply(&lab, &file).unwrap_err().to_string();
        assert!(failure.contains("exited with 7"), "{failure}");
    }
    shows(&lab, "doctor", "loop_web keeps crashing: exit code 7");
    assert_eq!(lab.docker("m1", "service ps -q home_web seed_web loop_web").unwrap().lines().count(), 3);
}

#[test]
#[ignore = "needs root"]
fn without_a_leader_dead_tasks_and_hosts_get_no_connections() {
    let lab = Lab::up(1, 2, &[]);
    load_busybox(&lab);
    let create = "service create -d --name site --init --replicas 4 --constraint node.role==worker -p 8080:80";
    lab.docker("m1", &*format!("{create} busybox:test httpd -f -h /etc")).unwrap();
    let is_served_by = |tasks: usize| {
        eventually(&format!("{tasks} tasks answer all requests"), || {
            let names = (0..24).map(|_| lab.http("w1", 8080, "/hostname"));
            let names = names.collect::<anyhow::Result<std::collections::BTreeSet<_>>>()?;
            ensure!(names.len() == tasks, "{names:?}");
            Ok(())
        });
    };
    is_served_by(4);
    lab.lab("power-off m1").unwrap();
    crash(&lab, "w1", "site");
    is_served_by(3);
    lab.lab("power-off w2").unwrap();
    is_served_by(1);
}

#[test]
#[ignore = "needs root"]
fn without_a_leader_a_container_starts_after_a_crash_and_a_reboot() {
    let lab = Lab::up(1, 2, &[]);
    load_busybox(&lab);
    // The second task does not have the first address of its node.
    apply(&lab, COUNTER).unwrap();
    apply(&lab, &format!("{COUNTER}    environment: [RELEASE=2]")).unwrap();
    lab.lab("power-off m1").unwrap();
    crash(&lab, "w1", "home_web");
    has_started(&lab, "w2", 2);
    lab.lab("power-off w1").unwrap();
    lab.lab("start w1").unwrap();
    has_started(&lab, "w1", 3);
    has_started(&lab, "w2", 3);
    lab.lab("start m1").unwrap();
    has_started(&lab, "m1", 3);
}

pub fn a_single_replica_listens_on_its_own_name(lab: &Lab) {
    load_busybox(lab);
    // This httpd takes no names.
    let file = "name: home\nservices:
  kafka:
    image: busybox:test
    init: true
    command: sh -c 'exec httpd -f -p $$(nslookup kafka | grep -o 10[.].*):9092'
  client: {image: 'busybox:test', init: true, command: sleep 999, container_name: client}";
    apply(lab, file).unwrap();
    assert!(lab.skep("m1", "service exec home_kafka netstat -ltn").unwrap().contains(" 10."));
    lab.docker("m1", "exec client nc -w 2 kafka 9092").unwrap();
}
