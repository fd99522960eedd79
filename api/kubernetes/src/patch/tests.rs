use proptest::prelude::*;
use serde_json::{Map, Value, json};

use super::{Conflict, FieldManager, Layout, Rules, merge};

const LAYOUT: Layout<'static> = Layout::Message("apps/v1.Deployment");

fn named(name: &str) -> FieldManager<'_> {
    FieldManager { name, subresource: "" }
}

fn strategic(target: &mut Value, patch: &Value, rules: Rules) {
    super::strategic(LAYOUT, target, patch, rules).expect("it is small");
}

fn apply(live: Option<&Value>, config: &Value, manager: &str, force: bool) -> super::apply::Applied {
    super::apply(LAYOUT, live, config, named(manager), force).expect("it is small")
}

fn track(old: &Value, new: &mut Value, manager: &str) {
    super::track(LAYOUT, old, new, named(manager)).expect("it is small");
}

fn deployment(image: &str, env: &[&str]) -> Value {
    let env: Vec<Value> = env.iter().map(|name| json!({"name": name, "value": "1"})).collect();
    json!({"apiVersion": "apps/v1", "kind": "Deployment", "metadata": {"name": "web"},
        "spec": {"replicas": 1, "template": {"spec": {"containers": [{"name": "main", "image": image, "env": env}]}}}})
}

fn names(object: &Value) -> Vec<&str> {
    let env = &object["spec"]["template"]["spec"]["containers"][0]["env"];
    env.as_array().into_iter().flatten().filter_map(|one| one["name"].as_str()).collect()
}

#[test]
fn a_strategic_patch_knows_items_by_their_keys() {
    let mut object = deployment("x:1", &["A", "B"]);
    let env = json!([{"name": "C", "value": "3"}, {"name": "A", "$patch": "delete"}]);
    let containers = json!([{"name": "main", "env": env, "$setElementOrder/env": [{"name": "C"}, {"name": "B"}]}]);
    strategic(&mut object, &json!({"spec": {"template": {"spec": {"containers": containers}}}}), Rules::Patch);
    assert_eq!(names(&object), ["C", "B"]);
    assert_eq!(object["spec"]["template"]["spec"]["containers"][0]["image"], "x:1");
}

#[test]
fn a_json_patch_is_refused_before_it_doubles_or_nests_the_object() {
    let code = |operations: Vec<Value>| {
        super::json(&mut json!({"x": {"a": 1}}), &Value::Array(operations)).map_err(|refusal| refusal.code)
    };
    let copy = |n| json!({"op": "copy", "from": "/x", "path": format!("/x/c{n}")});
    assert_eq!((code((0..5).map(copy).collect()), code((0..30).map(copy).collect())), (Ok(()), Err(413)));
    let nest = [
        json!({"op": "add", "path": "/y", "value": {}}),
        json!({"op": "move", "from": "/x", "path": "/y/x"}),
        json!({"op": "move", "from": "/y", "path": "/x"}),
    ];
    let nested = |times: usize| code(nest.iter().cycle().take(times * 3).cloned().collect());
    assert_eq!((nested(50), nested(3000), nested(4000)), (Ok(()), Err(422), Err(413)));
}

#[test]
fn long_lists_are_indexed_and_repeated_work_is_refused() {
    let all: Vec<String> = (0..30_000).map(|n| format!("A{n}")).collect();
    let all: Vec<&str> = all.iter().map(String::as_str).collect();
    let mut object = deployment("x:1", &all[..20_000]);
    strategic(&mut object, &deployment("x:1", &all[10_000..]), Rules::Patch);
    assert_eq!(names(&object), all);
    let first = apply(None, &deployment("x:1", &all[..5000]), "me", false).unwrap();
    assert_eq!(
        names(&apply(Some(&first), &deployment("x:1", &all[2500..7500]), "me", false).unwrap()),
        all[2500..7500]
    );
    let again = vec![json!({"name": "main", "env": [{"name": "A0"}]}); 1000];
    let patch = json!({"spec": {"template": {"spec": {"containers": again}}}});
    assert_eq!(super::strategic(LAYOUT, &mut object, &patch, Rules::Patch).unwrap_err().code, 413);
    object["spec"]["template"]["spec"]["containers"][0]["name"] = json!("x".repeat(1 << 20));
    assert_eq!(super::apply(LAYOUT, None, &object, named("me"), false).unwrap_err().code, 413);
}

#[test]
fn an_apply_removes_what_only_it_had_set() {
    let apply = |live: Option<&Value>, config: &Value| apply(live, config, "me", false).expect("it is all mine");
    let first = apply(None, &deployment("x:1", &["A", "B"]));
    assert_eq!(first, apply(Some(&first), &deployment("x:1", &["A", "B"])));
    assert_eq!(names(&apply(Some(&first), &deployment("x:1", &["A"]))), ["A"]);
}

#[test]
fn an_apply_does_not_take_what_another_changed() {
    let first = apply(None, &deployment("x:1", &[]), "me", false).unwrap();
    let mut scaled = first.clone();
    scaled["spec"]["replicas"] = json!(5);
    track(&first, &mut scaled, "scaler");
    let conflicts = apply(Some(&scaled), &deployment("x:1", &[]), "me", false).unwrap_err();
    assert_eq!(conflicts, [Conflict { manager: "scaler".into(), field: ".spec.replicas".into() }]);
    let forced = apply(Some(&scaled), &deployment("x:1", &[]), "me", true).unwrap();
    assert_eq!(forced["spec"]["replicas"], 1);
}

/// The results of kube-apiserver 1.34.
#[test]
fn lists_get_the_order_of_the_configuration_and_other_items_keep_their_neighbours() {
    let first = apply(None, &deployment("x:1", &["URL"]), "me", false).unwrap();
    assert_eq!(
        names(&apply(Some(&first), &deployment("x:1", &["PASSWORD", "URL"]), "me", false).unwrap()),
        ["PASSWORD", "URL"]
    );
    let theirs = apply(None, &deployment("x:1", &["A", "B", "C"]), "other", false).unwrap();
    assert_eq!(
        names(&apply(Some(&theirs), &deployment("x:1", &["N", "C", "A"]), "me", false).unwrap()),
        ["B", "N", "C", "A"]
    );
    assert_eq!(names(&apply(Some(&theirs), &deployment("x:1", &["N"]), "me", false).unwrap()), ["A", "B", "C", "N"]);
    let mut patched = theirs;
    strategic(&mut patched, &deployment("x:1", &["N"]), Rules::Patch);
    assert_eq!(names(&patched), ["N", "A", "B", "C"]);
}

#[test]
fn each_manager_applies_and_removes_its_own_finalizer() {
    let with = |finalizers: &[&str]| json!({"metadata": {"finalizers": finalizers}});
    let first = apply(None, &with(&["a/a"]), "a", false).unwrap();
    let both = apply(Some(&first), &with(&["b/b"]), "b", false).unwrap();
    assert_eq!(both["metadata"]["finalizers"], json!(["a/a", "b/b"]));
    assert_eq!(apply(Some(&both), &with(&[]), "a", false).unwrap()["metadata"]["finalizers"], json!(["b/b"]));
}

#[test]
fn parts_of_an_atomic_value_that_an_earlier_release_recorded_stand_for_the_whole() {
    let selector = json!({"spec": {"selector": {"matchLabels": {"a": "b"}}}});
    let mut live = selector.clone();
    let fields = json!({"f:spec": {"f:selector": {"f:matchLabels": {"f:a": {}}}}});
    live["metadata"] = json!({"managedFields": [{"manager": "me", "operation": "Apply", "fieldsV1": fields}]});
    assert_eq!(apply(Some(&live), &selector, "me", false).unwrap()["spec"], selector["spec"]);
    assert_eq!(
        apply(Some(&live), &json!({"spec": {"paused": true}}), "me", false).unwrap()["spec"],
        json!({"paused": true})
    );
}

/// The strategic patch from one object to another, as kubectl makes it.
fn diff(from: &Value, to: &Value) -> Value {
    let (Value::Object(old), Value::Object(new)) = (from, to) else { return to.clone() };
    let mut patch: Map<String, Value> =
        old.keys().filter(|key| !new.contains_key(*key)).map(|key| (key.clone(), Value::Null)).collect();
    for (key, value) in new.iter().filter(|(key, value)| old.get(*key) != Some(value)) {
        let part = match (old.get(key), value) {
            (Some(Value::Array(before)), Value::Array(after)) if key == "containers" || key == "env" => {
                let name = |item: &Value| item["name"].clone();
                let gone = before.iter().filter(|item| !after.iter().any(|new| name(new) == name(item)));
                let gone = gone.map(|item| json!({"name": name(item), "$patch": "delete"}));
                let changed = after.iter().map(|item| {
                    let earlier = before.iter().find(|old| name(old) == name(item));
                    let mut part = earlier.map_or_else(|| item.clone(), |old| diff(old, item));
                    part["name"] = name(item);
                    part
                });
                let order = after.iter().map(|item| json!({"name": name(item)})).collect();
                patch.insert(format!("$setElementOrder/{key}"), order);
                gone.chain(changed).collect()
            }
            (Some(before), after) => diff(before, after),
            (None, after) => after.clone(),
        };
        patch.insert(key.clone(), part);
    }
    Value::Object(patch)
}

/// The merge patch (RFC 7396) from one object to another.
fn merge_diff(from: &Value, to: &Value) -> Value {
    let (Value::Object(old), Value::Object(new)) = (from, to) else { return to.clone() };
    let gone = old.keys().filter(|key| !new.contains_key(*key)).map(|key| (key.clone(), Value::Null));
    let changed = new.iter().filter(|(key, value)| old.get(*key) != Some(value));
    let changed =
        changed.map(|(key, value)| (key.clone(), merge_diff(&old.get(key).cloned().unwrap_or_default(), value)));
    Value::Object(gone.chain(changed).collect())
}

fn env() -> impl Strategy<Value = Value> {
    prop::collection::btree_map("[A-E]", "[a-c]{0,2}", 0..4)
        .prop_map(|pairs| pairs.into_iter().map(|(name, value)| json!({"name": name, "value": value})).collect())
}

/// Deployments that differ in labels, replicas, containers and their variables.
fn any_deployment() -> impl Strategy<Value = Value> {
    let container = ("[x-z]:[1-2]", prop::option::of(env())).prop_map(|(image, env)| {
        let mut container = json!({"image": image});
        if let Some(env) = env {
            container["env"] = env;
        }
        container
    });
    let containers = prop::collection::btree_map("[m-p]", container, 1..4);
    let labels = prop::collection::btree_map("[a-c]", "[a-c]", 0..3);
    (prop::option::of(0..4), labels, containers).prop_map(|(replicas, labels, containers)| {
        let named = |(name, mut container): (String, Value)| {
            container["name"] = json!(name);
            container
        };
        let containers: Vec<Value> = containers.into_iter().map(named).collect();
        let mut object = json!({"apiVersion": "apps/v1", "kind": "Deployment", "metadata": {"name": "web", "labels": labels},
            "spec": {"template": {"spec": {"containers": containers}}}});
        if let Some(replicas) = replicas {
            object["spec"]["replicas"] = json!(replicas);
        }
        object
    })
}

proptest! {
    #[test]
    fn merging_what_was_diffed_gives_what_was_wanted(from in any_deployment(), to in any_deployment()) {
        let mut object = from.clone();
        strategic(&mut object, &diff(&from, &to), Rules::Patch);
        prop_assert_eq!(object, to);
    }

    #[test]
    fn a_merge_patch_gives_what_was_wanted(from in any_deployment(), to in any_deployment()) {
        let mut object = from.clone();
        merge(&mut object, &merge_diff(&from, &to));
        prop_assert_eq!(&object, &to);
        merge(&mut object, &merge_diff(&from, &to));
        prop_assert_eq!(object, to, "the second time changes nothing");
    }

    #[test]
    fn applying_twice_changes_nothing(live in any_deployment(), config in any_deployment()) {
        let once = apply(Some(&live), &config, "me", true).unwrap();
        prop_assert_eq!(&apply(Some(&once), &config, "me", false).unwrap(), &once);
    }

    #[test]
    fn a_sole_field_manager_gets_exactly_its_configuration(first in any_deployment(), second in any_deployment()) {
        let live = apply(None, &first, "me", false).unwrap();
        let mut now = apply(Some(&live), &second, "me", false).unwrap();
        let fields = |object: &Value| {
            let mut containers = object["spec"]["template"]["spec"]["containers"].as_array().cloned().unwrap_or_default();
            // An empty list has no items to own.
            for container in &mut containers {
                let env = container["env"].as_array().cloned().unwrap_or_default();
                container["env"] = json!(env);
            }
            (object["spec"]["replicas"].clone(), containers)
        };
        now["metadata"]["managedFields"] = Value::Null;
        prop_assert_eq!(fields(&now), fields(&second));
    }

    #[test]
    fn arbitrary_patches_never_panic(text in r#"(\{|\}|\[|\]|"\$patch"|"name"|"env"|:|,|"delete"|1|null){0,12}"#) {
        if let Ok(patch) = serde_json::from_str::<Value>(&text) {
            strategic(&mut deployment("x", &["A"]), &patch, Rules::Patch);
            merge(&mut deployment("x", &["A"]), &patch);
        }
    }
}

#[test]
fn a_dropped_probe_takes_its_defaults_along() {
    let with = |container: Value| json!({"metadata": {}, "spec": {"template": {"spec": {"containers": [container]}}}});
    let mut live =
        apply(None, &with(json!({"name": "a", "readinessProbe": {"httpGet": {"port": 80}}})), "one", false).unwrap();
    live["spec"]["template"]["spec"]["containers"][0]["readinessProbe"]["httpGet"]["scheme"] = json!("HTTP");
    let plain = with(json!({"name": "a"}));
    assert_eq!(apply(Some(&live), &plain, "one", false).unwrap()["spec"], plain["spec"]);
}

#[test]
fn an_item_that_an_update_has_added_outlasts_an_apply_that_shared_it() {
    let one = deployment("a", &["A"]);
    let both = deployment("a", &["A", "B"]);
    let first = apply(None, &one, "one", false).unwrap();
    let mut edited = both.clone();
    track(&first, &mut edited, "editor");
    let shared = apply(Some(&edited), &both, "one", false).unwrap();
    assert_eq!(apply(Some(&shared), &one, "one", false).unwrap()["spec"], both["spec"]);
}
