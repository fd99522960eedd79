//! Affinity between pods, and disruption budgets in a drain by skep.

use serde_json::json;
use skep_tests::Lab;

use super::{Cluster, IDLE, object, pod, running, workload};

#[test]
#[ignore = "needs root"]
fn pods_follow_and_avoid_other_pods() {
    let lab = Lab::up(1, 1, &[]);
    let cluster = Cluster::new(&lab);
    let rule = |kind: &str, app: &str| {
        let term = json!({"labelSelector": {"matchLabels": {"app": app}}, "topologyKey": "kubernetes.io/hostname"});
        running(IDLE, json!({"affinity": {kind: {"requiredDuringSchedulingIgnoredDuringExecution": [term]}}}))
    };
    let nodes = |app: &str| format!("get pods -l app={app} -o jsonpath=[{{.items[*].spec.nodeName}}]");
    cluster.apply("default", &[workload("Deployment", "web", rule("podAffinity", "cache"), json!({"replicas": 2}))]);
    cluster.shows("get events", "pod affinity not satisfied on 2 nodes");
    let cache =
        super::merged(rule("podAntiAffinity", "batch"), json!({"nodeSelector": {"kubernetes.io/hostname": "w1"}}));
    cluster.apply("default", &[pod("cache", cache)]);
    cluster.shows(&nodes("web"), "[w1 w1]");
    cluster.run("cordon m1");
    cluster.apply("default", &[pod("batch", running(IDLE, json!({})))]);
    cluster.shows("describe pod batch", "pod anti-affinity not satisfied on 1 node");
    cluster.run("label pod batch app=other --overwrite");
    cluster.shows(&nodes("other"), "[w1]");
}

#[test]
#[ignore = "needs root"]
fn a_drain_by_skep_waits_for_budgets() {
    let lab = Lab::up(1, 1, &[]);
    let cluster = Cluster::new(&lab);
    let probe = json!({"exec": {"command": ["ls", "/ok"]}, "periodSeconds": 1});
    let spec = running(IDLE, json!({"containers": [{"readinessProbe": probe}]}));
    let budget = json!({"spec": {"maxUnavailable": 1, "selector": {"matchLabels": {"app": "db"}}}});
    cluster.run("cordon m1");
    let db = workload("StatefulSet", "db", spec, json!({"replicas": 2}));
    cluster.apply("default", &[db, object("policy/v1", "PodDisruptionBudget", "db", budget)]);
    ["db-0", "db-1"].iter().for_each(|member| cluster.prints(member, "touch /ok", ""));
    cluster.shows("get statefulset db", "2/2");
    cluster.run("uncordon m1");

    let nodes = "get pods -o jsonpath=[{.items[*].spec.nodeName}]";
    lab.skep("m1", "node drain w1").expect("it is drained");
    cluster.shows(nodes, "[m1 w1]");
    lab.wait_for_error("m1", "default_db", "the disruption budget db needs 1 healthy pods and has 1");
    cluster.prints("db-0", "touch /ok", "");
    lab.skep("m1", "node drain w1 --wait").expect("the node becomes empty");
    cluster.shows(nodes, "[m1 m1]");
}
