//! A Service's address, its node port and an Ingress all lead to its endpoints.

use anyhow::ensure;
use serde_json::json;
use skep_tests::{Lab, eventually};

use super::network::{get, server};
use super::{Cluster, IDLE, ingress, object, pod, running, service, workload};

#[test]
#[ignore = "needs root"]
fn every_way_in_follows_the_endpoints() {
    let lab = Lab::up(1, 1, &[]);
    let cluster = Cluster::new(&lab);
    let ports = json!([{"port": 8080, "targetPort": 80, "nodePort": 30080}]);
    cluster.apply(
        "default",
        &[
            workload("StatefulSet", "db", server(), json!({"replicas": 2})),
            pod("client", running(IDLE, json!({}))),
            service(
                "primary",
                json!({"type": "NodePort", "selector": {"app": "db", "role": "primary"}, "ports": ports}),
            ),
            ingress("primary", 8080, json!({})),
        ],
    );
    let leads_to = |expected: &str| {
        cluster.prints("client", &get("primary:8080"), expected);
        eventually(&format!("ports and routes lead to {expected}"), || {
            for node in ["m1", "w1", "m1", "w1"] {
                let answers = [lab.http(node, 30080, "/")?, lab.curl(node, "http://primary.test/")?];
                ensure!(answers.iter().all(|answer| answer.trim() == expected), "{node}: {answers:?}");
            }
            Ok(())
        });
    };
    cluster.run("rollout status statefulset db --timeout 60s");
    for member in ["db-0", "db-1"] {
        cluster.run("label pods -l app=db role-");
        cluster.run(&format!("label pod {member} role=primary"));
        leads_to(member);
    }

    cluster.apply("default", &[service("primary", json!({"type": "NodePort", "ports": ports}))]);
    let endpoints = |ip: &str, port: u16| {
        [object(
            "v1",
            "Endpoints",
            "primary",
            json!({"subsets": [{"addresses": [{"ip": ip}], "ports": [{"port": port}]}]}),
        )]
    };
    cluster.apply("default", &endpoints(&cluster.run("get pod db-0 -o jsonpath={.status.podIP}"), 80));
    leads_to("db-0");
    let outside = "echo outside >/index.html; exec httpd -f -p 9090 -h /";
    lab.docker("w1", &format!("run -d --network host busybox:test sh -c '{outside}'")).unwrap();
    cluster.apply("default", &endpoints(&lab.address("w1"), 9090));
    leads_to("outside");
    let refusal = cluster.try_apply("default", &endpoints("127.0.0.1", 9090));
    assert!(refusal.contains("loopback"), "{refusal}");
    an_applied_service_follows_the_labels_of_pods(&lab, &cluster);
}

fn an_applied_service_follows_the_labels_of_pods(lab: &Lab, cluster: &Cluster<'_>) {
    let ports = json!([{"port": 80, "nodePort": 30081}]);
    let items = [
        workload("StatefulSet", "web", server(), json!({"replicas": 2})),
        service("web", json!({"type": "NodePort", "selector": {"app": "web"}, "ports": ports})),
        ingress("web", 80, json!({})),
    ];
    let folder = skep_tests::shared_folder();
    let file = folder.path().join("web.json");
    std::fs::write(&file, json!({"apiVersion": "v1", "kind": "List", "items": items}).to_string()).expect("it is ours");
    lab.skep("m1", &format!("apply --wait=ready --stack shop -f {}", file.display())).expect("it runs");
    cluster.run("-n shop label pod web-0 app=quarantine --overwrite");
    eventually("port and route lead only to the other pod", || {
        for node in ["m1", "w1"].repeat(4) {
            let answers = [lab.http(node, 30081, "/")?, lab.curl(node, "http://web.test/")?];
            ensure!(answers.iter().all(|answer| answer.trim() == "web-1"), "{node}: {answers:?}");
        }
        Ok(())
    });
}
