//! Written backends, and the classes of Ingresses.

use skep_proto::model::document::Stored;
use skep_proto::model::kube::applied::AppliedPods;
use skep_proto::model::kube::namespace::NetworkPolicy;
use skep_proto::model::route;

use super::*;

const CLASSES: &str = "/apis/networking.k8s.io/v1/ingressclasses";
const INGRESSES: &str = "/apis/networking.k8s.io/v1/namespaces/shop/ingresses";

#[tokio::test]
async fn no_written_address_leads_to_a_loopback_a_link_or_the_tasks_of_other_networks() {
    for address in ["127.0.0.2", "::ffff:127.0.0.1", "0.0.0.0", "169.254.1.1", "fe80::1", "100.64.64.2", "0177.0.0.1"] {
        let endpoints = json!({"metadata": {"name": "db"}, "subsets": [{"addresses": [{"ip": address}]}]});
        let slice = json!({"metadata": {"name": "db"}, "addressType": "IPv4", "endpoints": [{"addresses": [address]}]});
        for (uri, object) in [
            ("/api/v1/namespaces/default/endpoints", endpoints),
            ("/apis/discovery.k8s.io/v1/namespaces/default/endpointslices", slice),
        ] {
            assert_eq!(refused(&Cluster::default(), "POST", uri, object).await.0, 422, "{address}");
        }
    }
}

#[tokio::test]
async fn the_ingress_of_a_deleted_class_is_served_only_if_it_loses_no_guard() {
    let mut cluster = Cluster::default();
    accepted(&mut cluster, "POST", "/api/v1/namespaces", json!({"metadata": {"name": "shop"}})).await;
    let service = json!({"metadata": {"name": "nas"}, "spec": {"ports": [{"port": 80}]}});
    accepted(&mut cluster, "POST", "/api/v1/namespaces/shop/services", service).await;
    accepted(
        &mut cluster,
        "POST",
        CLASSES,
        json!({"metadata": {"name": "traefik"}, "spec": {"controller": "traefik.io/ingress-controller"}}),
    )
    .await;
    for (name, annotations) in
        [("open", json!({})), ("guarded", json!({"traefik.ingress.kubernetes.io/router.middlewares": "login"}))]
    {
        let path =
            json!({"path": "/", "pathType": "Prefix", "backend": {"service": {"name": "nas", "port": {"number": 80}}}});
        let spec = json!({"ingressClassName": "traefik", "rules": [{"host": format!("{name}.test"), "http": {"paths": [path]}}]});
        accepted(
            &mut cluster,
            "POST",
            INGRESSES,
            json!({"metadata": {"name": name, "annotations": annotations}, "spec": spec}),
        )
        .await;
    }
    assert!(cluster.service("shop_nas_service").is_none());
    accepted(&mut cluster, "DELETE", &format!("{CLASSES}/traefik"), json!({})).await;
    let routes = cluster.service("shop_nas_service").unwrap().spec.routes().to_vec();
    assert_eq!(routes.iter().map(route::Route::address).collect::<Vec<_>>(), ["open.test"]);
}

#[tokio::test]
async fn a_published_port_stays_where_it_is_when_the_selector_changes() {
    let mut cluster = shop().await;
    let services = collection(known("Service"));
    for name in ["blue", "green"] {
        accepted(&mut cluster, "POST", &collection(known("Deployment")), example(known("Deployment"), name)).await;
        let spec = json!({"type": "LoadBalancer", "selector": {"app": name}, "ports": [{"port": 8000}]});
        accepted(&mut cluster, "POST", &services, json!({"metadata": {"name": name}, "spec": spec})).await;
    }
    let has_port = |cluster: &Cluster| {
        ["shop_blue", "shop_green"]
            .map(|name| cluster.service(name).unwrap().spec.ports().any(|port| port.published == Some(8000)))
    };
    for app in ["typo", "green"] {
        accepted(
            &mut cluster,
            "PATCH application/merge-patch+json",
            &format!("{services}/blue"),
            json!({"spec": {"selector": {"app": app}}}),
        )
        .await;
        assert_eq!(has_port(&cluster), [true, false], "{app}");
    }
    accepted(&mut cluster, "DELETE", &format!("{services}/blue"), json!({})).await;
    assert_eq!(has_port(&cluster), [false, true]);
}

#[tokio::test]
async fn a_published_port_stays_with_its_service_when_its_workload_is_deleted() {
    let mut cluster = shop().await;
    let services = collection(known("Service"));
    let deployments = collection(known("Deployment"));
    for name in ["site", "pending"] {
        accepted(&mut cluster, "POST", &deployments, example(known("Deployment"), name)).await;
        let spec = json!({"type": "LoadBalancer", "selector": {"app": name}, "ports": [{"port": 8000}]});
        accepted(&mut cluster, "POST", &services, json!({"metadata": {"name": name}, "spec": spec})).await;
    }
    let holder = |cluster: &Cluster| {
        cluster.world().published_ports().into_iter().find(|((_, number), _)| *number == 8000).unwrap().1
    };
    accepted(&mut cluster, "DELETE", &format!("{deployments}/site"), json!({})).await;
    assert!(cluster.service("shop_site").is_none());
    assert_eq!(holder(&cluster), "shop_site_service");
    accepted(&mut cluster, "POST", &deployments, example(known("Deployment"), "site")).await;
    assert_eq!(holder(&cluster), "shop_site_service");
    accepted(&mut cluster, "DELETE", &format!("{services}/site"), json!({})).await;
    assert_eq!(holder(&cluster), "shop_pending");
}

#[tokio::test]
async fn a_host_port_is_published_once() {
    let mut cluster = shop().await;
    let mut pod = example(known("Pod"), "edge");
    pod["spec"]["containers"][0]["ports"] = json!([{"containerPort": 80, "hostPort": 8080}]);
    accepted(&mut cluster, "POST", &collection(known("Pod")), pod).await;
    assert_eq!(
        cluster.service("shop_edge").unwrap().spec.ports().map(|port| port.published).collect::<Vec<_>>(),
        [Some(8080)]
    );
}

async fn warnings_of(cluster: &Cluster, method: &str, uri: &str, body: &Value) -> String {
    send(cluster, Role::Admin, method, uri, body).await.unwrap().0.warnings.concat()
}

/// It leads to the Service `web`.
fn ingress(host: &str) -> Value {
    let mut object = example(known("Ingress"), "web");
    object["spec"]["rules"][0]["host"] = json!(host);
    object
}

#[tokio::test]
async fn ways_past_the_guard_of_an_ingress_get_a_warning() {
    let mut cluster = shop().await;
    let services = collection(known("Service"));
    let mut guarded = ingress("web.test");
    accepted(&mut cluster, "POST", &services, example(known("Service"), "web")).await;
    guarded["metadata"]["annotations"] = json!({"nginx.ingress.kubernetes.io/auth-url": "https://sso.test/verify"});
    assert!(warnings_of(&cluster, "POST", INGRESSES, &guarded).await.contains("any pod can reach web"));
    accepted(&mut cluster, "POST", &collection(known("NetworkPolicy")), example(known("NetworkPolicy"), "all")).await;
    assert_eq!(store(&mut cluster, Role::Admin, "POST", INGRESSES, &guarded).await.warnings, [""; 0]);
    let said = warnings_of(&cluster, MERGE, &format!("{services}/web"), &json!({"spec": {"type": "NodePort"}})).await;
    assert!(said.contains("bypasses the guard of web.test"), "{said}");
}

#[tokio::test]
async fn an_ingress_that_takes_the_host_of_a_forward_auth_gets_a_warning() {
    let mut cluster = shop().await;
    let labels = [("skep.route", "wiki.test"), ("skep.route.forward-auth", "https://sso.test:443/verify")];
    cluster.update("shop_db", |spec| {
        spec.annotations.labels = labels.map(|(key, value)| (key.to_owned(), value.to_owned())).into_iter().collect();
    });
    assert!(warnings_of(&cluster, "POST", INGRESSES, &ingress("sso.test")).await.contains("who may enter wiki.test"));
    assert_eq!(warnings_of(&cluster, "POST", INGRESSES, &ingress("web.test")).await, "");
}

#[test]
fn a_list_says_that_it_lacks_the_objects_of_an_apply() {
    let mut cluster = Cluster::default();
    let applied =
        AppliedPods { stack: "shop".into(), policies: vec![NetworkPolicy::default()], ..AppliedPods::default() };
    cluster.apply(Step::Put(Draft::new(None, AppliedPods::path("shop"), applied.content())));
    assert_eq!(
        ["NetworkPolicy", "Service"].map(|kind| cluster.world().unlisted(kind, "shop").is_some()),
        [true, false]
    );
}

#[tokio::test]
async fn a_load_balancer_has_an_event_while_it_is_pending() {
    let mut cluster = shop().await;
    let mut service = example(known("Service"), "web");
    cluster.core.paused = vec!["allocator"];
    service["spec"]["type"] = json!("LoadBalancer");
    accepted(&mut cluster, "POST", &collection(known("Service")), service).await;
    let waits =
        |cluster: &Cluster| cluster.world().events(None).iter().any(|event| event["reason"] == "EnsuringLoadBalancer");
    assert!(waits(&cluster));
    cluster.core.paused.clear();
    cluster.settle();
    assert!(!waits(&cluster));
}
