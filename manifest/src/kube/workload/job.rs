//! `batch/v1` Job: a replicated job.

use std::time::Duration;

use skep_proto::model::ServiceMode;

use super::Workload;
use crate::decode::{boolean, entries, parsed, text};
use crate::kube::pod::{Restart, template};
use crate::kube::unread_keys::UnreadKeys;
use crate::problem::Problems;
use crate::yaml::Node;

const UNREAD_KEYS: UnreadKeys<'_> = UnreadKeys {
    what: "a Job",
    known: &["completions", "parallelism", "backoffLimit", "template", "completionMode"],
    refused: &[
        ("podFailurePolicy", "every failure counts against backoffLimit"),
        ("successPolicy", "a Job is done when all its completions are"),
        ("backoffLimitPerIndex", "use backoffLimit"),
        ("maxFailedIndexes", "use backoffLimit"),
        ("managedBy", "remove it"),
    ],
    ignored: &[
        ("ttlSecondsAfterFinished", "a Job stays until its stack is removed or changes"),
        ("podReplacementPolicy", "a task is replaced once it has failed"),
        ("manualSelector", "a Job has the pods that it creates, and adopts none"),
    ],
};

/// The default of Kubernetes.
const BACKOFF: u64 = 6;

pub fn read(spec: &Node, mut workload: Workload, problems: &mut Problems) -> Workload {
    let mut completions = None;
    let mut parallelism = 1;
    let mut backoff = (!workload.meta.is_docker()).then_some(BACKOFF);

    for field in entries(spec, "a Job", problems) {
        let value = &field.value;
        let number = |problems: &mut Problems| -> u64 {
            parsed::<u32>(value, &field.key, "a whole number", problems).unwrap_or(1).min(100_000).into()
        };
        match field.key.as_str() {
            "completions" => completions = Some(number(problems)),
            "parallelism" => parallelism = number(problems),
            "backoffLimit" => backoff = Some(number(problems)),
            "template" => workload.template = template(value, problems),
            "completionMode" => match text(value, "completionMode", problems).as_str() {
                "NonIndexed" => {}
                "Indexed" => {
                    workload.is_indexed = true;
                    workload.needs_details.push(("an Indexed Job", value.location));
                }
                other => {
                    problems.add(value.location, format!("completionMode is NonIndexed or Indexed, not {other:?}"))
                }
            },
            "activeDeadlineSeconds" => {
                let seconds: Option<u32> = parsed(value, &field.key, "a number of seconds", problems);
                workload.order.deadline = seconds.map(|seconds| Duration::from_secs(seconds.into()));
                workload.needs_details.push(("activeDeadlineSeconds", field.location));
            }
            "suspend" if boolean(value, "suspend", problems) => {
                problems.add(field.location, "only kubectl and Helm can suspend a Job, and not in a jobTemplate");
            }
            "suspend" => {}
            // Kubernetes writes these into every Job.
            "manualSelector" if !boolean(value, "manualSelector", problems) => {}
            "selector" => {}
            "podReplacementPolicy" if value.as_text() == Some("TerminatingOrFailed") => {}
            _ => UNREAD_KEYS.report(field, problems),
        }
    }
    if parallelism == 0 {
        problems.add(spec.location, "parallelism 0 runs nothing: apply the Job when it is to run");
    }
    let total_completions = completions.unwrap_or(parallelism.max(1));
    workload.mode = ServiceMode::ReplicatedJob {
        max_concurrent: parallelism.clamp(1, total_completions.max(1)),
        total_completions,
    };
    workload.attempts = backoff;
    workload.restart = Restart::OnFailure;
    workload
}
