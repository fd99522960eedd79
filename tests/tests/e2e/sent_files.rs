//! Relative paths of a Compose file, applied by a client that shares no files with the nodes.

use std::fs;
use std::os::unix::fs::PermissionsExt;
use std::path::Path;

use anyhow::ensure;
use skep_tests::images::load_busybox;
use skep_tests::{Lab, eventually};

const COMPOSE: &str = r#"
name: shop
x-idle: &idle {image: "busybox:test", command: sleep 9999, stop_signal: SIGKILL}
services:
  web:
    <<: *idle
    user: "1000"
    volumes: ["./conf:/conf:ro", "./extra.conf:/conf/extra.conf:ro"]
    deploy: {replicas: 2, placement: {max_replicas_per_node: 1}, update_config: {parallelism: 0, monitor: 1s}}
  app:
    <<: *idle
    volumes: ["./app:/app", "./app/uploads:/uploads"]
    deploy: {placement: {constraints: [node.role==worker]}, update_config: {monitor: 1s}}
"#;

struct Checkout<'a> {
    lab: &'a Lab,
    dir: tempfile::TempDir,
}

impl<'a> Checkout<'a> {
    fn of(lab: &'a Lab, files: &[(&str, &str)]) -> Self {
        let checkout = Self { lab, dir: tempfile::tempdir().unwrap() };
        checkout.write(&[("compose.yml", COMPOSE)]);
        checkout.write(files);
        checkout
    }

    fn write(&self, files: &[(&str, &str)]) {
        for (path, text) in files {
            let path = self.dir.path().join(path);
            fs::create_dir_all(path.parent().unwrap()).unwrap();
            fs::write(&path, text).unwrap();
            for readable in path.ancestors().take_while(|above| *above != self.dir.path()) {
                fs::set_permissions(readable, PermissionsExt::from_mode(0o755)).unwrap();
            }
        }
    }

    /// All that it prints.
    fn apply(&self, flags: &str) -> Result<String, String> {
        let mut command = self.lab.skep_command("m1", format!("apply --timeout 90s {flags}").trim());
        let cache = self.dir.path().join(".cache");
        let output = command.current_dir(self.dir.path()).env("XDG_CACHE_HOME", cache).output().unwrap();
        let text = String::from_utf8([output.stdout, output.stderr].concat()).unwrap();
        if output.status.success() { Ok(text) } else { Err(text) }
    }
}

fn inside(lab: &Lab, service: &str, script: &str) -> anyhow::Result<String> {
    lab.skep("m1", &["service", "exec", &format!("shop_{service}"), "sh", "-c", script])
}

/// The files of the application, each as `NAME:TEXT`.
#[track_caller]
fn app_has(lab: &Lab, expected: &str) {
    eventually(&format!("the application has {expected}"), || {
        let found = inside(lab, "app", "cd /app && echo $(grep -r . * | sort)")?;
        ensure!(found.trim() == expected, "{found}");
        Ok(())
    });
}

fn images_with_files(lab: &Lab, node: &str) -> Vec<String> {
    let all = lab.docker(node, "images --digests --format {{.Repository}}@{{.Digest}}").unwrap();
    all.lines().filter(|name| Path::new(name).starts_with("skep.invalid")).map(str::to_owned).collect()
}

#[test]
#[ignore = "needs root"]
fn files_travel_with_an_apply_and_what_containers_wrote_stays() {
    let lab = Lab::up(1, 2, &[]);
    load_busybox(&lab);
    let files = [("conf/site.conf", "on"), ("extra.conf", "+"), ("app/a", "1"), ("app/b", "1"), ("app/old", "1")];
    let laptop = Checkout::of(&lab, &files);
    let plan = laptop.apply("--dry-run").unwrap();
    assert!(plan.contains("./app: 3 files added; 3 B to send") && !plan.contains("skep.invalid"), "{plan}");
    assert_eq!(images_with_files(&lab, "m1"), [""; 0]);
    laptop.apply("").unwrap();
    assert_eq!(
        inside(&lab, "web", "cat /conf/site.conf /conf/extra.conf; ! touch /conf/x 2>/dev/null").unwrap(),
        "on+"
    );
    inside(&lab, "app", "echo photo >/uploads/p && chown -R 999 /app").unwrap();
    app_has(&lab, "a:1 b:1 old:1 uploads/p:photo");
    let image = images_with_files(&lab, "m1").remove(0);
    let refused = lab.docker("m1", &["create", &image, "x"]).unwrap_err().to_string();
    assert!(refused.contains("holds the files of a stack"), "{refused}");

    // Docker's client does not know the field.
    lab.docker("m1", "service update -d --label-add team=a shop_web").unwrap();

    // A change rolls the service that mounts it, and no other.
    let web = lab.running("m1", "shop_web");
    laptop.write(&[("app/a", "2"), ("app/b", "2")]);
    fs::remove_file(laptop.dir.path().join("app/old")).unwrap();
    let loss = laptop.apply("").unwrap_err();
    assert!(loss.contains("(old in ./app)") && loss.contains("--accept-loss ./app"), "{loss}");
    let said = laptop.apply("--accept-loss ./app").unwrap();
    assert!(said.contains("./app: 2 files changed (a, b), 1 file removed (old)"), "{said}");
    app_has(&lab, "a:2 b:2 uploads/p:photo");
    assert_eq!(lab.running("m1", "shop_web"), web);
    let clone = Checkout::of(&lab, &files[..2]);
    for checkout in [&laptop, &clone] {
        let said = checkout.apply("").unwrap();
        assert!(said.contains("stack shop: no changes"), "{said}");
    }

    inside(&lab, "app", "echo theirs >/app/b").unwrap();
    lab.skep("m1", "stack rollback shop 1").unwrap();
    app_has(&lab, "a:1 b:theirs old:1 uploads/p:photo");
    let conflict = laptop.apply("").unwrap_err();
    for part in ["b in ./app changed both", "--keep-data ./app", "--send-files ./app"] {
        assert!(conflict.contains(part), "{conflict}");
    }
    for flags in ["--keep-data app", ""] {
        let said = laptop.apply(flags).unwrap();
        assert!(said.contains("stack shop: no changes"), "{said}");
    }
    laptop.write(&[("conf/site.conf", "off")]);
    laptop.apply("--send-files ./app --accept-loss ./app").unwrap();
    app_has(&lab, "a:2 b:2 uploads/p:photo");

    // The record moves with the volume, and a node that had no copy gets one.
    let node = lab.running("m1", "shop_app")[0].split(' ').nth(1).unwrap().to_owned();
    lab.skep("m1", &["node", "update", "--availability", "drain", &node]).unwrap();
    eventually("all tasks have moved", || {
        let tasks = [lab.running("m1", "shop_app"), lab.running("m1", "shop_web")].concat();
        ensure!(tasks.len() == 3 && tasks.iter().all(|task| !task.ends_with(&node)), "{tasks:?}");
        Ok(())
    });
    assert_eq!(inside(&lab, "web", "cat /conf/site.conf").unwrap(), "off");
    laptop.write(&[("app/a", "3")]);
    laptop.apply("").unwrap();
    app_has(&lab, "a:3 b:2 uploads/p:photo");
}

#[test]
#[ignore = "needs root"]
fn large_trees_get_their_changes_and_keep_their_data_until_it_is_deleted_by_name() {
    let lab = Lab::up(1, 1, &[]);
    load_busybox(&lab);
    let compose = r#"
name: shop
services:
  app:
    image: busybox:test
    command: sleep 9999
    stop_signal: SIGKILL
    volumes: ["./app:/app", "./site:/site:ro", "./extra:/site/extra:ro"]
    x-pre-deploy: {command: grep -v broken /app/a}
    deploy: {placement: {constraints: [node.role==worker]}, update_config: {monitor: 1ms}}
"#;
    let files = [("app/a", "1"), ("app/photo", "p"), ("site/a", "1"), ("site/kind/old", "1"), ("extra", "+")];
    let laptop = Checkout::of(&lab, &files);
    laptop.write(&[("compose.yml", compose)]);
    for (folder, count) in [("app", 110), ("site", 510)] {
        (0..count).for_each(|number| laptop.write(&[(&format!("{folder}/many/{number}"), "")]));
    }
    laptop.apply("").unwrap();
    fs::remove_file(laptop.dir.path().join("app/photo")).unwrap();
    fs::remove_dir_all(laptop.dir.path().join("site/kind")).unwrap();
    laptop.write(&[("app/a", "2"), ("site/a", "2"), ("site/kind", "file")]);
    laptop.apply("--keep-files app").unwrap();
    app_has(&lab, "a:2 photo:p");
    let site = "cd /site; echo $(grep -r . * | sort) $(ls many | wc -l) $(grep -c '/site overlay ro' /proc/mounts)";
    assert_eq!(inside(&lab, "app", site).unwrap().trim(), "a:2 extra:+ kind:file 510 1");

    laptop.write(&[("app/a", "broken")]);
    laptop.apply("").unwrap_err();
    app_has(&lab, "a:2 photo:p");

    let refused = lab.skep("m1", "stack storage rm shop ./app").unwrap_err().to_string();
    assert!(refused.contains("it is mounted by shop_app"), "{refused}");
    lab.docker("m1", "stack rm shop").unwrap();
    eventually("the containers are gone", || {
        ensure!(lab.docker("w1", "ps -aq")?.trim().is_empty());
        Ok(())
    });
    lab.docker("w1", "volume prune -af").unwrap();
    let list = || lab.skep("m1", "stack storage ls shop --format {{.Name}},{{.Kind}},{{.Node}}").unwrap();
    let volumes = || lab.docker("w1", "volume ls -q --filter name=shop").unwrap().lines().count();
    assert_eq!((list().trim(), volumes()), ("./app,folder,w1", 1));
    lab.skep("m1", "stack storage rm shop ./app").unwrap();
    assert_eq!((list().trim(), volumes()), ("", 0));
    assert!(!lab.skep("m1", "volume ls --cluster").unwrap().contains("shop"));
}
