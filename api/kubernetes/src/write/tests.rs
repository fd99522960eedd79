//! Requests against a cluster in memory that records its writes.

mod claims;
mod concepts;
mod custom;
mod deletion;
mod neighbours;
mod objects;
mod pods;
mod recovery;
mod services;
mod webhooks;

use std::collections::BTreeSet;

use async_trait::async_trait;
use axum::body::Body;
use parking_lot::Mutex;
use serde_json::{Value, json};
use skep_core::stacks::Draft;
use skep_operations::access::Token;
use skep_proto::ControlError;
use skep_proto::labels::APPLIED_LABEL;
use skep_proto::model::document::DOCUMENT_LABEL;
use skep_proto::model::role::Role;
use skep_proto::model::{Document, Timestamp};

use super::store::{Sink, Source, Write};
use super::{Answer, answer};
use crate::custom::Definitions;
use crate::kinds::{Class, DEFINITION, KINDS, Kind, known};
use crate::planner::Step;
use crate::rbac::Account;
use crate::refusal::Refusal;
use crate::request::{Call, RequestTarget};
use crate::testing::{Cluster, Unreachable};
use crate::view::World;
use crate::view::hidden::hide;
use crate::view::revision::TEMPLATE_LABEL;
use crate::webhook::Caller;

const WEB: &str = "/apis/apps/v1/namespaces/shop/deployments/web";
const MERGE: &str = "PATCH application/merge-patch+json";

struct Recorder {
    /// With the documents that the request has written so far.
    cluster: Mutex<Cluster>,
    writes: Mutex<Vec<Write>>,
}

#[async_trait]
impl Source for Recorder {
    async fn current(&self) -> Result<World, ControlError> {
        Ok(self.latest())
    }

    fn latest(&self) -> World {
        self.cluster.lock().world()
    }

    fn caller(&self) -> &dyn Caller {
        &Unreachable
    }
}

#[async_trait]
impl Sink for Recorder {
    async fn write(&self, write: Write) -> Result<(), ControlError> {
        if let Write::Put(document) = &write {
            self.cluster.lock().apply(put(document));
        }
        self.writes.lock().push(write);
        Ok(())
    }
}

fn put(document: &Document) -> Step {
    Step::Put(Draft::new(Some(document), document.path.clone(), document.content.clone()))
}

/// The answer and the writes of a request. `method` may be followed by a media type.
async fn send(
    cluster: &Cluster,
    role: Role,
    method: &str,
    uri: &str,
    body: &Value,
) -> Result<(Answer, Vec<Write>), Refusal> {
    send_as(cluster, (role, None), method, uri, body).await
}

async fn send_as(
    cluster: &Cluster,
    (role, account): (Role, Option<Account>),
    method: &str,
    uri: &str,
    body: &Value,
) -> Result<(Answer, Vec<Write>), Refusal> {
    let (method, media_type) = method.split_once(' ').unwrap_or((method, "application/json"));
    let request = http::Request::builder().method(method).uri(uri).header("content-type", media_type);
    let user = Token {
        name: "test".into(),
        role,
        created: Timestamp(0),
        expires: None,
        stacks: Vec::new(),
        is_developer: false,
    };
    let mut call = Call::new(user, request.body(Body::from(body.to_string())).expect("a request"));
    let custom = || {
        RequestTarget::read_with(&call.path, |group, version, plural| {
            Definitions::default().find(&cluster.world(), group, version, plural)
        })
    };
    let target = RequestTarget::read(&call.path).or_else(custom).ok_or_else(|| Refusal::bad("no such path"))?;
    let verb = target.verb(&call.method)?;
    crate::review::authorize(&call.user, verb, &target)?;
    if let Some(account) = &account {
        let access = crate::review::of_objects(verb, &target, target.kind.plural(), false, "");
        account.authorize(&cluster.world(), &access)?;
    }
    call.account = account;
    let recorder = Recorder { cluster: Mutex::new(cluster.clone()), writes: Mutex::default() };
    let answer = answer(&recorder, &mut call, verb, &target).await;
    let writes = recorder.writes.into_inner();
    assert!(answer.is_ok() || writes.is_empty(), "{method} {uri} is refused after {writes:?}");
    Ok((answer?, writes))
}

/// Sends a request, and stores what it writes.
async fn store(cluster: &mut Cluster, role: Role, method: &str, uri: &str, body: &Value) -> Answer {
    let (answer, writes) = send(cluster, role, method, uri, body).await.expect("it is accepted");
    commit(cluster, writes);
    answer
}

fn commit(cluster: &mut Cluster, writes: Vec<Write>) {
    for write in writes {
        match write {
            Write::Put(document) => cluster.apply(put(&document)),
            Write::UpdateService(id, at, spec) => cluster.apply(Step::UpdateService(id, at, *spec)),
            Write::RemoveDocument(id, at) => cluster.apply(Step::RemoveDocument(id, at)),
            other => panic!("{other:?}"),
        }
    }
    cluster.settle();
}

const APPLY: &str = "PATCH application/apply-patch+yaml";

/// An admin's request that is accepted; returns its object.
async fn accepted(cluster: &mut Cluster, method: &str, uri: &str, body: Value) -> Value {
    store(cluster, Role::Admin, method, uri, &body).await.object
}

/// The code and message with which an admin's request is refused.
async fn refused(cluster: &Cluster, method: &str, uri: &str, body: Value) -> (u16, String) {
    let refusal = send(cluster, Role::Admin, method, uri, &body).await.map(drop).expect_err("it is refused");
    (refusal.code, refusal.message)
}

/// An object of a built-in kind in `shop`; null if there is none.
fn get(cluster: &Cluster, kind: &str, name: &str) -> Value {
    let kind = known(kind);
    cluster.world().get(kind, if kind.namespaced { "shop" } else { "" }, name).unwrap_or_default()
}

fn example(kind: &Kind, name: &str) -> Value {
    let restart = if kind.group() == "batch" { "Never" } else { "Always" };
    let pod = json!({"restartPolicy": restart,
        "containers": [{"name": "a", "image": "x:1", "args": ["secret"], "env": [{"name": "A", "value": "secret"}]}]});
    let template = json!({"metadata": {"labels": {"app": name}}, "spec": pod});
    let mut object = json!({"apiVersion": kind.api_version(), "kind": kind.kind, "metadata": {"name": name}});
    if crate::rbac::is_binding(kind.kind) {
        object["roleRef"] = json!({"apiGroup": kind.group(), "kind": "ClusterRole", "name": "view"});
        return object;
    }
    match kind.kind {
        "EndpointSlice" => object["addressType"] = json!("IPv4"),
        "RuntimeClass" => object["handler"] = json!("runc"),
        DEFINITION => return custom::definition(name, &json!({"type": "object"})),
        _ => {}
    }
    object["spec"] = match kind.kind {
        "Pod" => pod,
        "Job" => json!({"template": template}),
        "CronJob" => json!({"schedule": "@daily", "jobTemplate": {"spec": {"template": template}}}),
        "ReplicationController" => json!({"template": template}),
        "Service" => json!({"selector": {"app": name}, "ports": [{"port": 80}]}),
        "PersistentVolumeClaim" => json!({"accessModes": ["ReadWriteOnce"]}),
        "PersistentVolume" => {
            json!({"accessModes": ["ReadWriteOnce"], "capacity": {"storage": "1Gi"}, "hostPath": {"path": "/srv"}})
        }
        "NetworkPolicy" => json!({"podSelector": {}}),
        "PodDisruptionBudget" => json!({"selector": {"matchLabels": {"app": name}}, "maxUnavailable": 1}),
        "Ingress" => {
            let backend = json!({"service": {"name": name, "port": {"number": 80}}});
            let paths = json!([{"path": "/", "pathType": "Prefix", "backend": backend}]);
            json!({"rules": [{"host": name, "http": {"paths": paths}}]})
        }
        "HorizontalPodAutoscaler" => json!({"scaleTargetRef": {"kind": "Deployment", "name": name}, "maxReplicas": 2}),
        _ if kind.is_workload() => json!({"selector": {"matchLabels": {"app": name}}, "template": template}),
        _ => return object,
    };
    object
}

fn collection(kind: &Kind) -> String {
    let root = if kind.group().is_empty() { "api" } else { "apis" };
    let namespace = if kind.namespaced { "namespaces/shop/" } else { "" };
    format!("/{root}/{}/{namespace}{}", kind.api_version(), kind.plural())
}

/// A node, the Deployment `web`, and the service `shop_db` of docker, each with a pod.
async fn shop() -> Cluster {
    shop_in(Cluster::default()).await
}

async fn shop_in(mut cluster: Cluster) -> Cluster {
    for (kind, name) in [("Namespace", "shop"), ("Deployment", "web"), ("Deployment", "db")] {
        store(&mut cluster, Role::Admin, "POST", &collection(known(kind)), &example(known(kind), name)).await;
    }
    cluster.update("shop_db", |spec| {
        spec.annotations
            .labels
            .retain(|key, _| ![DOCUMENT_LABEL, TEMPLATE_LABEL, APPLIED_LABEL].contains(&key.as_str()));
        spec.task.containers[0].user = "1000".into();
    });
    cluster.remove("Deployment", "db");
    cluster.settle();
    cluster
}

/// Every request that changes an object: method, sub-resource and body.
fn changes(object: &Value) -> Vec<(&'static str, &'static str, Value)> {
    let label = json!({"metadata": {"labels": {"new": "label"}}});
    let mut labelled = object.clone();
    let scale = json!({"spec": {"replicas": 7}});
    crate::patch::merge(&mut labelled, &label);
    let applied = json!({"metadata": {"name": object["metadata"]["name"], "labels": {"new": "label"}}});
    let json_patch = json!([{"op": "add", "path": "/metadata/labels", "value": {"new": "label"}}]);
    vec![
        ("PUT", "", labelled.clone()),
        (MERGE, "", label.clone()),
        (MERGE, "", scale.clone()),
        ("PATCH application/strategic-merge-patch+json", "", label),
        ("PATCH application/json-patch+json", "", json_patch),
        ("PATCH application/apply-patch+yaml", "", applied),
        ("PUT", "/scale", scale.clone()),
        (MERGE, "/scale", scale),
        ("PUT", "/status", labelled.clone()),
        ("PUT", "/finalize", labelled),
        ("DELETE", "", json!({})),
        ("DELETE", "", json!({"propagationPolicy": "Orphan"})),
        ("POST", "/eviction", json!({"deleteOptions": {}})),
    ]
}

#[tokio::test]
async fn a_dry_run_of_any_verb_and_kind_is_answered_like_the_write_and_writes_nothing() {
    let mut cluster = shop().await;
    let mut written = BTreeSet::new();
    for kind in KINDS.iter().filter(|kind| kind.class != Class::Computed) {
        // Both kinds of Event share their names.
        let name = format!("{}{}", kind.kind.to_lowercase(), kind.group().len());
        store(&mut cluster, Role::Admin, "POST", &collection(kind), &example(kind, &name)).await;
    }
    for kind in KINDS {
        let all = collection(kind);
        let mut requests = vec![("POST", all.clone(), example(kind, "new")), ("DELETE", all.clone(), json!({}))];
        for object in cluster.world().list(kind, kind.namespaced.then_some("shop")) {
            let name = object["metadata"]["name"].as_str().unwrap();
            requests.extend(
                changes(&object).into_iter().map(|(method, sub, body)| (method, format!("{all}/{name}{sub}"), body)),
            );
        }
        for (method, uri, body) in requests {
            let Ok((real, writes)) = send(&cluster, Role::Admin, method, &uri, &body).await else { continue };
            written.extend(writes.iter().map(|_| (kind.kind, method.split(' ').next().unwrap())));
            let mut dry_runs = vec![(format!("{uri}?dryRun=All"), body.clone())];
            if method == "DELETE" || uri.ends_with("/eviction") {
                let mut body = body;
                body.pointer_mut(if method == "DELETE" { "" } else { "/deleteOptions" }).unwrap()["dryRun"] =
                    json!(["All"]);
                dry_runs.push((uri, body));
            }
            for (uri, body) in dry_runs {
                let (dry, writes) = send(&cluster, Role::Admin, method, &uri, &body).await.expect("it is accepted");
                assert!(writes.is_empty(), "{method} {uri} {body}: {writes:?}");
                assert_eq!((dry.is_new, &dry.warnings), (real.is_new, &real.warnings), "{method} {uri}");
            }
        }
    }
    for kind in KINDS.iter().filter(|kind| kind.class != Class::Computed) {
        let missing = ["POST", "PUT", "PATCH", "DELETE"].into_iter().find(|verb| !written.contains(&(kind.kind, verb)));
        assert_eq!(missing, None, "no such request to a {} was tried", kind.kind);
    }
    assert!(written.contains(&("Node", "PATCH")) && written.contains(&("Node", "DELETE")));
}

#[tokio::test]
async fn misspelt_options_of_a_deletion_are_refused_and_preconditions_hold() {
    let cluster = shop().await;
    let code = async |uri: &str, body: Value| {
        send(&cluster, Role::Admin, "DELETE", uri, &body).await.err().map(|refusal| refusal.code)
    };
    for body in [
        json!({"dryRun": "All"}),
        json!({"dryRun": ["all"]}),
        json!({"dryrun": ["All"]}),
        json!({"propagationPolicy": "x"}),
    ] {
        assert_eq!(code(WEB, body).await, Some(400));
    }
    let misspelt = json!({"spec": {"replica": 3}});
    assert_eq!(send(&cluster, Role::Admin, "PUT", &format!("{WEB}/scale"), &misspelt).await.unwrap_err().code, 400);
    assert_eq!(code(&format!("{WEB}?dryRun=true"), json!({})).await, Some(400));
    assert_eq!(code(WEB, json!({"preconditions": {"uid": "other"}})).await, Some(409));
    let pod = cluster.world().pods(None)[0]["metadata"]["name"].as_str().unwrap().to_owned();
    let uri = format!("/api/v1/namespaces/shop/pods/{pod}/eviction");
    let body = json!({"deleteOptions": {"preconditions": {"uid": "x"}}});
    assert_eq!(send(&cluster, Role::Operator, "POST", &uri, &body).await.unwrap_err().code, 409);
}

fn container(cluster: &Cluster, service: &str) -> (String, Vec<String>, String) {
    let container = cluster.service(service).expect("it exists").spec.task.containers[0].clone();
    let own = container.env.into_iter().filter(|line| !line.starts_with("KUBERNETES_"));
    (container.image, own.collect(), container.user)
}

fn seen(cluster: &Cluster, kind: &str, name: &str) -> Value {
    let mut object = cluster.world().get(known(kind), "shop", name).expect("it exists");
    hide(known(kind), &mut object);
    object
}

#[tokio::test]
async fn operators_change_listed_fields_and_never_see_or_lose_the_others() {
    let mut cluster = shop().await;
    for (name, user) in [("web", ""), ("db", "1000")] {
        let mut edited = seen(&cluster, "Deployment", name);
        edited["spec"]["template"]["spec"]["containers"][0]["image"] = json!("x:2");
        edited["metadata"]["annotations"][super::operate::LAST_APPLIED] = json!("{}");
        let answer = store(&mut cluster, Role::Operator, "PUT", &WEB.replace("web", name), &edited).await;
        assert!(!answer.object.to_string().contains("secret"), "{answer:?}");
        assert_eq!(container(&cluster, &format!("shop_{name}")), ("x:2".into(), vec!["A=secret".into()], user.into()));
    }
    let ended = json!({"metadata": {"deletionTimestamp": "2026-01-01T00:00:00Z"}});
    for role in [Role::Operator, Role::Admin] {
        assert!(send(&cluster, role, MERGE, WEB, &ended).await.unwrap().1.is_empty());
    }
    for patch in [
        json!({"metadata": {"annotations": {"skep.spec": "{}"}}}),
        json!({"metadata": {"finalizers": ["a/b"]}}),
        json!({"spec": {"template": {"metadata": {"annotations": {"skep.backup.before": "id"}}}}}),
        json!({"spec": {"template": {"spec": {"containers": [{"name": "a", "image": "x:2", "command": ["sh"]}]}}}}),
    ] {
        assert_eq!(send(&cluster, Role::Operator, MERGE, WEB, &patch).await.unwrap_err().code, 403, "{patch}");
    }
    let cause = "/metadata/annotations/kubernetes.io~1change-cause";
    let copy = json!([{"op": "copy", "from": "/spec/template/spec/containers/0/env/0/value", "path": cause}]);
    let (_, writes) = send(&cluster, Role::Operator, "PATCH application/json-patch+json", WEB, &copy).await.unwrap();
    let [Write::Put(document)] = writes.as_slice() else { panic!("{writes:?}") };
    assert_eq!(crate::view::meta::content(document).pointer(cause), Some(&json!("(hidden)")));
    let image = json!([{"op": "replace", "path": "/spec/template/spec/containers/0/image", "value": "a\nb"}]);
    let refused =
        send(&cluster, Role::Operator, "PATCH application/json-patch+json", &WEB.replace("web", "db"), &image).await;
    assert_eq!(refused.unwrap_err().code, 422);
}

#[tokio::test]
async fn an_operator_undoes_a_change_of_hidden_values() {
    let mut cluster = shop().await;
    let first = cluster.world().revisions(known("Deployment"), "shop", "web")[0].0.name().to_owned();
    let other = json!([{"op": "replace", "path": "/spec/template/spec/containers/0/env/0/value", "value": "other"}]);
    store(&mut cluster, Role::Admin, "PATCH application/json-patch+json", WEB, &other).await;
    let template =
        crate::view::revision::without_hash(seen(&cluster, "ReplicaSet", &first)["spec"]["template"].clone());
    assert_ne!(template, seen(&cluster, "Deployment", "web")["spec"]["template"], "kubectl would skip the undo");
    let undo = json!([{"op": "replace", "path": "/spec/template", "value": template}]);
    assert_eq!(
        send(&cluster, Role::Admin, "PATCH application/json-patch+json", WEB, &undo).await.unwrap_err().code,
        422
    );
    store(&mut cluster, Role::Operator, "PATCH application/json-patch+json", WEB, &undo).await;
    assert_eq!(container(&cluster, "shop_web").1, ["A=secret"]);
}

#[tokio::test]
async fn an_admin_who_takes_over_a_service_is_told_what_it_loses() {
    // The manifest that is shown for a pod of the Kubernetes model has its user.
    let mut cluster = shop_in(Cluster::without_pod_network()).await;
    let uri = format!("{}?force=true", WEB.replace("web", "db"));
    let config = json!({"spec": {"minReadySeconds": 3}});
    let apply = "PATCH application/apply-patch+yaml";
    assert_eq!(send(&cluster, Role::Operator, apply, &uri, &config).await.unwrap_err().code, 403);
    let warnings = store(&mut cluster, Role::Admin, apply, &uri, &config).await.warnings;
    assert!(
        warnings[0].starts_with("the manifest takes over docker's service shop_db") && warnings[0].contains("User"),
        "{warnings:?}"
    );
}

#[tokio::test]
async fn what_is_not_stored_is_a_warning_or_an_error() {
    let cluster = shop().await;
    let create = async |kind: &str, query: &str, patch: Value| {
        let mut object = example(known(kind), "new");
        crate::patch::merge(&mut object, &patch);
        let sent = send(&cluster, Role::Admin, "POST", &format!("{}?{query}", collection(known(kind))), &object).await;
        sent.map(|(answer, _)| answer.warnings).map_err(|refusal| refusal.code)
    };
    let unknown = json!({"spec": {"replica": 2}});
    assert_eq!(
        create("Deployment", "fieldValidation=Warn", unknown.clone()).await.unwrap(),
        ["unknown field \"spec.replica\""]
    );
    assert_eq!(create("Deployment", "fieldValidation=Ignore", unknown.clone()).await, Ok(Vec::new()));
    assert_eq!(create("Deployment", "fieldValidation=Strict", unknown).await, Err(400));
    assert!(
        create("Service", "", json!({"spec": {"clusterIP": "10.1.2.3"}})).await.unwrap()[0]
            .starts_with("spec.clusterIP")
    );
    let claims = json!({"spec": {"volumeClaimTemplates": [example(known("PersistentVolumeClaim"), "data")]}});
    assert_eq!(create("StatefulSet", "fieldValidation=Strict", claims).await, Ok(Vec::new()));
    for (bytes, expected) in [(1 << 20, Ok(Vec::new())), ((1 << 20) + 1, Err(422))] {
        assert_eq!(create("ConfigMap", "", json!({"data": {"a": "x".repeat(bytes)}})).await, expected);
        assert_eq!(create("Secret", "", json!({"stringData": {"a": "x".repeat(bytes)}})).await, expected);
    }
    let (status, _) =
        send(&cluster, Role::Admin, MERGE, &format!("{WEB}/status"), &json!({"status": {}})).await.unwrap();
    assert!(status.warnings[0].contains("has no effect"));
}

#[tokio::test]
async fn a_misspelt_setting_is_a_warning_and_a_misspelt_guard_is_refused() {
    let mut cluster = shop().await;
    let annotated = |annotations: Value| json!({"metadata": {"annotations": annotations}});
    let (answer, _) =
        send(&cluster, Role::Admin, MERGE, WEB, &annotated(json!({"skep.rebalanse": "auto"}))).await.unwrap();
    assert!(answer.warnings.concat().ends_with("did you mean skep.rebalance?"), "{:?}", answer.warnings);

    let open = annotated(json!({"skep.route": "a.test", "skep.route.allowlist": "192.0.2.0/24"}));
    let refused = send(&cluster, Role::Admin, MERGE, WEB, &open).await.map(drop).map_err(|refusal| refusal.code);
    assert_eq!(refused, Err(422));

    // A stored object may have it all the same.
    let mut stored = example(known("Deployment"), "web");
    crate::patch::merge(&mut stored, &open);
    cluster.put(stored);
    let (scaled, _) = send(&cluster, Role::Admin, MERGE, WEB, &json!({"spec": {"replicas": 3}})).await.unwrap();
    assert_eq!(scaled.warnings, [""; 0]);
}

#[tokio::test]
async fn scaling_an_autoscaled_workload_gets_a_warning() {
    let mut cluster = shop().await;
    let kind = known("HorizontalPodAutoscaler");
    let uri = format!("{WEB}/scale");
    let scale = json!({"spec": {"replicas": 0}});
    assert_eq!(send(&cluster, Role::Admin, MERGE, &uri, &scale).await.unwrap().0.warnings, [""; 0]);
    accepted(&mut cluster, "POST", &collection(kind), example(kind, "web")).await;
    let warnings = send(&cluster, Role::Admin, MERGE, &uri, &scale).await.unwrap().0.warnings;
    assert_eq!(warnings, ["replicas has no effect while web is autoscaled from 1 to 2"]);
}

#[tokio::test]
async fn a_new_replica_set_desires_only_the_pods_that_its_rollout_has_reached() {
    let mut cluster = shop().await;
    cluster.core.paused = vec!["orchestrator"];
    let template = json!({"metadata": {"labels": {"version": "two"}}});
    accepted(&mut cluster, MERGE, WEB, json!({"spec": {"template": template}})).await;
    let desired = |cluster: &Cluster| {
        let world = cluster.world();
        let revisions = world.revisions(known("Deployment"), "shop", "web");
        revisions
            .iter()
            .map(|(document, _)| world.replica_set(document)["spec"]["replicas"].as_u64())
            .collect::<Vec<_>>()
    };
    assert_eq!(desired(&cluster), [Some(1), Some(0)]);
    cluster.core.paused.clear();
    cluster.settle();
    assert_eq!(desired(&cluster), [Some(0), Some(1)]);
}
