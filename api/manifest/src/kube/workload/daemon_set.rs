//! `apps/v1` DaemonSet: a global service.

use std::time::Duration;

use skep_proto::model::ServiceMode;

use super::{Workload, check_selector, read_selector, rollout};
use crate::decode::{entries, parsed, unknown_key};
use crate::kube::pod::template;
use crate::kube::unread_keys::UnreadKeys;
use crate::problem::Problems;
use crate::yaml::Node;

const UNREAD_KEYS: UnreadKeys<'_> = UnreadKeys {
    what: "a DaemonSet",
    known: &["selector", "template", "updateStrategy", "minReadySeconds"],
    refused: &[],
    ignored: &[("revisionHistoryLimit", "a stack keeps its revisions")],
};

pub fn read(spec: &Node, mut workload: Workload, problems: &mut Problems) -> Workload {
    let (mut selector, mut missing, mut surge, mut ready) = (None, 1, 0, None);
    for field in entries(spec, "a DaemonSet", problems) {
        let value = &field.value;
        match field.key.as_str() {
            "selector" => selector = Some((field, read_selector(field, false, problems))),
            "template" => workload.template = template(value, problems),
            "minReadySeconds" => {
                let seconds: Option<u32> = parsed(value, "minReadySeconds", "a number of seconds", problems);
                ready = seconds.filter(|n| *n > 0).map(|n| Duration::from_secs(n.into()));
            }
            "updateStrategy" => (missing, surge) = strategy(value, &mut workload, problems),
            _ => UNREAD_KEYS.report(field, problems),
        }
    }
    match selector {
        Some((field, selector)) => check_selector(field, &selector, &workload.template, problems),
        None => problems.add(spec.location, "a DaemonSet needs a selector"),
    }
    workload.mode = ServiceMode::Global;
    workload.update = Some(rollout(surge, missing, ready));
    workload
}

fn strategy(node: &Node, workload: &mut Workload, problems: &mut Problems) -> (u64, u64) {
    let (mut missing, mut surge) = (1, 0);
    for field in entries(node, "updateStrategy", problems) {
        match field.key.as_str() {
            "type" => workload.read_strategy_type(&field.value, problems),
            "rollingUpdate" => {
                for part in entries(&field.value, "rollingUpdate", problems) {
                    let number = |problems: &mut Problems| {
                        let written = part.value.as_text().unwrap_or_default();
                        if written.ends_with('%') {
                            problems.warn(
                                part.value.location,
                                "the number of nodes is unknown here: one node at a time is updated",
                            );
                            return 1;
                        }
                        parsed(&part.value, &part.key, "a whole number", problems).unwrap_or(1)
                    };
                    match part.key.as_str() {
                        "maxUnavailable" => missing = number(problems),
                        "maxSurge" => surge = number(problems),
                        _ => unknown_key(part, "rollingUpdate", &["maxUnavailable", "maxSurge"], problems),
                    }
                }
            }
            _ => unknown_key(field, "updateStrategy", &["type", "rollingUpdate"], problems),
        }
    }
    (missing, surge)
}
