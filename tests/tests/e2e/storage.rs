//! A Compose file for one host on three nodes that share no files, neither with each other nor with the client.

use std::fs;

use anyhow::ensure;
use skep_tests::images::load_busybox;
use skep_tests::{Lab, eventually};

const COMPOSE: &str = r#"
name: shop
x-idle: &idle {image: "busybox:test", command: sleep 9999, stop_signal: SIGKILL, environment: [RELEASE]}
services:
  db: {<<: *idle, volumes: ["./postgres:/data"]}
  web: {<<: *idle, volumes: ["media:/data"], scale: 2}
  worker: {<<: *idle, volumes_from: [web]}
  cache: {<<: *idle, image: "declares:test"}
  archive: {<<: *idle, volumes: ["/srv/archive:/data"]}
volumes: {media: }
"#;

/// With the files that each finds in `/data`, by Compose's rules.
const SEEN: [(&str, &str); 5] =
    [("db", "db"), ("web", "web worker"), ("worker", "web worker"), ("cache", "cache"), ("archive", "archive old")];

/// From a new checkout.
fn apply(lab: &Lab, compose: &str, release: &str) -> Result<String, String> {
    let checkout = tempfile::tempdir().unwrap();
    fs::write(checkout.path().join("compose.yml"), compose).unwrap();
    let mut command = lab.skep_command("m1", "apply --timeout 120s");
    let output = command.current_dir(checkout.path()).env("RELEASE", release).output().unwrap();
    let text = String::from_utf8([output.stdout, output.stderr].concat()).unwrap();
    if output.status.success() { Ok(text) } else { Err(text) }
}

fn inside(lab: &Lab, service: &str, script: &str) -> anyhow::Result<String> {
    lab.skep("m1", &["service", "exec", &format!("shop_{service}"), "sh", "-c", script])
}

#[track_caller]
fn each_sees_its_own(lab: &Lab) {
    for (service, expected) in SEEN {
        eventually(&format!("{service} has its files"), || {
            let found = inside(lab, service, "echo $(ls /data)")?;
            ensure!(found.trim() == expected, "{found}");
            Ok(())
        });
    }
}

fn node_of(lab: &Lab, service: &str) -> String {
    let nodes =
        lab.docker("m1", &format!("service ps shop_{service} --filter desired-state=running --format {{{{.Node}}}}"));
    nodes.unwrap().split_whitespace().next().unwrap().to_owned()
}

#[test]
#[ignore = "needs root"]
fn each_service_finds_its_data_after_an_update_a_drain_and_a_reboot() {
    let lab = Lab::up(1, 2, &[]);
    load_busybox(&lab);
    lab.docker("m1", "create --name base busybox:test true").unwrap();
    lab.docker("m1", &["commit", "--change", "VOLUME /data", "base", "declares:test"]).unwrap();
    let archive = lab.node_path("w2", "/srv/archive");
    fs::create_dir_all(&archive).unwrap();
    fs::write(archive.join("old"), "").unwrap();

    let external = COMPOSE.replace("{media: }", "{media: {external: true, name: medai}}");
    assert!(apply(&lab, &external, "1").unwrap_err().contains("external volume \"medai\" not found"));
    let labels = "-l com.docker.compose.project=shop -l com.docker.compose.service=web";
    let flags = "--name shop-web-1 --restart always --stop-signal KILL -v shop_media:/data";
    // After the takeover its name means the task.
    let id = lab.docker("m1", &format!("run -d {labels} {flags} busybox:test sleep 9999")).unwrap();
    let of_compose = || {
        lab.docker("m1", &["inspect", "-f", "{{.State.Status}},{{.HostConfig.RestartPolicy.Name}}", id.trim()]).unwrap()
    };
    let broken = "{name: shop, services: {web: {image: 'busybox:test', command: 'false', restart: 'no'}}}";
    let verdict = apply(&lab, broken, "1").unwrap_err();
    assert!(verdict.contains("handed back to Compose: shop-web-1"), "{verdict}");
    assert_eq!(of_compose().trim(), "running,always");
    let plan = apply(&lab, COMPOSE, "1").unwrap();
    assert_eq!((of_compose().trim(), &*node_of(&lab, "web")), ("exited,unless-stopped", "m1"), "{plan}");
    let refusal = lab.docker("m1", &["start", id.trim()]).unwrap_err().to_string();
    assert!(refusal.contains("would write to the volume shop_media beside the task"), "{refusal}");
    lab.docker("m1", "rm shop-web-1").unwrap();
    assert!(plan.contains("shop_archive runs on node w2, even when that node is drained"), "{plan}");
    SEEN.iter().for_each(|(service, _)| drop(inside(&lab, service, &format!("touch /data/{service}")).unwrap()));
    each_sees_its_own(&lab);
    apply(&lab, COMPOSE, "2").unwrap();
    // A client that does not know the record.
    lab.docker("m1", "service scale --detach shop_web=3").unwrap();
    let source = "type=bind,source=/home/me/shop/postgres,target=/data";
    lab.docker("m1", &["service", "update", "--detach", "--mount-add", source, "shop_db"]).unwrap();
    each_sees_its_own(&lab);

    lab.skep("m1", "node drain m1 --wait").unwrap();
    let stays = lab.skep("m1", "node drain w2 --wait").unwrap_err().to_string();
    assert!(stays.contains("shop_archive.1: its host paths are on this node"), "{stays}");
    each_sees_its_own(&lab);
    assert_eq!(["db", "web", "worker", "cache"].map(|service| node_of(&lab, service)), ["w1"; 4]);
    eventually("a plain container gets no empty volume in place of the stack's", || {
        let refusal = lab.docker("m1", "run --rm -v shop_media:/data busybox:test true").unwrap_err().to_string();
        ensure!(refusal.contains("the data of the volume shop_media is on node w1"), "{refusal}");
        Ok(())
    });

    lab.skep("m1", "node activate w2").unwrap();
    lab.nodes().iter().for_each(|node| drop(lab.lab(&["power-off", node.as_str()]).unwrap()));
    lab.lab("start").unwrap();
    each_sees_its_own(&lab);
    let plan = apply(&lab, COMPOSE, "2").unwrap();
    assert!(plan.contains("stack shop: no changes"), "{plan}");
}
