mod ports;
mod routes;
mod updates;

use skep_proto::labels::VOLUME_POLICY_LABEL;
use skep_proto::model::node::{ManagerMembership, WireGuard};
use skep_proto::model::service::{PortConfig, Protocol, PublishMode};
use skep_proto::model::task::Platform;
use skep_proto::model::version::CLUSTER_VERSION;
use skep_proto::model::{ServiceId, ServiceMode, ServiceSpec};

use super::refusal::to_control_error;
use super::services;
use crate::admission::review::Review;
use crate::admission::services::ServiceUpdate;
use crate::orchestrator::clearance::Cause;
use crate::store::{Group, Outcome};
use crate::world::World;

const ONE: ServiceMode = ServiceMode::Replicated { replicas: 1 };

fn cluster() -> World {
    let mut world = World::new();
    world.add_node("m1", |node| {
        node.manager = Some(ManagerMembership { raft_id: 1, address: "192.0.2.1:2477".parse().unwrap() });
        node.description.wireguard = Some(WireGuard { port: 51820, key: [1; 32], next: None });
        node.description.cluster_version = CLUSTER_VERSION;
    });
    world
}

/// Each word is a label `KEY=VALUE`, or a port `[ADDRESS:]PUBLISHED:TARGET[/udp|/host]`.
fn spec(name: &str, words: &str) -> ServiceSpec {
    let mut world = World::new();
    let id = world.add_service(name, ONE, |_| {});
    let mut spec = world.service(id).unwrap().spec.clone();
    for word in words.split_whitespace() {
        if let Some((key, value)) = word.split_once('=') {
            spec.annotations.labels.insert(key.into(), value.into());
            continue;
        }
        let mut parts = word.split('/').next().unwrap().rsplitn(3, ':');
        spec.endpoint.get_or_insert_default().ports.push(PortConfig {
            name: String::new(),
            protocol: if word.ends_with("/udp") { Protocol::Udp } else { Protocol::Tcp },
            mode: if word.ends_with("/host") { PublishMode::Host } else { PublishMode::Ingress },
            target: parts.next().unwrap().parse().unwrap(),
            published: parts.next().unwrap().parse().ok(),
            address: parts.next().map(|text| text.parse().unwrap()),
        });
    }
    spec
}

/// Creates or updates a service as a planner does.
fn write(world: &mut World, spec: ServiceSpec) -> Result<Review, String> {
    let state = world.view();
    let old = state.services().named(&spec.annotations.name);
    let group = match old {
        Some(old) => {
            services::update(Some(Cause::Change), old, ServiceUpdate::new(old.meta.version, spec.clone()), &state)
        }
        None => services::create(ServiceId(state.index().into()), spec.clone(), Cause::Change, &state).map(Group::of),
    };
    commit(world, group.map_err(|error| error.to_string())?)?;
    Ok(super::review::review(old.map(|old| &old.spec), Some(&spec), &world.view()))
}

fn commit(world: &mut World, group: Group) -> Result<(), String> {
    match world.propose(vec![group]).remove(0) {
        Outcome::Applied { .. } => Ok(()),
        Outcome::Refused(refusal) => Err(to_control_error(refusal).to_string()),
    }
}

/// The refusal, or else the faults and warnings, must contain `part`; for an empty one there must be none.
#[track_caller]
fn expect(world: &mut World, spec: ServiceSpec, part: Result<&str, &str>) {
    match (write(world, spec).map(|review| [review.faults, review.warnings].concat().join("\n")), part) {
        (Ok(text), Ok("")) => assert_eq!(text, ""),
        (Ok(text), Ok(part)) | (Err(text), Err(part)) => assert!(text.contains(part), "{part}: {text}"),
        (found, _) => panic!("{found:?}, and not {part:?}"),
    }
}

#[test]
fn a_surprising_setting_gets_one_warning() {
    let sleeping = |more| spec("web", &format!("{more} skep.route=a.test skep.autoscale.min=0 skep.autoscale.max=2"));
    let mut arm = spec("web", "");
    arm.task.placement.platforms.push(Platform { os: "linux".into(), architecture: String::new() });
    for (web, part) in [
        (sleeping("8080:80"), "its published ports do not"),
        (sleeping("skep.route.group=a skep.route.weight=5"), "a route with a weight"),
        (spec("web", &format!("{VOLUME_POLICY_LABEL}=move")), "without its data"),
        (arm, "32-bit ARM"),
    ] {
        let mut world = cluster();
        expect(&mut world, web.clone(), Ok(part));
        expect(&mut world, web, Ok(""));
    }
}
