//! The objects of a namespace through a recovery point, into the same cluster and into a new one.

use skep_core::namespace_objects::{NamespaceObjects, SavedObjects};
use skep_proto::model::document::Stored;
use skep_proto::model::stack::points::{Interruption, Points};
use skep_proto::model::{TaskState, Version};

use super::*;
use crate::Recovery;
use crate::view::meta;

const NAMESPACE: &str = "/api/v1/namespaces/shop";
const WIDGET: &str = "widgets.example.test/shop/a";

async fn apply(cluster: &mut Cluster, kind: &str, name: &str, more: Value) {
    let kind = known(kind);
    let mut object = example(kind, name);
    crate::patch::merge(&mut object, &more);
    accepted(cluster, APPLY, &format!("{}/{name}?fieldManager=test", collection(kind)), object).await;
}

async fn delete(cluster: &mut Cluster, kind: &str, name: &str) {
    accepted(cluster, "DELETE", &format!("{}/{name}", collection(known(kind))), Value::Null).await;
}

async fn namespace() -> Cluster {
    let mut cluster = Cluster::default();
    accepted(&mut cluster, "POST", "/api/v1/namespaces", example(known("Namespace"), "shop")).await;
    cluster
}

fn save(cluster: &Cluster) -> SavedObjects {
    Recovery.save(&cluster.world().0, "shop").expect("it is active").expect("it has objects")
}

fn interrupt(cluster: &mut Cluster, interruption: Option<Interruption>) {
    let path = Points::path("shop");
    let points = Points { interruption, ..Points::default() };
    cluster.apply(Step::Put(Draft::new(cluster.world().0.document(&path).as_deref(), path, points.content())));
    cluster.settle();
}

/// As the leader does it, with the collector running after each write. Returns the notes.
fn restore(cluster: &mut Cluster, saved: &SavedObjects) -> String {
    let review = Recovery.review(&cluster.world().0, saved).expect("it can be restored");
    interrupt(cluster, Some(Interruption { is_stopped: true, ..Interruption::default() }));
    for step in Recovery.restore(&cluster.world().0, saved, &review.kept).expect("it can be read") {
        // The collector may have been quicker.
        if !matches!(step, Step::RemoveDocument(id, Version(0)) if cluster.world().0.document_with(id).is_none()) {
            cluster.apply(step);
        }
        cluster.settle();
    }
    interrupt(cluster, None);
    review.notes.join("; ")
}

fn has(cluster: &Cluster, kind: &str, name: &str) -> bool {
    !get(cluster, kind, name).is_null()
}

fn finish(cluster: &mut Cluster, service: &str) {
    for task in cluster.core.running(cluster.service(service).expect("it exists").id) {
        cluster.core.end(&task, TaskState::Complete, "");
    }
    cluster.settle();
}

#[tokio::test]
async fn members_return_to_their_volumes_after_the_namespace_was_deleted_and_on_a_new_cluster() {
    let mut cluster = namespace().await;
    let template = json!({"metadata": {"name": "data"}, "spec": {"accessModes": ["ReadWriteOnce"]}});
    let container = json!({"name": "a", "image": "x:1", "volumeMounts": [{"name": "data", "mountPath": "/v"}]});
    let spec =
        json!({"replicas": 2, "volumeClaimTemplates": [template], "template": {"spec": {"containers": [container]}}});
    apply(&mut cluster, "StatefulSet", "db", json!({"spec": spec})).await;
    apply(&mut cluster, "Secret", "db", json!({"stringData": {"password": "first"}})).await;
    let saved = save(&cluster);
    let before = cluster.service("shop_db").unwrap().spec.task.containers[0].mounts.clone();
    accepted(&mut cluster, "DELETE", NAMESPACE, Value::Null).await;
    assert!(!has(&cluster, "Secret", "db"));
    for mut cluster in [cluster, Cluster::default()] {
        assert_eq!(restore(&mut cluster, &saved), "");
        assert_eq!(get(&cluster, "Secret", "db")["data"]["password"], "Zmlyc3Q=");
        assert_eq!(get(&cluster, "PersistentVolumeClaim", "data-db-1")["spec"]["volumeName"], "shop_data-db-1");
        assert_eq!(cluster.service("shop_db").unwrap().spec.task.containers[0].mounts, before);
        assert_eq!(cluster.world().list(known("ControllerRevision"), Some("shop")).len(), 1);
    }
}

#[tokio::test]
async fn later_objects_go_and_later_claims_and_secrets_stay_also_if_those_own_them() {
    let mut cluster = namespace().await;
    apply(&mut cluster, "Deployment", "web", json!({})).await;
    let saved = save(&cluster);
    let uid = get(&cluster, "Deployment", "web")["metadata"]["uid"].clone();
    apply(&mut cluster, "Deployment", "web", json!({"spec": {"replicas": 3}})).await;
    apply(&mut cluster, "Deployment", "later", json!({})).await;
    let owner = get(&cluster, "Deployment", "later")["metadata"]["uid"].take();
    let owners = json!([{"apiVersion": "apps/v1", "kind": "Deployment", "name": "later", "uid": owner}]);
    for kind in ["Secret", "PersistentVolumeClaim", "Lease"] {
        apply(&mut cluster, kind, "later", json!({"metadata": {"ownerReferences": owners}})).await;
    }
    apply(&mut cluster, "Secret", "v2", json!({"type": "helm.sh/release.v1"})).await;
    assert_eq!(restore(&mut cluster, &saved), "not in the backup, and removed: deployments.apps/later and secrets/v2");
    let web = get(&cluster, "Deployment", "web");
    assert_eq!((&web["spec"]["replicas"], &web["metadata"]["uid"]), (&json!(1), &uid));
    assert_eq!(web["status"]["observedGeneration"], 3);
    let left = ["Deployment", "Secret", "PersistentVolumeClaim", "Lease"].map(|kind| has(&cluster, kind, "later"));
    assert_eq!((left, cluster.service("shop_later")), ([false, true, true, true], None));
}

#[tokio::test]
async fn a_job_runs_again_only_if_it_has_finished_after_the_backup() {
    let mut cluster = namespace().await;
    for name in ["early", "late"] {
        apply(&mut cluster, "Job", name, json!({})).await;
    }
    finish(&mut cluster, "shop_early");
    let saved = save(&cluster);
    finish(&mut cluster, "shop_late");
    restore(&mut cluster, &saved);
    let runs = |cluster: &Cluster| {
        ["shop_early", "shop_late"]
            .map(|name| cluster.service(name).map(|service| cluster.core.running(service.id).len()))
    };
    assert_eq!(runs(&cluster), [Some(0), Some(1)]);
    let mut new = Cluster::default();
    restore(&mut new, &saved);
    apply(&mut new, "Job", "early", json!({"metadata": {"labels": {"chart": "2"}}})).await;
    assert_eq!(runs(&new), [None, Some(1)]);
    assert_eq!(get(&new, "Job", "early")["status"]["succeeded"], 1);
}

#[tokio::test]
async fn a_custom_object_returns_with_its_kind_and_keeps_what_it_owns() {
    let mut cluster = namespace().await;
    accepted(&mut cluster, "POST", &collection(known(DEFINITION)), example(known(DEFINITION), "widgets")).await;
    let widget = json!({"apiVersion": "example.test/v1", "kind": "Widget", "metadata": {"name": "a"}});
    let uid = accepted(&mut cluster, "POST", "/apis/example.test/v1/namespaces/shop/widgets", widget).await["metadata"]
        ["uid"]
        .take();
    let owner = json!({"apiVersion": "example.test/v1", "kind": "Widget", "name": "a", "uid": uid});
    apply(&mut cluster, "Secret", "owned", json!({"metadata": {"ownerReferences": [owner]}})).await;
    let mut new = Cluster::default();
    let notes = restore(&mut new, &save(&cluster));
    assert_eq!(
        notes,
        "created outside the namespace: customresourcedefinitions.apiextensions.k8s.io/widgets.example.test"
    );
    let uid = meta::uid(new.world().0.document(WIDGET).unwrap().id.0);
    assert_eq!(get(&new, "Secret", "owned")["metadata"]["ownerReferences"][0]["uid"], uid);
}

#[tokio::test]
async fn a_revoked_right_stays_revoked_and_a_deleted_account_returns_without_its_tokens() {
    let mut cluster = namespace().await;
    for name in ["ci", "app"] {
        apply(&mut cluster, "ServiceAccount", name, json!({})).await;
        let subjects = json!([{"kind": "ServiceAccount", "name": name, "namespace": "shop"}]);
        apply(&mut cluster, "RoleBinding", name, json!({"subjects": subjects})).await;
    }
    let saved = save(&cluster);
    let uid = get(&cluster, "ServiceAccount", "app")["metadata"]["uid"].clone();
    for (kind, name) in [("RoleBinding", "app"), ("ServiceAccount", "app")] {
        delete(&mut cluster, kind, name).await;
    }
    let mut with_holder = cluster.clone();
    restore(&mut with_holder, &saved);
    assert!(!has(&with_holder, "RoleBinding", "app"), "ci may have deleted the account to get its binding back");
    delete(&mut cluster, "RoleBinding", "ci").await;
    assert!(restore(&mut cluster, &saved).ends_with("guard: rolebindings.rbac.authorization.k8s.io/ci"));
    assert_eq!(["ci", "app"].map(|name| has(&cluster, "RoleBinding", name)), [false, true]);
    assert!(has(&cluster, "ServiceAccount", "app") && get(&cluster, "ServiceAccount", "app")["metadata"]["uid"] != uid);
}

#[tokio::test]
async fn guards_that_are_newer_than_the_backup_stay() {
    let mut cluster = namespace().await;
    let rules = json!({"rules": example(known("Ingress"), "site")["spec"]["rules"]});
    for name in ["site", "renamed"] {
        apply(&mut cluster, "Ingress", name, json!({})).await;
    }
    apply(&mut cluster, "Secret", "users", json!({"stringData": {"auth": "old"}})).await;
    let saved = save(&cluster);
    delete(&mut cluster, "Ingress", "site").await;
    let guard = json!({"annotations": {"nginx.ingress.kubernetes.io/auth-type": "basic", "nginx.ingress.kubernetes.io/auth-secret": "users"}});
    apply(&mut cluster, "Secret", "users", json!({"stringData": {"auth": "new"}})).await;
    apply(&mut cluster, "Ingress", "renamed", json!({"metadata": guard, "spec": rules})).await;
    apply(&mut cluster, "NetworkPolicy", "deny", json!({})).await;
    let guards = |cluster: &Cluster| {
        [("Ingress", "site"), ("Ingress", "renamed"), ("Secret", "users"), ("NetworkPolicy", "deny")]
            .map(|(kind, name)| cluster.world().document(known(kind), "shop", name))
    };
    let before = guards(&cluster);
    restore(&mut cluster, &saved);
    assert_eq!(guards(&cluster), before);
}

#[tokio::test]
async fn a_deleted_cluster_role_and_a_host_below_a_guarded_wildcard_do_not_return() {
    let mut cluster = namespace().await;
    apply(&mut cluster, "ClusterRole", "own", json!({})).await;
    let subjects = json!([{"kind": "ServiceAccount", "name": "default", "namespace": "shop"}]);
    apply(&mut cluster, "RoleBinding", "own", json!({"roleRef": {"name": "own"}, "subjects": subjects})).await;
    apply(&mut cluster, "Ingress", "admin.shop.test", json!({})).await;
    let saved = save(&cluster);
    delete(&mut cluster, "ClusterRole", "own").await;
    delete(&mut cluster, "Ingress", "admin.shop.test").await;
    let mut rules = example(known("Ingress"), "web")["spec"]["rules"].take();
    rules[0]["host"] = "*.shop.test".into();
    let guard = json!({"annotations": {"nginx.ingress.kubernetes.io/allowlist-source-range": "192.0.2.0/24"}});
    apply(&mut cluster, "Ingress", "web", json!({"metadata": guard, "spec": {"rules": rules}})).await;
    restore(&mut cluster, &saved);
    let left = [("ClusterRole", "own"), ("Ingress", "admin.shop.test"), ("Ingress", "web")];
    assert_eq!(left.map(|(kind, name)| has(&cluster, kind, name)), [false, false, true]);
}

#[tokio::test]
async fn a_pod_that_the_namespace_forbids_today_refuses_the_restore() {
    let mut cluster = namespace().await;
    apply(&mut cluster, "Deployment", "web", json!({"spec": {"template": {"spec": {"hostPID": true}}}})).await;
    let saved = save(&cluster);
    delete(&mut cluster, "Deployment", "web").await;
    let level = json!({"labels": {"pod-security.kubernetes.io/enforce": "baseline"}});
    apply(&mut cluster, "Namespace", "shop", json!({"metadata": level})).await;
    assert!(Recovery.check(&cluster.world().0, &saved).unwrap_err().to_string().contains("host namespaces"));
}

#[tokio::test]
async fn pods_wait_during_a_restore_and_start_with_the_images_of_the_backup() {
    let mut cluster = namespace().await;
    apply(&mut cluster, "Deployment", "web", json!({})).await;
    interrupt(&mut cluster, Some(Interruption { is_stopped: true, ..Interruption::default() }));
    apply(&mut cluster, "Deployment", "other", json!({})).await;
    assert_eq!(cluster.world().0.services(), []);
    let pinned = format!("x:1@sha256:{}", "a".repeat(64));
    let images = [("shop_web".to_owned(), [pinned.clone()].into())].into();
    interrupt(&mut cluster, Some(Interruption { is_stopped: false, images }));
    interrupt(&mut cluster, None);
    assert_eq!(cluster.service("shop_web").unwrap().spec.task.containers[0].image, pinned);
    assert_eq!(cluster.world().0.documents("problems.skep/"), []);
}

#[tokio::test]
async fn a_backup_waits_for_helm_and_is_repeated_if_a_release_came_before_its_moment() {
    let mut cluster = namespace().await;
    let before = cluster.world().0;
    apply(&mut cluster, "ConfigMap", "lock", json!({})).await;
    assert!(!Recovery.has_changed([&before, &cluster.world().0], "shop", cluster.core.now));
    for (status, is_changing) in [("pending-upgrade", true), ("deployed", false)] {
        let release = json!({"type": "helm.sh/release.v1", "metadata": {"labels": {"status": status}}});
        apply(&mut cluster, "Secret", "release", release).await;
        assert_eq!(Recovery.is_changing(&cluster.world().0, "shop"), is_changing);
    }
    let moments = [before.now(), cluster.core.now];
    assert_eq!(moments.map(|at| Recovery.has_changed([&before, &cluster.world().0], "shop", at)), [false, true]);
}
