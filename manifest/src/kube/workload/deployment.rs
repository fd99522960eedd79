//! `apps/v1` Deployment: a replicated service with rolling updates.

use std::time::Duration;

use skep_proto::model::ServiceMode;
use skep_proto::model::kube::budget::Amount;
use skep_proto::model::kube::order::Pace;
use skep_proto::model::service::{UpdateConfig, UpdateOrder};

use super::{Workload, amount, check_selector, pace, read_selector, replicas, rollout};
use crate::decode::{boolean, entries, parsed, text, unknown_key};
use crate::kube::pod::template;
use crate::kube::unread_keys::UnreadKeys;
use crate::problem::Problems;
use crate::yaml::Node;

const UNREAD_KEYS: UnreadKeys<'_> = UnreadKeys {
    what: "a Deployment",
    known: &["replicas", "selector", "template", "strategy", "minReadySeconds"],
    refused: &[],
    ignored: &[
        ("revisionHistoryLimit", "a stack keeps its revisions"),
        ("progressDeadlineSeconds", "the release has its own time limit"),
    ],
};

pub fn read(spec: &Node, mut workload: Workload, problems: &mut Problems) -> Workload {
    let mut count = 1;
    let mut selector = None;
    let mut strategy = None;
    let mut ready = None;
    for field in entries(spec, "a Deployment", problems) {
        let value = &field.value;
        match field.key.as_str() {
            "replicas" => count = replicas(value, problems),
            "selector" => selector = Some((field, read_selector(field, false, problems))),
            "template" => workload.template = template(value, problems),
            "strategy" => strategy = Some(value),
            "minReadySeconds" => {
                let seconds: Option<u32> = parsed(value, "minReadySeconds", "a number of seconds", problems);
                ready = seconds.filter(|n| *n > 0).map(|n| Duration::from_secs(n.into()));
            }
            "paused" if boolean(value, "paused", problems) => {
                problems.add(
                    field.location,
                    "a paused Deployment is not supported by skep: apply it when it is to be rolled out",
                );
            }
            "paused" => {}
            _ => UNREAD_KEYS.report(field, problems),
        }
    }
    match selector {
        Some((field, selector)) => check_selector(field, &selector, &workload.template, problems),
        None => problems.add(spec.location, "a Deployment needs a selector"),
    }
    workload.mode = ServiceMode::Replicated { replicas: count };
    let (update, pace) = read_strategy(strategy.map(|node| &**node), count, ready, problems);
    let seconds = spec.get("progressDeadlineSeconds").and_then(|node| node.as_text()?.parse::<u32>().ok());
    let deadline = Some(Duration::from_secs(seconds.unwrap_or(600).into()));
    workload.update = Some(update);
    workload.order.pace = Some(Pace { deadline, ..pace });
    workload
}

fn read_strategy(
    node: Option<&Node>,
    replicas: u64,
    ready: Option<Duration>,
    problems: &mut Problems,
) -> (UpdateConfig, Pace) {
    // The defaults of Kubernetes.
    let mut surge = Amount::Percent(25);
    let mut missing = Amount::Percent(25);
    let mut recreates = false;
    for field in node.map(|node| entries(node, "strategy", problems)).unwrap_or_default() {
        match field.key.as_str() {
            "type" => match text(&field.value, "type", problems).as_str() {
                "RollingUpdate" => {}
                "Recreate" => recreates = true,
                other => problems
                    .add(field.value.location, format!("a strategy is RollingUpdate or Recreate, not {other:?}")),
            },
            "rollingUpdate" => {
                for part in entries(&field.value, "rollingUpdate", problems) {
                    match part.key.as_str() {
                        "maxSurge" => surge = amount(&part.value, problems),
                        "maxUnavailable" => missing = amount(&part.value, problems),
                        _ => unknown_key(part, "rollingUpdate", &["maxSurge", "maxUnavailable"], problems),
                    }
                }
            }
            _ => unknown_key(field, "strategy", &["type", "rollingUpdate"], problems),
        }
    }
    if recreates {
        let update = UpdateConfig { parallelism: 0, order: UpdateOrder::StopFirst, ..rollout(0, 1, ready) };
        return (update, pace(Amount::Pods(0), Amount::Percent(100), ready));
    }
    (rollout(surge.rounded_up(replicas), missing.rounded_down(replicas), ready), pace(surge, missing, ready))
}
