//! Random requests under random webhooks. Answers must agree, and each webhook must be asked the same.

use anyhow::{Context, ensure};
use serde_json::{Value, json};
use skep_tests::chaos::Random;
use skep_tests::kubernetes::{Client, JSON, Server};
use skep_tests::{Lab, eventually};

use super::objects::{self, Kind};
use super::requests::{Request, comparable, is_tolerated, is_wrong_twice, pick, remove};
use super::reviewer::Reviewer;
use super::{beside, define, enter, for_seeds, same};

const STEPS: usize = 30;
const PHASES: [&str; 2] = ["Mutating", "Validating"];

#[test]
#[ignore = "needs root"]
fn random_webhooks_have_the_same_effects() {
    let lab = Lab::up(1, 0, &[Server::LAB_OPTION]);
    let (_peer, servers) = beside(&lab);
    let reviewer = Reviewer::start(&lab.gateway()).unwrap();
    let mut widgets = objects::definition();
    let mut second = widgets["spec"]["versions"][0].clone();
    second["name"] = "v2".into();
    second["storage"] = false.into();
    widgets["spec"]["versions"].as_array_mut().unwrap().push(second);
    widgets["spec"]["conversion"] = json!({"strategy": "Webhook",
        "webhook": {"conversionReviewVersions": ["v1"], "clientConfig": reviewer.client_config("convert")}});
    define(&servers, &widgets);
    for_seeds(1, |seed| compare(&servers, &reviewer, seed));
}

fn compare(servers: &[Server; 2], reviewer: &Reviewer, seed: u64) -> anyhow::Result<()> {
    let mut random = Random::new(seed);
    let namespace = format!("seed-{seed}");
    let mut kinds = objects::kinds();
    kinds[0].version = *random.pick(&["example.com/v1", "example.com/v2"]);
    let kind = if random.below(3) == 0 { &kinds[0] } else { random.pick(&kinds) };
    let mut clients = [enter(&servers[0], &namespace)?, enter(&servers[1], &namespace)?];
    let mut described = String::new();
    for phase in PHASES {
        let hooks: Vec<_> = (0..random.below(4)).map(|number| random_hook(&mut random, phase, number, kind)).collect();
        described += &format!("{phase}: {}\n", json!(hooks));
        clients.iter_mut().try_for_each(|client| install(client, reviewer, phase, &namespace, hooks.clone()))?;
    }
    reviewer.take();
    for step in 0..STEPS {
        let request = Request::random(&mut random, &[kind], &namespace).without_collector();
        let (answer, message) = request.send(&mut clients[0])?;
        let asked = reviews(reviewer);
        let (expected, expected_message) = request.send(&mut clients[1])?;
        let expected_asked = reviews(reviewer);
        described += &format!("step {step}, {request:?}: {}\n", expected[0]);
        let context = || format!("{described}skep: {message}\nKubernetes: {expected_message}\n");
        if is_tolerated(&answer, &expected_message) {
            return Ok(());
        }
        if !is_wrong_twice(&answer, &expected) {
            same(&answer, &expected).with_context(context)?;
        }
        if expected_message.is_empty() {
            same(&asked, &expected_asked).context("the reviews").with_context(context)?;
        }
    }
    Ok(())
}

/// Its name is `PHASE.NUMBER.BEHAVIOUR`.
fn random_hook(random: &mut Random, phase: &str, number: u64, kind: &Kind) -> Value {
    let behaviours: &[&str] = match (phase, number) {
        ("Mutating", _) => &["allow", "label", "label", "label", "copy", "copy", "copy", "spoil", "deny", "fail"],
        // They are asked at once, so that of two refusals either may be reported.
        (_, 0) => &["allow", "allow", "deny", "deny", "fail", "confuse", "label", "hang"],
        _ => &["allow"],
    };
    let behaviour = *random.pick(behaviours);
    let mut any = |choices: Value| pick(random, &choices);
    let mut hook = json!({
        "name": format!("{}.{number}.{behaviour}", phase.to_lowercase()),
        "failurePolicy": any(json!(["Fail", "Ignore"])),
        "matchPolicy": any(json!(["Exact", "Equivalent"])),
        "objectSelector": any(json!([{}, {}, {"matchLabels": {"tier": "a"}},
            {"matchExpressions": [{"key": "tier", "operator": "DoesNotExist"}]}])),
        "matchConditions": any(json!([[], [], [{"name": "one", "expression": "request.name == 'one'"}],
            [{"name": "fallible", "expression": "object.metadata.labels.tier == 'a'"}]])),
        "rules": [{"apiGroups": ["*"], "apiVersions": any(json!([["*"], ["v1"], ["v1"], ["v2"]])),
            "operations": any(json!([["*"], ["CREATE"], ["UPDATE"], ["CREATE", "UPDATE"], ["UPDATE", "DELETE"]])),
            "resources": any(json!([[kind.plural], [kind.plural], [format!("{}/*", kind.plural)]])),
            "scope": any(json!(["*", "*", "*", "Namespaced", "Cluster"]))}]});
    if phase == "Mutating" {
        hook["reinvocationPolicy"] = any(json!(["Never", "IfNeeded"]));
    }
    if behaviour == "hang" {
        hook["timeoutSeconds"] = 1.into();
        hook["rules"][0]["operations"] = json!(["DELETE"]);
    }
    hook
}

/// Replaces the webhooks of the sequence before. One more shows when they are in force.
fn install(
    client: &mut Client,
    reviewer: &Reviewer,
    phase: &str,
    namespace: &str,
    mut hooks: Vec<Value>,
) -> anyhow::Result<()> {
    hooks.push(json!({"name": "in.force.deny", "objectSelector": {"matchLabels": {"phase": phase}},
        "rules": [{"apiGroups": [""], "apiVersions": ["v1"], "operations": ["CREATE"], "resources": ["limitranges"]}]}));
    for hook in &mut hooks {
        hook["clientConfig"] = reviewer.client_config(&hook["name"].as_str().unwrap_or_default().replace('.', "/"));
        hook["namespaceSelector"] = json!({"matchLabels": {"kubernetes.io/metadata.name": namespace}});
        hook["sideEffects"] = "None".into();
        hook["admissionReviewVersions"] = json!(["v1"]);
    }
    let version = "admissionregistration.k8s.io/v1";
    let kind = format!("{phase}WebhookConfiguration");
    let collection = format!("/apis/{version}/{kind}s").to_lowercase();
    client.call("DELETE", &collection, JSON, &Value::Null)?;
    let configuration =
        json!({"apiVersion": version, "kind": kind, "metadata": {"name": namespace}, "webhooks": hooks});
    client.call("POST", &collection, JSON, &configuration)?;
    let probe =
        json!({"apiVersion": "v1", "kind": "LimitRange", "metadata": {"name": "probe", "labels": {"phase": phase}}});
    eventually("the webhooks are in force", || {
        let answer =
            client.ask("POST", &format!("/api/v1/namespaces/{namespace}/limitranges?dryRun=All"), JSON, &probe)?;
        ensure!(
            answer.message() == r#"admission webhook "in.force.deny" denied the request: not today"#,
            answer.message()
        );
        Ok(())
    });
    Ok(())
}

/// What each webhook was asked last. Kubernetes may ask with an object from its cache first.
fn reviews(reviewer: &Reviewer) -> Value {
    let last = |(path, mut requests): (String, Vec<Value>)| {
        let mut request = requests.pop().unwrap_or_default();
        request["uid"] = Value::Null;
        request["userInfo"] = Value::Null;
        request["options"] = request["options"]["kind"].take();
        if path.starts_with("/mutating") && request["object"].is_object() {
            let is_status = request["subResource"] == "status";
            let object = &mut request["object"];
            if is_status {
                *object = json!({"apiVersion": object["apiVersion"], "written": object["status"]});
            }
            remove(object, "status");
            ["ipFamilies", "ipFamilyPolicy"].into_iter().for_each(|key| remove(&mut object["spec"], key));
        }
        for key in ["object", "oldObject"] {
            request[key] = json!([request[key]["apiVersion"], comparable(request[key].clone())]);
        }
        (path, request)
    };
    reviewer.take().into_iter().map(last).collect()
}
