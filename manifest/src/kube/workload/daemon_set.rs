//! `apps/v1` DaemonSet: a global service.

use std::time::Duration;

use skep_proto::model::ServiceMode;
use skep_proto::model::kube::budget::Amount;

use super::{Workload, amount, check_selector, pace, read_selector, rollout};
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
    let mut selector = None;
    let mut bounds = Bounds::DEFAULT;
    let mut ready = None;
    for field in entries(spec, "a DaemonSet", problems) {
        let value = &field.value;
        match field.key.as_str() {
            "selector" => selector = Some((field, read_selector(field, false, problems))),
            "template" => workload.template = template(value, problems),
            "minReadySeconds" => {
                let seconds: Option<u32> = parsed(value, "minReadySeconds", "a number of seconds", problems);
                ready = seconds.filter(|n| *n > 0).map(|n| Duration::from_secs(n.into()));
            }
            "updateStrategy" => bounds = strategy(value, &mut workload, problems),
            _ => UNREAD_KEYS.report(field, problems),
        }
    }
    match selector {
        Some((field, selector)) => check_selector(field, &selector, &workload.template, problems),
        None => problems.add(spec.location, "a DaemonSet needs a selector"),
    }
    workload.mode = ServiceMode::Global;
    let Bounds { missing, surge } = bounds;
    let number = |amount| if let Amount::Pods(count) = amount { count } else { 1 };
    workload.update = Some(rollout(number(surge), number(missing), ready));
    workload.order.pace = Some(pace(surge, missing, ready));
    workload
}

/// `maxUnavailable` and `maxSurge`.
struct Bounds {
    missing: Amount,
    surge: Amount,
}

impl Bounds {
    const DEFAULT: Self = Self { missing: Amount::Pods(1), surge: Amount::Pods(0) };
}

fn strategy(node: &Node, workload: &mut Workload, problems: &mut Problems) -> Bounds {
    let mut bounds = Bounds::DEFAULT;
    for field in entries(node, "updateStrategy", problems) {
        match field.key.as_str() {
            "type" => workload.read_strategy_type(&field.value, problems),
            "rollingUpdate" => {
                for part in entries(&field.value, "rollingUpdate", problems) {
                    match part.key.as_str() {
                        "maxUnavailable" => bounds.missing = amount(&part.value, problems),
                        "maxSurge" => bounds.surge = amount(&part.value, problems),
                        _ => unknown_key(part, "rollingUpdate", &["maxUnavailable", "maxSurge"], problems),
                    }
                }
            }
            _ => unknown_key(field, "updateStrategy", &["type", "rollingUpdate"], problems),
        }
    }
    bounds
}
