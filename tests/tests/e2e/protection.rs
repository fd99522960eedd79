//! One command protects an application, and one brings it back on a cluster that has never seen it.

use std::fs;

use anyhow::ensure;
use skep_tests::images::load_busybox;
use skep_tests::{Lab, eventually, shared_folder};

const COMPOSE: &str = r#"
name: shop
x-idle: &idle {command: sleep 9999, stop_signal: SIGKILL, restart: always}
services:
  db: {<<: *idle, image: "busybox:test", volumes: ["./postgres:/data"]}
  web: {<<: *idle, build: ., volumes: ["uploads:/data", "./conf:/conf:ro"], secrets: [key]}
  archive: {<<: *idle, image: "busybox:test", volumes: ["/srv/archive:/data"], profiles: [later]}
volumes: {uploads: }
secrets: {key: {file: key}}
"#;

fn apply(lab: &Lab, options: &str) -> String {
    let checkout = tempfile::tempdir().unwrap();
    for (name, text) in [
        ("compose.yml", COMPOSE),
        ("Dockerfile", "FROM busybox:test\nRUN echo built >/built\n"),
        ("conf", "conf\n"),
        ("key", "secret\n"),
    ] {
        fs::write(checkout.path().join(name), text).unwrap();
    }
    let output =
        lab.skep_command("m1", &format!("apply --detach {options}")).current_dir(checkout.path()).output().unwrap();
    assert!(output.status.success(), "{output:?}");
    String::from_utf8(output.stdout).unwrap()
}

/// Until the script prints these words in the service.
#[track_caller]
fn sees(lab: &Lab, service: &str, script: &str, expected: &str) {
    eventually(&format!("{service} has {expected}"), || {
        let found = lab.skep("m1", &["service", "exec", service, "sh", "-c", script])?;
        ensure!(found.split_whitespace().eq(expected.split_whitespace()), "{found}");
        Ok(())
    });
}

#[track_caller]
fn is_whole(lab: &Lab, stack: &str) {
    for service in ["db", "archive"] {
        sees(lab, &format!("{stack}_{service}"), "ls /data", service);
    }
    sees(lab, &format!("{stack}_web"), "ls /data; cat /built /conf /run/secrets/key", "web built conf secret");
}

#[test]
#[ignore = "needs root"]
fn a_protected_stack_returns_on_a_new_cluster() {
    let lab = Lab::up(1, 1, &[]);
    let disk = shared_folder();
    load_busybox(&lab);
    assert!(apply(&lab, "").contains("./postgres and uploads will have one copy"));
    for service in ["db", "web"] {
        sees(&lab, &format!("shop_{service}"), &format!("touch /data/{service}"), "");
    }
    let table = lab.skep("m1", "stack protect shop --max-pause 1m").unwrap();
    assert_eq!(table.matches("takes over").count(), 2, "{table}");

    apply(&lab, "--profile later");
    sees(&lab, "shop_archive", "touch /data/archive", "");
    // A backup on the node of the path would be no second copy of it.
    let node = lab.docker("m1", "service ps --format {{.Node}} shop_archive").unwrap();
    let other = if node.starts_with("m1") { "w1" } else { "m1" };
    let target = |node: &str| format!("backup-target add disk node://{node}{}", disk.path().display());
    fs::write(disk.path().join("password"), lab.skep("m1", &target(other)).unwrap()).unwrap();
    assert!(lab.skep("m1", "stack protect shop").unwrap().contains("The last backup is"));
    assert_eq!(lab.skep("m1", "cluster backups --format {{.ID}}").unwrap().lines().count(), 1);
    sees(&lab, "shop_db", "rm -f /data/db", "");
    lab.skep("m1", "stack restore shop --path ./postgres --yes").unwrap();
    is_whole(&lab, "shop");
    drop(lab);

    let lab = Lab::up(1, 0, &[]);
    lab.skep("m1", &format!("{} --password-file {}/password", target("m1"), disk.path().display())).unwrap();
    lab.skep("m1", "stack restore shop").unwrap();
    is_whole(&lab, "shop");
    lab.skep("m1", "stack restore shop --as copy").unwrap();
    is_whole(&lab, "copy");
    sees(&lab, "copy_archive", "rm -f /data/archive", "");
    is_whole(&lab, "shop");
    lab.docker(
        "m1",
        "service create -d --name other --stop-signal KILL --mount src=copy_uploads,dst=/data skep/whoami",
    )
    .unwrap();
    lab.wait_for_running("m1", "other", 1);
    sees(&lab, "copy_web", "touch /data/shared", "");
    lab.skep("m1", "stack restore shop --as copy --yes").unwrap();
    sees(&lab, "copy_archive", "ls /data", "archive");
    sees(&lab, "copy_web", "ls /data", "shared web");
    eventually("the backups continue, but not of the copy", || {
        let stacks = lab.skep("m1", "stack backups --format {{.Stack}}")?;
        ensure!(stacks == "shop\nshop\n", "{stacks}");
        Ok(())
    });
}

const TWO_NODES: &str = r#"
name: shop
x-idle: &idle {image: "busybox:test", command: sleep 9999, stop_signal: SIGKILL, restart: always}
services:
  db: {<<: *idle, volumes: ["data:/data"], deploy: {placement: {constraints: [node.role==worker]}}}
  web: {<<: *idle, depends_on: [db], deploy: {placement: {constraints: [node.role==manager]}}}
volumes: {data: }
"#;

#[test]
#[ignore = "needs root"]
fn a_node_that_only_the_manager_has_lost_sends_a_last_round_and_the_stack_restarts() {
    let lab = Lab::up(1, 2, &[]);
    let checkout = tempfile::tempdir().unwrap();
    load_busybox(&lab);
    let file = checkout.path().join("compose.yml");
    fs::write(&file, TWO_NODES).unwrap();
    lab.skep("m1", &format!("apply --detach -f {}", file.display())).unwrap();
    sees(&lab, "shop_db", "touch /data/early", "");
    lab.skep("m1", "stack protect shop --every 4m --max-pause 1m").unwrap();
    sees(&lab, "shop_db", "touch /data/late", "");
    sees(&lab, "shop_web", "touch /tmp/old", "");
    let owner = lab.skep("m1", "volume ls --cluster --format {{.Node}}").unwrap();
    lab.detect_failures();
    lab.lab(&["cut", owner.trim(), "m1"]).unwrap();
    sees(&lab, "shop_web", "ls /tmp", "");
    sees(&lab, "shop_db", "ls /data; rm -f /data/early", "early late");

    lab.lab(&["heal", owner.trim(), "m1"]).unwrap();
    eventually("the old copy opens", || lab.skep("m1", "stack restore shop --from diverged --as lost --yes").map(drop));
    sees(&lab, "lost_db", "ls /data", "early late");
}
