//! What a node is sent of each object.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use skep_proto::model::awaited_ports::AwaitedPorts;
use skep_proto::model::compose::ComposeService;
use skep_proto::model::kube::order::Order;
use skep_proto::model::pre_deploy;
use skep_proto::model::service::UpdateState;
use skep_proto::model::service::{EndpointMode, EndpointSpec, PublishMode};
use skep_proto::model::session::{AssignedTask, SpecKey};
use skep_proto::model::task::NetworkAttachment;
use skep_proto::model::view::{EndpointAddress, EndpointView, OverlayNetwork, Peer, ServiceView};
use skep_proto::model::{Network, NetworkId, Node, NodeId, NodeState, Service, ServiceMode, ServiceSpec, TaskState};
use skep_proto::template::task::{TaskContext, expand_text, is_template};

use super::{TaskFacts, stored};
use crate::store::State;

/// Option that turns encryption off, as in Swarm.
const OPTION_ENCRYPTED: &str = "encrypted";
const OPTION_MTU: &str = "com.docker.network.driver.mtu";

/// What `node` is sent of a task that is assigned to it. A task stays assigned after it has exited, so that its
/// container is kept until the task is removed.
pub fn assigned(view: &State, task: &TaskFacts, node: NodeId) -> Option<AssignedTask> {
    let service = task.service?;
    if task.node != Some(node) || task.state < TaskState::Assigned {
        return None;
    }
    Some(AssignedTask {
        id: task.id,
        spec: SpecKey { service, version: task.spec_version },
        slot: task.slot,
        desired: task.desired,
        observed: task.state,
        // The service's aliases resolve to the service, on the task's own node too.
        attachments: task
            .attachments
            .iter()
            .map(|own| NetworkAttachment { aliases: Vec::new(), ..own.clone() })
            .collect(),
        pod: task.pod,
        // The containers of a prepared task refer to their volumes, and fail without them.
        recorded_volumes: if task.state < TaskState::Ready {
            stored::recorded_volumes(view, task.handle)
        } else {
            Vec::new()
        },
        awaited: awaited(view, task),
        owns_names: view.services().get(service).is_some_and(|service| is_single(&service.spec)),
        distrusts_images: task.state < TaskState::Running && stored::distrusts_images(view, service),
    })
}

/// Whether the service has a single task that owns the service's names. With `dnsrr` the names resolve to the tasks'
/// addresses anyway, and must keep doing so when replicas are added.
fn is_single(spec: &ServiceSpec) -> bool {
    spec.task.restarts_in_place
        && spec.mode == ServiceMode::Replicated { replicas: 1 }
        && spec.endpoint.as_ref().is_none_or(|endpoint| endpoint.mode == EndpointMode::Vip)
}

/// Returns the ports on which a task must listen to count as ready. Routes may change without a new spec, so they are
/// read from the service and not from the task's spec.
fn awaited(view: &State, task: &TaskFacts) -> Option<AwaitedPorts> {
    if !may_start(view, task) || pre_deploy::is_step(task.spec_version) {
        return None;
    }
    let service = view.services().get(task.service?)?;
    let is_new = task.state < TaskState::Running;
    if service.spec_version == task.spec_version {
        // A new service has no update status, but counts as updating: it may have taken its ports from a renamed
        // service.
        let is_updating = service
            .update_status
            .as_ref()
            .map_or(service.previous.is_none(), |status| status.state == UpdateState::Updating);
        let awaited = AwaitedPorts::of(&service.spec, is_updating && is_new)?;
        return Some(if is_updating { awaited.with_pages(&service.spec) } else { awaited });
    }
    // A task whose spec was superseded or rolled back keeps waiting for its ports, or it would count as ready without
    // listening.
    match &service.previous {
        Some(previous) if previous.spec_version == task.spec_version => AwaitedPorts::of(&previous.spec, is_new),
        Some(_) | None => AwaitedPorts::of(
            &stored::service_as_of(view, SpecKey { service: service.id, version: task.spec_version })?.spec,
            is_new,
        ),
    }
}

/// Whether the task's container has yet to start, is starting, or may be restarted in place.
pub fn may_start(view: &State, task: &TaskFacts) -> bool {
    let restarts =
        || task.service.and_then(|id| view.services().get(id)).is_some_and(|own| own.spec.task.restarts_in_place);
    task.state < TaskState::Running || (task.state == TaskState::Running && restarts())
}

/// Whether a change of a task only records progress that its node has reported.
pub fn is_echo(old: &TaskFacts, new: &TaskFacts) -> bool {
    (old.id, old.node, old.desired, old.spec_version) == (new.id, new.node, new.desired, new.spec_version)
        && (TaskState::Assigned..new.state).contains(&old.state)
        && !new.state.is_terminal()
}

/// Whether the task has not terminated and has not been asked to stop. Only then does its node need the task's secrets.
pub fn is_live(task: &AssignedTask) -> bool {
    task.desired <= TaskState::Running && !task.observed.is_terminal()
}

/// Whether a task that must stop should first be withdrawn from new connections. A task of a removed service is not,
/// because no other task takes over.
pub fn may_drain(view: &State, task: &TaskFacts) -> bool {
    let service_stays =
        || task.service.and_then(|id| view.services().get(id)).is_some_and(|service| !service.pending_delete);
    is_draining(view, task) && service_stays()
}

/// Whether a task that may have had connections has been asked to stop.
pub fn is_draining(view: &State, task: &TaskFacts) -> bool {
    task.desired > TaskState::Running
        && (task.state == TaskState::Running || (task.state == TaskState::Starting && is_reachable_early(view, task)))
}

/// Whether the task needs its networks on `node`.
pub fn is_placed(task: &TaskFacts, node: NodeId) -> bool {
    task.node == Some(node) && task.state >= TaskState::Assigned && !task.state.is_terminal()
}

/// What other nodes are sent of a task. It is sent from its assignment on, so that it is reachable while it starts, and
/// until it exits, so that its connections can drain. It receives new connections only while it runs and has not been
/// asked to stop.
///
/// A task without an address on a network is sent only if `by_mesh` is set.
pub fn endpoint(view: &State, task: &TaskFacts, by_mesh: bool) -> Option<EndpointView> {
    let node = task.node?;
    if task.state < TaskState::Assigned || task.state.is_terminal() {
        return None;
    }
    let addresses: Vec<EndpointAddress> = task
        .attachments
        .iter()
        .flat_map(|attachment| {
            attachment.addresses.iter().map(|address| EndpointAddress {
                network: attachment.network,
                address: *address,
                // The service's aliases resolve to the service.
                aliases: if task.service.is_some() { Vec::new() } else { attachment.aliases.clone() },
                names: own_names(view, task, attachment.network),
            })
        })
        .collect();
    let mesh = if by_mesh { task.mesh } else { None };
    if addresses.is_empty() && mesh.is_none() {
        return None;
    }
    let is_step = pre_deploy::is_step(task.spec_version);
    Some(EndpointView {
        task: task.id,
        service: task.service,
        node,
        name: container_name(view, task)?,
        addresses,
        mesh,
        serving: task.state == TaskState::Running
            && task.desired <= TaskState::Running
            && !is_step
            && view.nodes().get(node).is_none_or(|node| !node.unready().contains(&task.id)),
        spec_version: task.spec_version,
        is_canary: false,
        is_starting: task.state >= TaskState::Starting
            && task.desired == TaskState::Running
            && may_start(view, task)
            && !is_step
            && is_reachable_early(view, task),
    })
}

fn is_reachable_early(view: &State, task: &TaskFacts) -> bool {
    task.service.and_then(|id| view.services().get(id)).is_some_and(|service| {
        let label = service.spec.annotations.labels.get(skep_proto::labels::REACHABLE_LABEL);
        label.map_or(service.spec.task.restarts_in_place, |when| when == "started")
    })
}

/// During a canary release and its rollback, only tasks of the earlier spec serve.
pub fn set_aside_canary(view: &State, task: &TaskFacts, endpoint: &mut EndpointView) {
    let Some(service) = task.service.and_then(|id| view.services().get(id)) else { return };
    if service.canary.is_some_and(|canary| canary.stable != task.spec_version) {
        endpoint.is_canary = std::mem::take(&mut endpoint.serving) && task.spec_version == service.spec_version;
    }
}

/// Whether a task that nothing could replace is on a lost node, whose host does not answer either.
pub fn is_stranded(view: &State, task: &TaskFacts) -> bool {
    let is_gone = |node: &Arc<Node>| node.state == NodeState::Down && !node.host_answers();
    (task.state, task.desired) == (TaskState::Running, TaskState::Running)
        && task.service.is_some()
        && task.node.and_then(|node| view.nodes().get(node)).is_some_and(is_gone)
}

/// The names of a single task on a network: the name that Compose gives its container, and the aliases that contain the
/// slot.
fn own_names(view: &State, task: &TaskFacts, network: NetworkId) -> Vec<String> {
    if pre_deploy::is_step(task.spec_version) {
        return Vec::new();
    }
    let Some(service) = task.service.and_then(|id| view.services().get(id)) else { return Vec::new() };
    // The name of a member belongs to the task that holds the member. A task that is only prepared does not hold it
    // yet.
    if task.desired == TaskState::Ready && Order::of(&service.spec).members.is_some() {
        return Vec::new();
    }
    let of_compose = ComposeService::of(&service.spec).and_then(|own| own.numbered_name(task.slot));
    // This runs for each task, and most services have no alias with a template. So network ids are parsed only for
    // attachments that have one.
    let with_template = service.spec.task.networks.iter().filter(|spec| spec.aliases.iter().any(|a| is_template(a)));
    let attachments = with_template.filter(|spec| spec.target.parse() == Ok(network));
    let mut templates = attachments.flat_map(|spec| &spec.aliases).filter(|alias| is_template(alias)).peekable();
    if templates.peek().is_none() {
        return of_compose.into_iter().collect::<Vec<_>>();
    }
    let context = TaskContext::of_slot(&service.spec.annotations.name, task.slot);
    // A template that cannot be expanded names no task.
    templates.filter_map(|alias| expand_text(alias, &context).ok()).chain(of_compose).collect()
}

/// Docker's name of a task's container: `web.1.TASK`, and `web.NODE.TASK` for a global service.
fn container_name(view: &State, task: &TaskFacts) -> Option<String> {
    let Some(service) = task.service else { return task.name.clone() };
    let service = view.services().get(service)?;
    let name = &service.spec.annotations.name;
    Some(match (task.slot, task.node) {
        (0, Some(node)) => format!("{name}.{node}.{}", task.id),
        (slot, _) => format!("{name}.{slot}.{}", task.id),
    })
}

/// Whether every node publishes ports of this service or routes to it, or did so until the service was removed.
/// Connections to these ports continue while the tasks of a removed service stop. New connections find no port, because
/// nodes are no longer sent the service.
pub fn is_in_mesh(service: &Service) -> bool {
    service.endpoint.ports.iter().any(|port| port.mode == PublishMode::Ingress && port.published.is_some())
        || service.spec.order.is_some_and(|order| order.is_in_mesh)
        || service.spec.has_routes()
}

/// Whether a node with these networks resolves or publishes this service.
pub fn is_visible(service: &Service, networks: &BTreeSet<NetworkId>) -> bool {
    is_in_mesh(service) || networks_of(service).any(|network| networks.contains(&network))
}

/// Networks of the service: those of its virtual addresses, and those that its spec names.
pub fn networks_of(service: &Service) -> impl Iterator<Item = NetworkId> + '_ {
    let virtual_ips = service.endpoint.virtual_ips.iter().map(|vip| vip.network);
    let specified = service.spec.task.networks.iter().filter_map(|spec| spec.target.parse().ok());
    virtual_ips.chain(specified)
}

/// What a node with `networks` is sent of a service.
pub fn service_view(service: &Service, networks: &BTreeSet<NetworkId>) -> ServiceView {
    let aliases: BTreeMap<NetworkId, Vec<String>> = service
        .spec
        .task
        .networks
        .iter()
        .filter(|spec| !spec.aliases.is_empty())
        .filter_map(|spec| {
            let own = spec.aliases.iter().filter(|alias| !is_template(alias)).cloned().collect();
            Some((spec.target.parse().ok()?, own))
        })
        .filter(|(network, _)| networks.contains(network))
        .collect();
    let vips = service.endpoint.virtual_ips.iter().filter(|vip| networks.contains(&vip.network));
    let spec: Option<&EndpointSpec> = service.endpoint.spec.as_ref().or(service.spec.endpoint.as_ref());
    ServiceView {
        id: service.id,
        name: service.spec.annotations.name.clone(),
        mode: spec.map(|spec| spec.mode).unwrap_or_default(),
        virtual_ips: vips.copied().collect(),
        aliases,
        ports: service.endpoint.ports.clone(),
        // Read redirects from the spec. They need no allocation, so the allocator's copy of the spec may lack them.
        redirects: service.spec.endpoint.as_ref().map(|spec| spec.redirects.clone()).unwrap_or_default(),
    }
}

/// What a node is sent of a network; `None` until the allocator has allocated it. `data_path_port` is the cluster's.
pub fn overlay(network: &Network, data_path_port: u16) -> Option<OverlayNetwork> {
    let options = &network.spec.driver.options;
    Some(OverlayNetwork {
        id: network.id,
        name: network.spec.annotations.name.clone(),
        vni: network.vni?,
        subnets: network.subnets.clone(),
        internal: network.spec.internal,
        encrypted: options.get(OPTION_ENCRYPTED).is_none_or(|value| value != "false"),
        mtu: options.get(OPTION_MTU).and_then(|value| value.parse().ok()),
        port: data_path_port,
    })
}

/// What a node is sent of another node, or of itself; `None` until that node has reported its addresses. A node that is
/// down stays a peer, because its tasks may still run.
pub fn peer(node: &Node) -> Option<Peer> {
    let data_path = node.description.data_path.clone();
    let wireguard = node.description.wireguard.clone();
    let ipv4_only = node.description.ipv4_only;
    let serves_api = node.manager.is_some() && node.state != NodeState::Down;
    let peer = Peer {
        node: node.id,
        index: node.index,
        data_path,
        wireguard,
        ipv4_only,
        serves_api,
        boot: node.description.boot,
    };
    (!peer.data_path.is_empty()).then_some(peer)
}
