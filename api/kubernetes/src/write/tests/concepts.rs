//! Affinity, budgets, suspended Jobs and the objects that always exist. Expected values are those of Kubernetes' API
//! reference.

use serde_json::{Value, json};
use skep_proto::model::kube::budget::{Amount, Budget};
use skep_proto::model::kube::details::PodDetails;
use skep_proto::model::kube::namespace::Namespace;
use skep_proto::model::kube::placement::PodTerm;
use skep_proto::model::kube::selector::Selector;
use skep_proto::model::role::Role;

use super::{MERGE, collection, example, send, store};
use crate::kinds::known;
use crate::refusal::Refusal;
use crate::testing::Cluster;
use crate::view::key;

async fn with_namespace() -> Cluster {
    let mut cluster = Cluster::default();
    let shop = json!({"apiVersion": "v1", "kind": "Namespace", "metadata": {"name": "shop"}});
    store(&mut cluster, Role::Admin, "POST", "/api/v1/namespaces", &shop).await;
    cluster
}

/// The path of the collection, and an object `web` with this `spec`.
fn web(kind: &str, spec: Value) -> (String, Value) {
    let mut object = example(known(kind), "web");
    crate::patch::merge(&mut object, &json!({"spec": spec}));
    (collection(known(kind)), object)
}

fn with_pod(spec: Value) -> (String, Value) {
    web("Deployment", json!({"template": {"spec": spec}}))
}

fn avoiding(terms: Value) -> (String, Value) {
    with_pod(json!({"affinity": {"podAntiAffinity": {"requiredDuringSchedulingIgnoredDuringExecution": terms}}}))
}

fn labelled(key: &str, value: &str) -> Selector {
    Selector::of_labels([(key.to_owned(), value.to_owned())].into())
}

fn fields(refusal: &Refusal) -> Vec<&str> {
    refusal.details["causes"].as_array().into_iter().flatten().filter_map(|cause| cause["field"].as_str()).collect()
}

#[tokio::test]
async fn a_term_is_for_the_own_namespace_unless_it_names_others() {
    let mut cluster = with_namespace().await;
    let (uri, object) = avoiding(json!([
        {"topologyKey": "zone", "labelSelector": {"matchLabels": {"app": "db"}}},
        {"topologyKey": "zone", "labelSelector": {}, "namespaceSelector": {},
            "matchLabelKeys": ["app", "absent", "pod-template-hash"]},
        {"topologyKey": "zone", "namespaces": ["data"]},
    ]));
    assert_eq!(store(&mut cluster, Role::Admin, "POST", &uri, &object).await.warnings, [""; 0]);
    let zone = PodTerm { topology_key: "zone".into(), ..PodTerm::default() };
    let everywhere = PodTerm { namespace_selector: Some(Selector::default()), ..zone.clone() };
    let expected = [
        PodTerm { pods: Some(labelled("app", "db")), namespaces: vec!["shop".into()], ..zone.clone() },
        PodTerm { pods: Some(labelled("app", "web")), same_revision: true, ..everywhere },
        PodTerm { namespaces: vec!["data".into()], ..zone },
    ];
    assert_eq!(
        PodDetails::of_task(&cluster.service("shop_web").unwrap().spec.task).unwrap().pod_anti_affinity,
        expected
    );
}

#[tokio::test]
async fn mistakes_in_a_pod_are_reported_at_their_fields() {
    let cluster = with_namespace().await;
    let term = "affinity.podAntiAffinity.requiredDuringSchedulingIgnoredDuringExecution[0]";
    for ((uri, object), field) in [
        (with_pod(json!({"containers": [{"name": "a", "image": "No Image"}]})), "containers[0].image".to_owned()),
        (avoiding(json!([{"labelSelector": {}}])), term.to_owned()),
        (avoiding(json!([{"topologyKey": "zone", "matchLabelKeys": ["app"]}])), format!("{term}.matchLabelKeys")),
    ] {
        let refusal = send(&cluster, Role::Admin, "POST", &uri, &object).await.unwrap_err();
        assert_eq!(fields(&refusal), [format!("spec.template.spec.{field}")]);
    }
    let (uri, object) = with_pod(json!({"enableServiceLinks": true}));
    let (answer, _) = send(&cluster, Role::Admin, "POST", &uri, &object).await.unwrap();
    assert!(answer.warnings[0].starts_with("spec.template.spec.enableServiceLinks: "));
}

#[tokio::test]
async fn the_leader_gets_the_budgets_that_select_something() {
    let mut cluster = with_namespace().await;
    let (uri, object) = with_pod(json!({}));
    store(&mut cluster, Role::Admin, "POST", &uri, &object).await;
    let kind = known("PodDisruptionBudget");
    for (name, spec) in [
        ("all", json!({"selector": {}, "minAvailable": "50%", "unhealthyPodEvictionPolicy": "AlwaysAllow"})),
        ("none", json!({"minAvailable": 1})),
        ("web", json!({"selector": {"matchLabels": {"app": "web"}}, "maxUnavailable": 1})),
    ] {
        let object = json!({"apiVersion": "policy/v1", "kind": kind.kind, "metadata": {"name": name}, "spec": spec});
        store(&mut cluster, Role::Admin, "POST", &collection(kind), &object).await;
    }
    let stored = cluster.world().0.document("networks.skep/shop/pods").unwrap();
    let expected = [
        Budget {
            name: "all".into(),
            min_available: Some(Amount::Percent(50)),
            frees_unhealthy: true,
            ..Budget::default()
        },
        Budget {
            name: "web".into(),
            pods: labelled("app", "web"),
            max_unavailable: Some(Amount::Pods(1)),
            ..Budget::default()
        },
    ];
    assert_eq!(stored.read::<Namespace>().unwrap().budgets, expected);
}

#[tokio::test]
async fn a_suspended_job_starts_when_it_is_resumed() {
    let mut cluster = with_namespace().await;
    let (uri, object) = web("Job", json!({"suspend": true}));
    store(&mut cluster, Role::Admin, "POST", &uri, &object).await;
    let condition = &cluster.world().get(known("Job"), "shop", "web").unwrap()["status"]["conditions"][0];
    assert_eq!([&condition["type"], &condition["status"]], ["Suspended", "True"]);
    assert!(cluster.service("shop_web").is_none());
    let uri = format!("{uri}/web");
    store(&mut cluster, Role::Admin, MERGE, &uri, &json!({"spec": {"suspend": false}})).await;
    assert!(cluster.service("shop_web").is_some());
    let refusal = send(&cluster, Role::Admin, MERGE, &uri, &json!({"spec": {"suspend": true}})).await.unwrap_err();
    assert_eq!(fields(&refusal), ["spec.suspend"]);
}

#[tokio::test]
async fn the_service_of_the_api_and_the_default_accounts_always_exist() {
    let mut cluster = with_namespace().await;
    let service = "/api/v1/namespaces/default/services/kubernetes";
    store(&mut cluster, Role::Admin, "DELETE", service, &json!({})).await;
    let services = cluster.world().list(known("Service"), None);
    assert_eq!(
        services.iter().map(key).collect::<Vec<_>>(),
        [("default", "kubernetes"), ("kube-system", "kube-dns")].map(|(a, b)| (a.to_owned(), b.to_owned()))
    );
    assert_eq!(
        (&services[0]["spec"]["clusterIP"], &services[0]["spec"]["ports"][0]["port"]),
        (&json!("10.43.0.1"), &json!(443))
    );
    assert_eq!(
        send(&cluster, Role::Admin, MERGE, service, &json!({"spec": {"type": "NodePort"}})).await.unwrap_err().code,
        403
    );

    let kind = known("ServiceAccount");
    let account = "/api/v1/namespaces/shop/serviceaccounts/default";
    let mounts = |cluster: &Cluster| -> Vec<Value> {
        cluster.world().list(kind, Some("shop")).iter().map(|one| one["automountServiceAccountToken"].clone()).collect()
    };
    assert_eq!((mounts(&cluster), cluster.world().list(kind, None).len()), (vec![Value::Null], 5));
    store(&mut cluster, Role::Admin, MERGE, account, &json!({"automountServiceAccountToken": false})).await;
    assert_eq!(mounts(&cluster), [false]);
    store(&mut cluster, Role::Admin, "DELETE", account, &json!({})).await;
    assert_eq!(mounts(&cluster), [Value::Null]);
}

#[tokio::test]
async fn an_ignored_field_gets_a_warning_unless_it_has_its_default() {
    let cluster = with_namespace().await;
    for (policy, expected) in [("Merge", 0), ("Strict", 1)] {
        let (uri, object) = with_pod(json!({"securityContext": {"supplementalGroupsPolicy": policy}}));
        assert_eq!(send(&cluster, Role::Admin, "POST", &uri, &object).await.unwrap().0.warnings.len(), expected);
    }
}
