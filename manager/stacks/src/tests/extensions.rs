//! What the admission keeps of a spec when a client of Docker, which lacks skep's extensions, writes it again.

use proptest::prelude::*;
use serde_json::{Value, json};
use skep_core::admission::services;
use skep_core::admission::services::ServiceUpdate;
use skep_core::orchestrator::clearance::Cause;
use skep_core::world::World;
use skep_docker_json::requests::{read_service_spec, service_spec};
use skep_proto::model::pre_deploy::PreDeployStep;
use skep_proto::model::{ServiceMode, ServiceSpec};

/// The keys of [`whole`] that Docker's `swarm.ServiceSpec` lacks.
const UNKNOWN: [&str; 12] = [
    "Storage",
    "Pod",
    "PreDeploy",
    "HostOptions",
    "Privileged",
    "Devices",
    "HostIP",
    "Redirects",
    "Scratch",
    "Pinned",
    "GID",
    "Files",
];

fn whole() -> Value {
    let volume = |name: &str, options| {
        json!({"Type": "volume", "Source": name,
        "Target": format!("/{name}"), "VolumeOptions": options})
    };
    let container = json!({"Image": "x", "HostOptions": {"CpuShares": 512},
        "Privileges": {"Privileged": true,
            "Devices": [{"PathOnHost": "/dev/a", "PathInContainer": "/dev/a", "CgroupPermissions": "rw"}]},
        "Mounts": [volume("a", json!({"Scratch": true, "GID": 5})), volume("b", json!({"Pinned": true, "Files": {}}))]});
    let step = PreDeployStep { command: vec!["migrate".into()], ..PreDeployStep::default() };
    json!({"Name": "db", "Storage": {},
        "TaskTemplate": {"ContainerSpec": container, "PreDeploy": [step],
            "Pod": {"Name": "db", "First": {},
                "Containers": [{"name": "side", "image": "y", "secrets": [], "configs": []}]}},
        "EndpointSpec": {"Redirects": [{"protocol": "Tcp", "port": 80, "target": 81}],
            "Ports": [{"TargetPort": 1, "PublishedPort": 1, "HostIP": "::1"}, {"TargetPort": 2, "PublishedPort": 2}]}})
}

fn without(keys: &[&str], value: Value) -> Value {
    match value {
        Value::Object(all) => all
            .into_iter()
            .filter(|(key, _)| !keys.contains(&&**key))
            .map(|(key, value)| (key, without(keys, value)))
            .collect(),
        Value::Array(all) => all.into_iter().map(|value| without(keys, value)).collect(),
        plain => plain,
    }
}

fn lacking(keys: &[&str]) -> ServiceSpec {
    read_service_spec(without(keys, whole())).unwrap()
}

fn updated(stored: &ServiceSpec, sent: ServiceSpec, applied: Option<Cause>, knows_privileges: bool) -> ServiceSpec {
    let mut world = World::new().with_manager();
    let id = world.add_service("db", ServiceMode::Replicated { replicas: 1 }, |own| own.clone_from(stored));
    let old = world.service(id).unwrap();
    let update = ServiceUpdate { knows_privileges, ..ServiceUpdate::new(old.meta.version, sent) };
    services::changed_for(applied, &old, update, &world.view()).unwrap().spec
}

proptest! {
    #[test]
    fn a_round_trip_through_docker_changes_nothing(absent in prop::sample::subsequence(&UNKNOWN[..], 0..12)) {
        let stored = lacking(&absent);
        let sent = read_service_spec(without(&UNKNOWN, service_spec(&stored))).unwrap();
        prop_assert_ne!(&sent, &stored);
        prop_assert_eq!(updated(&stored, sent, None, false), stored);
    }

    #[test]
    fn the_write_of_a_planner_is_whole(absent in prop::sample::subsequence(&UNKNOWN[1..], 0..12)) {
        prop_assert_eq!(updated(&lacking(&[]), lacking(&absent), Some(Cause::Change), true), lacking(&absent));
    }
}

#[test]
fn a_client_that_knows_an_extension_can_remove_it() {
    let stored = lacking(&[]);
    let wanted = lacking(&["HostIP", "HostOptions", "Privileged", "Devices"]);
    let mut sent = wanted.clone();
    sent.task.containers[0].host_options.get_or_insert_default();
    for port in sent.endpoint.iter_mut().flat_map(|endpoint| &mut endpoint.ports) {
        port.address = Some(std::net::Ipv4Addr::UNSPECIFIED.into());
    }
    assert_eq!(updated(&stored, sent, None, true), wanted);
}
