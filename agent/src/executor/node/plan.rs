//! From a task to its sandbox and its containers. Pure.

use skep_proto::labels::CONTAINER_LABEL;
use skep_proto::labels::SCRATCH_LABEL;
use skep_proto::model::cgroup::CgroupSettings;
use skep_proto::model::container::{Driver, Mount, MountKind, Privileges, VolumeOptions};
use skep_proto::model::engine::{ContainerConfig, ContainerRestart, NetworkMode, PortBinding, TaskOwner};
use skep_proto::model::identity::Identity;
use skep_proto::model::isolation::Isolation;
use skep_proto::model::kube::details::{Folder, PodDetails};
use skep_proto::model::kube::guest::EphemeralContainer;
use skep_proto::model::pod::Role;
use skep_proto::model::service::{PortConfig, PublishMode};
use skep_proto::model::stdio::{AttachedStreams, TerminalSize};
use skep_proto::model::task::{NetworkAttachment, Resources};
use skep_proto::model::{ContainerSpec, NetworkId, NodeDescription, NodeId};
use skep_proto::template::task::TaskContext;

use super::pod::folders;
use super::pod::role;
use super::termination;
use crate::executor::{ExecutorError, TaskUnit};
use skep_runner::network::{BridgeJoin, LinkedNetwork, NameLink, OverlayJoin, Sandbox, SandboxRequest};
use skep_runner::{Connection, Owner};

/// Where processes find memory that they share by name.
const SHM: &str = "/dev/shm";

/// Why a task cannot be connected to its networks.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum ConnectionError {
    #[error("network {0} cannot be combined with other networks")]
    Alone(String),
    /// It does not exist, or tasks cannot use networks of its kind.
    #[error("network {0} not found")]
    Unknown(String),
    /// The managers sent no address.
    #[error("the task has no address on network {0}")]
    NoAddress(String),
}

impl From<ConnectionError> for ExecutorError {
    fn from(error: ConnectionError) -> Self {
        Self::permanent(error.to_string())
    }
}

/// How a task is connected. `is_internal` says whether a network has no way out.
///
/// # Errors
/// When the networks exclude each other, or one of them cannot be joined.
pub fn connection(
    unit: &TaskUnit,
    node: NodeId,
    is_internal: impl Fn(NetworkId) -> bool,
) -> Result<Connection<SandboxRequest>, ConnectionError> {
    if let Some(guest) = guest(unit) {
        return Ok(Connection::Container(guest.network_of()));
    }
    if unit.spec.task.has_host_relay() {
        let request = SandboxRequest::new(Owner::Task(unit.task.id));
        let overlays = overlays(unit, node);
        return Ok(Connection::Sandbox(SandboxRequest { overlays, task_link: true, is_host_relay: true, ..request }));
    }
    let wanted = &unit.spec.task.networks;
    let alone = |name: &str| if wanted.len() == 1 { Ok(()) } else { Err(ConnectionError::Alone(name.to_owned())) };
    let mut bridge = false;
    for network in wanted {
        match network.target.as_str() {
            "host" => return alone("host").map(|()| Connection::Host),
            "none" => return alone("none").map(|()| Connection::None),
            "bridge" => bridge = true,
            id => {
                let id = id.parse().map_err(|_| ConnectionError::Unknown(id.to_owned()))?;
                if !unit.task.attachments.iter().any(|a| a.network == id && !a.addresses.is_empty()) {
                    return Err(ConnectionError::NoAddress(network.target.clone()));
                }
            }
        }
    }
    let attachments = &unit.task.attachments;
    let ingress = unit.spec.ports.iter().any(|port| port.mode == PublishMode::Ingress)
        || skep_proto::model::route::has_any(&unit.spec.service_labels);
    let host_ports = unit.spec.ports.iter().any(|port| port.mode == PublishMode::Host);
    // Without any network a task is on the default bridge, as a plain container is; published ports and routes use
    // the routing mesh.
    let bridge = bridge || (attachments.is_empty() && !ingress);
    let way_out = attachments.iter().any(|attachment| !is_internal(attachment.network));
    let default_bridge = BridgeJoin { bridge: "bridge".to_owned(), ..BridgeJoin::default() };
    Ok(Connection::Sandbox(SandboxRequest {
        overlays: overlays(unit, node),
        links: own_names(unit, node),
        bridges: if bridge { vec![default_bridge] } else { Vec::new() },
        task_link: ingress || (!bridge && (way_out || host_ports)),
        ports: unit.spec.ports.iter().filter(|port| port.mode == PublishMode::Host).map(PortBinding::from).collect(),
        dns: unit.spec.task.containers.first().and_then(|spec| spec.dns.clone()).unwrap_or_default(),
        ..SandboxRequest::new(Owner::Task(unit.task.id))
    }))
}

/// A program may listen on the address of its service's name. Others keep the virtual address, which outlasts releases.
fn own_names(unit: &TaskUnit, node: NodeId) -> Vec<NameLink> {
    if !(unit.task.owns_names && unit.spec.task.restarts_in_place) {
        return Vec::new();
    }
    let mut links = Vec::new();
    for network in &unit.spec.task.networks {
        let Ok(id) = network.target.parse() else { continue };
        let link = |alias: &String| NameLink {
            network: LinkedNetwork::Cluster(id),
            name: unit.name(node),
            alias: alias.clone(),
        };
        links.extend(network.aliases.iter().map(link));
    }
    links
}

fn guest(unit: &TaskUnit) -> Option<EphemeralContainer> {
    PodDetails::of_task(&unit.spec.task).and_then(|_| EphemeralContainer::of(&unit.spec.service_labels))
}

/// The attachments of the task, each with the task's name and its aliases there.
fn overlays(unit: &TaskUnit, node: NodeId) -> Vec<OverlayJoin> {
    let attachments = unit.task.attachments.iter();
    let with_address = attachments.filter(|a| a.addresses.iter().any(|address| address.addr().is_ipv4()));
    let join = |attachment: &NetworkAttachment| OverlayJoin {
        network: attachment.network,
        addresses: attachment.addresses.clone(),
        names: std::iter::once(unit.name(node)).chain(attachment.aliases.iter().cloned()).collect(),
    };
    with_address.map(join).collect()
}

/// The ports that the node publishes for a sandbox, with their numbers.
pub fn open_host_ports(sandbox: &Sandbox) -> Vec<PortConfig> {
    let open = |port: &PortBinding| PortConfig {
        name: String::new(),
        protocol: port.protocol,
        target: port.container_port,
        published: port.host_port,
        mode: PublishMode::Host,
        address: port.host_ip,
    };
    sandbox.ports.iter().map(open).collect()
}

/// The values that templates of a task can use. `description` is the node's.
pub fn context(unit: &TaskUnit, node: NodeId, description: &NodeDescription) -> TaskContext {
    TaskContext {
        service_id: unit.task.spec.service.to_string(),
        service_name: unit.spec.service_name.clone(),
        service_labels: unit.spec.service_labels.clone(),
        node_id: node.to_string(),
        hostname: description.hostname.clone(),
        architecture: description.platform.architecture.clone(),
        os: description.platform.os.clone(),
        task_id: unit.task.id.to_string(),
        pod_id: unit.task.pod.unwrap_or(unit.task.id).to_string(),
        task_name: unit.name(node),
        // As in Swarm, the node distinguishes the tasks of a global service.
        slot: if unit.task.slot == 0 { node.to_string() } else { unit.task.slot.to_string() },
        address: address(unit).map_or_else(String::new, |address| address.to_string()),
        node_address: description.data_path.first().map_or_else(String::new, ToString::to_string),
        nano_cpus: description.nano_cpus.unsigned_abs(),
        memory: description.memory.unsigned_abs(),
    }
}

/// The task's address on its first network.
fn address(unit: &TaskUnit) -> Option<std::net::IpAddr> {
    unit.task.attachments.iter().flat_map(|attachment| &attachment.addresses).next().map(ipnet::IpNet::addr)
}

/// The engine's configuration of container number `index`. In `spec` the templates are expanded; `hostname` is the
/// node's.
pub fn container_config(
    unit: &TaskUnit,
    mut spec: ContainerSpec,
    node: NodeId,
    index: usize,
    network: NetworkMode,
    hostname: &str,
) -> ContainerConfig {
    spec.labels.extend(unit.swarm_labels(node));
    spec.labels.extend(unit.compose_service().iter().flat_map(|service| service.labels(unit.task.slot)));
    if spec.pod.is_some() {
        spec.mounts.extend(folder_mounts(&spec, index));
        share_with_others(unit, &mut spec);
    }
    if PodDetails::of(&spec).is_some() {
        // The kubelet separates the names of an alias by tabs.
        spec.hosts.iter_mut().for_each(|line| *line = line.replace(' ', "\t"));
    }
    // The credential was for pulling the image. It must not be stored in the container's record.
    spec.registry_auth = None;
    // As for a plain container on the node's network.
    let has_host_uts = spec.host_options.as_ref().is_some_and(|options| options.host_uts);
    if (network == NetworkMode::Host || has_host_uts) && spec.hostname.is_empty() {
        hostname.clone_into(&mut spec.hostname);
    }
    let name = match index {
        0 => unit.name(node),
        _ if spec.name.is_empty() => format!("{}.{index}", unit.name(node)),
        _ => format!("{}.{}", unit.name(node), spec.name),
    };
    ContainerConfig {
        id: unit.container_id(index),
        name,
        resources: match &spec.pod {
            Some(pod) => Resources { limits: pod.limits.clone(), ..unit.spec.task.resources.clone() },
            None => unit.spec.task.resources.clone(),
        },
        cgroup: cgroup(unit, &spec),
        network,
        ports: Vec::new(),
        links: Vec::new(),
        exposed: Vec::new(),
        auto_remove: false,
        restart: ContainerRestart::No,
        privileged: spec.privileges.as_ref().is_some_and(|asked| asked.privileged),
        isolation: Isolation {
            no_shm: spec.mounts.iter().any(|mount| mount.target == SHM),
            // Any account of a namespace may have chosen a pod's image, and in Kubernetes its labels have no effect.
            distrusts_image: unit.task.distrusts_images || spec.pod.is_some(),
            ..isolation(unit, &spec, index)
        },
        stdin_once: PodDetails::of(&spec).is_some_and(|pod| pod.stdin_once) || unit.is_interactive(),
        attach: AttachedStreams::default(),
        log: unit.spec.task.log_driver.clone(),
        task: Some(TaskOwner { task: unit.task.id, service: unit.task.spec.service, node }),
        origin: Some(Box::new(super::history::origin(unit, node, index))),
        identity: if index == 0 { Identity::of(&unit.spec, unit.task.slot).map(Box::new) } else { None },
        console_size: TerminalSize::default(),
        volume_driver: String::new(),
        posted: String::new(),
        spec,
    }
}

/// The memory settings of a container. The containers that run together have equal shares of the task's reservation.
fn cgroup(unit: &TaskUnit, spec: &ContainerSpec) -> CgroupSettings {
    let task = &unit.spec.task;
    let limits = spec.pod.as_ref().map_or(&task.resources.limits, |pod| &pod.limits);
    let limit = limits.as_ref().map(|limits| limits.memory).filter(|bytes| *bytes > 0);
    let together = task.containers.iter().filter(|other| role(other) != Role::Init).count().max(1);
    let reserved = task.resources.reservations.as_ref().map_or(0, |reserved| reserved.memory);
    CgroupSettings {
        memory_reservation: (reserved / i64::try_from(together).unwrap_or(i64::MAX)).min(limit.unwrap_or(i64::MAX)),
        memory_swap: match (limit, spec.swap) {
            (Some(limit), Some(swap @ 0..)) => limit.saturating_add(swap),
            (Some(_), Some(_)) => -1,
            _ => 0,
        },
        swappiness: spec.swappiness.and_then(|value| u8::try_from(value).ok()),
        oom_score_adj: spec.oom_score_adj,
        cpu_shares: spec.host_options.as_ref().map_or(0, |options| options.cpu_shares),
        cpus: spec.host_options.as_ref().map(|options| options.cpuset.clone()).unwrap_or_default(),
        ..CgroupSettings::default()
    }
}

/// All containers of a task have the same host name, shared memory and volumes.
fn share_with_others(unit: &TaskUnit, spec: &mut ContainerSpec) {
    spec.labels.insert(CONTAINER_LABEL.to_owned(), spec.name.clone());
    if spec.hostname.is_empty() {
        spec.hostname = unit.container_id(0).short();
    }
    let sharing = unit.spec.task.containers.iter().filter(|other| role(other) != Role::Init).count();
    let has_own = role(spec) != Role::Init && !PodDetails::of(spec).is_some_and(|pod| pod.host_ipc);
    if sharing > 1 && has_own && !spec.mounts.iter().any(|mount| mount.target == SHM) {
        spec.mounts.push(in_memory("dev-shm", SHM, "size=64m,mode=1777,nosuid,nodev,noexec"));
    }
    for mount in &mut spec.mounts {
        let Some(volume) = mount.volume.as_mut().filter(|volume| volume.scratch) else { continue };
        volume.labels.insert(SCRATCH_LABEL.to_owned(), unit.task.id.to_string());
        mount.source = scratch_name(unit, &mount.source);
    }
}

/// The name on the node of a volume that lives as long as the task.
pub fn scratch_name(unit: &TaskUnit, name: &str) -> String {
    format!("{}-{name}", unit.task.id)
}

fn folder_mounts(spec: &ContainerSpec, index: usize) -> Vec<Mount> {
    let mount = |(number, folder): (usize, &Folder)| {
        let mut mount = Mount { read_only: true, ..in_memory(folders::VOLUME, &folder.target, "nosuid,nodev") };
        let subpath = format!("{}/{}", folders::path(index, number), folder.sub_path);
        subpath.trim_end_matches('/').clone_into(&mut mount.volume.get_or_insert_default().subpath);
        mount
    };
    let message = termination::of(spec).map(|file| {
        let mut mount = in_memory(folders::VOLUME, &file.path, "nosuid,nodev");
        mount.volume.get_or_insert_default().subpath = termination::file_name(index);
        mount
    });
    PodDetails::of(spec).into_iter().flat_map(|pod| pod.folders.iter().enumerate()).map(mount).chain(message).collect()
}

fn in_memory(name: &str, target: &str, options: &str) -> Mount {
    let options = [("type", "tmpfs"), ("device", "tmpfs"), ("o", options)];
    let driver = Driver {
        name: "local".to_owned(),
        options: options.map(|(key, value)| (key.to_owned(), value.to_owned())).into(),
    };
    let volume = VolumeOptions { no_copy: true, scratch: true, driver: Some(driver), ..VolumeOptions::default() };
    Mount {
        kind: MountKind::Volume,
        source: name.to_owned(),
        target: target.to_owned(),
        read_only: false,
        consistency: String::new(),
        bind: None,
        volume: Some(volume),
        tmpfs: None,
    }
}

fn isolation(unit: &TaskUnit, spec: &ContainerSpec, index: usize) -> Isolation {
    let Privileges { no_new_privileges, seccomp_unconfined, apparmor_unconfined, privileged: _, devices, selinux: _ } =
        spec.privileges.clone().unwrap_or_default();
    let security_options = apparmor_unconfined.then(|| "apparmor=unconfined".to_owned()).into_iter().collect();
    let options = spec.host_options.as_deref().cloned().unwrap_or_default();
    let (by_name, devices): (Vec<_>, _) = devices.into_iter().partition(|device| device.is_cdi());
    let own = Isolation {
        cdi_devices: by_name.into_iter().map(|device| device.host).collect(),
        no_new_privileges,
        seccomp_unconfined,
        devices,
        security_options,
        host_pid: options.host_pid,
        host_ipc: options.host_ipc,
        host_uts: options.host_uts,
        host_cgroups: options.host_cgroups.then_some(true),
        system_paths_unconfined: options.system_paths_unconfined,
        device_rules: options.device_rules,
        domainname: options.domainname,
        annotations: options.annotations,
        ..Isolation::default()
    };
    let Some(pod) = PodDetails::of(spec) else { return own };
    // The container that starts first, of those that stay, has the processes of all.
    let first_of = |wanted| unit.spec.task.containers.iter().position(|other| role(other) == wanted);
    let first = first_of(Role::Sidecar).or(first_of(Role::Main));
    let pid_of = first.filter(|first| pod.shares_processes && *first != index && role(spec) != Role::Init);
    Isolation {
        host_pid: pod.host_pid,
        host_ipc: pod.host_ipc,
        pid_of: pid_of.map(|first| unit.container_id(first)).or_else(|| guest(unit)?.processes_of()),
        domainname: pod.domain.clone(),
        ..own
    }
}

#[cfg(test)]
mod tests {
    use std::sync::Arc;

    use skep_proto::model::service::Protocol;
    use skep_proto::model::task::NetworkAttachmentSpec;

    use super::*;
    use crate::test_support::{NODE, unit};

    fn on(networks: &[&str], ports: &[PublishMode]) -> TaskUnit {
        let mut unit = unit(1);
        let spec = Arc::make_mut(&mut unit.spec);
        spec.task.networks = networks
            .iter()
            .map(|target| NetworkAttachmentSpec { target: (*target).to_owned(), ..NetworkAttachmentSpec::default() })
            .collect();
        spec.ports = ports
            .iter()
            .map(|mode| PortConfig {
                name: String::new(),
                protocol: Protocol::Tcp,
                target: 80,
                published: Some(8080),
                mode: *mode,
                address: None,
            })
            .collect();
        unit.task.attachments = networks
            .iter()
            .filter_map(|target| target.parse().ok())
            .map(|network| NetworkAttachment {
                network,
                addresses: vec!["10.0.1.5/24".parse().unwrap()],
                aliases: Vec::new(),
            })
            .collect();
        unit
    }

    #[test]
    fn networks_and_ports_decide_how_a_sandbox_is_connected() {
        let open = NetworkId(1).to_string();
        let closed = NetworkId(2).to_string();
        let sandbox = |bridge: bool, task_link| Ok(Connection::Sandbox((usize::from(bridge), task_link)));
        use PublishMode::{Host, Ingress};
        let rows: [(&[&str], &[PublishMode], _); 11] = [
            (&[], &[], sandbox(true, false)),
            (&[], &[Host], sandbox(true, false)),
            (&[], &[Ingress], sandbox(false, true)),
            (&["bridge"], &[Ingress], sandbox(true, true)),
            (&[&open], &[], sandbox(false, true)),
            (&[&closed], &[], sandbox(false, false)),
            (&[&closed], &[Ingress], sandbox(false, true)),
            (&[&closed], &[Host], sandbox(false, true)),
            (&["host"], &[], Ok(Connection::Host)),
            (&["none"], &[], Ok(Connection::None)),
            (&["host", "bridge"], &[], Err(ConnectionError::Alone("host".into()))),
        ];
        for (networks, ports, expected) in rows {
            let connection = connection(&on(networks, ports), NODE, |n| n == NetworkId(2)).map(|found| match found {
                Connection::Sandbox(request) => Connection::Sandbox((request.bridges.len(), request.task_link)),
                Connection::Host => Connection::Host,
                Connection::None => Connection::None,
                Connection::Container(other) => Connection::Container(other),
            });
            assert_eq!(connection, expected, "{networks:?} {ports:?}");
        }
    }

    /// The network layer compares the request with the sandbox that an earlier process made.
    #[test]
    fn a_sandbox_has_the_tasks_names_and_host_ports() {
        let mut unit = on(&[&NetworkId(1).to_string()], &[PublishMode::Host, PublishMode::Ingress]);
        unit.task.attachments[0].aliases = vec!["web".into()];
        let Ok(Connection::Sandbox(request)) = connection(&unit, NODE, |_| false) else { panic!("no sandbox") };
        assert_eq!(request.owner, Owner::Task(unit.task.id));
        assert_eq!(request.overlays[0].names, [unit.name(NODE), "web".into()]);
        assert_eq!(request.ports, [PortBinding::from(&unit.spec.ports[0])]);
    }

    #[test]
    fn a_network_without_an_address_is_refused_by_name() {
        let mut unit = on(&[&NetworkId(1).to_string()], &[]);
        unit.task.attachments.clear();
        let error = connection(&unit, NODE, |_| false).unwrap_err();
        assert_eq!(error.to_string(), format!("the task has no address on network {}", NetworkId(1)));
    }

    #[test]
    fn a_tasks_container_has_swarms_name_id_and_labels() {
        let spec = |unit: &TaskUnit| unit.spec.task.containers[0].clone();
        let config =
            container_config(&unit(1), unit(1).spec.task.containers[0].clone(), NODE, 0, NetworkMode::Host, "n1");
        let id = unit(1).task.id;
        assert_eq!(config.name, format!("web.1.{id}"));
        assert_eq!(config.id, skep_proto::model::ContainerId::of_task(id, 0));
        assert_eq!(config.spec.labels["com.docker.swarm.task.name"], config.name);
        assert_eq!(config.spec.labels["com.docker.swarm.node.id"], NODE.to_string());
        assert_eq!(config.spec.labels["com.docker.swarm.task"], "");
        let mut global = unit(1);
        global.task.slot = 0;
        assert_eq!(
            container_config(&global, spec(&global), NODE, 0, NetworkMode::Host, "n1").name,
            format!("web.{NODE}.{id}")
        );
    }

    #[test]
    fn a_tasks_memory_settings_reach_its_container() {
        use skep_proto::model::task::{Limits, Reservations};
        let mut unit = unit(1);
        Arc::make_mut(&mut unit.spec).task.resources = Resources {
            limits: Some(Limits { memory: 100, ..Limits::default() }),
            reservations: Some(Reservations { memory: 64, ..Reservations::default() }),
        };
        let spec = ContainerSpec { oom_score_adj: -500, swap: Some(20), swappiness: Some(0), ..Default::default() };
        let wanted = CgroupSettings {
            memory_reservation: 64,
            memory_swap: 120,
            swappiness: Some(0),
            oom_score_adj: -500,
            ..CgroupSettings::default()
        };
        assert_eq!(container_config(&unit, spec, NODE, 0, NetworkMode::Host, "n1").cgroup, wanted);
    }
}
