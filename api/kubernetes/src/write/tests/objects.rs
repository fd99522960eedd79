//! Validation, defaults and node ports, also of stored objects that lack them.

use super::*;

const SERVICES: &str = "/api/v1/namespaces/shop/services";

/// kube-apiserver 1.34 refuses each of them.
#[tokio::test]
async fn invalid_objects_are_refused_with_their_field() {
    let cluster = shop().await;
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
        let (_, message) = refused(&cluster, "POST", &collection(known(kind)), object).await;
        assert!(message.contains(field), "{message}");
    }
}

#[tokio::test]
async fn what_an_earlier_release_stored_is_shown_valid_and_keeps_its_pods_through_writes() {
    let mut cluster = shop().await;
    let mut old = example(known("Deployment"), "old");
    old["metadata"]["labels"] = json!({"a": "b c"});
    old["spec"]["template"]["spec"]["containers"][0]["resources"] =
        json!({"limits": {"ephemeral-storage": "1GB", "cpu": 0.5}});
    cluster.put(old);
    cluster.settle();
    let uri = WEB.replace("web", "old");
    let pods = |cluster: &Cluster| {
        (
            cluster.service("shop_old").map(|service| service.spec.task.clone()),
            cluster.world().revisions(known("Deployment"), "shop", "old").len(),
        )
    };
    let first = pods(&cluster);
    let mut shown = get(&cluster, "Deployment", "old");
    let template = shown["spec"]["template"].clone();
    assert_eq!(template["spec"]["containers"][0]["resources"], json!({"limits": {"cpu": "500m"}}));
    shown["spec"]["replicas"] = json!(3);
    accepted(&mut cluster, "PUT", &uri, shown).await;
    assert_eq!(pods(&cluster), first);
    accepted(&mut cluster, MERGE, &uri, json!({"spec": {"template": {"metadata": {"annotations": {"new": "1"}}}}}))
        .await;
    let undo = json!([{"op": "replace", "path": "/spec/template", "value": template}]);
    accepted(&mut cluster, "PATCH application/json-patch+json", &uri, undo).await;
    assert_eq!(pods(&cluster), (first.0, 2));
}

#[tokio::test]
async fn a_stale_version_conflicts_in_any_kind_of_patch() {
    let cluster = shop().await;
    let patch = json!([{"op": "replace", "path": "/metadata/resourceVersion", "value": "1"}]);
    assert_eq!(refused(&cluster, "PATCH application/json-patch+json", WEB, patch).await.0, 409);
}

#[tokio::test]
async fn a_node_port_belongs_to_its_service() {
    // A pod of the Docker model cannot pass its port on to the pods of another workload.
    let mut cluster = shop_in(Cluster::without_pod_network()).await;
    cluster.allow_pod_network();
    let service = |app: &str| json!({"metadata": {"name": "a"}, "spec": {"type": "NodePort", "selector": {"app": app}, "ports": [{"port": 80}]}});
    let number = |service: &Value| service["spec"]["ports"][0]["nodePort"].as_u64();
    let port = number(&accepted(&mut cluster, "POST", SERVICES, service("none")).await).unwrap();
    assert!((30_000..=32_767).contains(&port));
    let published = |cluster: &Cluster, name: &str| {
        let ports = cluster.service(name).and_then(|service| service.spec.endpoint.clone()).unwrap_or_default().ports;
        ports.first().and_then(|port| port.published).map(u64::from)
    };
    accepted(&mut cluster, "POST", &collection(known("Deployment")), example(known("Deployment"), "green")).await;
    for (app, expected) in [("web", [Some(port), None]), ("green", [None, Some(port)])] {
        assert_eq!(number(&accepted(&mut cluster, "PUT", &format!("{SERVICES}/a"), service(app)).await), Some(port));
        assert_eq!(["shop_web", "shop_green"].map(|name| published(&cluster, name)), expected);
    }
    let alias = json!({"spec": {"type": "ExternalName", "externalName": "example.test"}});
    let alias = accepted(&mut cluster, MERGE, &format!("{SERVICES}/a"), alias).await;
    assert_eq!((number(&alias), &alias["spec"]["clusterIP"]), (None, &Value::Null));
}

#[tokio::test]
async fn a_stored_service_without_a_node_port_keeps_that_of_its_workload() {
    let mut cluster = shop().await;
    cluster.core.paused = vec!["allocator"];
    cluster.publish("shop_web", 80, 30_007);
    cluster.put(json!({"apiVersion": "v1", "kind": "Service", "metadata": {"name": "a"},
        "spec": {"type": "NodePort", "selector": {"app": "web"}, "ports": [{"port": 80, "targetPort": 80}]}}));
    cluster.settle();
    accepted(&mut cluster, "DELETE", WEB, Value::Null).await;
    assert_eq!(get(&cluster, "Service", "a")["spec"]["ports"][0]["nodePort"], 30_007);
}
