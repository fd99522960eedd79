//! `batch/v1` CronJob: a replicated job with a schedule.

use std::time::Duration;

use skep_proto::model::ServiceMode;
use skep_proto::model::schedule::Times;

use super::{Workload, job};
use crate::decode::{boolean, entries, parsed, text, unknown_key};
use crate::kube::unread_keys::UnreadKeys;
use crate::problem::Problems;
use crate::stack::{Concurrency, Schedule};
use crate::yaml::Node;

const UNREAD_KEYS: UnreadKeys<'_> = UnreadKeys {
    what: "a CronJob",
    known: &["schedule", "timeZone", "concurrencyPolicy", "startingDeadlineSeconds", "suspend", "jobTemplate"],
    refused: &[],
    ignored: &[
        ("successfulJobsHistoryLimit", "the history of tasks is the cluster's"),
        ("failedJobsHistoryLimit", "the history of tasks is the cluster's"),
    ],
};

pub fn read(spec: &Node, mut workload: Workload, problems: &mut Problems) -> Workload {
    let mut schedule = Schedule {
        times: String::new(),
        time_zone: String::new(),
        concurrency: Concurrency::Forbid,
        deadline: None,
        is_suspended: false,
    };
    let mut template = None;
    let mut concurrency = None;
    for field in entries(spec, "a CronJob", problems) {
        let value = &field.value;
        match field.key.as_str() {
            "schedule" => schedule.times = text(value, "schedule", problems),
            "timeZone" => schedule.time_zone = text(value, "timeZone", problems),
            "concurrencyPolicy" => match text(value, "concurrencyPolicy", problems).as_str() {
                "Forbid" => concurrency = Some(Concurrency::Forbid),
                "Replace" => concurrency = Some(Concurrency::Replace),
                "Allow" => concurrency = Some(Concurrency::Allow),
                other => {
                    problems
                        .add(value.location, format!("concurrencyPolicy is Allow, Forbid or Replace, not {other:?}"));
                }
            },
            "startingDeadlineSeconds" => {
                let seconds: Option<u32> = parsed(value, "startingDeadlineSeconds", "a number of seconds", problems);
                schedule.deadline = seconds.map(|seconds| Duration::from_secs(seconds.into()));
            }
            "suspend" => schedule.is_suspended = boolean(value, "suspend", problems),
            "jobTemplate" => template = Some(value),
            _ => UNREAD_KEYS.report(field, problems),
        }
    }
    if schedule.times.is_empty() {
        problems.add(spec.location, "a CronJob needs a schedule, like \"0 3 * * *\"");
    } else if let Err(reason) = Times::parse(&schedule.times) {
        problems.add(spec.location, reason);
    }
    let Some(template) = template else {
        problems.add(spec.location, "a CronJob needs a jobTemplate");
        return workload;
    };
    for field in entries(template, "a jobTemplate", problems) {
        match field.key.as_str() {
            "metadata" => {}
            "spec" => workload = job::read(&field.value, workload, problems),
            _ => unknown_key(field, "a jobTemplate", &["metadata", "spec"], problems),
        }
    }
    // The default of Kubernetes is `Allow`.
    let by_default = if workload.meta.is_docker() { Concurrency::Forbid } else { Concurrency::Allow };
    schedule.concurrency = concurrency.unwrap_or(by_default);
    if let ServiceMode::ReplicatedJob { max_concurrent, total_completions } = workload.mode
        && max_concurrent < total_completions
        && schedule.concurrency == Concurrency::Allow
    {
        let text = "runs cannot overlap if completions are more than parallelism: a run is skipped while the previous one is active";
        problems.warn(spec.location, text);
        schedule.concurrency = Concurrency::Forbid;
    }
    workload.schedule = Some(schedule);
    workload
}
