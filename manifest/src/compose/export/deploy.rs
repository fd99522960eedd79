//! Writes a service's `deploy`: its mode, resources, policies and placement.

use serde_json::{Map, Value, json};

use super::{duration, take};

pub fn write(spec: &mut Value, out: &mut Value) {
    let mut put = |key: &str, value: Value| out["deploy"][key] = value;
    if let Some(count) = take(spec, "Mode.Replicated.Replicas") {
        put("replicas", count);
    } else if take(spec, "Mode.Global").is_some() {
        put("mode", json!("global"));
    } else if take(spec, "Mode.GlobalJob").is_some() {
        put("mode", json!("global-job"));
    } else if spec["Mode"]["ReplicatedJob"]["MaxConcurrent"] == spec["Mode"]["ReplicatedJob"]["TotalCompletions"] {
        drop(take(spec, "Mode.ReplicatedJob.MaxConcurrent"));
        if let Some(count) = take(spec, "Mode.ReplicatedJob.TotalCompletions") {
            put("mode", json!("replicated-job"));
            put("replicas", count);
        }
    }
    drop(take(spec, "Mode.ReplicatedJob"));
    if let Some(map) = spec.as_object_mut()
        && map.get("Mode").is_some_and(|m| m.is_null() || m.as_object().is_some_and(Map::is_empty))
    {
        map.remove("Mode");
    }
    if let Some(mode) = take(spec, "EndpointSpec.Mode") {
        out["deploy"]["endpoint_mode"] = mode;
    }
    for (part, key) in [("Limits", "limits"), ("Reservations", "reservations")] {
        if let Some(value) = take(spec, &format!("TaskTemplate.Resources.{part}.NanoCPUs")) {
            out["deploy"]["resources"][key]["cpus"] = cpus(&value);
        }
        if let Some(value) = take(spec, &format!("TaskTemplate.Resources.{part}.MemoryBytes")) {
            out["deploy"]["resources"][key]["memory"] = json!(value.to_string());
        }
    }
    if let Some(pids) = take(spec, "TaskTemplate.Resources.Limits.Pids") {
        out["deploy"]["resources"]["limits"]["pids"] = pids;
    }
    if let Some(Value::Array(generic)) = take(spec, "TaskTemplate.Resources.Reservations.GenericResources") {
        let one = |g: &Value| {
            let spec = &g["DiscreteResourceSpec"];
            json!({"discrete_resource_spec": {"kind": spec["Kind"], "value": spec["Value"]}})
        };
        out["deploy"]["resources"]["reservations"]["generic_resources"] = generic.iter().map(one).collect();
    }
    policies(spec, out);
}

fn policies(spec: &mut Value, out: &mut Value) {
    for (part, key) in [
        ("TaskTemplate.RestartPolicy", "restart_policy"),
        ("UpdateConfig", "update_config"),
        ("RollbackConfig", "rollback_config"),
    ] {
        for (member, word, is_duration) in [
            ("Condition", "condition", false),
            ("Delay", "delay", true),
            ("MaxAttempts", "max_attempts", false),
            ("Window", "window", true),
            ("Parallelism", "parallelism", false),
            ("FailureAction", "failure_action", false),
            ("Monitor", "monitor", true),
            ("MaxFailureRatio", "max_failure_ratio", false),
            ("Order", "order", false),
        ] {
            if let Some(value) = take(spec, &format!("{part}.{member}")) {
                out["deploy"][key][word] = if is_duration { duration(&value) } else { value };
            }
        }
    }
    for (member, word) in [("Constraints", "constraints"), ("MaxReplicas", "max_replicas_per_node")] {
        if let Some(value) = take(spec, &format!("TaskTemplate.Placement.{member}")) {
            out["deploy"]["placement"][word] = value;
        }
    }
    if let Some(Value::Array(list)) = take(spec, "TaskTemplate.Placement.Preferences") {
        let one = |p: &Value| json!({"spread": p["Spread"]["SpreadDescriptor"]});
        out["deploy"]["placement"]["preferences"] = list.iter().map(one).collect();
    }
    if let Some(Value::Array(list)) = take(spec, "TaskTemplate.Placement.Platforms")
        && let [platform] = list.as_slice()
    {
        out["platform"] = json!(format!("linux/{}", platform["Architecture"].as_str().unwrap_or_default()));
    }
}

/// Converts nano-CPUs to a number of CPUs.
fn cpus(value: &Value) -> Value {
    let nano = value.as_u64().unwrap_or(0);
    let text = format!("{}.{:09}", nano / 1_000_000_000, nano % 1_000_000_000);
    json!(text.trim_end_matches('0').trim_end_matches('.'))
}
