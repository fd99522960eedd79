//! The life cycle of objects where it meets running pods.

use serde_json::json;
use skep_tests::Lab;

use super::{Cluster, IDLE, merged, object, pod, running, service, workload};

const SERVER: &str = "mkdir /a; hostname >/a/index.html; exec httpd -f -p 80 -h /a";

#[test]
#[ignore = "needs root"]
fn pods_have_owners_labels_and_messages_of_their_own() {
    let lab = Lab::up(1, 0, &[]);
    let cluster = Cluster::new(&lab);
    let schema = json!({"openAPIV3Schema": {"type": "object"}});
    let spec = json!({"group": "example.com", "scope": "Namespaced", "names": {"kind": "Site", "plural": "sites"},
        "versions": [{"name": "v1", "served": true, "storage": true, "schema": schema}]});
    let definition =
        object("apiextensions.k8s.io/v1", "CustomResourceDefinition", "sites.example.com", json!({"spec": spec}));
    cluster.apply("default", &[definition]);
    cluster.apply("default", &[object("example.com/v1", "Site", "shop", json!({}))]);
    let uid = cluster.run("get site shop -o jsonpath={.metadata.uid}");
    let owners = json!([{"apiVersion": "example.com/v1", "kind": "Site", "name": "shop", "uid": uid}]);
    let web = workload("StatefulSet", "web", running(SERVER, json!({})), json!({"replicas": 2}));
    let retried = json!({"restartPolicy": "OnFailure", "volumes": [{"name": "work", "emptyDir": {}}],
        "containers": [{"volumeMounts": [{"name": "work", "mountPath": "/kept"}]}]});
    let second_try = "[ -e /kept/tried ] && echo -n done >/dev/termination-log || { touch /kept/tried; exit 1; }";
    cluster.apply(
        "default",
        &[
            merged(web, json!({"metadata": {"ownerReferences": owners}})),
            service("primary", json!({"selector": {"role": "primary"}, "ports": [{"port": 80}]})),
            service("web", json!({"type": "NodePort", "selector": {"app": "web"}, "ports": [{"port": 80}]})),
            pod("client", running(IDLE, json!({}))),
            pod("retried", running(second_try, retried)),
        ],
    );
    let node_port = "get service web -o jsonpath={.spec.ports[0].nodePort}";
    let port = cluster.run(node_port);
    cluster.shows("get statefulset web", "2/2");
    for primary in ["web-1", "web-0"] {
        cluster.run("label pods --all role-");
        cluster.run(&format!("label pod {primary} role=primary"));
        cluster.prints("client", "for i in 1 2 3 4; do timeout 2 wget -qO- primary; done | sort -u", primary);
    }
    assert_eq!(cluster.run("get --raw /api/v1/namespaces/default/services/primary:80/proxy/"), "web-0");
    cluster.shows("get pod retried -o jsonpath={.status.phase},{..state.terminated.message}", "Succeeded,done");

    cluster.run("delete site shop --cascade=foreground --wait=false");
    cluster.shows("get pods,sites -o jsonpath=[{.items[*].metadata.name}]", "[client retried]");
    assert_eq!(cluster.run(node_port), port);
}

#[test]
#[ignore = "needs root"]
fn recreate_starts_no_pod_before_all_old_ones_have_ended() {
    let lab = Lab::up(1, 0, &[]);
    let cluster = Cluster::new(&lab);
    let app = |version: u32| {
        // The first pod to be stopped takes longer than the other.
        let stop = format!("mkdir /data/slow && sleep 4; echo stop{version} >>/data/log; exit");
        let script = format!("trap '{stop}' TERM; echo start{version} >>/data/log; sleep 600 & wait");
        let more = json!({"terminationGracePeriodSeconds": 60,
            "volumes": [{"name": "data", "persistentVolumeClaim": {"claimName": "data"}}],
            "containers": [{"volumeMounts": [{"name": "data", "mountPath": "/data"}]}]});
        workload("Deployment", "app", running(&script, more), json!({"replicas": 2, "strategy": {"type": "Recreate"}}))
    };
    let spec = json!({"accessModes": ["ReadWriteOnce"], "resources": {"requests": {"storage": "1Gi"}}});
    cluster.apply("default", &[object("v1", "PersistentVolumeClaim", "data", json!({"spec": spec})), app(1)]);
    cluster.prints("deployment/app", "xargs </data/log", "start1 start1");
    cluster.apply("default", &[app(2)]);
    cluster.prints("deployment/app", "xargs </data/log", "start1 start1 stop1 stop1 start2 start2");
}
