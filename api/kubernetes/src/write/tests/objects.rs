//! Validation, defaults and node ports, also of what earlier releases stored.

use super::*;

const SERVICES: &str = "/api/v1/namespaces/shop/services";

/// kube-apiserver 1.34 refuses each of them.
#[tokio::test]
async fn invalid_objects_are_refused_with_their_field() {
    let fake = shop().await;
    let container = |fields: Value| {
        let mut container = json!({"name": "a", "image": "x:1"});
        crate::patch::merge(&mut container, &fields);
        json!({"spec": {"containers": [container]}})
    };
    for (kind, change, field) in [
        ("ConfigMap", json!({"metadata": {"labels": {"a": "b c"}}}), "metadata.labels"),
        ("ConfigMap", json!({"data": {"a/b": ""}}), "data[a/b]"),
        ("Secret", json!({"type": "kubernetes.io/tls"}), "data[tls.crt]"),
        ("Secret", json!({"data": {"a": "!"}}), "data.a"),
        ("Lease", json!({"spec": {"renewTime": "now"}}), "spec.renewTime"),
        ("PodDisruptionBudget", json!({"spec": {"maxUnavailable": "half"}}), "spec.maxUnavailable"),
        ("RoleBinding", json!({"subjects": [{"kind": "Serviceaccount", "name": "a"}]}), "subjects[0].kind"),
        ("Service", json!({"spec": {"ports": [{"port": 1}, {"port": 2}]}}), "spec.ports[0].name"),
        ("Deployment", json!({"spec": {"replicas": 1_u64 << 32}}), "spec.replicas"),
        ("Pod", json!({"spec": {"volumes": [{"name": "a"}, {"name": "a"}]}}), "spec.volumes[1].name"),
        ("Pod", container(json!({"resources": {"limits": {"ephemeral-storage": "1GB"}}})), "limits.ephemeral-storage"),
        (
            "Pod",
            container(json!({"resources": {"limits": {"cpu": "1"}, "requests": {"cpu": "1001m"}}})),
            "resources.requests",
        ),
    ] {
        let mut object = example(known(kind), "new");
        crate::patch::merge(&mut object, &change);
        let (_, message) = refused(&fake, "POST", &collection(known(kind)), object).await;
        assert!(message.contains(field), "{message}");
    }
}

#[tokio::test]
async fn what_an_earlier_release_stored_is_shown_valid_and_keeps_its_pods_through_writes() {
    let mut fake = shop().await;
    let mut old = example(known("Deployment"), "old");
    old["metadata"]["labels"] = json!({"a": "b c"});
    old["spec"]["template"]["spec"]["containers"][0]["resources"] =
        json!({"limits": {"ephemeral-storage": "1GB", "cpu": 0.5}});
    fake.put(old);
    fake.settle();
    let uri = WEB.replace("web", "old");
    let pods = |fake: &Fake| {
        (
            fake.service("shop_old").map(|service| service.spec.task.clone()),
            fake.world().revisions(known("Deployment"), "shop", "old").len(),
        )
    };
    let (first, mut shown) = (pods(&fake), get(&fake, "Deployment", "old"));
    let template = shown["spec"]["template"].clone();
    assert_eq!(template["spec"]["containers"][0]["resources"], json!({"limits": {"cpu": "500m"}}));
    shown["spec"]["replicas"] = json!(3);
    accepted(&mut fake, "PUT", &uri, shown).await;
    assert_eq!(pods(&fake), first);
    accepted(&mut fake, MERGE, &uri, json!({"spec": {"template": {"metadata": {"annotations": {"new": "1"}}}}})).await;
    let undo = json!([{"op": "replace", "path": "/spec/template", "value": template}]);
    accepted(&mut fake, "PATCH application/json-patch+json", &uri, undo).await;
    assert_eq!(pods(&fake), (first.0, 2));
}

#[tokio::test]
async fn a_stale_version_conflicts_in_any_kind_of_patch() {
    let fake = shop().await;
    let patch = json!([{"op": "replace", "path": "/metadata/resourceVersion", "value": "1"}]);
    assert_eq!(refused(&fake, "PATCH application/json-patch+json", WEB, patch).await.0, 409);
}

#[tokio::test]
async fn a_node_port_belongs_to_its_service() {
    let mut fake = shop().await;
    fake.add_pod_network();
    let service = |app: &str| json!({"metadata": {"name": "a"}, "spec": {"type": "NodePort", "selector": {"app": app}, "ports": [{"port": 80}]}});
    let number = |service: &Value| service["spec"]["ports"][0]["nodePort"].as_u64();
    let port = number(&accepted(&mut fake, "POST", SERVICES, service("none")).await).unwrap();
    assert!((30_000..=32_767).contains(&port));
    let published = |fake: &Fake, name: &str| {
        let ports = fake.service(name).and_then(|service| service.spec.endpoint.clone()).unwrap_or_default().ports;
        ports.first().and_then(|port| port.published).map(u64::from)
    };
    accepted(&mut fake, "POST", &collection(known("Deployment")), example(known("Deployment"), "green")).await;
    for (app, expected) in [("web", [Some(port), None]), ("green", [None, Some(port)])] {
        assert_eq!(number(&accepted(&mut fake, "PUT", &format!("{SERVICES}/a"), service(app)).await), Some(port));
        assert_eq!(["shop_web", "shop_green"].map(|name| published(&fake, name)), expected);
    }
    let alias = json!({"spec": {"type": "ExternalName", "externalName": "example.test"}});
    let alias = accepted(&mut fake, MERGE, &format!("{SERVICES}/a"), alias).await;
    assert_eq!((number(&alias), &alias["spec"]["clusterIP"]), (None, &Value::Null));
}

#[tokio::test]
async fn a_node_port_that_an_earlier_release_left_to_the_workload_is_kept() {
    let mut fake = shop().await;
    fake.add_pod_network();
    fake.publish("shop_web", 80, 30_007);
    fake.put(json!({"apiVersion": "v1", "kind": "Service", "metadata": {"name": "a"},
        "spec": {"type": "NodePort", "selector": {"app": "web"}, "ports": [{"port": 80, "targetPort": 80}]}}));
    fake.settle();
    accepted(&mut fake, "DELETE", WEB, Value::Null).await;
    assert_eq!(get(&fake, "Service", "a")["spec"]["ports"][0]["nodePort"], 30_007);
}
