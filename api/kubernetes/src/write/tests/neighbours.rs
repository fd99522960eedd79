//! No sequence of writes by the admin of one namespace alters what another serves, stores or has protected.

use proptest::prelude::*;
use proptest::sample::select;
use skep_proto::model::ServiceSpec;
use skep_proto::model::stack::policy::Policy;
use skep_proto::model::stack::{NAME, Stack};

use super::*;

const PORT: u16 = 30_001;

fn named(kind: &str, name: &str, change: impl FnOnce(&mut Value)) -> Value {
    let mut object = example(known(kind), name);
    change(&mut object);
    object
}

fn ingress(name: &str, host: &str, path: &str) -> Value {
    named("Ingress", name, |ingress| {
        ingress["spec"]["rules"][0]["host"] = host.into();
        ingress["spec"]["rules"][0]["http"]["paths"][0]["path"] = path.into();
    })
}

fn service(name: &str, kind: &str, port: u16) -> Value {
    named("Service", name, |service| {
        service["spec"]["type"] = kind.into();
        service["spec"]["ports"][0][if kind == "NodePort" { "nodePort" } else { "port" }] = port.into();
    })
}

fn deployment(name: &str, claim: &str, change: impl FnOnce(&mut Value)) -> Value {
    named("Deployment", name, |deployment| {
        let pod = &mut deployment["spec"]["template"];
        pod["spec"]["volumes"] = json!([{"name": "v", "persistentVolumeClaim": {"claimName": claim}}]);
        pod["spec"]["containers"][0]["volumeMounts"] = json!([{"name": "v", "mountPath": "/v"}]);
        change(pod);
    })
}

fn uri(namespace: &str, object: &Value) -> String {
    let [kind, name] = [&object["kind"], &object["metadata"]["name"]].map(|text| text.as_str().expect("a text"));
    format!("{}/{name}?fieldManager=test&force=true", collection(known(kind)).replace("shop", namespace))
}

/// `shop` has a host, a port, a claim and a policy. The account `ci` is the admin of `team`.
async fn neighbours() -> Cluster {
    let mut cluster = Cluster::default();
    let binding = named("RoleBinding", "ci", |binding| {
        binding["roleRef"]["name"] = "admin".into();
        binding["subjects"] = json!([{"kind": "ServiceAccount", "name": "ci", "namespace": "team"}]);
    });
    for name in ["shop", "team"] {
        accepted(&mut cluster, "POST", "/api/v1/namespaces", example(known("Namespace"), name)).await;
    }
    let claim = example(known("PersistentVolumeClaim"), "data");
    let of_shop =
        [claim, deployment("web", "data", |_| ()), service("web", "NodePort", PORT), ingress("web", "blog.test", "/")];
    for (namespace, object) in of_shop.map(|object| ("shop", object)).into_iter().chain([("team", binding)]) {
        accepted(&mut cluster, APPLY, &uri(namespace, &object), object).await;
    }
    let protection = Some(Policy { is_on: true, ..Policy::default() });
    cluster.apply(Step::Put(Draft::create("shop", NAME, &Stack { protection, ..Stack::new("shop") })));
    cluster
}

/// The neighbour's specs, objects and protection, and the services that have its host, its port or its volume.
fn effects(cluster: &Cluster) -> (Vec<ServiceSpec>, Vec<Document>, Option<Policy>, Vec<String>) {
    let reaches = |spec: &&ServiceSpec| {
        let mut labels = spec.task.containers.iter().flat_map(|container| container.labels.keys());
        spec.routes().iter().any(|route| ["blog.test", "*.test", ""].contains(&&*route.host))
            || spec.ports().any(|port| port.published == Some(PORT))
            || spec.mounts().any(|mount| mount.source == "shop_data")
            || spec.annotations.is_of("shop")
            || labels.any(|key| key.starts_with("traefik."))
    };
    let world = cluster.world();
    let specs: Vec<_> = world.0.services().iter().map(|service| service.spec.clone()).collect();
    let users = specs.iter().filter(reaches).map(|spec| spec.annotations.name.clone()).collect();
    let objects = world.contents("shop").iter().map(|document| (**document).clone()).collect();
    let own = specs.into_iter().filter(|spec| spec.annotations.is_of("shop")).collect();
    (own, objects, world.0.policy("shop").expect("it can be read"), users)
}

/// The namespace of a request, and its object.
fn write() -> impl Strategy<Value = (&'static str, Value)> {
    let claim = |change: fn(&mut Value)| named("PersistentVolumeClaim", "data", change);
    let label =
        |key: &'static str, value: &'static str| move |pod: &mut Value| pod["metadata"]["labels"][key] = value.into();
    let objects = vec![
        claim(|_| ()),
        claim(|claim| claim["spec"]["volumeName"] = "shop_data".into()),
        claim(|claim| claim["metadata"]["annotations"] = json!({"skep.restore-from": "far/shop_data"})),
        deployment("web", "data", |_| ()),
        deployment("web", "data", label("com.docker.stack.namespace", "shop")),
        deployment("web", "data", label("traefik.enable", "true")),
        deployment("web", "data", |pod| pod["metadata"]["annotations"] = json!({"skep.route": "blog.test"})),
        deployment("web", "data", |pod| {
            pod["spec"]["containers"][0]["ports"] = json!([{"containerPort": 80, "hostPort": 443}]);
        }),
        service("web", "NodePort", PORT),
        service("web", "NodePort", PORT + 1),
        service("web", "LoadBalancer", PORT),
        ingress("web", "own.test", "/"),
        ingress("web", "blog.test", "/login"),
        ingress("web", "*.test", "/"),
        ingress("web", "", "/login"),
    ];
    (select(vec!["team", "team", "team", "shop"]), select(objects))
}

proptest! {
    #![proptest_config(ProptestConfig::with_cases(32))]

    #[test]
    fn an_account_alters_nothing_of_its_neighbour(writes in prop::collection::vec(write(), 1..8)) {
        tokio::runtime::Builder::new_current_thread().enable_all().build().expect("a runtime").block_on(async {
            let mut cluster = neighbours().await;
            let before = effects(&cluster);
            assert_eq!(before.3, ["shop_web"]);
            let first = [example(known("PersistentVolumeClaim"), "data"), deployment("web", "data", |_| ()), example(known("Service"), "web")];
            for (number, (namespace, object)) in first.map(|object| ("team", object)).into_iter().chain(writes).enumerate() {
                let account = Some(Account { namespace: "team".into(), name: "ci".into() });
                let answer = send_as(&cluster, (Role::Admin, account), APPLY, &uri(namespace, &object), &object).await;
                assert!(number >= 3 || answer.is_ok(), "the account deploys into its own namespace");
                commit(&mut cluster, answer.map(|(_, writes)| writes).unwrap_or_default());
                assert_eq!(effects(&cluster), before, "{object}");
            }
        });
    }
}

#[tokio::test]
async fn only_an_account_with_all_rights_sets_the_annotations_of_skep() {
    let claim = named("PersistentVolumeClaim", "data", |claim| {
        claim["metadata"]["annotations"] = json!({"skep.backup": "@daily"})
    });
    let mut cluster = neighbours().await;
    for (kind, is_accepted) in [("RoleBinding", false), ("ClusterRoleBinding", true)] {
        let binding = named(kind, "all", |binding| {
            binding["roleRef"]["name"] = "cluster-admin".into();
            binding["subjects"] = json!([{"kind": "ServiceAccount", "name": "ci", "namespace": "team"}]);
        });
        accepted(&mut cluster, APPLY, &uri("team", &binding), binding).await;
        let account = Some(Account { namespace: "team".into(), name: "ci".into() });
        let answer = send_as(&cluster, (Role::Admin, account), APPLY, &uri("team", &claim), &claim).await;
        assert_eq!(answer.is_ok(), is_accepted, "{kind}");
    }
}
