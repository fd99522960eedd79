//! The objects that simulated users create.

use std::time::Duration;

use rand::RngExt;
use rand::rngs::StdRng;
use rand::seq::IndexedRandom;
use serde_json::json;
use skep_proto::labels::{FAILOVER_LABEL, STANDBY_INTERVAL_LABEL, STANDBY_LABEL};
use skep_proto::model::container::{FileTarget, Mount, MountKind, SecretReference, VolumeOptions};
use skep_proto::model::service::{
    EndpointSpec, FailureAction, PortConfig, Protocol, PublishMode, UpdateConfig, UpdateOrder,
};
use skep_proto::model::service_storage::ServiceStorage;
use skep_proto::model::task::{NetworkAttachmentSpec, RestartCondition, RestartPolicy};
use skep_proto::model::{Annotations, ContainerSpec, Labels, Secret, ServiceMode, ServiceSpec, TaskSpec};

use crate::machine::containers::Program;

/// Few names, so that requests collide.
pub const SERVICES: [&str; 8] = ["web", "api", "queue", "agent", "job", "db", "app", "worker"];
/// They share a volume that exists once, as after `skep apply`.
pub const SHARING: [&str; 2] = ["app", "worker"];
pub const SHARED_VOLUME: &str = "media";
pub const NETWORKS: [&str; 2] = ["front", "back"];
/// The services by which an ordeal is judged: one that may run anywhere, one on the workers, one on every node.
pub const WITNESSES: [&str; 3] = ["anywhere", "on-workers", "everywhere"];
/// It can run only on the machine that an ordeal kills.
pub const DOOMED: &str = "doomed";
pub const STACK: &str = "site";
pub const DEPLOYMENTS: [&str; 2] = ["shop", "blog"];
/// Several members without data, and one with a claim.
pub const STATEFUL_SETS: [&str; 2] = ["quorum", "ledger"];
/// The headless Service of both.
pub const MEMBERS: &str = "members";
/// Of the objects that users store.
pub const WORKLOADS: [&str; 2] = ["deployments.apps", "statefulsets.apps"];
pub const SERVICE_RESOURCE: &str = "services";
pub const CLAIM_RESOURCE: &str = "persistentvolumeclaims";

pub fn named<L: Default>(name: &str) -> Annotations<L> {
    Annotations { name: name.to_owned(), ..Annotations::default() }
}

pub fn pick<T: Copy>(choices: &[T], rng: &mut StdRng) -> T {
    *choices.choose(rng).expect("there are choices")
}

/// `agent` is global, `job` runs to completion, and `db` is one task with a volume.
pub fn service(name: &str, secret: Option<&Secret>, rng: &mut StdRng) -> ServiceSpec {
    let mode = match name {
        "agent" => ServiceMode::Global,
        "job" if rng.random() => ServiceMode::GlobalJob,
        "job" => ServiceMode::ReplicatedJob { max_concurrent: 2, total_completions: 3 },
        "db" => ServiceMode::Replicated { replicas: 1 },
        _ if SHARING.contains(&name) => ServiceMode::Replicated { replicas: rng.random_range(1..3) },
        _ => ServiceMode::Replicated { replicas: rng.random_range(1..6) },
    };
    let shared = SHARING.contains(&name).then_some(SHARED_VOLUME);
    let program = if mode.is_job() { Program::Completes } else { pick(&Program::GOOD, rng) };
    let container = ContainerSpec {
        image: image(program, rng),
        mounts: shared.or((name == "db").then_some("data")).map(|name| volume(name, rng)).into_iter().collect(),
        secrets: secret.map(reference).into_iter().collect(),
        ..ContainerSpec::default()
    };
    let mut networks = Vec::new();
    for name in NETWORKS {
        if rng.random() {
            networks.push(NetworkAttachmentSpec { target: name.into(), ..Default::default() });
        }
    }
    let condition = if mode.is_job() { RestartCondition::OnFailure } else { RestartCondition::Any };
    let delay = Some(Duration::from_millis(rng.random_range(0..5000)));
    let restart = Some(RestartPolicy { condition, delay, ..RestartPolicy::default() });
    ServiceSpec {
        annotations: Annotations {
            labels: if name == "web" { gateway(rng) } else { Labels::new() }.into(),
            ..named(name)
        },
        task: TaskSpec { containers: vec![container], networks, restart, ..TaskSpec::default() },
        mode,
        update: (!mode.is_job()).then(|| update(rng)),
        rollback: None,
        endpoint: (!mode.is_job() && rng.random()).then(|| endpoint(rng)),
        order: None,
        storage: shared.map(|name| Box::new(ServiceStorage { volumes: vec![name.into()], ..Default::default() })),
    }
}

/// A service with a published port, without a health check, and otherwise with defaults.
pub fn plain(name: &str, mode: ServiceMode, constraint: Option<String>, rng: &mut StdRng) -> ServiceSpec {
    let container = ContainerSpec { image: Program::Serves.image().into(), ..ContainerSpec::default() };
    let mut task = TaskSpec { containers: vec![container], ..TaskSpec::default() };
    task.placement.constraints.extend(constraint);
    let mut endpoint = endpoint(rng);
    endpoint.ports[0].published = None;
    let annotations = named(name);
    let endpoint = Some(endpoint);
    ServiceSpec { annotations, task, mode, update: None, rollback: None, endpoint, order: None, storage: None }
}

pub fn image(program: Program, rng: &mut StdRng) -> String {
    format!("{}:{}", program.image(), rng.random_range(1..1000))
}

pub fn reference(secret: &Secret) -> SecretReference {
    let file = FileTarget { name: "secret".into(), uid: "0".into(), gid: "0".into(), mode: 0o400 };
    SecretReference { id: secret.id, name: secret.spec.annotations.name.clone(), file: Some(file) }
}

/// Labels for standbys, mostly with automatic failover; or for none.
pub fn protection(rng: &mut StdRng) -> Labels {
    let standbys = pick(&["0", "1", "1", "2"], rng);
    let failover = if standbys != "0" && rng.random_ratio(3, 4) { "auto" } else { "manual" };
    let labels =
        [(STANDBY_LABEL, standbys), (STANDBY_INTERVAL_LABEL, pick(&["1s", "4s"], rng)), (FAILOVER_LABEL, failover)];
    labels.map(|(key, value)| (key.to_owned(), value.to_owned())).into()
}

/// Labels for a route, mostly; and then perhaps for autoscaling and a canary.
fn gateway(rng: &mut StdRng) -> Labels {
    let route = [("skep.route", "shop.example.com,shop.lan")];
    let autoscale = [
        ("skep.autoscale.min", pick(&["0", "1"], rng)),
        ("skep.autoscale.max", "5"),
        ("skep.autoscale.requests", "4"),
        ("skep.autoscale.window", "5s"),
        ("skep.autoscale.idle", "8s"),
    ];
    let canary = [("skep.canary.steps", "20,50"), ("skep.canary.interval", "2s")];
    let families: [&[_]; 3] =
        [&route, if rng.random() { &autoscale } else { &[] }, if rng.random() { &canary } else { &[] }];
    let is_routed = rng.random_ratio(3, 4);
    if !is_routed {
        return Labels::new();
    }
    families.concat().into_iter().map(|(key, value)| (key.to_owned(), value.to_owned())).collect()
}

fn volume(name: &str, rng: &mut StdRng) -> Mount {
    // Services of one file give a volume the same labels. The shared one gets them by `skep volume set`.
    let labels = if name == SHARED_VOLUME { Labels::new() } else { protection(rng) };
    Mount {
        kind: MountKind::Volume,
        source: name.into(),
        target: "/data".into(),
        read_only: false,
        consistency: String::new(),
        bind: None,
        volume: Some(VolumeOptions { labels, ..VolumeOptions::default() }),
        tmpfs: None,
    }
}

fn update(rng: &mut StdRng) -> UpdateConfig {
    UpdateConfig {
        parallelism: rng.random_range(1..3),
        delay: Duration::from_secs(rng.random_range(0..2)),
        failure_action: pick(&[FailureAction::Pause, FailureAction::Rollback, FailureAction::Continue], rng),
        order: pick(&[UpdateOrder::StopFirst, UpdateOrder::StartFirst], rng),
        ..UpdateConfig::default()
    }
}

fn endpoint(rng: &mut StdRng) -> EndpointSpec {
    let published = pick(&[None, Some(8080), Some(30000)], rng);
    let port = PortConfig {
        name: String::new(),
        protocol: Protocol::Tcp,
        target: 80,
        published,
        mode: PublishMode::Ingress,
        address: None,
    };
    EndpointSpec { ports: vec![port], ..EndpointSpec::default() }
}

/// A Deployment as the Kubernetes API stores it.
pub fn deployment(name: &str, generation: u64, rng: &mut StdRng) -> serde_json::Value {
    let labels = json!({"app": name});
    let container = json!({"name": name, "image": image(Program::Serves, rng)});
    json!({
        "apiVersion": "apps/v1",
        "kind": "Deployment",
        "metadata": {"name": name, "namespace": "default", "generation": generation},
        "spec": {
            "replicas": rng.random_range(1..4),
            "selector": {"matchLabels": labels},
            "template": {"metadata": {"labels": labels}, "spec": {"containers": [container]}},
        },
    })
}

/// The name of the StatefulSet of a service.
pub fn stateful_set_of(service: &str) -> Option<&'static str> {
    STATEFUL_SETS.into_iter().find(|name| service.trim_prefix("default_") == *name)
}

pub fn stateful_set(name: &str, generation: u64, rng: &mut StdRng) -> serde_json::Value {
    let mut set = deployment(name, generation, rng);
    set["kind"] = json!("StatefulSet");
    let spec = &mut set["spec"];
    spec["serviceName"] = json!(MEMBERS);
    spec["podManagementPolicy"] = json!(pick(&["OrderedReady", "Parallel"], rng));
    spec["template"]["metadata"]["labels"]["service"] = json!(MEMBERS);
    if name == STATEFUL_SETS[1] {
        spec["replicas"] = json!(1);
        let pod = &mut spec["template"]["spec"];
        pod["volumes"] = json!([{"name": "data", "persistentVolumeClaim": {"claimName": name}}]);
        pod["containers"][0]["volumeMounts"] = json!([{"name": "data", "mountPath": "/data"}]);
    }
    set
}

/// What the StatefulSets refer to, each with its resource and name.
pub fn of_stateful_sets(rng: &mut StdRng) -> [(&'static str, &'static str, serde_json::Value); 2] {
    let service = json!({
        "apiVersion": "v1",
        "kind": "Service",
        "metadata": {"name": MEMBERS, "namespace": "default"},
        "spec": {"clusterIP": "None", "selector": {"service": MEMBERS}, "ports": [{"port": 80}]},
    });
    let claim = json!({
        "apiVersion": "v1",
        "kind": "PersistentVolumeClaim",
        "metadata": {"name": STATEFUL_SETS[1], "namespace": "default", "annotations": protection(rng)},
        "spec": {"accessModes": ["ReadWriteOnce"]},
    });
    [(SERVICE_RESOURCE, MEMBERS, service), (CLAIM_RESOURCE, STATEFUL_SETS[1], claim)]
}
