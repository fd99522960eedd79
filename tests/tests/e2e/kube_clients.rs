//! Other clients of the Kubernetes API, unchanged: Helm with a chart, a kubectl of an earlier year, the Python client.
//! `tests/scripts/clients.sh` installs them.

use std::path::Path;

use anyhow::ensure;
use skep_test_support::missing::optional;
use skep_tests::{Lab, eventually, images};

use crate::clients::run_script;
use crate::kubectl::{Kubectl, a_deployment_is_edited, pods_are_entered};

#[test]
#[ignore = "needs root"]
fn clients_of_kubernetes_drive_the_cluster() {
    let lab = Lab::up(1, 0, &[]);
    images::load_busybox(&lab);
    let kubectl = Kubectl::new(&lab, "m1", "admin");
    if let Some(helm) = optional("HELM") {
        helm_releases_a_chart(&lab, &kubectl, &helm);
    }
    let python =
        std::env::var("DOCKER_PY").expect("DOCKER_PY names a Python with kubernetes (tests/scripts/clients.sh)");
    run_script(&lab, &python, &[("KUBECONFIG", &kubectl.config.display().to_string())], "with_kubernetes.py");
    wait_until_empty(&lab);
}

#[test]
#[ignore = "needs root"]
fn an_earlier_kubectl_drives_the_cluster() {
    let Some(earlier) = optional("KUBECTL_EARLIER") else { return };
    let lab = Lab::up(1, 0, &[]);
    images::load_busybox(&lab);
    the_main_verbs_work(&lab, &Kubectl::new(&lab, "m1", "admin").earlier(earlier));
}

/// Services are removed some time after the objects that they were built from.
fn wait_until_empty(lab: &Lab) {
    eventually("no service is left", || {
        let services = lab.docker("m1", "service ls -q")?;
        ensure!(services.is_empty(), "{services}");
        Ok(())
    });
}

fn helm_releases_a_chart(lab: &Lab, kubectl: &Kubectl<'_>, program: &Path) {
    let chart = lab.root("m1").join("site");
    skep_test_support::run(&format!(
        "cp -r '{}/tests/e2e/clients/site' {}",
        env!("CARGO_MANIFEST_DIR"),
        chart.display()
    ));
    let home = lab.root("m1").join("helm");
    let try_to = |arguments: &str| {
        let home = home.display();
        let program = program.display();
        let config = kubectl.config.display();
        lab.lab(&format!("exec m1 -- env HOME={home} {program} --kubeconfig {config} --namespace shop {arguments}"))
    };
    let run = |arguments: &str| try_to(arguments).unwrap_or_else(|error| panic!("helm {arguments}: {error:#}"));
    let page = || kubectl.run("exec -n shop deploy/site -- cat /site/index.html").expect("the pod runs");
    let chart = chart.display();

    let notes = run(&format!("install site {chart} --create-namespace --wait --timeout 60s"));
    assert!(notes.contains("STATUS: deployed") && notes.contains("1 of site say hello."), "{notes}");
    assert_eq!((lab.running("m1", "shop_site").len(), page().as_str()), (1, "hello"));
    let changes = "--set replicaCount=2 --set greeting=again";
    run(&format!("upgrade site {chart} {changes} --wait --timeout 60s"));
    assert_eq!((lab.running("m1", "shop_site").len(), page().as_str()), (2, "again"));
    run(&format!("upgrade site {chart} {changes} --set ingress.enabled=true"));
    eventually("the Ingress answers", || {
        ensure!(lab.curl("m1", "http://any.test/")? == "again");
        Ok(())
    });
    run("rollback site 1 --wait --timeout 60s");
    assert_eq!((lab.running("m1", "shop_site").len(), page().as_str()), (1, "hello"));
    assert_eq!(run("history site -o json").matches("\"revision\"").count(), 4);
    run("uninstall site --wait --timeout 60s");
    wait_until_empty(lab);
    kubectl.run("delete namespace shop --timeout 60s").expect("it is empty");
}

fn the_main_verbs_work(lab: &Lab, kubectl: &Kubectl<'_>) {
    let run = |arguments: &str| kubectl.run(arguments).unwrap_or_else(|error| panic!("kubectl {arguments}: {error:#}"));
    assert!(run("version").contains("Client Version: v1.32"));
    run("create namespace shop");
    run("create deployment web -n shop --image skep/whoami --port 80");
    run("expose deploy/web -n shop --port 80");
    run("scale deploy/web -n shop --replicas 2");
    run("rollout status deploy/web -n shop --timeout 60s");
    assert_eq!(kubectl.names("app=web").len(), 2);
    run("set env deploy/web -n shop COLOUR=blue");
    run("rollout undo deploy/web -n shop");
    run("rollout status deploy/web -n shop --timeout 60s");
    assert!(run("describe deploy/web -n shop").contains("NewReplicaSetAvailable"));
    pods_are_entered(lab, kubectl);
    a_deployment_is_edited(lab, kubectl);
    let dir = tempfile::tempdir().expect("a folder");
    let file = dir.path().join("compose.yml");
    std::fs::write(&file, "services: {web: {image: skep/whoami, configs: [c]}}\nconfigs: {c: {content: hi}}\n")
        .expect("the file is written");
    let apply = || lab.skep("m1", &["apply", "-d", "--stack", "shop", "-f", file.to_str().expect("a path of text")]);
    let refusal = apply().expect_err("the service is of kubectl").to_string();
    assert!(refusal.contains("`kubectl -n shop delete --cascade=orphan deployment web`"), "{refusal}");
    run("-n shop delete --cascade=orphan deployment web");
    apply().expect("the service is released");
    run("delete namespace shop --timeout 60s");
    let left =
        |kind| lab.docker("m1", &format!("{kind} ls -q -f label=com.docker.stack.namespace=shop")).expect("a list");
    assert_eq!(["service", "config", "network"].map(left).concat(), "");
}
