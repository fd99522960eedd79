//! The bad conditions of Kubernetes' workloads that no failing task explains.

use std::time::Duration;

use skep_proto::command_line::quote;
use skep_proto::model::doctor::Outcome;
use skep_proto::model::document::records::WorkloadProblem;
use skep_proto::model::finding::{Advice, Code, Finding, Object};
use skep_proto::model::kube::details::PodDetails;
use skep_proto::model::kube::order::Order;
use skep_proto::model::{ServiceMode, Task, TaskState};
use skep_proto::quantity::count;

use super::about_service;
use super::outage::{self, GRACE};
use crate::overview::{Overview, ServiceOverview, is_live};

/// A pod may load for minutes before it is ready, and the other pods serve meanwhile.
const READY_WITHIN: Duration = Duration::from_mins(5);

/// Objects may come in any order, so a problem counts once it has lasted.
pub fn not_deployed(overview: &Overview) -> impl Iterator<Item = Finding> {
    let lasting = overview.problems.iter().filter(|record| overview.now.since(record.meta.created_at) >= GRACE);
    lasting.filter_map(|record| {
        let WorkloadProblem { kind, name, message, .. } = record.read().ok()?;
        let namespace = record.namespace();
        let resource = resource_of(&kind);
        let describe = format!("kubectl describe {} {} -n {}", quote(&resource), quote(&name), quote(namespace));
        let path = skep_proto::model::Document::path(&resource, namespace, &name);
        Some(Finding {
            outcome: if kind == "HorizontalPodAutoscaler" { Outcome::Warning } else { Outcome::Failed },
            topic: format!("deployed-{path}"),
            problem: format!("The {kind} {namespace}/{name} is not in effect: {message}"),
            cause: "What ran before stays as it is.".into(),
            advice: vec![Advice::command("See the object and its events", describe)],
            since: record.meta.created_at,
            ..Finding::new(Code::ObjectNotDeployed, Object::Document(path))
        })
    })
}

fn resource_of(kind: &str) -> String {
    let group = match kind {
        "Deployment" | "StatefulSet" | "DaemonSet" | "ReplicaSet" => ".apps",
        "Job" | "CronJob" => ".batch",
        "HorizontalPodAutoscaler" => ".autoscaling",
        _ => "",
    };
    format!("{}s{group}", kind.to_lowercase())
}

/// The condition `Ready` of a pod is false. Without any serving pod, the outage is the finding.
pub fn not_ready(overview: &Overview, service: &ServiceOverview) -> Option<Finding> {
    let spec = &service.service.spec;
    if spec.mode.is_job() {
        return None;
    }
    let pod = PodDetails::of_task(&spec.task)?;
    let is_late = |task: &&Task| {
        is_live(task)
            && task.desired == TaskState::Running
            && task.status.pod.is_some()
            && !task.is_ready()
            && overview.now.since(task.meta.updated_at) >= READY_WITHIN
    };
    let late: Vec<_> = service.tasks.iter().filter(is_late).collect();
    let since = late.iter().map(|task| task.meta.updated_at).min()?;
    service.tasks.iter().any(|task| outage::serves(overview, task)).then(|| Finding {
        outcome: Outcome::Warning,
        problem: format!("{} has {} that cannot get ready", service.name(), count(late.len(), "pod")),
        cause: "A probe fails, or an init container has not ended. The other pods get the traffic.".into(),
        advice: vec![
            Advice::command("See which pods these are", format!("kubectl get pods -n {}", quote(&pod.namespace))),
            Advice::logs(service.name()),
        ],
        since,
        ..about_service(Code::PodsNotReady, service)
    })
}

/// The condition `Failed` of a Job. At its deadline its pods are stopped, so none of them has failed.
pub fn failed_job(service: &ServiceOverview) -> Option<Finding> {
    let own = &service.service;
    let ServiceMode::ReplicatedJob { total_completions, .. } = own.spec.mode else { return None };
    if own.runs.is_some() {
        return None;
    }
    let deadline = own.meta.created_at.after(Order::of(&own.spec).deadline?);
    let succeeded = service.tasks.iter().filter(|task| task.status.state == TaskState::Complete).count();
    let has_ended = service.tasks.iter().all(|task| task.status.state.is_terminal());
    let ended_at = service.tasks.iter().map(|task| task.status.at).max()?;
    (has_ended && ended_at >= deadline && (succeeded as u64) < total_completions).then(|| Finding {
        outcome: Outcome::Failed,
        problem: format!("{} has failed: it was active longer than its deadline", service.name()),
        advice: vec![Advice::logs(service.name()), Advice::text("Delete the Job, and create it again to repeat it")],
        since: deadline,
        ..about_service(Code::JobFailed, service)
    })
}

#[cfg(test)]
mod tests {
    use std::sync::Arc;

    use skep_core::stacks::Draft;
    use skep_proto::model::document::{Kind, Stored};
    use skep_proto::model::pod::PodContainer;
    use skep_proto::model::status::{PodStatus, TaskPhase};

    use super::*;
    use crate::findings::{Outputs, find};
    use crate::overview::testing::{Observed, Sample};

    fn codes(world: &Sample) -> Vec<Code> {
        find(&world.overview(), &Outputs::new()).into_iter().map(|finding| finding.code).collect()
    }

    #[test]
    fn a_workload_without_its_service_is_named_after_a_minute() {
        let mut world = Sample::new(&["m1"]);
        let problem =
            WorkloadProblem { kind: "Deployment".into(), name: "web".into(), message: "no claim".into(), held: None };
        let mut record = Draft::new(None, Kind::Problem.path("shop", "deployments.web"), problem.content())
            .into_document(&mut rand::rng());
        record.meta.created_at = world.now;
        world.documents.push(Arc::new(record));
        assert_eq!(codes(&world), []);
        world.now = world.now.after(GRACE);
        let found = not_deployed(&world.overview()).next().unwrap();
        assert_eq!(found.problem, "The Deployment shop/web is not in effect: no claim");
        assert_eq!(found.object, Object::Document("deployments.apps/shop/web".into()));
    }

    #[test]
    fn a_pod_that_stays_unready_beside_a_ready_one_is_a_warning() {
        let mut world = Sample::new(&["m1"]);
        let pod = PodContainer { details: Some(Box::default()), ..PodContainer::default() };
        let web = world.add_service("web", 2).with(|web| web.spec.task.containers[0].pod = Some(pod));
        web.task(1, "m1", TaskState::Running).task(2, "m1", TaskState::Running);
        for (task, phase) in world.tasks.iter_mut().zip([TaskPhase::Ready, TaskPhase::Unready]) {
            task.status.pod = Some(PodStatus { phase, containers: Vec::new() });
            task.meta.updated_at = world.now;
        }
        assert_eq!(codes(&world), []);
        world.now = world.now.after(READY_WITHIN);
        assert_eq!(codes(&world), [Code::PodsNotReady]);
    }

    #[test]
    fn a_job_that_was_stopped_at_its_deadline_has_failed() {
        for (state, expected) in [(TaskState::Shutdown, vec![Code::JobFailed]), (TaskState::Complete, vec![])] {
            let mut world = Sample::new(&["m1"]);
            let job = world.add_service("report", 1).with(|job| {
                job.spec.mode = ServiceMode::ReplicatedJob { max_concurrent: 1, total_completions: 1 };
                job.spec.order = Some(Order { deadline: Some(GRACE), ..Order::default() });
            });
            job.task(1, "m1", state);
            world.now = world.now.after(GRACE);
            world.tasks[0].status.at = world.now;
            assert_eq!(codes(&world), expected);
        }
    }
}
