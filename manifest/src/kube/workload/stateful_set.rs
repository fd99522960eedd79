//! `apps/v1` StatefulSet: a replicated service whose tasks have their own names and volumes.

use std::time::Duration;

use skep_proto::model::ServiceMode;
use skep_proto::model::kube::budget::Amount;
use skep_proto::model::kube::order::Members;

use super::{Workload, check_selector, pace, read_selector, replicas, rollout};
use crate::decode::{entries, items, parsed, text, unknown_key};
use crate::kube::pod::template;
use crate::kube::unread_keys::UnreadKeys;
use crate::kube::{claim, meta};
use crate::problem::Problems;
use crate::yaml::Node;

const UNREAD_KEYS: UnreadKeys<'_> = UnreadKeys {
    what: "a StatefulSet",
    known: &[
        "replicas",
        "selector",
        "template",
        "serviceName",
        "volumeClaimTemplates",
        "updateStrategy",
        "podManagementPolicy",
        "minReadySeconds",
    ],
    refused: &[("ordinals", "members count from 0")],
    ignored: &[
        ("revisionHistoryLimit", "a stack keeps its revisions"),
        ("persistentVolumeClaimRetentionPolicy", "claims stay until they are deleted"),
    ],
};

pub fn read(spec: &Node, mut workload: Workload, problems: &mut Problems) -> Workload {
    workload.order.members = Some(Members::Ordered);
    let mut count = 1;
    let mut selector = None;
    let mut ready = None;
    for field in entries(spec, "a StatefulSet", problems) {
        let value = &field.value;
        match field.key.as_str() {
            "replicas" => count = replicas(value, problems),
            "selector" => selector = Some((field, read_selector(field, false, problems))),
            "template" => workload.template = template(value, problems),
            "serviceName" => {
                workload.governing = Some(text(value, "serviceName", problems)).filter(|name| !name.is_empty())
            }
            "volumeClaimTemplates" => {
                for item in items(value, "volumeClaimTemplates", problems) {
                    let metadata = item.get("metadata").map(|node| &**node);
                    let claimed = meta::read(metadata, item.location, true, problems);
                    workload.claims.push(claim::read(item, claimed, problems));
                }
            }
            "podManagementPolicy" => match text(value, "podManagementPolicy", problems).as_str() {
                "Parallel" => workload.order.members = Some(Members::Parallel),
                "OrderedReady" => {}
                other => problems
                    .add(value.location, format!("podManagementPolicy is OrderedReady or Parallel, not {other:?}")),
            },
            "minReadySeconds" => {
                let seconds: Option<u32> = parsed(value, "minReadySeconds", "a number of seconds", problems);
                ready = seconds.filter(|n| *n > 0).map(|n| Duration::from_secs(n.into()));
            }
            "updateStrategy" => strategy(value, &mut workload, problems),
            "persistentVolumeClaimRetentionPolicy"
                if entries(value, &field.key, problems).iter().all(|when| when.value.as_text() == Some("Retain")) => {}
            _ => UNREAD_KEYS.report(field, problems),
        }
    }
    match selector {
        Some((field, selector)) => check_selector(field, &selector, &workload.template, problems),
        None => problems.add(spec.location, "a StatefulSet needs a selector"),
    }
    workload.mode = ServiceMode::Replicated { replicas: count };
    // The new task needs the name and volume of the old one, which therefore stops first.
    workload.update = Some(rollout(0, 1, ready));
    workload.order.pace = Some(pace(Amount::Pods(0), Amount::Pods(1), ready));
    workload
}

fn strategy(node: &Node, workload: &mut Workload, problems: &mut Problems) {
    for field in entries(node, "updateStrategy", problems) {
        match field.key.as_str() {
            "type" => workload.read_strategy_type(&field.value, problems),
            "rollingUpdate" => {
                for part in entries(&field.value, "rollingUpdate", problems) {
                    match part.key.as_str() {
                        "partition" if part.value.as_text() == Some("0") => {}
                        "partition" => {
                            let partition = parsed(&part.value, "partition", "a whole number", problems);
                            workload.order.partition = workload.order.partition.max(partition);
                            workload.needs_details.push(("a partition", part.location));
                        }
                        "maxUnavailable" => problems
                            .warn(part.location, "maxUnavailable is left out: members are updated one at a time"),
                        _ => unknown_key(part, "rollingUpdate", &["partition"], problems),
                    }
                }
            }
            _ => unknown_key(field, "updateStrategy", &["type", "rollingUpdate"], problems),
        }
    }
}
