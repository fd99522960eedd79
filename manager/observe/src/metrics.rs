//! Metrics in Prometheus' text format (version 0.0.4). Pure.
//!
//! A manager reports the cluster, and every node its own containers, so that nothing is asked of other nodes but
//! the lag of standbys. The leader has the requests of routes.

mod protection;
mod routes;

use std::collections::BTreeMap;
use std::fmt::{Display, Write};

use skep_proto::model::doctor::Outcome;
use skep_proto::model::finding::Finding;
use skep_proto::model::load::LoadReport;
use skep_proto::model::{NodeId, TaskId, TaskState};

use crate::observer::Snapshot;
use skep_backend::counters::{BOUNDS, Durations, RequestDurations, TaskCounters};

pub use protection::of_standbys;
pub use routes::of_routes;

/// The content type of the answer.
pub const CONTENT_TYPE: &str = "text/plain; version=0.0.4; charset=utf-8";

#[derive(Debug, Clone, Copy)]
enum Kind {
    Gauge,
    Counter,
}

/// The text so far.
#[derive(Default)]
struct Text(String);

impl Text {
    /// A metric with all its samples: labels, then the value.
    fn metric<V: Display>(
        &mut self,
        kind: Kind,
        name: &str,
        help: &str,
        samples: impl IntoIterator<Item = (Vec<(&'static str, String)>, V)>,
    ) {
        let kind = match kind {
            Kind::Gauge => "gauge",
            Kind::Counter => "counter",
        };
        // Writing to a string cannot fail.
        let _ = writeln!(self.0, "# HELP {name} {help}\n# TYPE {name} {kind}");
        for (labels, value) in samples {
            let labels: Vec<String> =
                labels.iter().map(|(key, value)| format!("{key}=\"{}\"", escaped(value))).collect();
            let labels = if labels.is_empty() { String::new() } else { format!("{{{}}}", labels.join(",")) };
            let _ = writeln!(self.0, "{name}{labels} {value}");
        }
    }

    fn histogram<'a>(
        &mut self,
        name: &str,
        help: &str,
        samples: impl IntoIterator<Item = (Option<(&'static str, &'static str)>, &'a Durations)>,
    ) {
        let _ = writeln!(self.0, "# HELP {name} {help}\n# TYPE {name} histogram");
        for (label, durations) in samples {
            let (first, alone) = label.map_or_else(Default::default, |(key, value)| {
                (format!("{key}=\"{value}\","), format!("{{{key}=\"{value}\"}}"))
            });
            let total = durations.total();
            for (bound, count) in BOUNDS.iter().zip(durations.at_most()) {
                let _ = writeln!(self.0, "{name}_bucket{{{first}le=\"{bound}\"}} {count}");
            }
            let _ = writeln!(self.0, "{name}_bucket{{{first}le=\"+Inf\"}} {total}");
            let _ =
                writeln!(self.0, "{name}_sum{alone} {}\n{name}_count{alone} {total}", durations.sum().as_secs_f64());
        }
    }
}

fn escaped(value: &str) -> String {
    value.replace('\\', r"\\").replace('"', "\\\"").replace('\n', r"\n")
}

/// The cluster as a manager sees it. `own` is that manager.
pub fn of_cluster(snapshot: &Snapshot, own: Option<NodeId>) -> String {
    let overview = &snapshot.overview;
    let mut text = Text::default();
    let mut nodes: BTreeMap<(&str, String, &str), u64> = BTreeMap::new();
    for node in &overview.nodes {
        let role = if node.is_manager() { "manager" } else { "worker" };
        let state = format!("{:?}", node.node.state).to_lowercase();
        *nodes.entry((role, state, node.node.spec.availability.as_str())).or_default() += 1;
    }
    let of_nodes = nodes.into_iter().map(|((role, state, availability), count)| {
        (vec![("role", role.to_owned()), ("state", state), ("availability", availability.to_owned())], count)
    });
    text.metric(Kind::Gauge, "skep_nodes", "Nodes of the cluster.", of_nodes);
    let managers: Vec<_> = overview.nodes.iter().filter_map(|node| Some((node.node.id, node.manager?))).collect();
    let reachable = managers.iter().filter(|(_, manager)| manager.reachable).count();
    let is_leader = managers.iter().any(|(id, manager)| Some(*id) == own && manager.leader);
    text.metric(Kind::Gauge, "skep_managers", "Managers of the cluster.", [(Vec::new(), managers.len())]);
    text.metric(Kind::Gauge, "skep_managers_reachable", "Managers that the leader reaches.", [(Vec::new(), reachable)]);
    text.metric(
        Kind::Gauge,
        "skep_raft_leader",
        "1 on the leader, 0 on other managers.",
        [(Vec::new(), u8::from(is_leader))],
    );
    let help = "Raft index that this manager has applied.";
    text.metric(Kind::Gauge, "skep_raft_applied_index", help, [(Vec::new(), overview.index)]);
    let mut states: BTreeMap<TaskState, u64> = TaskState::ALL.into_iter().map(|state| (state, 0)).collect();
    for (state, count) in overview.services.iter().flat_map(|service| &service.tasks.live) {
        *states.entry(*state).or_default() += count;
    }
    let of_tasks = states.into_iter().filter(|(state, _)| !state.is_terminal());
    let of_tasks = of_tasks.map(|(state, count)| (vec![("state", state.as_str().to_owned())], count));
    text.metric(Kind::Gauge, "skep_tasks", "Tasks that run or are to run, by state.", of_tasks);
    let of_services = |value: fn(&crate::overview::ServiceOverview) -> u64| {
        overview.services.iter().map(move |service| {
            (vec![("service", service.name().to_owned()), ("stack", service.stack().to_owned())], value(service))
        })
    };
    let help = "Tasks that the service is to have.";
    text.metric(Kind::Gauge, "skep_service_desired_tasks", help, of_services(|service| service.counts.desired));
    let help = "Tasks of the service that are running.";
    text.metric(Kind::Gauge, "skep_service_running_tasks", help, of_services(|service| service.counts.running));
    let help = "1 while an update or rollback of the service is in progress.";
    text.metric(Kind::Gauge, "skep_service_updating", help, of_services(|service| u64::from(service.is_updating())));
    let findings = [("failed", Outcome::Failed), ("warning", Outcome::Warning)].map(|(word, outcome)| {
        let count = snapshot.findings.iter().filter(|finding| finding.outcome == outcome).count();
        (vec![("outcome", word.to_owned())], count)
    });
    text.metric(Kind::Gauge, "skep_findings", "Problems that the dashboard and skep doctor show.", findings);
    write_findings(&mut text, &snapshot.findings);
    protection::write(&mut text, overview);
    text.0
}

/// Findings are counted: two may have the same labels, and a series must not appear twice.
fn write_findings(text: &mut Text, findings: &[Finding]) {
    let mut counts = BTreeMap::<_, u64>::new();
    for finding in findings {
        let (kind, name) = finding.object.kind_and_name();
        let outcome = if finding.outcome == Outcome::Failed { "failed" } else { "warning" };
        let labels = [("code", finding.code.as_str()), ("kind", kind), ("name", name), ("outcome", outcome)];
        *counts.entry(Vec::from(labels.map(|(key, value)| (key, value.to_owned())))).or_default() += 1;
    }
    text.metric(Kind::Gauge, "skep_finding", "Present problems, by code and object.", counts);
}

/// What happened to tasks since this manager started.
pub fn of_tasks(counters: &TaskCounters) -> String {
    let mut text = Text::default();
    let samples = counters.failures().into_iter().map(|(service, count)| (vec![("service", service)], count));
    let help = "Tasks of the service that failed since this manager started.";
    text.metric(Kind::Counter, "skep_service_task_failures_total", help, samples);
    let help = "Time from the creation of a task until it runs.";
    text.histogram("skep_task_start_duration_seconds", help, [(None, &counters.starts)]);
    text.0
}

/// The requests that this node's API has answered.
pub fn of_requests(requests: &RequestDurations) -> String {
    let mut text = Text::default();
    let help = "Time from a request to the API until the answer begins.";
    let samples = requests.used().map(|(method, durations)| (Some(("method", method)), durations));
    text.histogram("skep_http_request_duration_seconds", help, samples);
    text.0
}

/// The containers of one node.
pub fn of_node(report: &LoadReport, version: &str) -> String {
    let mut text = Text::default();
    let version = vec![("version", version.to_owned())];
    text.metric(Kind::Gauge, "skep_build_info", "The daemon's version; always 1.", [(version, 1)]);
    let labels = |name: &str| {
        let mut labels = vec![("name", name.to_owned())];
        labels.extend(service_of(name).map(|service| ("service", service.to_owned())));
        labels
    };
    let cpu = report.containers.iter().map(|container| {
        let seconds = container.cpu_nanos / 1_000_000_000;
        let nanos = container.cpu_nanos % 1_000_000_000;
        (labels(&container.name), format!("{seconds}.{nanos:09}"))
    });
    text.metric(Kind::Counter, "skep_container_cpu_seconds_total", "CPU time that the container used.", cpu);
    let memory = report.containers.iter().filter_map(|c| Some((labels(&c.name), c.points.last()?.memory)));
    let help = "Memory that the container uses, without the file cache that can be dropped.";
    text.metric(Kind::Gauge, "skep_container_memory_bytes", help, memory);
    text.0
}

/// The service in a container's name, `SERVICE.SLOT.TASK`.
fn service_of(container: &str) -> Option<&str> {
    let (rest, task) = container.rsplit_once('.')?;
    task.parse::<TaskId>().ok()?;
    Some(rest.rsplit_once('.')?.0)
}

#[cfg(test)]
mod tests {
    use skep_proto::model::finding::{Code, Object};
    use skep_proto::model::load::{ContainerLoad, LoadPoint};

    use super::*;
    use crate::overview::testing::{Observed, Sample};

    #[test]
    fn a_manager_reports_nodes_tasks_and_services() {
        let mut world = Sample::new(&["m1", "w1"]);
        world.add_service("web", 2).task(1, "m1", TaskState::Running).task(2, "", TaskState::Pending);
        let snapshot = Snapshot::of(world.overview());
        let text = of_cluster(&snapshot, Some(world.nodes[0].id));
        for line in [
            "# TYPE skep_nodes gauge",
            "skep_nodes{role=\"worker\",state=\"ready\",availability=\"active\"} 1",
            "skep_raft_leader 1",
            "skep_tasks{state=\"pending\"} 1",
            "skep_service_desired_tasks{service=\"web\",stack=\"\"} 2",
            "skep_service_running_tasks{service=\"web\",stack=\"\"} 1",
        ] {
            assert!(text.lines().any(|found| found == line), "{line} in\n{text}");
        }
    }

    #[test]
    fn durations_are_histograms() {
        let requests = RequestDurations::default();
        [3, 40].iter().for_each(|millis| requests.of("GET").add(std::time::Duration::from_millis(*millis)));
        let text = of_requests(&requests);
        for line in [
            "# TYPE skep_http_request_duration_seconds histogram",
            "skep_http_request_duration_seconds_bucket{method=\"GET\",le=\"0.005\"} 1",
            "skep_http_request_duration_seconds_bucket{method=\"GET\",le=\"+Inf\"} 2",
            "skep_http_request_duration_seconds_sum{method=\"GET\"} 0.043",
            "skep_http_request_duration_seconds_count{method=\"GET\"} 2",
        ] {
            assert!(text.lines().any(|found| found == line), "{line} in\n{text}");
        }
        assert!(of_tasks(&TaskCounters::default()).contains("skep_task_start_duration_seconds_count 0\n"));
    }

    #[test]
    fn a_container_of_a_task_has_the_label_of_its_service() {
        let points = vec![LoadPoint { cpu: 5, memory: 7 }];
        let task = "0".repeat(25);
        let container = |name: &str| ContainerLoad {
            id: "x".into(),
            name: name.into(),
            cpu_nanos: 1_500_000_000,
            points: points.clone(),
        };
        let containers = vec![container(&format!("a.b.1.{task}")), container("plain\"one")];
        let text = of_node(&LoadReport { node: Vec::new(), containers }, "1.0");
        let name = format!("skep_container_cpu_seconds_total{{name=\"a.b.1.{task}\",service=\"a.b\"}} 1.500000000");
        assert!(text.contains(&name), "{text}");
        assert!(text.contains("skep_container_memory_bytes{name=\"plain\\\"one\"} 7"), "{text}");
    }

    #[test]
    fn findings_have_one_series_for_each_code_and_object() {
        let mut snapshot = Snapshot::of(Sample::new(&["m1"]).overview());
        snapshot.findings = vec![Finding::new(Code::NodeSuperseded, Object::Node("w1".into())); 2];
        assert_eq!(
            of_cluster(&snapshot, None).lines().filter(|line| line.starts_with("skep_finding")).collect::<Vec<_>>(),
            [
                r#"skep_findings{outcome="failed"} 2"#,
                r#"skep_findings{outcome="warning"} 0"#,
                r#"skep_finding{code="NodeSuperseded",kind="Node",name="w1",outcome="failed"} 2"#,
            ]
        );
    }
}
