//! Services, DNS and network policies.

use std::collections::BTreeSet;

use serde_json::{Value, json};
use skep_tests::Lab;

use super::{Cluster, IDLE, object, pod, running, service, workload};

/// Answers with its host name on port 80, and with `admin` on port 9000.
const SERVER: &str = "mkdir -p /a /b; hostname >/a/index.html; echo admin >/b/index.html; httpd -p 9000 -h /b; exec httpd -f -p 80 -h /a";

pub fn get(address: &str) -> String {
    format!("timeout 2 wget -qO- http://{address} 2>/dev/null || echo closed")
}

pub fn server() -> Value {
    running(SERVER, json!({"containers": [{"ports": [{"name": "http", "containerPort": 80}]}]}))
}

#[test]
#[ignore = "needs root"]
fn services_are_objects_of_their_own() {
    let lab = Lab::up(1, 1, &[]);
    let cluster = Cluster::new(&lab);
    cluster.run("create namespace shop");
    let site = |more: Value| {
        super::merged(
            json!({"selector": {"tier": "web"}, "ports": [{"name": "web", "port": 8080, "targetPort": "http"}]}),
            more,
        )
    };
    cluster.apply("shop", &[service("site", site(json!({})))]);
    let address = cluster.run("get -n shop service site -o jsonpath={.spec.clusterIP}");
    cluster.apply("default", &[pod("client", running(IDLE, json!({})))]);
    cluster.prints(
        "client",
        "nslookup -type=a site.shop.svc.cluster.local | awk '/^Address: / && !/:53/ { print $2 }'",
        &address,
    );

    let web = |name, replicas: u8| {
        workload(
            "Deployment",
            name,
            server(),
            json!({"replicas": replicas, "template": {"metadata": {"labels": {"tier": "web"}}}}),
        )
    };
    let alias = |name, target| service(name, json!({"type": "ExternalName", "externalName": target}));
    cluster.apply(
        "shop",
        &[
            web("stable", 3),
            web("canary", 1),
            service("admin", site(json!({"ports": [{"targetPort": 9000}]}))),
            service("sticky", site(json!({"sessionAffinity": "ClientIP"}))),
            service(
                "members",
                json!({"clusterIP": "None", "selector": {"app": "db"}, "ports": [{"name": "web", "port": 80}]}),
            ),
            service(
                "second",
                json!({"selector": {"statefulset.kubernetes.io/pod-name": "db-1"}, "ports": [{"port": 80}]}),
            ),
            alias("other", "admin.shop.svc.cluster.local"),
            workload("StatefulSet", "db", server(), json!({"replicas": 2, "serviceName": "members"})),
        ],
    );
    let many = |name: &str| format!("for n in $(seq 200); do {}; done", get(name));
    cluster.prints("client", &format!("{} | sort -u | wc -l", many(&format!("{address}:8080"))), "4");
    // 50 are expected, with a standard deviation of 6.
    let canary = cluster.sh("client", &many("site.shop:8080")).expect("it runs").matches("canary").count();
    assert!((14..=86).contains(&canary), "{canary} of 200");
    let sticky = cluster.sh("client", &many("sticky.shop.svc:8080")).expect("it runs");
    assert!(sticky.lines().collect::<BTreeSet<_>>().len() == 1 && !sticky.contains("closed"), "{sticky}");
    cluster.prints("client", &get("admin.shop:8080"), "admin");
    cluster.prints("client", &get("site.shop:9000"), "closed");
    cluster.prints("client", &get("other.shop:8080"), "admin");
    cluster.prints("client", &get("site:8080"), "closed");
    cluster.prints("-n shop db-0", &get("admin:8080"), "admin");
    cluster.prints("client", &get("second.shop"), "db-1");
    cluster.prints("client", &get("db-1.members.shop"), "db-1");
    cluster.prints("-n shop db-0", "hostname -f", "db-0.members.shop.svc.cluster.local");
    let servers =
        "nslookup -type=srv _web._tcp.members.shop.svc.cluster.local | awk '/service =/ { print $6, $7 }' | sort";
    cluster.prints("client", servers, "80 db-0.members.shop.svc.cluster.local\n80 db-1.members.shop.svc.cluster.local");
    let member = cluster.run("get -n shop pod db-1 -o jsonpath={.status.podIP}");
    cluster.prints("client", &get(&member), "db-1");
    cluster.prints(
        "client",
        &format!("nslookup {member} | awk '/name =/ {{ print $4 }}'"),
        "db-1.members.shop.svc.cluster.local",
    );

    // A Service's fault is its own.
    let node_port = |name| {
        service(
            name,
            json!({"type": "NodePort", "selector": {"app": name}, "ports": [{"port": 80, "nodePort": 30080}]}),
        )
    };
    cluster.apply("shop", &[node_port("stable")]);
    assert!(cluster.try_apply("shop", &[node_port("canary")]).contains("provided port is already allocated"));
    let balancer =
        |name| service(name, json!({"type": "LoadBalancer", "selector": {"app": name}, "ports": [{"port": 80}]}));
    cluster.apply("shop", &[balancer("canary")]);
    cluster.shows("get -n shop service canary", &lab.address("m1").to_string());
    cluster.apply("default", &[balancer("late"), workload("Deployment", "late", server(), json!({}))]);
    cluster.shows("get deployment late", "1/1");
    cluster.shows("get service late", "<pending>");
    cluster.run("delete -n shop service canary");
    cluster.shows("get service late", &lab.address("m1").to_string());
    assert_eq!(cluster.run("get -n shop service site -o jsonpath={.spec.clusterIP}"), address);
}

#[test]
#[ignore = "needs root"]
fn policies_hold_from_the_first_packet_and_without_daemons() {
    let lab = Lab::up(1, 1, &[]);
    let cluster = Cluster::new(&lab);
    cluster.run("create namespace shop");
    let policy = |name, spec: Value| object("networking.k8s.io/v1", "NetworkPolicy", name, json!({"spec": spec}));
    let on = |node: &str, spec: Value| super::merged(spec, json!({"nodeName": node}));
    let idle = |name| pod(name, on("m1", running(IDLE, json!({}))));
    let ports = json!([{"name": "a", "port": 80}, {"name": "b", "port": 9000}]);
    cluster.apply(
        "shop",
        &[
            pod("web", on("w1", server())),
            service("web", json!({"selector": {"app": "web"}, "ports": ports})),
            idle("friend"),
            idle("stranger"),
        ],
    );
    cluster.apply("default", &[idle("friend")]);
    let clients = ["-n shop friend", "-n shop stranger", "friend"];
    let expect = |port: u16, answers: [&str; 3]| {
        clients
            .iter()
            .zip(answers)
            .for_each(|(client, answer)| cluster.prints(client, &get(&format!("web.shop:{port}")), answer));
    };
    expect(80, ["web"; 3]);

    let friends = json!({"matchLabels": {"app": "friend"}});
    let into_web =
        |rules: Value| policy("web", json!({"podSelector": {"matchLabels": {"app": "web"}}, "ingress": rules}));
    cluster.apply("shop", &[into_web(json!([{"from": [{"podSelector": friends}], "ports": [{"port": "http"}]}]))]);
    expect(80, ["web", "closed", "closed"]);
    cluster.prints(clients[0], &get("web:9000"), "closed");
    let elsewhere = json!({"namespaceSelector": {"matchLabels": {"team": "a"}}, "podSelector": friends});
    cluster.apply("shop", &[into_web(json!([{"from": [elsewhere], "ports": [{"port": 8990, "endPort": 9001}]}]))]);
    cluster.run("label namespace default team=a");
    expect(9000, ["closed", "closed", "admin"]);

    let web = cluster.run("get -n shop pod web -o jsonpath={.status.podIP}");
    let block = json!({"ipBlock": {"cidr": "0.0.0.0/0", "except": [format!("{web}/32")]}});
    let egress = json!({"podSelector": {"matchLabels": {"app": "early"}}, "policyTypes": ["Egress"], "egress": [{"to": [block]}]});
    cluster.run("delete -n shop networkpolicy web");
    expect(80, ["web"; 3]);
    let first = format!("{}; echo done; {IDLE}", get("web"));
    let said =
        cluster.try_apply("shop", &[policy("early", egress), pod("early", on("w1", running(&first, json!({}))))]);
    assert!(said.contains("NET_RAW") && said.matches("early created").count() == 2, "{said}");
    cluster.shows("logs -n shop early", "closed done");

    cluster.apply("shop", &[into_web(json!([{"from": [{"podSelector": friends}]}]))]);
    expect(80, ["web", "closed", "closed"]);
    lab.lab("kill w1").expect("its daemon ends");
    cluster.prints(clients[1], &get(&web), "closed");
    cluster.prints(clients[0], &get(&web), "web");
    lab.lab("start w1").expect("it starts");
    cluster.run("label -n shop pod stranger app=friend --overwrite");
    expect(80, ["web", "web", "closed"]);
}
