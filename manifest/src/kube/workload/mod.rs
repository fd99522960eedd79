//! Workloads, one file per kind.

mod cron_job;
mod daemon_set;
mod deployment;
mod job;
mod pod;
mod replica_set;
mod stateful_set;

use std::rc::Rc;
use std::time::Duration;

use skep_proto::model::ServiceMode;
use skep_proto::model::kube::budget::Amount;
use skep_proto::model::kube::order::{ON_DELETE, Order, Pace};
use skep_proto::model::service::{UpdateConfig, UpdateOrder};

use super::claim::Claim;
use super::meta::Meta;
use super::pod::{Restart, Template};
use super::selector::{self, Selector};
use crate::decode::{entries, parsed, text};
use crate::problem::{Problems, SourceLocation};
use crate::stack::Schedule;
use crate::yaml::{Entry, Node};

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Kind {
    Deployment,
    ReplicaSet,
    ReplicationController,
    DaemonSet,
    StatefulSet,
    Job,
    CronJob,
    Pod,
}

impl Kind {
    const ALL: [Self; 8] = [
        Self::Deployment,
        Self::ReplicaSet,
        Self::ReplicationController,
        Self::DaemonSet,
        Self::StatefulSet,
        Self::Job,
        Self::CronJob,
        Self::Pod,
    ];

    pub fn of(name: &str) -> Option<Self> {
        Self::ALL.into_iter().find(|kind| kind.as_str() == name)
    }

    pub fn as_str(self) -> &'static str {
        match self {
            Self::Deployment => "Deployment",
            Self::ReplicaSet => "ReplicaSet",
            Self::ReplicationController => "ReplicationController",
            Self::DaemonSet => "DaemonSet",
            Self::StatefulSet => "StatefulSet",
            Self::Job => "Job",
            Self::CronJob => "CronJob",
            Self::Pod => "Pod",
        }
    }

    pub fn api_version(self) -> &'static str {
        match self {
            Self::Deployment | Self::ReplicaSet | Self::DaemonSet | Self::StatefulSet => "apps/v1",
            Self::Job | Self::CronJob => "batch/v1",
            Self::ReplicationController | Self::Pod => "v1",
        }
    }
}

#[derive(Debug, Clone)]
pub struct Workload {
    pub kind: Kind,
    pub meta: Meta,
    pub template: Template,
    pub mode: ServiceMode,
    pub update: Option<UpdateConfig>,
    /// Maximum number of replacements for failed pods; `None` for no limit.
    pub attempts: Option<u64>,
    pub schedule: Option<Schedule>,
    /// The headless Service that gives each pod a name.
    pub governing: Option<String>,
    /// Templates of claims that each pod has for itself.
    pub claims: Vec<Claim>,
    /// The default restart policy.
    pub restart: Restart,
    pub order: Order,
    /// The pods of a Job have numbers.
    pub is_indexed: bool,
    /// Settings that the Docker model of pods cannot have.
    pub needs_details: Vec<(&'static str, SourceLocation)>,
}

impl Workload {
    fn new(kind: Kind, meta: Meta) -> Self {
        Self {
            kind,
            meta,
            template: Template::default(),
            mode: ServiceMode::Replicated { replicas: 1 },
            update: None,
            attempts: None,
            schedule: None,
            governing: None,
            claims: Vec::new(),
            restart: Restart::Always,
            order: Order::default(),
            is_indexed: false,
            needs_details: Vec::new(),
        }
    }

    /// Reads `type` of an `updateStrategy`.
    fn read_strategy_type(&mut self, node: &Node, problems: &mut Problems) {
        match text(node, "type", problems).as_str() {
            "RollingUpdate" => {}
            "OnDelete" => {
                self.order.partition = Some(ON_DELETE);
                self.needs_details.push(("OnDelete", node.location));
            }
            other => {
                problems.add(node.location, format!("an update strategy is RollingUpdate or OnDelete, not {other:?}"))
            }
        }
    }
}

pub fn read(kind: Kind, node: &Rc<Node>, meta: Meta, problems: &mut Problems) -> Option<Workload> {
    let workload = Workload::new(kind, meta);
    let Some(spec) = node.get("spec") else {
        problems.add(workload.meta.location, format!("the {} has no spec", kind.as_str()));
        return None;
    };
    for field in entries(node, kind.as_str(), problems) {
        if !["apiVersion", "kind", "metadata", "spec", "status"].contains(&field.key.as_str()) {
            crate::decode::unknown_key(field, kind.as_str(), &["apiVersion", "kind", "metadata", "spec"], problems);
        }
    }
    let is_docker = workload.meta.is_docker();
    let mut workload = match kind {
        Kind::Deployment => deployment::read(spec, workload, problems),
        Kind::ReplicaSet | Kind::ReplicationController => replica_set::read(spec, workload, problems),
        Kind::DaemonSet => daemon_set::read(spec, workload, problems),
        Kind::StatefulSet => stateful_set::read(spec, workload, problems),
        Kind::Job => job::read(spec, workload, problems),
        Kind::CronJob => cron_job::read(spec, workload, problems),
        Kind::Pod => pod::read(node, spec, workload),
    };
    if is_docker && ["strategy", "updateStrategy", "minReadySeconds"].iter().all(|key| spec.get(key).is_none()) {
        workload.update = None;
    }
    Some(workload)
}

/// Maximum number of replicas, as in the cluster.
const MAX_REPLICAS: u64 = 100_000;

fn replicas(node: &Node, problems: &mut Problems) -> u64 {
    let replicas = parsed(node, "replicas", "a whole number", problems).unwrap_or(1);
    if replicas > MAX_REPLICAS {
        problems.add(node.location, format!("replicas must be at most {MAX_REPLICAS}, not {replicas}"));
    }
    replicas.min(MAX_REPLICAS)
}

/// Checks that `selector` matches `template`.
fn check_selector(field: &Entry, selector: &Selector, template: &Template, problems: &mut Problems) {
    if !selector.matches(&template.meta.labels) {
        problems.add(field.location, "the selector does not select the labels of the pod template");
    }
}

fn read_selector(field: &Entry, plain: bool, problems: &mut Problems) -> Selector {
    if plain {
        return Selector::of_labels(crate::decode::text_map(&field.value, "selector", problems));
    }
    selector::read(&field.value, problems)
}

/// Reads a number or a percentage (apimachinery `intstr`).
fn amount(node: &Node, problems: &mut Problems) -> Amount {
    let written = text(node, "a number or share", problems);
    let value = match written.strip_suffix('%') {
        Some(percent) => percent.parse().ok().filter(|share| *share <= 100).map(Amount::Percent),
        None => written.parse().ok().map(Amount::Pods),
    };
    value.unwrap_or_else(|| {
        problems.add(node.location, format!("a number or a share like 25%, not {written:?}"));
        Amount::Pods(1)
    })
}

fn pace(surge: Amount, unavailable: Amount, min_ready: Option<Duration>) -> Pace {
    Pace { surge, unavailable, min_ready: min_ready.unwrap_or_default(), deadline: None, waits_out_failures: true }
}

/// The nearest settings of Docker, for its clients. `surge` is the number of
/// additional pods, `missing` that of unavailable ones.
fn rollout(surge: u64, missing: u64, monitor: Option<Duration>) -> UpdateConfig {
    let order = if surge > 0 { UpdateOrder::StartFirst } else { UpdateOrder::StopFirst };
    let default = UpdateConfig::default();
    UpdateConfig {
        parallelism: if surge > 0 { surge } else { missing.max(1) },
        order,
        monitor: monitor.unwrap_or(default.monitor),
        ..default
    }
}
