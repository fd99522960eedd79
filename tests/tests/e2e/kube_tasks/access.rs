//! The API from inside a pod. The client is kubectl, which verifies the server and reads the pod's token.

use serde_json::{Value, json};
use skep_tests::{Lab, images};

use super::{Cluster, IDLE, object, pod, running};
use crate::kubectl::kubectl_program;

const RBAC: &str = "rbac.authorization.k8s.io/v1";
const TOKEN: &str = "/var/run/secrets/kubernetes.io/serviceaccount/token";

#[test]
#[ignore = "needs root"]
fn a_pod_may_do_what_its_roles_allow_and_no_more() {
    let lab = Lab::up(1, 1, &[]);
    let cluster = Cluster::new(&lab);
    let mut mounts = vec![json!({"name": "k", "mountPath": "/k"})];
    let mut volumes = vec![json!({"name": "k", "hostPath": {"path": kubectl_program(), "type": "File"}})];
    for folder in images::host_libraries() {
        mounts.push(json!({"name": &folder[1..], "mountPath": folder, "readOnly": true}));
        volumes.push(json!({"name": &folder[1..], "hostPath": {"path": folder}}));
    }
    let client = |name, node: &str, more: Value| {
        let program = json!({"nodeName": node, "containers": [{"volumeMounts": mounts}], "volumes": volumes});
        pod(name, running(IDLE, super::merged(program, more)))
    };
    let rules = json!([
        {"apiGroups": [""], "resources": ["pods"], "verbs": ["get", "list", "watch"]},
        {"apiGroups": [""], "resources": ["configmaps"], "verbs": ["create"]},
        {"apiGroups": [""], "resources": ["serviceaccounts"], "verbs": ["list"], "resourceNames": ["app"]},
        {"apiGroups": ["rbac.authorization.k8s.io"], "resources": ["roles", "rolebindings"], "verbs": ["create"]},
    ]);
    let binding = json!({"roleRef": {"apiGroup": "rbac.authorization.k8s.io", "kind": "Role", "name": "app:reader"},
        "subjects": [{"kind": "ServiceAccount", "name": "app"}]});
    cluster.apply(
        "default",
        &[
            object("v1", "ServiceAccount", "app", json!({})),
            object("v1", "ServiceAccount", "other", json!({})),
            object(RBAC, "Role", "app:reader", json!({"rules": rules})),
            object(RBAC, "RoleBinding", "app", binding),
            client("bound", "w1", json!({"serviceAccountName": "app"})),
            client("plain", "m1", json!({})),
            client("without", "m1", json!({"automountServiceAccountToken": false})),
        ],
    );
    cluster.prints("bound", "/k get pods -o name | xargs", "pod/bound pod/plain pod/without");
    cluster.prints("bound", "/k get sa --field-selector metadata.name=app -o name", "serviceaccount/app");
    let watch = "/k get --raw '/api/v1/namespaces/default/pods?watch=1&timeoutSeconds=1' | grep -c ADDED";
    cluster.prints("bound", watch, "3");
    cluster.shows("get secrets --as system:serviceaccount:default:app", "cannot list resource");
    cluster.shows("get pods --as system:serviceaccount:default:app", "plain");
    cluster.shows("get pods --as ann", "only system:serviceaccount:");
    let by_name = format!(
        "/k -s https://kubernetes.default.svc --token $(cat {TOKEN}) --certificate-authority $(dirname {TOKEN})/ca.crt"
    );
    cluster.prints(
        "bound",
        &format!("{by_name} auth whoami -o jsonpath={{.status.userInfo.username}}"),
        "system:serviceaccount:default:app",
    );
    cluster.prints("without", &format!("[ -e {TOKEN} ] || echo none"), "none");
    let refused = |pod: &str, command: &str, why: &str| {
        cluster.prints(pod, &format!("/k {command} 2>&1 | grep -o '{why}' | uniq"), why)
    };
    refused("plain", "get pods", "cannot list resource \"pods\"");
    refused("bound", "get secrets", "cannot list resource \"secrets\"");
    refused("bound", "get pods -A", "at the cluster scope");
    refused("bound", "exec plain -- true", "cannot create resource \"pods/exec\"");
    refused("bound", "create role more --verb get --resource secrets", "not currently held");
    refused("bound", "create rolebinding more --clusterrole admin --serviceaccount default:app", "not currently held");
    let reaching = object("v1", "ConfigMap", "c", json!({"metadata": {"annotations": {"skep.files": "{}"}}}));
    cluster.prints(
        "bound",
        &format!("echo '{reaching}' | /k create -f - 2>&1 | grep -o 'cannot set skep.files'"),
        "cannot set skep.files",
    );
    cluster.prints(
        "bound",
        "/k create role less --verb get --resource pods -o name",
        "role.rbac.authorization.k8s.io/less",
    );

    // A token ends with its pod.
    let with_token = format!("--token {} get pods", cluster.sh("bound", &format!("cat {TOKEN}")).expect("it has one"));
    cluster.shows(&with_token, "plain");
    cluster.run("delete pod bound");
    cluster.shows(&with_token, "Unauthorized");

    // That of a Secret ends with its account, for good.
    let secret = json!({"type": "kubernetes.io/service-account-token",
        "metadata": {"annotations": {"kubernetes.io/service-account.name": "app"}}});
    cluster.apply("default", &[object("v1", "Secret", "app", secret)]);
    let with_token =
        format!("--token {} get pods", cluster.run("get secret app --template '{{base64decode .data.token}}'"));
    cluster.shows(&with_token, "plain");
    cluster.run("delete serviceaccount app");
    cluster.run("create serviceaccount app");
    cluster.shows(&with_token, "Unauthorized");

    let config: Value =
        serde_json::from_str(&lab.skep("m1", "kubeconfig --namespace default --role viewer").unwrap()).unwrap();
    let viewer = format!("--token {} get pods", config["users"][0]["user"]["token"]);
    let seen = cluster.run(&format!("{viewer} plain -o json"));
    assert!(seen.contains("busybox:test") && !seen.contains(IDLE), "{seen}");
    cluster.shows(&format!("{viewer} -A"), "Forbidden");
}
