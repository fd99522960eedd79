//! Objects for the store. Network N has the subnet 10.N.0.0/16.

use ipnet::IpNet;
use skep_proto::model::cluster::{JoinTokens, RootCa};
use skep_proto::model::network::{NetworkSpec, Subnet};
use skep_proto::model::service::{Endpoint, EndpointMode, EndpointSpec, PortConfig, Protocol, PublishMode, VirtualIp};
use skep_proto::model::version::CLUSTER_VERSION;

use super::*;

pub fn cluster() -> Cluster {
    Cluster {
        id: ClusterId(1),
        meta: Meta::default(),
        spec: ClusterSpec::default(),
        root_ca: RootCa { certificates: "-".into(), key: "-".into() },
        join_tokens: JoinTokens::default(),
        address_pools: vec![],
        subnet_size: 24,
        data_path_port: 4789,
        format: 1,
        unlock: None,
        rotation: None,
        ingress_removed: false,
        backup_targets: Vec::new(),
        state_backups: None,
        gateway: None,
        infra: None,
    }
}

pub fn node(id: u128) -> Node {
    Node {
        id: NodeId(id),
        meta: Meta::default(),
        spec: NodeSpec {
            annotations: Annotations::default(),
            role: NodeRole::Worker,
            availability: Availability::Active,
        },
        index: u16::try_from(id).unwrap(),
        description: description(id),
        state: NodeState::Ready,
        message: String::new(),
        address: Some(address(id)),
        manager: None,
    }
}

pub fn address(id: u128) -> IpAddr {
    std::net::Ipv4Addr::from(0x0a00_0000 + u32::try_from(id).unwrap()).into()
}

pub fn description(id: u128) -> NodeDescription {
    NodeDescription {
        hostname: format!("n{id}"),
        data_path: vec![address(id)],
        cluster_version: CLUSTER_VERSION,
        ..NodeDescription::default()
    }
}

pub fn network(id: u128) -> Network {
    let subnet = Subnet {
        subnet: format!("10.{id}.0.0/16").parse().unwrap(),
        range: None,
        gateway: format!("10.{id}.0.1").parse().unwrap(),
    };
    Network {
        id: NetworkId(id),
        meta: Meta::default(),
        spec: NetworkSpec { annotations: named(&format!("net{id}")), ..NetworkSpec::default() },
        vni: Some(4096 + u32::try_from(id).unwrap()),
        subnets: vec![subnet],
        pending_delete: false,
    }
}

pub fn named<L: Default>(name: &str) -> Annotations<L> {
    Annotations { name: name.into(), ..Annotations::default() }
}

/// A service on `networks`; published in the mesh when `port` says so.
pub fn service(id: u128, networks: &[u128], port: Option<u16>) -> Service {
    let ports = port.map(|port| PortConfig {
        name: String::new(),
        protocol: Protocol::Tcp,
        target: 80,
        published: Some(port),
        mode: PublishMode::Ingress,
        address: None,
    });
    let ports: Vec<PortConfig> = ports.into_iter().collect();
    let vip = |network: &u128| VirtualIp {
        network: NetworkId(*network),
        address: format!("10.{network}.{}.{}/16", 128 + id / 256, id % 256).parse().unwrap(),
    };
    Service {
        id: ServiceId(id),
        meta: Meta::default(),
        spec: ServiceSpec {
            annotations: named(&format!("s{id}")),
            task: TaskSpec::default(),
            mode: ServiceMode::Replicated { replicas: 1 },
            update: None,
            rollback: None,
            endpoint: None,
            order: None,
            storage: None,
        },
        spec_version: 1,
        previous: None,
        endpoint: Endpoint {
            spec: Some(EndpointSpec { mode: EndpointMode::Vip, ports: ports.clone(), ..EndpointSpec::default() }),
            ports,
            virtual_ips: networks.iter().map(vip).collect(),
        },
        update_status: None,
        pending_delete: false,
        runs: None,
        canary: None,
        decision: None,
        clearance: None,
    }
}

/// A task as the planners and its node leave it.
#[derive(Debug, Clone)]
pub struct NewTask {
    pub id: TaskId,
    pub service: ServiceId,
    /// `None` for the service's present spec.
    pub spec_version: Option<u64>,
    pub slot: u32,
    /// Ignored for a state before assigned.
    pub node: NodeId,
    pub networks: Vec<u128>,
    pub desired: TaskState,
    pub state: TaskState,
    pub mesh: Option<IpAddr>,
}

/// The task in that slot of a service, assigned to a node.
pub fn task(slot: u32, service: u128, on: u128, networks: &[u128]) -> NewTask {
    NewTask {
        id: task_id(slot),
        service: ServiceId(service),
        spec_version: None,
        slot,
        node: NodeId(on),
        networks: networks.to_vec(),
        desired: TaskState::Running,
        state: TaskState::Assigned,
        mesh: None,
    }
}

pub fn task_id(slot: u32) -> TaskId {
    TaskId(1000 + u128::from(slot))
}

/// The address of the task in that slot.
pub fn task_address(network: u128, slot: u32) -> IpNet {
    format!("10.{network}.{}.{}/16", 1 + slot / 256, slot % 256).parse().unwrap()
}
