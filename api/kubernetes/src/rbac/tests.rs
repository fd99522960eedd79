//! The rules are those of "Using RBAC Authorization" in Kubernetes' documentation.

use serde_json::json;

use super::*;
use crate::testing::Cluster;

fn app() -> Account {
    Account { namespace: "shop".into(), name: "app".into() }
}

fn binding(kind: &str, role: &str, annotations: Value) -> Value {
    json!({"kind": "RoleBinding", "metadata": {"name": "app", "namespace": "shop", "annotations": annotations},
        "roleRef": {"kind": kind, "name": role}, "subjects": [{"kind": "ServiceAccount", "name": "app"}]})
}

fn role(rules: Value) -> Value {
    json!({"kind": "Role", "metadata": {"name": "own", "namespace": "shop"}, "rules": rules})
}

fn with(rules: Value) -> Cluster {
    let mut cluster = Cluster::default();
    cluster.put(role(rules));
    cluster.put(binding("Role", "own", json!({ENFORCED: "true"})));
    cluster
}

/// `VERB RESOURCE [NAME]` in the core group.
fn may(cluster: &Cluster, namespace: &str, request: &str) -> bool {
    let mut words = request.split(' ');
    let [verb, resource, name] = std::array::from_fn(|_| words.next().unwrap_or_default());
    app().may(&cluster.world(), &Access { verb, group: "", resource, name, namespace })
}

#[test]
fn a_rule_allows_its_verbs_resources_and_names_in_its_namespace() {
    let cluster = with(json!([
        {"apiGroups": [""], "resources": ["pods", "*/scale"], "verbs": ["get"], "resourceNames": null},
        {"apiGroups": [""], "resources": ["configmaps"], "verbs": ["*"], "resourceNames": ["own"]},
        {"apiGroups": ["apps"], "resources": ["*"], "verbs": ["*"]},
    ]));
    let allowed = ["get pods a", "get replicationcontrollers/scale a", "delete configmaps own"];
    let refused = ["list pods", "get pods/log a", "get configmaps other", "create configmaps", "get secrets a"];
    assert_eq!(allowed.map(|request| may(&cluster, "shop", request)), [true; 3]);
    assert_eq!(refused.map(|request| may(&cluster, "shop", request)), [false; 5]);
    assert_eq!(["other", ""].map(|namespace| may(&cluster, namespace, allowed[0])), [false; 2]);
}

#[test]
fn the_role_view_shows_no_secrets_and_edit_changes_no_roles() {
    let mut cluster = Cluster::default();
    let requests = ["list pods", "get pods/log a", "get secrets a", "create pods/exec a", "delete services a"];
    for (role, expected) in [("view", [true, true, false, false, false]), ("edit", [true; 5])] {
        cluster.put(binding("ClusterRole", role, json!({ENFORCED: "true"})));
        assert_eq!(requests.map(|request| may(&cluster, "shop", request)), expected, "{role}");
        let roles = Access { verb: "get", group: GROUP, resource: "roles", name: "a", namespace: "shop" };
        assert!(!app().may(&cluster.world(), &roles));
    }
}

#[test]
fn a_binding_of_an_earlier_release_has_no_effect_and_the_refusal_says_so() {
    let mut cluster = Cluster::default();
    cluster.put(binding("ClusterRole", "cluster-admin", json!({})));
    let access = Access { verb: "list", resource: "pods", namespace: "shop", ..Access::default() };
    let refusal = app().authorize(&cluster.world(), &access).unwrap_err();
    assert!(
        refusal
            .message
            .ends_with("RoleBinding app, which has no effect until it is annotated with io.skep.enforced=true")
    );
}

#[test]
fn an_account_grants_only_what_it_has() {
    let pods = |more: Value| {
        let mut rule = json!({"apiGroups": [""], "resources": ["pods"], "verbs": ["get"]});
        rule.as_object_mut().unwrap().extend(more.as_object().unwrap().clone());
        rule
    };
    let cluster = with(json!([pods(json!({})), pods(json!({"resources": ["secrets"], "resourceNames": ["own"]}))]));
    let check = |object: Value| {
        escalation::check(&cluster.world(), &app(), known(text(&object["kind"])), None, &object).is_ok()
    };
    let grants = |more| check(role(json!([pods(more)])));
    assert!(
        grants(json!({"resourceNames": ["a"]})) && grants(json!({"resources": ["secrets"], "resourceNames": ["own"]}))
    );
    for more in [
        json!({"verbs": ["*"]}),
        json!({"resources": ["*"]}),
        json!({"apiGroups": ["*"]}),
        json!({"resources": ["secrets"]}),
        json!({"nonResourceURLs": ["/metrics"]}),
    ] {
        assert!(!grants(more.clone()), "{more}");
    }
    assert!(check(binding("Role", "own", json!({ENFORCED: "true"}))));
    assert!(!check(binding("Role", "later", json!({}))) && !check(binding("ClusterRole", "view", json!({}))));
    assert!(!check(
        json!({"kind": "ClusterRole", "metadata": {"name": "all"}, "aggregationRule": {"clusterRoleSelectors": [{}]}})
    ));
    assert!(!check(
        json!({"kind": "Deployment", "spec": {"template": {"metadata": {"annotations": {"skep.backup.before": "id"}}}}})
    ));
}
