//! Checks published ports against the table of their owners.

use std::collections::{BTreeMap, BTreeSet};

use skep_proto::ControlError;
use skep_proto::labels::DOCUMENT_LABEL;
use skep_proto::model::service::{Endpoint, PortConfig, PublishMode};
use skep_proto::model::{Dialect, Service, ServiceSpec};

use super::refusal::to_control_error;
use crate::allocator::owners::{Owner, gateway_ports, number, owners};
use crate::orchestrator::clearance::Cause;
use crate::store::{Refusal, State, gateway_conflict};

/// Docker's own programs. They release a port when its service moves to skep, but nodes report that only seconds later.
/// So a port is never refused because of them.
const DOCKER_PROGRAMS: [&str; 2] = ["dockerd", "docker-proxy"];

/// Refuses a port that the spec adds, and that has an owner.
pub fn check(spec: &ServiceSpec, old: Option<&ServiceSpec>, cause: Cause, state: &State) -> Result<(), ControlError> {
    let is_workload = spec.annotations.labels.contains_key(DOCUMENT_LABEL);
    // A node protects the ports of its own programs anyway. So a program does not block a rollback, a workload whose
    // Service asks for the port, or a service whose own task may be that program.
    let was_on_host = old.is_some_and(|old| old.task.networks.iter().any(|network| network.target == "host"));
    let heeds_programs = cause == Cause::Change && !is_workload && !was_on_host;
    for (port, owner) in conflicts(spec, old, state) {
        let number = port.published.unwrap_or_default();
        let protocol = port.protocol.as_str();
        return Err(match owner {
            Owner::Service(by, theirs) => to_control_error(Refusal::PortInUse {
                port: number,
                service: by.spec.annotations.name.clone(),
                id: by.id.0,
                ingress: theirs.mode == PublishMode::Ingress,
            }),
            Owner::Gateway => ControlError::InvalidArgument(gateway_conflict(&spec.annotations.name, number)),
            Owner::NodePort if !is_workload => ControlError::InvalidArgument(format!(
                "port '{number}' is already in use as a node port: kubectl get services --all-namespaces shows \
                 its Service"
            )),
            Owner::Cluster(purpose) => ControlError::InvalidArgument(format!(
                "the cluster needs port {number}/{protocol} for {purpose}: publish another one"
            )),
            Owner::Program(node, own)
                if heeds_programs && own.blocks(port) && !DOCKER_PROGRAMS.contains(&&*own.program) =>
            {
                ControlError::InvalidArgument(format!(
                    "{}: publish another port, or stop that program and wait five seconds",
                    own.describe(&node.description.hostname)
                ))
            }
            Owner::NodePort | Owner::Program(..) => continue,
        });
    }
    Ok(())
}

/// The ports that the spec adds, with each of their other owners.
pub fn conflicts<'a, 's>(
    spec: &'s ServiceSpec,
    old: Option<&ServiceSpec>,
    state: &'a State,
) -> Vec<(&'s PortConfig, Owner<'a>)> {
    let mut new = BTreeMap::<_, Vec<_>>::new();
    for (number, port) in added(spec, old).into_iter().filter_map(|port| Some((number(port)?, port))) {
        new.entry(number).or_default().push(port);
    }
    if new.is_empty() {
        return Vec::new();
    }
    let is_other = |service: &Service| service.spec.annotations.name != spec.annotations.name;
    let excludes = |(port, owner): &(&PortConfig, Owner<'_>)| match owner {
        // Ports in host mode conflict only on one node, which the scheduler avoids.
        Owner::Service(by, theirs) => {
            is_other(by) && port.overlaps(theirs) && [port.mode, theirs.mode].contains(&PublishMode::Ingress)
        }
        Owner::NodePort => !old.is_some_and(|old| old.ports().any(|own| number(own) == number(port))),
        Owner::Gateway => spec.has_routes() || state.routes().any(|(_, by)| is_other(by)),
        Owner::Cluster(_) => !port.address.is_some_and(|address| address.is_loopback()),
        Owner::Program(_, own) => own.contests(port),
    };
    let pairs = owners(state)
        .flat_map(|(number, owner)| new.get(&number).into_iter().flatten().map(move |port| (*port, owner)));
    pairs.filter(excludes).collect()
}

/// Returns the services that hold a port of the spec, or a port that the gateway needs for the spec's routes.
pub fn rivals<'a>(spec: &ServiceSpec, state: &'a State) -> Vec<&'a Service> {
    let mut found: Vec<_> = conflicts(spec, None, state).into_iter().map(|(_, owner)| owner).collect();
    if spec.has_routes() && !state.has_routes() {
        let needed = gateway_ports(state);
        found.extend(owners(state).filter(|(number, _)| needed.contains(number)).map(|(_, owner)| owner));
    }
    let services = found.into_iter().flat_map(|owner| match owner {
        Owner::Service(by, _) => vec![by],
        Owner::Gateway => state.routes().map(|(_, by)| &**by).collect(),
        Owner::NodePort | Owner::Cluster(_) | Owner::Program(..) => Vec::new(),
    });
    services.collect()
}

/// Whether the ports of a service stay closed because all its networks are internal. That is the rule of Compose. Swarm
/// publishes the ports of such a service, through the ingress network.
pub fn are_closed(spec: &ServiceSpec, state: &State) -> bool {
    let is_internal = |target: &str| {
        let network = target.parse().ok().and_then(|id| state.networks().get(id));
        network.or_else(|| state.networks().named(target)).is_some_and(|network| network.spec.internal)
    };
    spec.dialect() == Dialect::Compose && has_ports_only_on(spec, is_internal)
}

/// Whether a service has ports and networks, and `is_internal` holds for each of the networks.
pub fn has_ports_only_on(spec: &ServiceSpec, is_internal: impl Fn(&str) -> bool) -> bool {
    let networks = &spec.task.networks;
    spec.ports().next().is_some() && !networks.is_empty() && networks.iter().all(|one| is_internal(&one.target))
}

/// Returns the ports of `spec` that open something that `old` has not opened.
pub fn added<'a>(spec: &'a ServiceSpec, old: Option<&ServiceSpec>) -> Vec<&'a PortConfig> {
    let key = |port: &PortConfig, address| (port.protocol, port.published.ok_or(port.target), port.mode, address);
    let known: BTreeSet<_> = old.into_iter().flat_map(ServiceSpec::ports).map(|port| key(port, port.address)).collect();
    let is_known =
        |port: &PortConfig| [port.address, None].into_iter().any(|address| known.contains(&key(port, address)));
    spec.ports().filter(|port| !is_known(port)).collect()
}

/// Frees the ports that an update drops. The allocator would do so a moment later, but the next step of the same release
/// may need them.
pub fn release_dropped(endpoint: &mut Endpoint, spec: &ServiceSpec) {
    let key =
        |port: &PortConfig, number: Option<u16>| (port.protocol, number.ok_or(port.target), port.mode, port.address);
    let asked: BTreeSet<_> = spec.ports().map(|port| key(port, port.published.filter(|n| *n != 0))).collect();
    endpoint.ports.retain(|port| {
        let was_chosen = port.published.is_none_or(|number| crate::allocator::DYNAMIC_PORTS.contains(&number));
        asked.contains(&key(port, port.published)) || (was_chosen && asked.contains(&key(port, None)))
    });
}
