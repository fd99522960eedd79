//! What clients write to pods.

use skep_proto::model::kube::namespace::Namespace;

use super::*;

const PODS: &str = "/api/v1/namespaces/shop/pods";

#[tokio::test]
async fn a_running_bare_pod_has_its_metadata_one_version_and_a_fixed_spec() {
    let mut cluster = shop().await;
    let uri = format!("{PODS}/p");
    let mut pod = example(known("Pod"), "p");
    pod["metadata"]["finalizers"] = json!(["example.test/keep"]);
    accepted(&mut cluster, "POST", PODS, pod).await;
    accepted(&mut cluster, MERGE, &uri, json!({"metadata": {"labels": {"a": "b"}}})).await;
    let mut shown = get(&cluster, "Pod", "p");
    let task = cluster.service("shop_p").unwrap().spec.task.clone();
    assert_eq!(
        (&shown["status"]["phase"], &shown["metadata"]["finalizers"]),
        (&json!("Running"), &json!(["example.test/keep"]))
    );
    shown["metadata"]["labels"]["a"] = json!("c");
    accepted(&mut cluster, "PUT", &uri, shown.clone()).await;
    assert_eq!(
        (refused(&cluster, "PUT", &uri, shown).await.0, &cluster.service("shop_p").unwrap().spec.task),
        (409, &task)
    );
    let change = |fields: Value| json!({"spec": {"containers": [fields]}});
    let strategic = "PATCH application/strategic-merge-patch+json";
    assert_eq!(refused(&cluster, strategic, &uri, change(json!({"name": "a", "command": ["b"]}))).await.0, 422);
    accepted(&mut cluster, strategic, &uri, change(json!({"name": "a", "image": "x:2"}))).await;
    assert_eq!(cluster.service("shop_p").unwrap().spec.task.containers[0].image, "x:2");
    accepted(&mut cluster, "DELETE", &uri, Value::Null).await;
    assert!(
        cluster.service("shop_p").is_none() && get(&cluster, "Pod", "p")["metadata"]["deletionTimestamp"].is_string()
    );
    accepted(&mut cluster, MERGE, &uri, json!({"metadata": {"finalizers": null}})).await;
    assert_eq!(get(&cluster, "Pod", "p"), Value::Null);
}

#[tokio::test]
async fn the_labels_of_a_workloads_pod_reach_the_nodes_and_last_as_long_as_the_pod() {
    let mut cluster = shop().await;
    let name = cluster.world().pod_names(Some("shop")).into_keys().find(|(_, name)| name.starts_with("web")).unwrap().1;
    let uri = format!("{PODS}/{name}");
    let patch = json!({"metadata": {"labels": {"role": "primary"}, "finalizers": ["example.test/keep"]}});
    assert_eq!(accepted(&mut cluster, MERGE, &uri, patch).await["metadata"]["labels"]["role"], "primary");
    let for_nodes = |cluster: &Cluster| {
        let namespace: Namespace = cluster.world().0.document(&Namespace::path("shop")).unwrap().read().unwrap();
        let task = cluster.world().pod_task("shop", &name).map(|pod| pod.task.id);
        namespace.workloads.iter().find_map(|workload| workload.own_labels(task?)?.get("role").cloned())
    };
    assert_eq!(for_nodes(&cluster).as_deref(), Some("primary"));
    cluster.crash("shop_web");
    cluster.settle();
    assert_eq!(for_nodes(&cluster).as_deref(), Some("primary"), "it is the same pod");
    assert_eq!(refused(&cluster, MERGE, &uri, json!({"spec": {"hostname": "a"}})).await.0, 403);
    let released = json!({"metadata": {"labels": {"app": null}}});
    assert!(store(&mut cluster, Role::Admin, MERGE, &uri, &released).await.warnings[0].contains("stays a replica"));
    accepted(&mut cluster, MERGE, WEB, json!({"spec": {"replicas": 0}})).await;
    assert!(get(&cluster, "Pod", &name)["metadata"]["deletionTimestamp"].is_string());
    accepted(&mut cluster, MERGE, &uri, json!({"metadata": {"finalizers": null}})).await;
    assert!(get(&cluster, "Pod", &name).is_null() && cluster.world().records(None).is_empty());
}

#[tokio::test]
async fn a_long_name_is_cut_for_the_host_name() {
    let mut cluster = shop().await;
    let name = "p".repeat(70);
    accepted(&mut cluster, "POST", PODS, example(known("Pod"), &name)).await;
    let service = cluster.world().service_of(&cluster.world().document(known("Pod"), "shop", &name).unwrap()).unwrap();
    assert_eq!(service.spec.task.containers[0].hostname, name[..63]);
}

#[tokio::test]
async fn a_new_level_names_what_violates_it_and_refuses_its_restart() {
    let mut cluster = shop().await;
    let all = collection(known("Deployment"));
    accepted(&mut cluster, "POST", &all, example(known("Deployment"), "plain")).await;
    let labelled =
        |mode: &str, level| json!({"metadata": {"labels": {format!("pod-security.kubernetes.io/{mode}"): level}}});
    let namespace = "/api/v1/namespaces/shop";
    assert_eq!(refused(&cluster, MERGE, namespace, labelled("enforce", "strict")).await.0, 422);
    for (mode, part) in [("enforce", "the existing Deployment \"plain\" violates"), ("audit", "has no effect")] {
        let warnings = store(&mut cluster, Role::Admin, MERGE, namespace, &labelled(mode, "restricted")).await.warnings;
        assert!(warnings.iter().any(|text| text.contains(part)), "{warnings:?}");
    }
    let restart =
        json!({"spec": {"template": {"metadata": {"annotations": {"kubectl.kubernetes.io/restartedAt": "1"}}}}});
    assert_eq!(refused(&cluster, MERGE, &format!("{all}/plain"), restart).await.0, 403);
    accepted(&mut cluster, MERGE, &format!("{all}/plain"), json!({"spec": {"replicas": 0}})).await;
}

#[tokio::test]
async fn an_annotation_of_an_ingress_on_another_object_is_a_warning() {
    let mut cluster = shop().await;
    let mut object = example(known("Deployment"), "plain");
    object["metadata"]["annotations"] = json!({"nginx.ingress.kubernetes.io/auth-type": "basic"});
    let warnings = store(&mut cluster, Role::Admin, "POST", &collection(known("Deployment")), &object).await.warnings;
    assert!(warnings.iter().any(|text| text.contains("it is an annotation of an Ingress")), "{warnings:?}");
}
