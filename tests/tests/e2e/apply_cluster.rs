//! A release continues whatever happens to its client or its leader, and stacks are shared with the previous release.

use std::io::{BufRead, BufReader};
use std::path::Path;
use std::process::{Child, Command, Stdio};

use anyhow::ensure;
use serde_json::Value;
use skep_tests::images::load_busybox;
use skep_tests::{Lab, Programs, eventually, host};

use crate::earlier_release::{compatible_releases, leader, wait_until_whole};

/// Services without tasks.
const MANY: usize = 30;

/// Services that start one after the other.
const CHAIN: &str = "  x: {image: 'busybox:test', stop_grace_period: 0s, command: sleep 1000000, secrets: [key],
      depends_on: {y: {condition: service_completed_successfully}}}
  y: {image: 'busybox:test', command: 'true', depends_on: [z]}
  z: {image: 'busybox:test', stop_grace_period: 0s, command: sleep 1000000}
secrets: {key: {file: ./key}}
";

fn write(dir: &Path, text: &str) -> String {
    std::fs::write(dir.join("key"), "sesame").unwrap();
    std::fs::write(dir.join("compose.yml"), text).unwrap();
    dir.join("compose.yml").display().to_string()
}

fn large(dir: &Path) -> String {
    let idle = |n| format!("  s{n}: {{image: 'skep/whoami', deploy: {{replicas: 0, endpoint_mode: dnsrr}}}}\n");
    write(dir, &format!("services:\n{}{CHAIN}", (0..MANY).map(idle).collect::<String>()))
}

/// Starts an apply, and returns when it begins to print its plan.
fn start(lab: &Lab, node: &str, file: &str) -> Child {
    let mut command = lab.skep_command(node, &["apply", "--stack", "big", "-f", file]);
    let mut client = command.stdout(Stdio::piped()).stderr(Stdio::null()).spawn().unwrap();
    let mut line = String::new();
    BufReader::new(client.stdout.as_mut().unwrap()).read_line(&mut line).unwrap();
    assert_eq!(line, "+ create network big_default\n");
    client
}

fn kill(mut client: Child) {
    client.kill().unwrap();
    client.wait().unwrap();
}

fn time(value: &Value) -> jiff::Timestamp {
    value.as_str().unwrap().parse().unwrap()
}

/// Checks that the stack is whole, and that the chain starts in order.
fn is_completed(lab: &Lab, node: &str, file: &str) {
    eventually("the apply is a revision", || lab.skep(node, "stack history big").map(drop));
    assert_eq!(lab.docker(node, "service ls -q").unwrap().lines().count(), MANY + 3);
    lab.wait_for_running(node, "big_x", 1);
    let changed = |service: &str| {
        let id = lab.docker(node, &format!("service ps -q --no-trunc {service}")).unwrap();
        let at = lab.docker(node, &["inspect", "--format", "{{json .Status.Timestamp}}", id.lines().next().unwrap()]);
        time(&serde_json::from_str(&at.unwrap()).unwrap())
    };
    assert!(changed("big_z") < changed("big_y") && changed("big_y") < changed("big_x"));
    assert_eq!(lab.skep(node, &["apply", "-d", "--stack", "big", "-f", file]).unwrap(), "stack big: no changes\n");
    assert_eq!(lab.skep(node, "stack history big").unwrap().lines().count(), 2, "one revision");
}

#[test]
#[ignore = "needs root"]
fn an_apply_whose_client_is_killed_is_completed_and_then_undoes_nothing() {
    let lab = Lab::up(1, 0, &[]);
    let dir = tempfile::tempdir().unwrap();
    load_busybox(&lab);
    let file = large(dir.path());
    kill(start(&lab, "m1", &file));
    is_completed(&lab, "m1", &file);

    // An apply of another stack shows that the reconciler has run since a manual change.
    let other = tempfile::tempdir().unwrap();
    let reconciles = |round: u8| {
        let text =
            format!("services: {{a: {{image: skep/whoami, labels: {{n: '{round}'}}, deploy: {{replicas: 0}}}}}}");
        lab.skep("m1", &["apply", "-d", "--stack", "other", "-f", &write(other.path(), &text)]).unwrap();
    };
    lab.docker("m1", "service scale -d big_z=2").unwrap();
    reconciles(1);
    assert_eq!(lab.inspect("m1", "service", "big_z").unwrap()["Spec"]["Mode"]["Replicated"]["Replicas"], 2);
    let left = || -> String {
        let list = |kind| lab.docker("m1", &format!("{kind} ls -q -f label=com.docker.stack.namespace=big")).unwrap();
        ["service", "secret", "config", "network"].map(list).concat()
    };
    lab.docker("m1", "stack rm big").unwrap();
    reconciles(2);
    assert_eq!(left(), "");

    // `skep stack rm` also ends a release that is in progress.
    kill(start(&lab, "m1", &file));
    lab.skep("m1", "stack rm big").unwrap();
    reconciles(3);
    assert_eq!(left(), "");
}

#[test]
#[ignore = "needs root"]
fn the_next_leader_continues_a_release() {
    let mut lab = Lab::up(3, 0, &[]);
    let dir = tempfile::tempdir().unwrap();
    load_busybox(&lab);
    let file = large(dir.path());
    let first = leader(&lab, "m1").unwrap();
    let pid = lab.pid(&first);
    let other = if first == "m1" { "m2" } else { "m1" };
    lab.docker(other, &format!("node update --availability drain {first}")).unwrap();
    let client = start(&lab, &first, &file);
    host::kill(pid);
    kill(client);
    is_completed(&lab, other, &file);
    assert_ne!(leader(&lab, other).unwrap(), first);
}

pub fn a_service_that_the_cluster_would_refuse_stops_the_whole_apply(lab: &Lab) {
    let dir = tempfile::tempdir().unwrap();
    let idle = |name: &str, more: &str| format!("  {name}: {{image: skep/whoami, deploy: {{replicas: 0}}, {more}}}\n");
    let apply = |text: &str| lab.skep("m1", &["apply", "-d", "--stack", "two", "-f", &write(dir.path(), text)]);
    let services = || lab.docker("m1", "service ls --format {{.Name}}").unwrap();
    let user =
        || lab.inspect("m1", "service", "two_a").unwrap()["Spec"]["TaskTemplate"]["ContainerSpec"]["User"].clone();
    apply(&format!("services:\n{}{}", idle("a", "user: one"), idle("old", "ports: ['8080:80']"))).unwrap();
    // Only the manager checks the target of a secret.
    let all = [
        idle("a", "user: two"),
        idle("b", "secrets: [{source: key, target: a/../b}]"),
        idle("c", "ports: ['8080:80']"),
    ]
    .concat();
    let bad = format!("services:\n{all}secrets: {{key: {{file: ./key}}}}\n");
    let error = apply(&bad).unwrap_err().to_string();
    assert!(error.contains("creating the service two_b: secret 'two_key' has an invalid target"), "{error}");
    assert_eq!((services(), user()), ("two_a\ntwo_old\n".into(), "one".into()));
    apply(&bad.replace("a/../b", "b")).unwrap();
    for release in compatible_releases() {
        let client = Shop { dir: tempfile::tempdir().unwrap(), socket: lab.socket("m1").to_owned() };
        let table = client.run(&release, &["stack", "history", "two"]).unwrap();
        assert_eq!(table.lines().count(), 3, "the earlier client sees both revisions: {table}");
    }

    let plan = lab.skep("m1", "stack rollback --dry-run two").unwrap();
    assert_eq!(lab.skep("m1", "stack rollback -d two").unwrap(), plan);
    assert_eq!((services(), user()), ("two_a\ntwo_old\n".into(), "one".into()));
}

pub fn an_apply_that_another_one_replaces_while_it_waits_fails(lab: &Lab) {
    let dir = tempfile::tempdir().unwrap();
    let file =
        |deploy: &str| write(dir.path(), &format!("services: {{web: {{image: skep/whoami, deploy: {deploy}}}}}"));
    let mut first = start(lab, "m1", &file("{placement: {constraints: [node.hostname==none]}}"));
    lab.skep("m1", &["apply", "-d", "--stack", "big", "-f", &file("{replicas: 0}")]).unwrap();
    assert_eq!(first.wait().unwrap().code(), Some(1));
    let history = lab.skep("m1", "stack history big").unwrap();
    let states: Vec<_> = history.lines().skip(1).filter_map(|line| line.split_whitespace().nth(2)).collect();
    assert_eq!(states, ["applied", "superseded"]);
}

/// A stack with a config, applied by clients of two releases.
struct Shop {
    dir: tempfile::TempDir,
    socket: String,
}

impl Shop {
    fn run(&self, client: &Programs, arguments: &[&str]) -> Result<String, String> {
        let output =
            Command::new(&client.skep).args(["-H", &format!("unix://{}", self.socket)]).args(arguments).output();
        let output = output.unwrap();
        let text = |bytes: &[u8]| String::from_utf8_lossy(bytes).into_owned();
        if output.status.success() { Ok(text(&output.stdout)) } else { Err(text(&output.stderr)) }
    }

    fn apply(&self, client: &Programs, version: u8) -> Result<String, String> {
        let text = format!(
            "services: {{web: {{image: skep/whoami, environment: {{V: '{version}'}}, configs: [conf], secrets: [key], \
             deploy: {{replicas: 0, update_config: {{parallelism: 2}}, restart_policy: {{condition: any}}}}}}}}\n\
             configs: {{conf: {{content: '{version}'}}}}\nsecrets: {{key: {{file: ./key}}}}\n"
        );
        self.run(client, &["apply", "-d", "--stack", "shop", "-f", &write(self.dir.path(), &text)])
    }

    /// The numbers of the revisions, newest first.
    fn history(&self, client: &Programs) -> String {
        let table = self.run(client, &["stack", "history", "shop"]).unwrap();
        table.lines().skip(1).filter_map(|line| line.split(' ').next()).collect::<Vec<_>>().join(" ")
    }
}

/// The variable and the config of the service.
fn version(lab: &Lab) -> (Value, Value) {
    let spec = &lab.inspect("m1", "service", "shop_web").unwrap()["Spec"]["TaskTemplate"]["ContainerSpec"];
    (spec["Env"][0].clone(), spec["Configs"][0]["ConfigName"].clone())
}

#[test]
#[ignore = "needs root"]
fn stacks_and_clients_of_the_previous_release_work_through_an_upgrade() {
    compatible_releases().iter().for_each(upgrade);
}

fn upgrade(old: &Programs) {
    let new = Programs::current();
    let mut lab = Lab::up_with(old.clone(), &std::env::temp_dir(), 2, 0, &[]);
    lab.tolerate_silence();
    let shop = Shop { dir: tempfile::tempdir().unwrap(), socket: lab.socket("m1").to_owned() };
    shop.apply(old, 1).unwrap();
    shop.apply(old, 2).unwrap();

    let new_client_finds_no_change = || {
        eventually("the new client works", || {
            let said = shop.apply(&new, 2).map_err(anyhow::Error::msg)?;
            ensure!(said == "stack shop: no changes\n", "{said}");
            Ok(())
        });
    };
    new_client_finds_no_change();
    lab.restart_with(&new, &["m1"]);
    wait_until_whole(&lab, "m1");
    new_client_finds_no_change();
    assert_eq!(shop.history(&new), "2 1");
    shop.apply(old, 3).unwrap();
    lab.restart_with(&new, &["m2"]);
    wait_until_whole(&lab, "m1");

    eventually("a revision of the earlier release is rolled back to", || {
        shop.run(&new, &["stack", "rollback", "-d", "shop", "1"]).map(drop).map_err(anyhow::Error::msg)
    });
    assert_eq!((version(&lab), shop.history(&new)), (("V=1".into(), "shop_conf".into()), "4 3 2 1".into()));

    // Both clients take turns: each finds the other's revision, and the cluster keeps what the earlier one does.
    shop.apply(&new, 5).unwrap();
    assert_eq!(shop.apply(old, 5).unwrap(), "stack shop: no changes\n");
    shop.apply(old, 6).unwrap();
    assert_eq!(shop.apply(&new, 6).unwrap(), "stack shop: no changes\n");
    shop.run(old, &["stack", "rollback", "-d", "shop", "5"]).unwrap();
    lab.restart_with(&new, &["m1", "m2"]);
    wait_until_whole(&lab, "m1");
    assert_eq!(shop.apply(&new, 5).unwrap(), "stack shop: no changes\n");
    assert_eq!(version(&lab), ("V=5".into(), "shop_conf-4".into()));
    assert_eq!(shop.history(&new), "7 6 5 4 3 2 1");
    assert_eq!(shop.history(old), "7 6 5 4 3 2 1");
}
