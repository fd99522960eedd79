//! Asks nodes which ports accept connections before an update, and which pages work, so that those of new tasks must too.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;

use skep_core::apply::{ApplyChange, Object, Takeover};
use skep_core::view::View;
use skep_operations::Surveys;
use skep_operations::listeners::{answered, dead_routes, listening};
use skep_proto::model::awaited_ports::{AwaitedPorts, Page};
use skep_proto::model::dependency::{Condition, Dependency};
use skep_proto::model::service::{PortConfig, Protocol, PublishMode};
use skep_proto::model::stack::plan::{Loss, LossKind};
use skep_proto::model::stack::wanted::Wanted;
use skep_proto::model::{Service, ServiceSpec, TaskState};

use super::ServiceStatus;

/// How long a silent node may keep a verdict from its client.
const ROUTE_CHECK_TIMEOUT: Duration = Duration::from_secs(2);
/// A program may open another port a moment before that of its route.
const OTHER_PORT_AFTER: Duration = Duration::from_secs(3);

/// The port of a route, before and after a change.
struct MovedPort {
    from: u16,
    to: u16,
}

/// Adds the awaited ports to the specs of `changes`. A new service inherits those of the one whose port it takes,
/// and a service in the network namespace of another one is judged by the ports of that namespace.
pub async fn record(surveys: &dyn Surveys, state: &View, takeover: &Takeover, changes: &mut [ApplyChange]) {
    let published: Vec<_> =
        state.services().into_iter().filter(|service| service.spec.ports().next().is_some()).collect();
    let mut updates = Vec::new();
    for change in changes {
        let Object::Service { spec, .. } = &mut change.wanted else { continue };
        let is_before = |old: &&Arc<Service>| {
            let in_mesh = old.spec.ports().filter(|port| port.mode == PublishMode::Ingress);
            old.spec.annotations.name == change.name || { in_mesh }
                .any(|port| spec.ports().any(|own| own.overlaps(port)))
        };
        updates.push((published.iter().filter(is_before).cloned().collect::<Vec<_>>(), &mut **spec));
    }
    let owner = |spec: &ServiceSpec| state.service_named(spec.task.shared_network()?);
    let before = updates.iter().flat_map(|(before, spec)| before.iter().cloned().chain(owner(spec)));
    let before: Vec<_> = before.map(|old| old.id).collect();
    let services = state.services();
    let owners: BTreeSet<_> = services.iter().filter_map(|service| service.spec.task.shared_network()).collect();
    let changed_owners = updates.iter().filter(|(_, spec)| owners.contains(spec.annotations.name.as_str()));
    let next_owners: BTreeMap<_, _> =
        changed_owners.map(|(_, spec)| (spec.annotations.name.clone(), (**spec).clone())).collect();
    let mut open = listening(surveys, state, before).await;
    // A task that listens on nothing may just have restarted, so it says as little as a task that does not run.
    open.retain(|_, ports| !ports.is_empty());
    let of_compose = crate::takeover::listening(takeover, surveys).await;
    for (before, spec) in updates {
        let mut ports: BTreeSet<_> =
            before.iter().flat_map(|old| awaited(&old.spec, spec, open.get(&old.id))).collect();
        let accepted = |port: &&PortConfig| {
            port.protocol == Protocol::Tcp && port.published.is_some_and(|own| of_compose.contains(&own))
        };
        ports.extend(spec.ports().filter(accepted).map(|port| port.target));
        // The services that listen in its namespace may start only once it is ready. With Swarm's life cycle all do.
        let name = spec.annotations.name.as_str();
        let is_awaited = || services.iter().any(|other| waits_in_network_of(&other.spec, name));
        if owners.contains(name) && (!spec.task.restarts_in_place || is_awaited()) {
            ports.clear();
        }
        if let Some(owner) = owner(spec)
            && spec.task.restarts_in_place
        {
            let next = next_owners.get(&owner.spec.annotations.name).map_or(&owner.spec, |spec| spec);
            ports.extend(awaited_in_network(&owner.spec, next, open.get(&owner.id)));
        }
        if let Some(update) = &mut spec.update {
            update.awaited_ports = ports.into_iter().collect();
        }
    }
}

fn waits_in_network_of(spec: &ServiceSpec, owner: &str) -> bool {
    let is_for_health = |one: &Dependency| one.service == owner && one.condition == Condition::Healthy;
    spec.task.shared_network() == Some(owner) && spec.dependencies().iter().any(is_for_health)
}

/// Adds to the specs of `changes` the pages that their services answer now.
pub async fn record_pages(surveys: &dyn Surveys, state: &View, changes: &mut [ApplyChange]) {
    let judged = changes.iter().filter(|change| change.service().is_some_and(ServiceSpec::is_judged_by_answers));
    let before: Vec<_> = judged.filter_map(|change| state.service_named(&change.name)).collect();
    if before.is_empty() {
        return;
    }
    let answered = answered(surveys, state, &before).await;
    for change in changes {
        let Object::Service { spec, .. } = &mut change.wanted else { continue };
        let Some(routes) = state.service_named(&change.name).and_then(|old| answered.get(&old.id)) else { continue };
        let pages = Page::all(spec).filter(|page| routes.contains(&page.route)).collect();
        if let Some(update) = &mut spec.update {
            update.awaited_pages = pages;
        }
    }
}

/// The routes and published ports that work, and would lead to a port on which the present tasks do not listen. Each is a
/// loss if the plan keeps those tasks.
pub async fn misdirected(surveys: &dyn Surveys, state: &View, wanted: &Wanted) -> Vec<Loss> {
    let all = wanted.services.iter().filter_map(|(name, spec)| Some((state.service_named(name)?, spec)));
    let moved: Vec<_> = all
        .filter(|(old, new)| {
            old.spec.ports().any(|port| new.ports().any(|own| own.overlaps(port) && own.target != port.target))
                || !rerouted(&old.spec, new).is_empty()
        })
        .collect();
    let before: Vec<_> = moved.iter().map(|(old, _)| old.id).collect();
    let open = listening(surveys, state, before).await;
    let loss = |(old, new): (Arc<Service>, &ServiceSpec)| {
        let name = &new.annotations.name;
        let open = open.get(&old.id)?;
        let routed = rerouted(&old.spec, new).into_iter().filter(|port| open.contains(&port.from)).map(|port| port.to);
        let port = awaited(&old.spec, new, Some(open)).into_iter().chain(routed).find(|port| !open.contains(port))?;
        let numbers: Vec<_> = open.iter().map(u16::to_string).collect();
        let message = format!(
            "{name} does not listen on port {port}{}, so a route or published port would stop working",
            if open.is_empty() {
                String::new()
            } else {
                format!(" but on {}", skep_proto::text::listed(&numbers, "and"))
            }
        );
        Some(Loss::new(LossKind::Service, name, name, message))
    };
    moved.into_iter().filter_map(loss).collect()
}

/// Notes the routes that lead to a closed port. A release succeeds with one if it keeps the tasks, or they are healthy.
pub async fn note_dead_routes(surveys: &dyn Surveys, state: &View, services: &mut [ServiceStatus]) {
    let ready = services.iter().filter(|status| status.is_ready());
    let ready: Vec<_> = ready.filter_map(|status| state.service_named(&status.name)).collect();
    let dead = tokio::time::timeout(ROUTE_CHECK_TIMEOUT, dead_routes(surveys, state, ready)).await.unwrap_or_default();
    for status in services {
        if let Some(route) = dead.get(&status.name) {
            status.trouble = format!("but the route {route}: end the route with {}", route.corrections());
        }
    }
}

/// Names the port that a new task listens on, while its route leads to another.
pub async fn note_other_ports(surveys: &dyn Surveys, state: &View, services: &mut [ServiceStatus]) {
    let is_late = |service: &Arc<Service>| {
        let mut tasks = state.tasks_of(service.id).into_iter().filter(|task| task.spec_version == service.spec_version);
        let is_alive = |task: &skep_proto::model::Task| task.in_place().is_none_or(|own| own.last_crash().is_none());
        tasks.any(|task| {
            task.status.state == TaskState::Starting
                && is_alive(&task)
                && state.now() >= task.meta.updated_at.after(OTHER_PORT_AFTER)
        })
    };
    let unready = services.iter().filter(|status| !status.is_ready());
    let late: Vec<_> = unready.filter_map(|status| state.service_named(&status.name)).filter(is_late).collect();
    let dead = tokio::time::timeout(ROUTE_CHECK_TIMEOUT, dead_routes(surveys, state, late)).await.unwrap_or_default();
    for status in services {
        if let Some(route) = dead.get(&status.name) {
            status.trouble = route.while_starting();
        }
    }
}

/// The old and the new port of each route that gets another.
fn rerouted(old: &ServiceSpec, new: &ServiceSpec) -> Vec<MovedPort> {
    let ports = |spec: &ServiceSpec| {
        spec.forwarded_routes().map(|route| (route.address(), route.port)).collect::<BTreeMap<_, _>>()
    };
    let before = ports(old);
    ports(new)
        .into_iter()
        .filter_map(|(address, to)| Some(MovedPort { from: *before.get(&address)?, to }))
        .filter(|port| port.from != port.to)
        .collect()
}

/// The ports that a service must keep open in the network namespace of another one, which changes from `old` to `new`:
/// the published ports and the ports of routes that accept now.
pub(super) fn awaited_in_network(old: &ServiceSpec, new: &ServiceSpec, open: Option<&BTreeSet<u16>>) -> Vec<u16> {
    let routed = AwaitedPorts::of(new, false).into_iter().flat_map(|awaited| awaited.ports);
    awaited(old, new, open)
        .into_iter()
        .chain(routed.filter(|port| open.is_some_and(|open| open.contains(port))))
        .collect()
}

/// `open` are the ports of a task of `old`. Without such a task, what its own update awaited still counts.
pub(super) fn awaited(old: &ServiceSpec, new: &ServiceSpec, open: Option<&BTreeSet<u16>>) -> Vec<u16> {
    let known: BTreeSet<_> = old.update.iter().flat_map(|update| update.awaited_ports.iter().copied()).collect();
    let is_tcp = |port: &&PortConfig| port.protocol == Protocol::Tcp;
    let accepting: Vec<_> =
        old.ports().filter(is_tcp).filter(|port| open.unwrap_or(&known).contains(&port.target)).collect();
    let accepted = |port: &&PortConfig| accepting.iter().any(|old| old.target == port.target || old.overlaps(port));
    new.ports().filter(is_tcp).filter(accepted).map(|port| port.target).collect::<BTreeSet<_>>().into_iter().collect()
}
