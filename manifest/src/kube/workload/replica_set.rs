//! `apps/v1` ReplicaSet and `v1` ReplicationController: a replicated service.

use skep_proto::model::ServiceMode;

use super::{Kind, Workload, check_selector, read_selector, replicas};
use crate::decode::entries;
use crate::kube::pod::template;
use crate::kube::unread_keys::UnreadKeys;
use crate::problem::Problems;
use crate::yaml::Node;

const UNREAD_KEYS: UnreadKeys<'_> = UnreadKeys {
    what: "a ReplicaSet or ReplicationController",
    known: &["replicas", "selector", "template"],
    refused: &[],
    ignored: &[("minReadySeconds", "tasks are not rolled out one after the other")],
};

pub fn read(spec: &Node, mut workload: Workload, problems: &mut Problems) -> Workload {
    // A ReplicationController has only label values as its selector, and the labels of its template by default.
    let plain = workload.kind == Kind::ReplicationController;
    let mut selector = None;
    for field in entries(spec, workload.kind.as_str(), problems) {
        let value = &field.value;
        match field.key.as_str() {
            "replicas" => workload.mode = ServiceMode::Replicated { replicas: replicas(value, problems) },
            "selector" => selector = Some((field, read_selector(field, plain, problems))),
            "template" => workload.template = template(value, problems),
            _ => UNREAD_KEYS.report(field, problems),
        }
    }
    match selector {
        Some((field, selector)) => check_selector(field, &selector, &workload.template, problems),
        None if plain => {}
        None => problems.add(spec.location, "a ReplicaSet needs a selector"),
    }
    workload
}
