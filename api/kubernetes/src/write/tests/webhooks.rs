//! Webhooks that are down. `kube_apiserver::webhooks` compares working ones with Kubernetes.

use super::*;

const HOOKS: &str = "/apis/admissionregistration.k8s.io/v1/validatingwebhookconfigurations";
const MAPS: &str = "/api/v1/namespaces/default/configmaps";

fn guard(operation: &str, resource: &str, more: Value) -> Value {
    let rule = json!({"operations": [operation], "apiGroups": ["*"], "apiVersions": ["*"], "resources": [resource]});
    let mut hook = json!({"name": "guard.example.com", "rules": [rule], "clientConfig": {"url": "https://hook.test"},
        "sideEffects": "None", "admissionReviewVersions": ["v1"]});
    crate::patch::merge(&mut hook, &more);
    json!({"metadata": {"name": "guard"}, "webhooks": [hook]})
}

#[tokio::test]
async fn a_webhook_that_is_down_blocks_all_that_it_matches_but_its_own_removal() {
    let mut cluster = Cluster::default();
    accepted(&mut cluster, "POST", HOOKS, guard("DELETE", "*/*", json!({}))).await;
    accepted(&mut cluster, "POST", MAPS, json!({"metadata": {"name": "one"}})).await;
    let text = "Internal error occurred: failed calling webhook \"guard.example.com\": connection refused";
    for uri in [MAPS.to_owned(), format!("{MAPS}/one"), format!("{MAPS}/one?dryRun=All")] {
        assert_eq!(refused(&cluster, "DELETE", &uri, json!({})).await, (500, text.to_owned()), "{uri}");
    }
    accepted(&mut cluster, "DELETE", &format!("{HOOKS}/guard"), json!({})).await;
    accepted(&mut cluster, "DELETE", MAPS, json!({})).await;
}

#[tokio::test]
async fn a_webhook_that_would_not_be_asked_is_refused_by_name() {
    let of_authorizer =
        json!({"matchConditions": [{"name": "a", "expression": "authorizer.path('/').check('get').allowed()"}]});
    for configuration in
        [guard("CREATE", "pods", json!({})), guard("*", "*", json!({})), guard("*", "secrets", of_authorizer)]
    {
        let (code, text) = refused(&Cluster::default(), "POST", HOOKS, configuration).await;
        assert!(code == 422 && text.contains("Forbidden: the webhook guard.example.com"), "{text}");
    }
}
