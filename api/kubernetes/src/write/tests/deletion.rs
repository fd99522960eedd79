//! Owners, finalizers and namespaces. The expected results are those of Kubernetes 1.34.

use skep_core::stacks::StackPlanner;

use super::*;

const MAPS: &str = "/api/v1/namespaces/shop/configmaps";

fn reference(owner: &Value) -> Value {
    json!({"apiVersion": owner["apiVersion"], "kind": owner["kind"], "name": owner["metadata"]["name"],
        "uid": owner["metadata"]["uid"], "blockOwnerDeletion": true})
}

async fn create(cluster: &mut Cluster, kind: &str, name: &str, owners: &[&Value], finalizers: &[&str]) -> Value {
    let mut object = example(known(kind), name);
    object["metadata"]["ownerReferences"] = owners.iter().map(|owner| reference(owner)).collect();
    object["metadata"]["finalizers"] = json!(finalizers);
    accepted(cluster, "POST", &collection(known(kind)), object).await;
    get(cluster, kind, name)
}

fn policy(name: &str) -> Value {
    json!({"propagationPolicy": name})
}

fn no_finalizers() -> Value {
    json!({"metadata": {"finalizers": null}})
}

#[tokio::test]
async fn dependents_of_any_kind_go_with_their_last_owner_unless_they_are_orphaned() {
    let mut cluster = shop().await;
    let a = create(&mut cluster, "ConfigMap", "a", &[], &[]).await;
    let b = create(&mut cluster, "ConfigMap", "b", &[], &[]).await;
    for kind in ["Role", "Lease", "PodDisruptionBudget", "Secret"] {
        create(&mut cluster, kind, "shared", &[&a, &b], &[]).await;
    }
    create(&mut cluster, "PersistentVolumeClaim", "kept", &[&a], &[]).await;
    accepted(&mut cluster, "DELETE", &format!("{MAPS}/a"), policy("Orphan")).await;
    assert_eq!(get(&cluster, "ConfigMap", "a"), Value::Null);
    assert_eq!(get(&cluster, "Role", "shared")["metadata"]["ownerReferences"], json!([reference(&b)]));
    accepted(&mut cluster, "DELETE", &format!("{MAPS}/b"), Value::Null).await;
    for kind in ["Role", "Lease", "PodDisruptionBudget", "Secret"] {
        assert_eq!(get(&cluster, kind, "shared"), Value::Null, "{kind}");
    }
    let kept = get(&cluster, "PersistentVolumeClaim", "kept");
    assert_eq!((&kept["metadata"]["name"], &kept["metadata"]["ownerReferences"]), (&json!("kept"), &Value::Null));
}

#[tokio::test]
async fn an_owner_that_is_only_shown_or_of_an_unknown_kind_keeps_its_dependents() {
    let mut cluster = shop().await;
    let pod = cluster.world().list(known("Pod"), Some("shop")).pop().expect("that of web");
    let unknown = json!({"apiVersion": "example.test/v1", "kind": "Later", "metadata": {"name": "x", "uid": "1"}});
    create(&mut cluster, "Secret", "of-pod", &[&pod], &[]).await;
    create(&mut cluster, "Secret", "of-unknown", &[&unknown], &[]).await;
    let exist = |cluster: &Cluster| ["of-pod", "of-unknown"].map(|name| get(cluster, "Secret", name).is_object());
    assert_eq!(exist(&cluster), [true, true]);
    accepted(&mut cluster, MERGE, WEB, json!({"spec": {"replicas": 0}})).await;
    assert_eq!(exist(&cluster), [false, true]);
}

#[tokio::test]
async fn a_foreground_deletion_waits_for_dependents_and_ends_in_a_circle() {
    let mut cluster = shop().await;
    let web = get(&cluster, "Deployment", "web");
    create(&mut cluster, "ConfigMap", "slow", &[&web], &["example.test/wait"]).await;
    accepted(&mut cluster, "DELETE", WEB, policy("Foreground")).await;
    assert_eq!(get(&cluster, "Deployment", "web")["metadata"]["finalizers"], json!(["foregroundDeletion"]));
    assert!(
        cluster.service("shop_web").is_none()
            && get(&cluster, "ConfigMap", "slow")["metadata"]["deletionTimestamp"].is_string()
    );
    let more = json!({"metadata": {"finalizers": ["example.test/wait", "example.test/more"]}});
    assert_eq!(refused(&cluster, MERGE, &format!("{MAPS}/slow"), more).await.0, 422);
    accepted(&mut cluster, MERGE, &format!("{MAPS}/slow"), no_finalizers()).await;
    assert_eq!(get(&cluster, "Deployment", "web"), Value::Null);

    let a = create(&mut cluster, "ConfigMap", "a", &[], &[]).await;
    let b = create(&mut cluster, "ConfigMap", "b", &[&a], &[]).await;
    accepted(&mut cluster, MERGE, &format!("{MAPS}/a"), json!({"metadata": {"ownerReferences": [reference(&b)]}}))
        .await;
    accepted(&mut cluster, "DELETE", &format!("{MAPS}/a"), policy("Foreground")).await;
    assert_eq!(cluster.world().list(known("ConfigMap"), Some("shop")), [""; 0]);
}

#[tokio::test]
async fn an_orphaned_workload_leaves_only_its_pods_which_a_new_one_adopts() {
    let mut cluster = shop().await;
    let pods =
        |cluster: &Cluster| cluster.world().list(known("Pod"), None).iter().map(crate::view::key).collect::<Vec<_>>();
    let before = pods(&cluster);
    accepted(&mut cluster, "DELETE", WEB, policy("Orphan")).await;
    cluster.publish("shop_web", 80, 8080);
    assert_eq!([get(&cluster, "Deployment", "web"), get(&cluster, "Service", "web")], [Value::Null, Value::Null]);
    assert_eq!((&pods(&cluster), cluster.world().list(known("ReplicaSet"), None)), (&before, Vec::new()));
    let owners =
        |cluster: &Cluster| get(cluster, "Pod", &before[1].1)["metadata"]["ownerReferences"][0]["kind"].clone();
    let task = cluster.service("shop_web").unwrap().spec.task.clone();
    assert_eq!(owners(&cluster), Value::Null);
    accepted(&mut cluster, "POST", &collection(known("Deployment")), example(known("Deployment"), "web")).await;
    assert_eq!((owners(&cluster), &cluster.service("shop_web").unwrap().spec.task), (json!("ReplicaSet"), &task));
}

#[tokio::test]
async fn the_collector_stays_awake_until_the_planner_has_dealt_with_the_service() {
    for propagation in ["Orphan", "Foreground"] {
        let mut cluster = shop().await;
        create(&mut cluster, "ReplicaSet", "set", &[], &[]).await;
        let path = format!("{}/set", collection(known("ReplicaSet")));
        let (_, writes) = send(&cluster, Role::Admin, "DELETE", &path, &policy(propagation)).await.unwrap();
        let [Write::Put(document)] = &writes[..] else { panic!("{writes:?}") };
        cluster.apply(put(document));
        assert!(!crate::Collector::default().fingerprints(&cluster.world().0).is_empty(), "{propagation}");
    }
}

#[tokio::test]
async fn orphaned_pods_of_the_docker_model_are_adopted_without_a_restart() {
    for kind in ["StatefulSet", "Deployment", "DaemonSet", "ReplicaSet", "ReplicationController"] {
        let mut cluster = shop_in(Cluster::without_pod_network()).await;
        create(&mut cluster, kind, "old", &[], &[]).await;
        cluster.allow_pod_network();
        let task = cluster.service("shop_old").unwrap().spec.task.clone();
        accepted(&mut cluster, "DELETE", &format!("{}/old", collection(known(kind))), policy("Orphan")).await;
        assert_eq!(get(&cluster, kind, "old"), Value::Null, "{kind}");
        create(&mut cluster, kind, "old", &[], &[]).await;
        let spec = &cluster.service("shop_old").unwrap().spec;
        assert!(spec.annotations.labels.contains_key(DOCUMENT_LABEL), "{kind}");
        assert_eq!(spec.task, task, "{kind}");
    }
}

#[tokio::test]
async fn an_orphaned_cron_job_starts_no_more_runs_until_it_is_created_again() {
    let mut cluster = shop().await;
    let is_suspended = |cluster: &Cluster| {
        let labels = &cluster.service("shop_report").unwrap().spec.annotations.labels;
        labels.contains_key(skep_proto::labels::SUSPENDED_LABEL)
    };
    create(&mut cluster, "CronJob", "report", &[], &[]).await;
    cluster.update("shop_report", |spec| spec.task.force_update += 1);
    cluster.settle();
    accepted(&mut cluster, "DELETE", &format!("{}/report", collection(known("CronJob"))), policy("Orphan")).await;
    assert_eq!(get(&cluster, "CronJob", "report"), Value::Null);
    assert!(is_suspended(&cluster));
    let run = &cluster.world().runs(Some("shop"))[0];
    assert!(run["metadata"]["ownerReferences"].is_null() && run["spec"]["template"].is_object(), "{run}");
    create(&mut cluster, "CronJob", "report", &[], &[]).await;
    assert!(!is_suspended(&cluster));
}

/// Unlike Kubernetes.
#[tokio::test]
async fn the_pods_of_a_job_are_not_orphaned_because_it_would_run_again() {
    let mut cluster = shop().await;
    create(&mut cluster, "Job", "once", &[], &["orphan"]).await;
    let path = format!("{}/once", collection(known("Job")));
    for options in [policy("Orphan"), Value::Null] {
        assert!(refused(&cluster, "DELETE", &path, options).await.1.contains("--cascade=background"));
    }
    accepted(&mut cluster, "DELETE", &path, policy("Background")).await;
    assert!(cluster.service("shop_once").is_none());
}

#[tokio::test]
async fn a_namespace_waits_for_finalizers_and_takes_no_new_objects() {
    let mut cluster = shop().await;
    create(&mut cluster, "ConfigMap", "slow", &[], &["example.test/wait"]).await;
    create(&mut cluster, "Lease", "plain", &[], &[]).await;
    accepted(&mut cluster, "DELETE", "/api/v1/namespaces/shop", Value::Null).await;
    let status = get(&cluster, "Namespace", "shop")["status"].take();
    assert_eq!(status["conditions"][0]["message"], "configmaps/slow has the finalizer example.test/wait");
    assert!(get(&cluster, "Lease", "plain").is_null() && cluster.service("shop_web").is_none());
    assert_eq!(refused(&cluster, "POST", MAPS, example(known("ConfigMap"), "late")).await.0, 403);
    accepted(&mut cluster, MERGE, &format!("{MAPS}/slow"), no_finalizers()).await;
    assert_eq!(get(&cluster, "Namespace", "shop"), Value::Null);
}

#[tokio::test]
async fn events_are_stored_for_both_groups_and_expire() {
    let mut cluster = shop().await;
    let event = json!({"metadata": {"name": "e"}, "note": "hello", "regarding": {"kind": "Pod", "name": "p"}});
    accepted(&mut cluster, "POST", "/apis/events.k8s.io/v1/namespaces/shop/events", event).await;
    let core = get(&cluster, "Event", "e");
    assert_eq!((&core["message"], &core["involvedObject"]["name"]), (&json!("hello"), &json!("p")));
    let removals = |minutes: u64| {
        crate::Collector::default()
            .collect(&cluster.world(), Timestamp(cluster.core.now.0 + minutes * 60_000))
            .steps
            .len()
    };
    assert_eq!([removals(59), removals(62)], [0, 1]);
}

#[tokio::test]
async fn writes_of_leases_and_statuses_plan_nothing() {
    let mut cluster = shop().await;
    for kind in ["Lease", "Ingress", "Pod"] {
        create(&mut cluster, kind, "a", &[], &[]).await;
    }
    let due = |cluster: &Cluster| {
        [
            crate::Manifests.fingerprints(&cluster.world().0),
            crate::Collector::default().fingerprints(&cluster.world().0),
        ]
    };
    let before = due(&cluster);
    for (kind, sub, patch) in [
        ("Lease", "", json!({"spec": {"holderIdentity": "b"}})),
        ("Ingress", "/status", json!({"status": {"loadBalancer": {"ingress": [{"ip": "192.0.2.1"}]}}})),
        ("Pod", "/status", json!({"status": {"reason": "Checked"}})),
    ] {
        let version = cluster.world().0.index();
        accepted(&mut cluster, MERGE, &format!("{}/a{sub}", collection(known(kind))), patch).await;
        assert_eq!((due(&cluster), cluster.world().0.index()), (before.clone(), version + 1), "{kind}");
    }
}
