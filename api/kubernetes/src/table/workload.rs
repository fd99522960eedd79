//! Table rows for pods and their controllers.

use serde_json::{Value, json};
use skep_proto::model::Timestamp;

use super::{moment, pairs, short_age, text};

fn count(value: &Value) -> u64 {
    value.as_u64().unwrap_or(0)
}

/// Names and images of the containers, and the selector.
fn of_pods(template: &Value) -> [Value; 2] {
    [json!(joined(template, "name")), json!(joined(template, "image"))]
}

fn selector(spec: &Value) -> Value {
    json!(pairs(spec["selector"].get("matchLabels").unwrap_or(&spec["selector"])))
}

pub fn controller(kind: &str, object: &Value, age: Value) -> Vec<Value> {
    let spec = &object["spec"];
    let status = &object["status"];
    let template = &spec["template"]["spec"];
    match kind {
        "Deployment" => {
            let ready = format!("{}/{}", count(&status["readyReplicas"]), count(&spec["replicas"]));
            let counts = [
                json!(ready),
                json!(count(&status["updatedReplicas"])),
                json!(count(&status["availableReplicas"])),
                age,
            ];
            counts.into_iter().chain(of_pods(template)).chain([selector(spec)]).collect()
        }
        "StatefulSet" => {
            let ready = format!("{}/{}", count(&status["readyReplicas"]), count(&spec["replicas"]));
            [json!(ready), age].into_iter().chain(of_pods(template)).collect()
        }
        "DaemonSet" => {
            let counts = [
                "desiredNumberScheduled",
                "currentNumberScheduled",
                "numberReady",
                "updatedNumberScheduled",
                "numberAvailable",
            ];
            let counts = counts.map(|key| json!(count(&status[key])));
            let nodes = json!(pairs(&template["nodeSelector"]));
            counts.into_iter().chain([nodes, age]).chain(of_pods(template)).chain([selector(spec)]).collect()
        }
        _ => {
            let counts =
                [&spec["replicas"], &status["replicas"], &status["readyReplicas"]].map(|value| json!(count(value)));
            counts.into_iter().chain([age]).chain(of_pods(template)).chain([selector(spec)]).collect()
        }
    }
}

pub fn job(kind: &str, object: &Value, now: Timestamp, age: Value) -> Vec<Value> {
    let spec = &object["spec"];
    let status = &object["status"];
    if kind == "CronJob" {
        let zone = spec["timeZone"].as_str().unwrap_or("<none>");
        let active = status["active"].as_array().map_or(0, Vec::len);
        let last = moment(&status["lastScheduleTime"])
            .map_or_else(|| "<none>".to_owned(), |at| short_age(now.since(at).as_secs()));
        let suspended = if spec["suspend"] == true { "True" } else { "False" };
        let of_pods = of_pods(&spec["jobTemplate"]["spec"]["template"]["spec"]);
        [json!(text(&spec["schedule"])), json!(zone), json!(suspended), json!(active), json!(last), age]
            .into_iter()
            .chain(of_pods)
            .chain([json!("<none>")])
            .collect()
    } else {
        let template = &spec["template"]["spec"];
        let is = |kind: &str| status["conditions"].as_array().into_iter().flatten().any(|c| c["type"] == kind);
        let state = if is("Complete") {
            "Complete"
        } else if is("Failed") {
            "Failed"
        } else if is("Suspended") {
            "Suspended"
        } else {
            "Running"
        };
        let succeeded = count(&status["succeeded"]);
        let done = match (spec["completions"].as_u64(), count(&spec["parallelism"])) {
            (None, parallelism @ 2..) => format!("{succeeded}/1 of {parallelism}"),
            (completions, _) => format!("{succeeded}/{}", completions.unwrap_or(1)),
        };
        let end = moment(&status["completionTime"]).unwrap_or(now);
        let took = moment(&status["startTime"]).map(|start| short_age(end.since(start).as_secs())).unwrap_or_default();
        [json!(state), json!(done), json!(took), age]
            .into_iter()
            .chain(of_pods(template))
            .chain([selector(spec)])
            .collect()
    }
}

pub fn pod(object: &Value, now: Timestamp, age: Value) -> Vec<Value> {
    let status = &object["status"];
    let containers = status["containerStatuses"].as_array().map(Vec::as_slice).unwrap_or_default();
    let ready = containers.iter().filter(|container| container["ready"] == true).count();
    let of_spec = object["spec"]["containers"].as_array().map_or(0, Vec::len);
    let restarts = containers.iter().filter_map(|container| container["restartCount"].as_u64()).max().unwrap_or(0);
    let last = containers.iter().filter_map(|container| moment(&container["lastState"]["terminated"]["finishedAt"]));
    let restarts = match last.max() {
        Some(last) => format!("{restarts} ({} ago)", short_age(now.since(last).as_secs())),
        None => restarts.to_string(),
    };
    let reasons = containers.iter().filter_map(|container| {
        let state = &container["state"];
        state["waiting"]["reason"].as_str().or_else(|| state["terminated"]["reason"].as_str())
    });
    // A failure counts more than a container that has completed, or that waits for the others.
    let reason = reasons.min_by_key(|reason| ["Completed", "ContainerCreating"].contains(reason));
    // One container may have completed while others run.
    let is_running = containers.iter().any(|container| container["state"].get("running").is_some());
    let reason = reason.filter(|reason| *reason != "Completed" || !is_running);
    let phase = status["phase"].as_str().unwrap_or("Pending");
    let shown =
        if object["metadata"].get("deletionTimestamp").is_some() { "Terminating" } else { reason.unwrap_or(phase) };
    let or_none = |value: &Value| json!(value.as_str().unwrap_or("<none>"));
    vec![
        json!(format!("{ready}/{of_spec}")),
        json!(shown),
        json!(restarts),
        age,
        or_none(&status["podIP"]),
        or_none(&object["spec"]["nodeName"]),
        json!("<none>"),
        json!("<none>"),
    ]
}

/// One field of all containers.
fn joined(template: &Value, field: &str) -> String {
    let containers = template["containers"].as_array().into_iter().flatten();
    containers.filter_map(|container| container[field].as_str()).collect::<Vec<_>>().join(",")
}

#[cfg(test)]
mod tests {
    use super::*;

    /// As `printJob` of Kubernetes.
    #[test]
    fn a_job_without_completions_needs_one() {
        for (spec, expected) in
            [(json!({}), "0/1"), (json!({"parallelism": 3}), "0/1 of 3"), (json!({"completions": 2}), "0/2")]
        {
            let kind = crate::kinds::known("Job");
            let include = crate::table::Include::Nothing;
            assert_eq!(crate::table::row(kind, &json!({"spec": spec}), include, Timestamp(0))["cells"][2], expected);
        }
    }

    #[test]
    fn a_pod_shows_the_container_that_has_failed() {
        for (state, harmless, failure) in
            [("terminated", "Completed", "OOMKilled"), ("waiting", "ContainerCreating", "ErrImagePull")]
        {
            let containers = [harmless, failure].map(|reason| json!({"state": {state: {"reason": reason}}}));
            let object = json!({"status": {"containerStatuses": containers}});
            assert_eq!(pod(&object, Timestamp(0), Value::Null)[1], failure);
        }
    }
}
