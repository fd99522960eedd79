//! Custom resources. The expected results are those of Kubernetes 1.34.

use super::*;

const DEFINITIONS: &str = "/apis/apiextensions.k8s.io/v1/customresourcedefinitions";
const ALL: &str = "/apis/example.test/v1/namespaces/shop/services";
const ONE: &str = "/apis/example.test/v1/namespaces/shop/services/a";

/// Its kind is its plural in capitals, without the last letter.
pub fn definition(plural: &str, spec: &Value) -> Value {
    let status = json!({"type": "object", "x-kubernetes-preserve-unknown-fields": true});
    let schema = json!({"openAPIV3Schema": {"type": "object", "properties": {"spec": spec, "status": status}}});
    let scale = json!({"specReplicasPath": ".spec.size", "statusReplicasPath": ".status.size"});
    let version = json!({"name": "v1", "served": true, "storage": true, "schema": schema,
        "subresources": {"status": {}, "scale": scale}});
    let kind = plural[..1].to_uppercase() + &plural[1..plural.len() - 1];
    json!({"apiVersion": "apiextensions.k8s.io/v1", "kind": DEFINITION, "metadata": {"name": format!("{plural}.example.test")},
        "spec": {"group": "example.test", "scope": "Namespaced", "names": {"plural": plural, "kind": kind}, "versions": [version]}})
}

/// A cluster with a custom kind that is called `Service`, like a built-in one.
async fn with(properties: Value, rules: Value) -> Cluster {
    let mut cluster = shop().await;
    let spec = json!({"type": "object", "properties": properties, "x-kubernetes-validations": rules});
    accepted(&mut cluster, "POST", DEFINITIONS, definition("services", &spec)).await;
    cluster
}

fn object(spec: Value) -> Value {
    json!({"apiVersion": "example.test/v1", "kind": "Service", "metadata": {"name": "a"}, "spec": spec})
}

fn stored(cluster: &Cluster) -> Value {
    let kind = Definitions::default().find(&cluster.world(), "example.test", "v1", "services");
    kind.and_then(|kind| cluster.world().get(&kind, "shop", "a")).unwrap_or_default()
}

#[tokio::test]
async fn an_object_is_pruned_and_defaulted_and_its_status_is_written_apart() {
    let inner = json!({"type": "object", "default": {}, "properties": {"b": {"type": "string", "default": "c"}}});
    let mut cluster = with(json!({"size": {"type": "integer", "default": 1}, "inner": inner}), json!([])).await;
    let mut asked = object(json!({"size": null, "other": 1}));
    asked["status"] = json!({"size": 5});
    assert_eq!(store(&mut cluster, Role::Admin, "POST", ALL, &asked).await.warnings, [r#"unknown field "spec.other""#]);
    let parts = |cluster: &Cluster| {
        let object = stored(cluster);
        json!([object["spec"]["size"], object["status"], object["metadata"]["generation"]])
    };
    assert_eq!((parts(&cluster), &stored(&cluster)["spec"]["inner"]), (json!([1, null, 1]), &json!({"b": "c"})));
    let both = json!({"spec": {"size": 2}, "status": {"size": 2}});
    accepted(&mut cluster, MERGE, &format!("{ONE}/status"), both).await;
    assert_eq!(parts(&cluster), json!([1, {"size": 2}, 1]));
    let scale = accepted(&mut cluster, MERGE, &format!("{ONE}/scale"), json!({"spec": {"replicas": 3}})).await;
    assert_eq!((parts(&cluster), &scale["status"]["replicas"]), (json!([3, {"size": 2}, 2]), &json!(2)));
    assert_eq!(refused(&cluster, "PUT", ONE, object(json!({}))).await.0, 422, "it lacks its version");
    assert_eq!(refused(&cluster, "PATCH application/strategic-merge-patch+json", ONE, json!({})).await.0, 415);
    assert!(get(&cluster, "Service", "a").is_null());
}

#[tokio::test]
async fn values_are_checked_against_the_schema() {
    let properties = json!({
        "size": {"type": "integer", "minimum": 1},
        "mode": {"type": "string", "enum": ["a"]},
        "name": {"type": "string", "pattern": "^[a-z]+$", "maxLength": 3},
        "at": {"type": "string", "format": "date-time"},
        "port": {"x-kubernetes-int-or-string": true, "anyOf": [{"type": "integer"}, {"type": "string"}]},
        "tags": {"type": "array", "items": {"type": "string"}, "x-kubernetes-list-type": "set"},
        "one": {"type": "object", "x-kubernetes-preserve-unknown-fields": true, "oneOf": [{"required": ["a"]}, {"required": ["b"]}]},
    });
    let mut cluster = with(properties, json!([])).await;
    for (spec, expected) in [
        (json!({"size": "1"}), r#"spec.size in body must be of type integer: "string""#),
        (json!({"size": 0}), "spec.size in body should be greater than or equal to 1"),
        (json!({"mode": "b"}), r#"spec.mode: Unsupported value: "b": supported values: "a""#),
        (json!({"name": "A"}), "spec.name in body should match '^[a-z]+$'"),
        (json!({"at": "today"}), "spec.at in body must be of type date-time"),
        (json!({"port": true}), "spec.port in body must be of type integer,string"),
        (json!({"tags": ["a", "a"]}), r#"spec.tags[1]: Duplicate value: "a""#),
        (json!({"one": {"a": 1, "b": 1}}), "must validate one and only one schema"),
    ] {
        let (code, message) = refused(&cluster, "POST", ALL, object(spec)).await;
        assert!(code == 422 && message.contains(expected), "{message}");
    }
    accepted(&mut cluster, "POST", ALL, object(json!({"size": 2.0, "port": "http", "name": "abc", "one": {"a": 1}})))
        .await;
    let stricter = json!([{"op": "add", "value": 1,
        "path": "/spec/versions/0/schema/openAPIV3Schema/properties/spec/properties/name/maxLength"}]);
    accepted(
        &mut cluster,
        "PATCH application/json-patch+json",
        &format!("{DEFINITIONS}/services.example.test"),
        stricter,
    )
    .await;
    accepted(&mut cluster, MERGE, ONE, json!({"spec": {"size": 3}})).await;
    assert_eq!(refused(&cluster, MERGE, ONE, json!({"spec": {"name": "ab"}})).await.0, 422);
}

#[tokio::test]
async fn rules_see_typed_values_and_the_old_object_and_have_a_budget() {
    let properties = json!({"min-size": {"type": "integer"}, "size": {"type": "integer"}, "every": {"type": "string", "format": "duration"},
        "class": {"type": "string", "x-kubernetes-validations": [{"rule": "self == oldSelf", "message": "is fixed"}]},
        "all": {"type": "array", "items": {"type": "integer"}}});
    let rules = json!([
        {"rule": "self.size >= self.min__dash__size", "messageExpression": "'needs ' + string(self.min__dash__size)", "fieldPath": ".size"},
        {"rule": "!has(self.every) || self.every >= duration('1m')"},
        {"rule": "self.?all.orValue([]).all(a, self.all.all(b, self.all.all(c, a + b + c >= 0)))"},
        {"rule": "!has(self.all) || self.all.isSorted()"},
    ]);
    let mut cluster = with(properties, rules).await;
    accepted(&mut cluster, "POST", ALL, object(json!({"size": 2, "min-size": 2, "class": "a", "all": [1, 2]}))).await;
    for (spec, expected) in [
        (json!({"size": 1}), r#"spec.size: Invalid value: "object": needs 2"#),
        (json!({"every": "59s"}), "failed rule: !has(self.every)"),
        (json!({"class": "b"}), r#"spec.class: Invalid value: "b": is fixed"#),
        (json!({"all": [2, 1]}), "isSorted"),
        (json!({"all": vec![1; 1000]}), "running out of cost budget"),
    ] {
        let (_, message) = refused(&cluster, MERGE, ONE, json!({"spec": spec})).await;
        assert!(message.contains(expected), "{message}");
    }
}

#[tokio::test]
async fn the_longest_and_deepest_rules_and_schemas_do_not_overflow_the_stack() {
    let mut deep = json!({"type": "string"});
    (0..85).for_each(|_| deep = json!({"type": "array", "items": deep}));
    let with_sum = |terms: usize| {
        let rules = json!([{"rule": format!("1{} > 0", "+1".repeat(terms))}, {"rule": "true".to_owned() + &"&&true".repeat(1300)}]);
        definition(
            "services",
            &json!({"type": "object", "properties": {"deep": deep}, "x-kubernetes-validations": rules}),
        )
    };
    let mut cluster = shop().await;
    assert_eq!(refused(&cluster, "POST", DEFINITIONS, with_sum(4000)).await.0, 422);
    accepted(&mut cluster, "POST", DEFINITIONS, with_sum(80)).await;
    accepted(&mut cluster, "POST", ALL, object(json!({}))).await;
}

#[tokio::test]
async fn a_definition_that_cannot_be_served_is_refused() {
    let cluster = with(json!({}), json!([])).await;
    let of = |spec: Value| definition("others", &spec);
    let changed = |patch: Value| {
        let mut definition = of(json!({"type": "object"}));
        crate::patch::merge(&mut definition, &patch);
        definition
    };
    for (definition, expected) in [
        (of(json!({"properties": {}})), "properties[spec].type: Required value"),
        (of(json!({"type": "string", "pattern": "("})), "must be a valid regular expression"),
        (of(json!({"type": "string", "default": 1})), "properties[spec].default"),
        (of(json!({"type": "string", "x-kubernetes-validations": [{"rule": "self =="}]})), "compilation failed"),
        (changed(json!({"spec": {"conversion": {"strategy": "Webhook"}}})), "spec.conversion.webhook: Required value"),
        (changed(json!({"spec": {"names": {"kind": "Service"}}})), "another definition of the group has this name"),
        (
            changed(json!({"metadata": {"name": "others.tokens.skep"}, "spec": {"group": "tokens.skep"}})),
            "skep serves this group itself",
        ),
    ] {
        let (_, message) = refused(&cluster, "POST", DEFINITIONS, definition).await;
        assert!(message.contains(expected), "{message}");
    }
}

#[tokio::test]
async fn an_apply_merges_by_the_schema_and_keeps_status_and_spec_apart() {
    let item = json!({"type": "object", "required": ["name"], "properties": {"name": {"type": "string"}}});
    let list = json!({"type": "array", "items": item, "x-kubernetes-list-type": "map", "x-kubernetes-list-map-keys": ["name"]});
    let mut cluster = with(json!({"all": list, "size": {"type": "integer"}}), json!([])).await;
    accepted(&mut cluster, APPLY, &format!("{ONE}?fieldManager=a"), object(json!({"all": [{"name": "a"}], "size": 1})))
        .await;
    accepted(&mut cluster, APPLY, &format!("{ONE}?fieldManager=b"), object(json!({"all": [{"name": "b"}]}))).await;
    let mut status = object(json!({"size": 9}));
    status["status"] = json!({"size": 1});
    accepted(&mut cluster, APPLY, &format!("{ONE}/status?fieldManager=a"), status).await;
    assert_eq!(refused(&cluster, APPLY, &format!("{ONE}?fieldManager=b"), object(json!({"size": 2}))).await.0, 409);
    let last = accepted(&mut cluster, APPLY, &format!("{ONE}?fieldManager=a"), object(json!({"size": 1}))).await;
    assert_eq!((&last["spec"], &last["status"]), (&json!({"all": [{"name": "b"}], "size": 1}), &json!({"size": 1})));
}

#[tokio::test]
async fn viewers_see_only_metadata_and_operators_change_nothing() {
    let mut cluster = with(json!({"password": {"type": "string"}}), json!([])).await;
    let mut asked = object(json!({"password": "secret"}));
    asked["metadata"]["annotations"] = json!({"kubectl.kubernetes.io/last-applied-configuration": "secret"});
    let mut seen = accepted(&mut cluster, APPLY, ONE, asked).await;
    hide(&Definitions::default().all(&cluster.world())[0], &mut seen);
    assert!(
        seen["metadata"]["name"] == "a"
            && !seen.to_string().contains("secret")
            && !seen.to_string().contains("password")
    );
    for (method, sub) in [("GET", "/scale"), (MERGE, "/scale"), (MERGE, ""), ("DELETE", "")] {
        let refusal = send(&cluster, Role::Operator, method, &format!("{ONE}{sub}"), &json!({})).await.unwrap_err();
        assert_eq!(refusal.code, 403, "{method} {sub}");
    }
}

#[tokio::test]
async fn a_deleted_definition_waits_for_its_objects_and_their_dependents_go_too() {
    let mut cluster = with(json!({}), json!([])).await;
    let mut asked = object(json!({}));
    asked["metadata"]["finalizers"] = json!(["example.test/wait"]);
    accepted(&mut cluster, "POST", ALL, asked).await;
    let owner = json!({"apiVersion": "example.test/v1", "kind": "Service", "name": "a", "uid": stored(&cluster)["metadata"]["uid"]});
    accepted(
        &mut cluster,
        "POST",
        &collection(known("Secret")),
        json!({"metadata": {"name": "a", "ownerReferences": [owner]}}),
    )
    .await;
    accepted(&mut cluster, "DELETE", &format!("{DEFINITIONS}/services.example.test"), Value::Null).await;
    assert_eq!(refused(&cluster, "POST", ALL, json!({"metadata": {"name": "b"}})).await.0, 405);
    accepted(&mut cluster, MERGE, ONE, json!({"metadata": {"finalizers": null}})).await;
    assert_eq!(
        [get(&cluster, DEFINITION, "services.example.test"), get(&cluster, "Secret", "a")],
        [Value::Null, Value::Null]
    );
}
