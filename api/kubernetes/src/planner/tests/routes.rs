//! Guards hold whatever happens to the objects behind them.

use skep_proto::model::document::Kind;
use skep_proto::model::route::Route;
use skep_proto::model::route::ingress::IngressRoutes;

use super::*;

const NGINX: &str = "nginx.ingress.kubernetes.io/";

fn service(name: &str) -> Value {
    json!({"apiVersion": "v1", "kind": "Service", "metadata": {"name": name},
        "spec": {"selector": {"app": name}, "ports": [{"port": 80, "targetPort": 80}]}})
}

fn ingress(name: &str, path: &str, annotations: &[(&str, &str)]) -> Value {
    let annotations = Value::from_iter(annotations.iter().map(|(key, value)| (format!("{NGINX}{key}"), *value)));
    let path =
        json!({"path": path, "pathType": "Prefix", "backend": {"service": {"name": name, "port": {"number": 80}}}});
    json!({"apiVersion": "networking.k8s.io/v1", "kind": "Ingress", "metadata": {"name": name, "annotations": annotations},
        "spec": {"rules": [{"host": "a.test", "http": {"paths": [path]}}]}})
}

fn users(key: &str) -> Value {
    json!({"apiVersion": "v1", "kind": "Secret", "metadata": {"name": "users"}, "data": {key: "eDp5"}})
}

/// `/` is open. `/admin` has a password, an allow list and a canary.
fn site() -> Vec<Value> {
    let guards = [("auth-type", "basic"), ("auth-secret", "shop/users"), ("allowlist-source-range", "::1")];
    let canary = [("canary", "true"), ("canary-weight", "10")];
    let ingresses = [ingress("admin", "/admin", &guards), ingress("web", "/", &[]), ingress("next", "/admin", &canary)];
    let backends =
        ["web", "admin", "next"].into_iter().flat_map(|name| [deployment(name, 1, "x:1", None), service(name)]);
    ingresses.into_iter().chain(backends).chain([users("auth")]).collect()
}

fn with(objects: &[Value]) -> Cluster {
    let mut cluster = Cluster::default();
    objects.iter().cloned().for_each(|object| cluster.put(object));
    cluster.settle();
    cluster
}

fn routes_of_admin(cluster: &Cluster) -> Vec<Route> {
    let services = cluster.world().0.services();
    let all = services.iter().flat_map(|service| service.routes().to_vec());
    all.filter(|route| route.path == "/admin").collect()
}

fn stored(cluster: &Cluster, name: &str) -> Option<IngressRoutes> {
    Some(cluster.world().0.document(&Kind::Routes.path("shop", name))?.read().unwrap())
}

proptest! {
    #![proptest_config(ProptestConfig::with_cases(48))]

    #[test]
    fn no_loss_or_damage_opens_a_guarded_path(changes in prop::collection::vec((1..10_usize, 0..3), 1..8)) {
        let objects = site();
        let mut cluster = with(&objects);
        prop_assert_eq!(routes_of_admin(&cluster).len(), 2);
        for (position, change) in changes {
            let mut object = objects[position].clone();
            let kind = objects[position]["kind"].as_str().unwrap();
let name = objects[position]["metadata"]["name"].as_str().unwrap();
            match (change, kind) {
                (1, "Secret") => object = users("other"),
                (1, "Service") => object["spec"]["ports"][0]["port"] = 81.into(),
                (1, "Deployment") => object = deployment(name, 1, "x:2", Some("missing")),
                (1, _) => object["metadata"]["annotations"][format!("{NGINX}auth-url")] = "https://sso".into(),
                _ => {}
            }
            cluster.put(object);
            if change == 0 {
                cluster.remove(kind, name);
            }
            cluster.settle();
            prop_assert_eq!(stored(&cluster, "admin").unwrap().rules[0].address.to_string(), "a.test/admin");
            for route in routes_of_admin(&cluster) {
                prop_assert!(!route.allow.is_empty() && !route.basic_auth.is_empty(), "{route:?}");
            }
        }
    }
}

#[test]
fn a_rule_says_what_it_lacks_and_goes_with_its_ingress() {
    let mut cluster = with(&site());
    assert_eq!(stored(&cluster, "admin").unwrap().rules[0].problem, "");
    cluster.remove("Secret", "users");
    cluster.settle();
    assert_eq!(stored(&cluster, "admin").unwrap().rules[0].problem, "there is no Secret users with the key auth");
    assert_eq!(routes_of_admin(&cluster), []);
    cluster.remove("Ingress", "admin");
    cluster.settle();
    assert_eq!((stored(&cluster, "admin"), routes_of_admin(&cluster)), (None, vec![]), "a canary alone serves nothing");
}

#[test]
fn a_new_guard_reaches_a_workload_that_cannot_be_updated() {
    let mut cluster = with(&[ingress("admin", "/admin", &[]), service("admin"), deployment("admin", 1, "x:1", None)]);
    let mut next = deployment("admin", 1, "x:2", None);
    next["spec"]["template"]["spec"]["volumes"] =
        json!([{"name": "v", "persistentVolumeClaim": {"claimName": "missing"}}]);
    cluster.put(next);
    cluster.put(ingress("admin", "/admin", &[("auth-secret", "users")]));
    cluster.put(users("auth"));
    cluster.settle();
    assert!(routes_of_admin(&cluster)[0].has_guard());
    assert_eq!(cluster.service("shop_admin").unwrap().spec.task.containers[0].image, "x:1");
}

#[test]
fn a_route_that_another_service_has_does_not_stop_the_workload() {
    let mut cluster = with(&[deployment("web", 1, "x:1", None)]);
    let mut other = cluster.service("shop_web").unwrap().spec.clone();
    other.annotations.name = "other".into();
    other.annotations.labels = [("skep.route".into(), "a.test/admin".into())].into_iter().collect();
    cluster.apply(skep_core::stacks::Step::CreateService(other));
    for object in [ingress("admin", "/admin", &[]), service("admin"), deployment("admin", 1, "x:1", None)] {
        cluster.put(object);
    }
    cluster.settle();
    assert!(!cluster.service("shop_admin").unwrap().spec.has_routes());
    assert_eq!(stored(&cluster, "admin").unwrap().rules[0].problem, "the route a.test/admin belongs to service other");
}

#[test]
fn a_guarded_path_of_another_class_does_not_fall_to_an_open_rule() {
    let mut objects = site();
    objects.remove(2);
    objects[0]["spec"]["ingressClassName"] = "ngnix".into();
    let cluster = with(&objects);
    assert_eq!(routes_of_admin(&cluster), []);
    assert_eq!(stored(&cluster, "admin").unwrap().rules[0].problem, "its class ngnix is not skep, nginx or traefik");
    objects.remove(1);
    assert!(stored(&with(&objects), "admin").is_none(), "the host is left to its own controller");
    let mut cluster = with(&objects);
    let mut other = cluster.service("shop_web").unwrap().spec.clone();
    other.annotations.name = "other".into();
    other.annotations.labels = [("skep.route".into(), "a.test".into())].into_iter().collect();
    cluster.apply(skep_core::stacks::Step::CreateService(other));
    cluster.settle();
    assert!(stored(&cluster, "admin").is_some(), "the open route is outside of the namespace");
}
