//! All tasks of a service run the same image, whatever their nodes have under its tag.

use std::path::Path;

use anyhow::ensure;
use serde_json::Value;
use skep_tests::{Lab, eventually};

const IMAGE: &str = "shop/app:1";
const FORMAT: &str = "{{.Spec.TaskTemplate.ContainerSpec.Image}}";

struct Shop<'a> {
    lab: &'a Lab,
    layer: &'a Path,
}

impl Shop<'_> {
    /// Makes another image of that name on one node. Returns its id.
    fn import(&self, node: &str, version: &str) -> String {
        let version = format!("ENV VERSION={version}");
        let layer = self.layer.to_str().unwrap();
        let id = self.lab.docker(node, &["import", "-c", "CMD sleep 1000", "-c", &version, layer, IMAGE]).unwrap();
        id.trim().to_owned()
    }

    /// Waits until a global service runs nothing but this image.
    fn wait_for(&self, service: &str, image: &str) {
        eventually(&format!("{service} runs {image} on all nodes"), || {
            for node in self.lab.nodes() {
                let label = format!("label=com.docker.swarm.service.name={service}");
                let running = self.lab.docker(&node, &["ps", "-q", "--filter", &label])?;
                ensure!(running.lines().count() == 1, "{node} has {running:?}");
                let found = self.lab.docker(&node, &["inspect", "-f", "{{.Image}}", running.trim()])?;
                ensure!(found.trim() == image, "{node} runs {found}");
            }
            Ok(())
        });
    }

    fn pinned(&self, service: &str) -> String {
        self.lab.docker("m1", &["service", "inspect", "-f", FORMAT, service]).unwrap().trim().to_owned()
    }
}

/// Nodes have different images under one tag, in turn.
pub fn all_tasks_run_the_image_that_was_made_last(lab: &Lab, layer: &Path, dir: &Path) {
    let shop = Shop { lab, layer };
    let skep = |arguments: &[&str]| lab.skep("m1", arguments).unwrap();
    let one = shop.import("w1", "one");
    skep(&["service", "create", "--name", "app", "--mode", "global", IMAGE]);
    shop.wait_for("app", &one);
    let first = shop.pinned("app");
    assert!(first.starts_with("shop/app:1@sha256:"), "{first}");
    assert!(skep(&["service", "ls"]).contains(" shop/app:1 "));
    assert!(skep(&["service", "ps", "--no-trunc", "app"]).contains(&first));

    let two = shop.import("w2", "two");
    skep(&["service", "update", "--force", "app"]);
    shop.wait_for("app", &one);
    skep(&["service", "update", "--image", IMAGE, "app"]);
    shop.wait_for("app", &two);

    // A client that sends the image name as typed, without a digest.
    let spec = r#"{"Name": "raw", "Mode": {"Global": {}}, "TaskTemplate": {"ContainerSpec": {"Image": "shop/app:1"}}}"#;
    lab.api("m1", "POST", "/services/create", spec).unwrap();
    shop.wait_for("raw", &two);
    assert_eq!(shop.pinned("raw"), shop.pinned("app"));
    for (name, program) in [("open", "skep"), ("stock", "docker")] {
        let create = ["service", "create", "-d", "--no-resolve-image", "--replicas", "0", "--name", name, IMAGE];
        if program == "skep" { lab.skep("m1", &create) } else { lab.docker("m1", &create) }.unwrap();
        assert_eq!(shop.pinned(name), IMAGE);
    }
    lab.docker("m1", "service rm raw open stock app").unwrap();
    manifests_are_pinned_as_well(&shop, &two, dir);
}

fn manifests_are_pinned_as_well(shop: &Shop<'_>, image: &str, dir: &Path) {
    let file = dir.join("stack.yaml");
    std::fs::write(&file, "services: {app: {image: 'shop/app:1', deploy: {mode: global}}}\n").unwrap();
    let apply = |file: &Path| shop.lab.skep("m1", &["apply", "--stack", "shop", "-f", file.to_str().unwrap()]).unwrap();
    apply(&file);
    shop.wait_for("shop_app", image);
    assert!(apply(&file).contains("no changes"));
    let three = shop.import("m1", "three");
    let changed = apply(&file);
    assert!(changed.contains("image: shop/app:1@sha256:"), "{changed}");
    shop.wait_for("shop_app", &three);

    let pod = r#"{"apiVersion": "apps/v1", "kind": "Deployment", "metadata": {"name": "pod"}, "spec": {"replicas": 0,
        "selector": {"matchLabels": {"a": "b"}}, "template": {"metadata": {"labels": {"a": "b"}}, "spec": {"containers":
        [{"name": "one", "image": "shop/app:1"}, {"name": "two", "image": "shop/app:1"}]}}}}"#;
    let manifest = dir.join("pod.yaml");
    std::fs::write(&manifest, pod).unwrap();
    apply(&manifest);
    // Docker's client leaves out what it does not know.
    let shown = shop.lab.skep("m1", "service inspect shop_pod").unwrap();
    let task = &serde_json::from_str::<Value>(&shown).unwrap()[0]["Spec"]["TaskTemplate"];
    let images = [&task["ContainerSpec"]["Image"], &task["Pod"]["Containers"][0]["image"]];
    assert_eq!(images, [shop.pinned("shop_app").as_str(); 2]);
    assert!(apply(&manifest).contains("no changes"));
    shop.lab.docker("m1", "service rm shop_app shop_pod").unwrap();
}
