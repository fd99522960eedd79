//! Owners, finalizers and namespaces. The expected results are those of Kubernetes 1.34.

use skep_backend::stacks::StackPlanner;

use super::*;

const MAPS: &str = "/api/v1/namespaces/shop/configmaps";

fn reference(owner: &Value) -> Value {
    json!({"apiVersion": owner["apiVersion"], "kind": owner["kind"], "name": owner["metadata"]["name"],
        "uid": owner["metadata"]["uid"], "blockOwnerDeletion": true})
}

async fn create(fake: &mut Fake, kind: &str, name: &str, owners: &[&Value], finalizers: &[&str]) -> Value {
    let mut object = example(known(kind), name);
    object["metadata"]["ownerReferences"] = owners.iter().map(|owner| reference(owner)).collect();
    object["metadata"]["finalizers"] = json!(finalizers);
    accepted(fake, "POST", &collection(known(kind)), object).await;
    get(fake, kind, name)
}

fn policy(name: &str) -> Value {
    json!({"propagationPolicy": name})
}

fn no_finalizers() -> Value {
    json!({"metadata": {"finalizers": null}})
}

#[tokio::test]
async fn dependents_of_any_kind_go_with_their_last_owner_unless_they_are_orphaned() {
    let mut fake = shop().await;
    let (a, b) =
        (create(&mut fake, "ConfigMap", "a", &[], &[]).await, create(&mut fake, "ConfigMap", "b", &[], &[]).await);
    for kind in ["Role", "Lease", "PodDisruptionBudget", "Secret"] {
        create(&mut fake, kind, "shared", &[&a, &b], &[]).await;
    }
    create(&mut fake, "PersistentVolumeClaim", "kept", &[&a], &[]).await;
    accepted(&mut fake, "DELETE", &format!("{MAPS}/a"), policy("Orphan")).await;
    assert_eq!(get(&fake, "ConfigMap", "a"), Value::Null);
    assert_eq!(get(&fake, "Role", "shared")["metadata"]["ownerReferences"], json!([reference(&b)]));
    accepted(&mut fake, "DELETE", &format!("{MAPS}/b"), Value::Null).await;
    for kind in ["Role", "Lease", "PodDisruptionBudget", "Secret"] {
        assert_eq!(get(&fake, kind, "shared"), Value::Null, "{kind}");
    }
    let kept = get(&fake, "PersistentVolumeClaim", "kept");
    assert_eq!((&kept["metadata"]["name"], &kept["metadata"]["ownerReferences"]), (&json!("kept"), &Value::Null));
}

#[tokio::test]
async fn an_owner_that_is_only_shown_or_of_an_unknown_kind_keeps_its_dependents() {
    let mut fake = shop().await;
    let pod = fake.world().list(known("Pod"), Some("shop")).remove(0);
    let unknown = json!({"apiVersion": "example.test/v1", "kind": "Later", "metadata": {"name": "x", "uid": "1"}});
    create(&mut fake, "Secret", "of-pod", &[&pod], &[]).await;
    create(&mut fake, "Secret", "of-unknown", &[&unknown], &[]).await;
    let exist = |fake: &Fake| ["of-pod", "of-unknown"].map(|name| get(fake, "Secret", name).is_object());
    assert_eq!(exist(&fake), [true, true]);
    fake.start("shop_web");
    fake.settle();
    assert_eq!(exist(&fake), [false, true]);
}

#[tokio::test]
async fn a_foreground_deletion_waits_for_dependents_and_ends_in_a_circle() {
    let mut fake = shop().await;
    let web = get(&fake, "Deployment", "web");
    create(&mut fake, "ConfigMap", "slow", &[&web], &["example.test/wait"]).await;
    accepted(&mut fake, "DELETE", WEB, policy("Foreground")).await;
    assert_eq!(get(&fake, "Deployment", "web")["metadata"]["finalizers"], json!(["foregroundDeletion"]));
    assert!(
        fake.service("shop_web").is_none()
            && get(&fake, "ConfigMap", "slow")["metadata"]["deletionTimestamp"].is_string()
    );
    let more = json!({"metadata": {"finalizers": ["example.test/wait", "example.test/more"]}});
    assert_eq!(refused(&fake, MERGE, &format!("{MAPS}/slow"), more).await.0, 422);
    accepted(&mut fake, MERGE, &format!("{MAPS}/slow"), no_finalizers()).await;
    assert_eq!(get(&fake, "Deployment", "web"), Value::Null);

    let a = create(&mut fake, "ConfigMap", "a", &[], &[]).await;
    let b = create(&mut fake, "ConfigMap", "b", &[&a], &[]).await;
    accepted(&mut fake, MERGE, &format!("{MAPS}/a"), json!({"metadata": {"ownerReferences": [reference(&b)]}})).await;
    accepted(&mut fake, "DELETE", &format!("{MAPS}/a"), policy("Foreground")).await;
    assert_eq!(fake.world().list(known("ConfigMap"), Some("shop")), [""; 0]);
}

#[tokio::test]
async fn an_orphaned_workload_leaves_only_its_pods_which_a_new_one_adopts() {
    let mut fake = shop().await;
    let pods = |fake: &Fake| Vec::from_iter(fake.world().list(known("Pod"), None).iter().map(crate::view::key));
    let before = pods(&fake);
    accepted(&mut fake, "DELETE", WEB, policy("Orphan")).await;
    fake.publish("shop_web", 80, 8080);
    assert_eq!([get(&fake, "Deployment", "web"), get(&fake, "Service", "web")], [Value::Null, Value::Null]);
    assert_eq!((&pods(&fake), fake.world().list(known("ReplicaSet"), None)), (&before, Vec::new()));
    let owners = |fake: &Fake| get(fake, "Pod", &before[0].1)["metadata"]["ownerReferences"][0]["kind"].clone();
    let task = fake.service("shop_web").unwrap().spec.task.clone();
    assert_eq!(owners(&fake), Value::Null);
    accepted(&mut fake, "POST", &collection(known("Deployment")), example(known("Deployment"), "web")).await;
    assert_eq!((owners(&fake), &fake.service("shop_web").unwrap().spec.task), (json!("ReplicaSet"), &task));
}

#[tokio::test]
async fn the_collector_stays_awake_until_the_planner_has_dealt_with_the_service() {
    for propagation in ["Orphan", "Foreground"] {
        let mut fake = shop().await;
        create(&mut fake, "ReplicaSet", "set", &[], &[]).await;
        let path = format!("{}/set", collection(known("ReplicaSet")));
        let (_, writes) = send(&fake, Role::Admin, "DELETE", &path, &policy(propagation)).await.unwrap();
        let [Write::Put(document)] = &writes[..] else { panic!("{writes:?}") };
        fake.apply(put(document));
        assert!(!crate::Collector::default().fingerprints(&fake.world().0).is_empty(), "{propagation}");
    }
}

#[tokio::test]
async fn orphaned_pods_of_an_earlier_release_are_adopted_without_a_restart() {
    for kind in ["StatefulSet", "Deployment", "DaemonSet", "ReplicaSet", "ReplicationController"] {
        let mut fake = shop().await;
        create(&mut fake, kind, "old", &[], &[]).await;
        // The last node is upgraded.
        fake.add_pod_network();
        fake.settle();
        let task = fake.service("shop_old").unwrap().spec.task.clone();
        accepted(&mut fake, "DELETE", &format!("{}/old", collection(known(kind))), policy("Orphan")).await;
        assert_eq!(get(&fake, kind, "old"), Value::Null, "{kind}");
        create(&mut fake, kind, "old", &[], &[]).await;
        let spec = &fake.service("shop_old").unwrap().spec;
        assert!(spec.annotations.labels.contains_key(DOCUMENT_LABEL), "{kind}");
        assert_eq!(spec.task, task, "{kind}");
    }
}

#[tokio::test]
async fn an_orphaned_cron_job_starts_no_more_runs_until_it_is_created_again() {
    let mut fake = shop().await;
    let is_suspended = |fake: &Fake| {
        let labels = &fake.service("shop_report").unwrap().spec.annotations.labels;
        labels.contains_key(skep_proto::labels::SUSPENDED_LABEL)
    };
    create(&mut fake, "CronJob", "report", &[], &[]).await;
    fake.start("shop_report");
    accepted(&mut fake, "DELETE", &format!("{}/report", collection(known("CronJob"))), policy("Orphan")).await;
    assert_eq!(get(&fake, "CronJob", "report"), Value::Null);
    assert!(is_suspended(&fake));
    let run = &fake.world().runs(Some("shop"))[0];
    assert!(run["metadata"]["ownerReferences"].is_null() && run["spec"]["template"].is_object(), "{run}");
    create(&mut fake, "CronJob", "report", &[], &[]).await;
    assert!(!is_suspended(&fake));
}

/// Unlike Kubernetes.
#[tokio::test]
async fn the_pods_of_a_job_are_not_orphaned_because_it_would_run_again() {
    let mut fake = shop().await;
    create(&mut fake, "Job", "once", &[], &["orphan"]).await;
    let path = format!("{}/once", collection(known("Job")));
    for options in [policy("Orphan"), Value::Null] {
        assert!(refused(&fake, "DELETE", &path, options).await.1.contains("--cascade=background"));
    }
    accepted(&mut fake, "DELETE", &path, policy("Background")).await;
    assert!(fake.service("shop_once").is_none());
}

#[tokio::test]
async fn a_namespace_waits_for_finalizers_and_takes_no_new_objects() {
    let mut fake = shop().await;
    create(&mut fake, "ConfigMap", "slow", &[], &["example.test/wait"]).await;
    create(&mut fake, "Lease", "plain", &[], &[]).await;
    accepted(&mut fake, "DELETE", "/api/v1/namespaces/shop", Value::Null).await;
    let status = get(&fake, "Namespace", "shop")["status"].take();
    assert_eq!(status["conditions"][0]["message"], "configmaps/slow has the finalizer example.test/wait");
    assert!(get(&fake, "Lease", "plain").is_null() && fake.service("shop_web").is_none());
    assert_eq!(refused(&fake, "POST", MAPS, example(known("ConfigMap"), "late")).await.0, 403);
    accepted(&mut fake, MERGE, &format!("{MAPS}/slow"), no_finalizers()).await;
    assert_eq!(get(&fake, "Namespace", "shop"), Value::Null);
}

#[tokio::test]
async fn events_are_stored_for_both_groups_and_expire() {
    let mut fake = shop().await;
    let event = json!({"metadata": {"name": "e"}, "note": "hello", "regarding": {"kind": "Pod", "name": "p"}});
    accepted(&mut fake, "POST", "/apis/events.k8s.io/v1/namespaces/shop/events", event).await;
    let core = get(&fake, "Event", "e");
    assert_eq!((&core["message"], &core["involvedObject"]["name"]), (&json!("hello"), &json!("p")));
    let removals =
        |minutes: u64| crate::Collector::default().collect(&fake.world(), Timestamp(minutes * 60_000)).steps.len();
    assert_eq!([removals(59), removals(62)], [0, 1]);
}

#[tokio::test]
async fn writes_of_leases_and_statuses_plan_nothing() {
    let mut fake = shop().await;
    for kind in ["Lease", "Ingress", "Pod"] {
        create(&mut fake, kind, "a", &[], &[]).await;
    }
    let due = |fake: &Fake| {
        [crate::Manifests.fingerprints(&fake.world().0), crate::Collector::default().fingerprints(&fake.world().0)]
    };
    let before = due(&fake);
    for (kind, sub, patch) in [
        ("Lease", "", json!({"spec": {"holderIdentity": "b"}})),
        ("Ingress", "/status", json!({"status": {"loadBalancer": {"ingress": [{"ip": "192.0.2.1"}]}}})),
        ("Pod", "/status", json!({"status": {"reason": "Checked"}})),
    ] {
        let version = fake.world().0.index();
        accepted(&mut fake, MERGE, &format!("{}/a{sub}", collection(known(kind))), patch).await;
        assert_eq!((due(&fake), fake.world().0.index()), (before.clone(), version + 1), "{kind}");
    }
}
