//! Claims and classes, from their writes to the mounts of services.

use skep_observe::overview::testing::{failure, volume};
use skep_proto::model::backup::BackupHistory;
use skep_proto::model::container::Mount;
use skep_proto::template::task::{TaskContext, expand_text};

use super::*;

const CLAIM: &str = "PersistentVolumeClaim";

fn patched(kind: &str, name: &str, patch: Value) -> Value {
    let mut object = example(known(kind), name);
    crate::patch::merge(&mut object, &patch);
    object
}

/// The workload `pg`, which mounts the claim or claim template `data`.
fn workload(kind: &str) -> Value {
    let mut object = patched(kind, "pg", json!({"spec": {"replicas": 2}}));
    let pod = &mut object["spec"]["template"]["spec"];
    pod["containers"][0]["volumeMounts"] = json!([{"name": "data", "mountPath": "/data"}]);
    pod["volumes"] = json!([{"name": "data", "persistentVolumeClaim": {"claimName": "data"}}]);
    if kind == "StatefulSet" {
        object["spec"]["volumeClaimTemplates"] = json!([example(known(CLAIM), "data")]);
    }
    object
}

fn uri(kind: &str, name: &str) -> String {
    format!("{}/{name}", collection(known(kind)))
}

async fn create(cluster: &mut Cluster, object: &Value) -> Vec<String> {
    store(cluster, Role::Admin, "POST", &collection(known(object["kind"].as_str().unwrap())), object).await.warnings
}

async fn delete(cluster: &mut Cluster, kind: &str, name: &str) -> Vec<String> {
    store(cluster, Role::Admin, "DELETE", &uri(kind, name), &json!({})).await.warnings
}

async fn refusal(cluster: &Cluster, method: &str, uri: &str, body: &Value) -> (u16, String) {
    let refusal = send(cluster, Role::Admin, method, uri, body).await.unwrap_err();
    (refusal.code, refusal.status()["message"].as_str().unwrap().to_owned())
}

fn mount(cluster: &Cluster) -> Mount {
    cluster.service("shop_pg").unwrap().spec.task.containers[0].mounts[0].clone()
}

fn label(cluster: &Cluster, key: &str) -> Option<String> {
    mount(cluster).volume.unwrap().labels.get(key).cloned()
}

/// The volumes of the first two slots.
fn mounted(cluster: &Cluster) -> [String; 2] {
    [1, 2].map(|slot| expand_text(&mount(cluster).source, &TaskContext::of_slot("shop_pg", slot)).unwrap())
}

fn bound(cluster: &Cluster) -> Vec<String> {
    let claims = cluster.world().list(known(CLAIM), Some("shop"));
    claims.iter().map(|claim| claim["spec"]["volumeName"].as_str().unwrap().to_owned()).collect()
}

#[tokio::test]
async fn a_claim_that_is_created_again_gets_a_new_volume_unless_it_names_an_earlier_one() {
    let mut cluster = shop().await;
    let claim = example(known(CLAIM), "data");
    let named = |volume: &str| patched(CLAIM, "data", json!({"spec": {"volumeName": volume}}));
    create(&mut cluster, &workload("Deployment")).await;
    for (claim, volume, warnings) in [
        (&claim, "shop_data", 0),
        (&claim, "shop_data.2", 0),
        (&named("shop_data"), "shop_data", 0),
        (&named("other_data"), "shop_data.3", 1),
        (&named("shop_data.2"), "shop_data.2", 0),
    ] {
        assert_eq!(create(&mut cluster, claim).await.len(), warnings);
        store(&mut cluster, Role::Admin, MERGE, &uri(CLAIM, "data"), &json!({"metadata": {"labels": {"a": "b"}}}))
            .await;
        assert_eq!((&*mount(&cluster).source, bound(&cluster)), (volume, vec![volume.to_owned()]));
        assert_eq!(refusal(&cluster, "PUT", &uri(CLAIM, "data"), &named("shop_data.9")).await.0, 422);
        delete(&mut cluster, CLAIM, "data").await;
        assert_eq!(mount(&cluster).source, volume, "pods keep the volume of a deleted claim");
    }
}

/// Kubernetes, "StatefulSets: Limitations": deleting or scaling down a StatefulSet does not delete its volumes.
#[tokio::test]
async fn claims_of_members_stay_until_they_are_deleted() {
    let mut cluster = shop().await;
    let set = workload("StatefulSet");
    create(&mut cluster, &set).await;
    let (code, message) = refusal(&cluster, "DELETE", &uri(CLAIM, "data-pg-1"), &json!({})).await;
    assert!(code == 403 && message.contains("in use by the StatefulSet pg"), "{message}");
    delete(&mut cluster, "StatefulSet", "pg").await;
    assert_eq!(bound(&cluster), ["shop_data-pg-0", "shop_data-pg-1"]);
    delete(&mut cluster, CLAIM, "data-pg-1").await;
    create(&mut cluster, &set).await;
    assert_eq!(mounted(&cluster), ["shop_data-pg-0", "shop_data-pg-1.2"]);
    assert_eq!(bound(&cluster), mounted(&cluster));
}

#[tokio::test]
async fn claims_are_deleted_with_their_namespace() {
    let mut cluster = shop().await;
    for suffix in ["", ".2"] {
        create(&mut cluster, &example(known(CLAIM), "data")).await;
        create(&mut cluster, &workload("StatefulSet")).await;
        assert_eq!(bound(&cluster), ["data", "data-pg-0", "data-pg-1"].map(|name| format!("shop_{name}{suffix}")));
        assert_eq!(bound(&cluster)[1..], mounted(&cluster));
        delete(&mut cluster, "Namespace", "shop").await;
        create(&mut cluster, &example(known("Namespace"), "shop")).await;
    }
}

#[tokio::test]
async fn changes_of_a_class_and_of_annotations_reach_the_mount() {
    let class = patched("StorageClass", "safe", json!({"provisioner": "skep", "parameters": {"skep.standby": "1"}}));
    let claim = patched(CLAIM, "data", json!({"spec": {"storageClassName": "safe"}}));
    let annotated = |value: &str| json!({"metadata": {"annotations": {"skep.standby": value}}});
    let mut cluster = shop().await;
    for object in [&class, &claim, &workload("Deployment")] {
        assert_eq!(create(&mut cluster, object).await, [""; 0]);
    }
    assert_eq!(label(&cluster, "skep.standby").as_deref(), Some("1"));
    store(&mut cluster, Role::Admin, MERGE, &uri(CLAIM, "data"), &annotated("2")).await;
    let daily = json!({"parameters": {"skep.backup": "@daily"}});
    store(&mut cluster, Role::Admin, MERGE, &uri("StorageClass", "safe"), &daily).await;
    assert_eq!(["skep.standby", "skep.backup"].map(|key| label(&cluster, key).unwrap()), ["2", "@daily"]);
    for (uri, patch) in [
        (uri(CLAIM, "data"), annotated("many")),
        (uri("StorageClass", "safe"), json!({"parameters": {"skep.standby": "many"}})),
    ] {
        let (code, message) = refusal(&cluster, MERGE, &uri, &patch).await;
        assert!(code == 422 && message.contains("skep.standby"), "{message}");
    }
    assert_eq!(
        delete(&mut cluster, "StorageClass", "safe").await,
        ["the backups and standbys of this class end for 1 claim"]
    );
    assert_eq!(label(&cluster, "skep.backup"), None);
}

#[tokio::test]
async fn a_claim_template_may_change_only_in_its_protection() {
    let mut cluster = shop().await;
    let mut set = workload("StatefulSet");
    create(&mut cluster, &set).await;
    set["spec"]["volumeClaimTemplates"][0]["metadata"]["annotations"] = json!({"skep.backup": "@daily"});
    store(&mut cluster, Role::Admin, "PUT", &uri("StatefulSet", "pg"), &set).await;
    assert_eq!(label(&cluster, "skep.backup").as_deref(), Some("@daily"));
    set["spec"]["volumeClaimTemplates"][0]["metadata"]["annotations"] = json!({"team": "a"});
    assert_eq!(refusal(&cluster, "PUT", &uri("StatefulSet", "pg"), &set).await.0, 422);
}

#[tokio::test]
async fn failures_of_a_volume_are_events_of_its_claim() {
    let mut cluster = shop().await;
    create(&mut cluster, &example(known(CLAIM), "data")).await;
    let mut record = volume("shop_data", &cluster.world().0.nodes()[0], &[]);
    record.backups = Some(BackupHistory { failure: Some(failure("no space")), ..BackupHistory::default() });
    record.failure = Some(failure("no node"));
    cluster.core.apply(skep_core::store::Change::create(&record));
    let mut events = cluster.world().list(known("Event"), Some("shop"));
    events.retain(|event| event["involvedObject"]["kind"] == CLAIM && event["involvedObject"]["name"] == "data");
    let shown = events.iter().map(|event| ["type", "reason", "message"].map(|key| event[key].as_str().unwrap()));
    assert_eq!(
        shown.into_iter().collect::<Vec<_>>(),
        [["Warning", "FailedBackup", "no space"], ["Warning", "FailedMove", "no node"]]
    );
}

#[tokio::test]
async fn deleting_the_claim_of_a_former_member_warns_of_the_restart_of_the_others() {
    let mut cluster = shop().await;
    create(&mut cluster, &workload("StatefulSet")).await;
    for (replicas, expected) in [(1, true), (0, false)] {
        accepted(&mut cluster, MERGE, &uri("StatefulSet", "pg"), json!({"spec": {"replicas": replicas}})).await;
        let warnings = delete(&mut cluster, CLAIM, &format!("data-pg-{replicas}")).await;
        assert_eq!(warnings.concat().contains("restarts the members of the StatefulSet pg"), expected);
    }
}
