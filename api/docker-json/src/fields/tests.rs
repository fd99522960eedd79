//! A plan decides by the model's canonical form, and shows the fields of this one. They must agree.

use proptest::prelude::*;

use super::*;

/// Paths, each with values that mean the same or not. `C` stands for the first container.
fn choices() -> Vec<(&'static str, Value)> {
    let mount = |target: &str| json!({"Type": "volume", "Source": "v", "Target": target});
    let secret = |name: &str| json!({"SecretName": name, "File": {"Name": "key", "UID": "0", "GID": "0", "Mode": 292}});
    vec![
        ("Labels", json!([{}, {"a": ""}, {"a": "1", "b": "2"}, {"b": "3", "skep.rebalance": "once"}])),
        ("Mode", json!([{"Replicated": {}}, {"Replicated": {"Replicas": 1}}, {"Replicated": {"Replicas": 0}}])),
        ("UpdateConfig", json!([{"Parallelism": 1}, {"Parallelism": 1, "Order": "stop-first"}, {}, {"Delay": 9}])),
        ("EndpointSpec Mode", json!(["vip", "dnsrr"])),
        (
            "EndpointSpec Ports",
            json!([[{"TargetPort": 1}], [{"TargetPort": 2}, {"TargetPort": 1, "HostIP": "0.0.0.0"}]]),
        ),
        (
            "TaskTemplate RestartPolicy",
            json!([{}, {"Delay": 5_000_000_000_u64}, {"MaxAttempts": 0}, {"Condition": "none"}]),
        ),
        ("TaskTemplate Resources", json!([{"Limits": {}}, {"Limits": {"Pids": 9}}, {"MemorySwappiness": 0}])),
        ("TaskTemplate Placement Constraints", json!([["a==b", "c!=d"], ["c != d", "a == b"], ["a==c"]])),
        (
            "TaskTemplate Networks",
            json!([[{"Target": "n", "Aliases": ["a", "b"]}], [{"Target": "n", "Aliases": ["b", "a"]}], [{"Target": "m"}]]),
        ),
        ("C Image", json!(["x:latest", "docker.io/library/x", "y"])),
        ("C Env", json!([["A=1", "B=2"], ["B=2", "A=0", "A=1"], ["A="], ["A"], ["B=3"]])),
        ("C Init", json!([false, true])),
        ("C StopGracePeriod", json!([0, 9])),
        ("C Healthcheck", json!([{}, {"Test": ["NONE"]}, {"Retries": 2}])),
        ("C Mounts", json!([[mount("/a"), mount("/b")], [mount("/b"), mount("/a")], [mount("/a")]])),
        ("C Secrets", json!([[secret("s")], [secret("s-2")]])),
    ]
}

fn specs() -> impl Strategy<Value = ServiceSpec> {
    prop::collection::vec((0..choices().len(), any::<prop::sample::Index>()), 0..5).prop_map(|chosen| {
        let mut spec = json!({"Name": "s", "TaskTemplate": {"ContainerSpec": {"Image": "x"}}});
        let choices = choices();
        for (position, value) in chosen {
            let (path, values) = &choices[position];
            let path =
                path.strip_prefix("C ").map_or((*path).to_owned(), |key| format!("TaskTemplate ContainerSpec {key}"));
            let path: Vec<_> = path.split(' ').map(str::to_owned).collect();
            set(&mut spec, &path, Some(value.get(values.as_array().unwrap())));
        }
        read_service_spec(spec).unwrap()
    })
}

proptest! {
    #[test]
    fn a_spec_has_the_fields_of_its_canonical_form_and_no_other_form_has_them(a in specs(), b in specs()) {
        prop_assert_eq!(between(&a, &a.canonical()), []);
        prop_assert_eq!(a.is_like(&b), between(&a, &b).is_empty());
    }

    #[test]
    fn a_merge_changes_the_fields_that_the_files_have_changed(seen in specs(), last in specs(), wanted in specs()) {
        let [mut merged, last, wanted] = [&seen, &last, &wanted].map(ServiceSpec::canonical);
        let mut whole = last.clone();
        whole.adopt(&last, &wanted);
        prop_assert!(whole.is_like(&wanted));
        merged.adopt(&last, &wanted);
        let changes = between(&last, &wanted);
let shown = Fields::of(&merged);
        for change in &changes {
            prop_assert_eq!(at(&shown.0, &change.path), change.new.as_ref(), "{:?}", change);
        }
        // An item of a list comes and goes as a whole.
        let item = |field: &Field| field.path.iter().take(3).cloned().collect::<Vec<_>>();
        for field in between(&seen, &merged) {
            prop_assert!(changes.iter().any(|change| item(change) == item(&field)), "{:?}", field);
        }
    }
}
