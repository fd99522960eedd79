//! Incremental updates give the same result as planning the whole view.

use std::collections::{BTreeMap, BTreeSet};
use std::net::{IpAddr, Ipv4Addr, Ipv6Addr};

use ipnet::IpNet;
use proptest::prelude::*;
use skep_proto::model::service::{EndpointMode, PortConfig, Protocol, PublishMode, VirtualIp};
use skep_proto::model::view::{EndpointAddress, EndpointView, NetworkView, Peer, ServiceView};
use skep_proto::model::{NetworkId, NodeId, ServiceId, TaskId};

use super::change::{Backends, ViewChange};
use super::ingress::{self, Ingress};
use super::node::{NodeFacts, node_tables};
use super::overlay::{self, LocalSwitch};
use super::peers::{self, PeerChange};
use super::released_addresses::{self, TaskAddresses};
use super::vip::{self, Vips};
use crate::config::LinkNames;
use crate::nft::table::{Family, Ip, Table, Value};
use crate::spec::DnsPorts;

const HERE: NodeId = NodeId(1);
const PORTS: DnsPorts = DnsPorts { udp: 1, tcp: 2 };

/// One change of a view, generated from numbers.
#[derive(Debug, Clone)]
struct ViewEdit {
    task: u8,
    service: u8,
    network: u8,
    what: u8,
}

fn steps() -> impl Strategy<Value = Vec<ViewEdit>> {
    let step = (0u8..12, 0u8..4, 0u8..2, 0u8..10);
    prop::collection::vec(
        step.prop_map(|(task, service, network, what)| ViewEdit { task, service, network, what }),
        1..12,
    )
}

fn network(number: u8) -> NetworkId {
    NetworkId(u128::from(number) + 1)
}

/// Addresses of a task or service on a network. On network 1 they include IPv6.
fn addresses(on: u8, last: u8) -> Vec<IpNet> {
    let v4 = IpNet::new(IpAddr::V4(Ipv4Addr::new(10, 0, on, last)), 24).unwrap();
    let v6 = Ipv6Addr::new(0xfd00, 0, 0, u16::from(on), 0, 0, 0, u16::from(last));
    let v6 = (on == 1).then(|| IpNet::new(IpAddr::V6(v6), 64).unwrap());
    std::iter::once(v4).chain(v6).collect()
}

fn service(number: u8, on: u8, mode: EndpointMode, published: bool) -> ServiceView {
    let port = PortConfig {
        name: String::new(),
        protocol: Protocol::Tcp,
        target: 80,
        published: Some(8000 + u16::from(number)),
        mode: PublishMode::Ingress,
        address: None,
    };
    let vips = addresses(on, 200 + number);
    ServiceView {
        id: ServiceId(u128::from(number)),
        name: format!("service{number}"),
        mode,
        virtual_ips: vips.into_iter().map(|address| VirtualIp { network: network(on), address }).collect(),
        aliases: std::collections::BTreeMap::new(),
        ports: published.then_some(port).into_iter().collect(),
        redirects: Vec::new(),
    }
}

fn endpoint(step: &ViewEdit, number: u8) -> EndpointView {
    let address =
        |address| EndpointAddress { network: network(step.network), address, aliases: Vec::new(), names: Vec::new() };
    EndpointView {
        task: TaskId(u128::from(step.task)),
        service: (step.service != 3).then_some(ServiceId(u128::from(step.service))),
        node: NodeId(u128::from(step.task % 3) + 1),
        name: format!("task{}", step.task),
        addresses: addresses(step.network, 10 + number).into_iter().map(address).collect(),
        mesh: Some(IpAddr::V4(Ipv4Addr::new(100, 64, 0, 10 + number))),
        serving: step.what != 0,
        is_canary: false,
        is_starting: false,
        spec_version: 0,
    }
}

fn apply(view: &mut NetworkView, step: &ViewEdit) {
    let id = TaskId(u128::from(step.task));
    match step.what {
        // No two tasks have the same address, unless one replaces the other.
        0..=3 => drop(view.endpoints.insert(id, endpoint(step, step.task))),
        4 => drop(view.endpoints.remove(&id)),
        5 => {
            view.endpoints.remove(&id);
            let heir = ViewEdit { task: step.task + 12, ..step.clone() };
            view.endpoints.insert(TaskId(u128::from(heir.task)), endpoint(&heir, step.task));
        }
        6 => drop(view.services.remove(&ServiceId(u128::from(step.service)))),
        // Peers come, go and move. Some share an address.
        8 => drop(view.peers.remove(&NodeId(u128::from(step.task % 3) + 2))),
        9 => {
            let peer = Peer { ipv4_only: step.network == 0, ..peer(step.task % 3 + 2, step.service + 2) };
            view.peers.insert(peer.node, peer);
        }
        _ => {
            let mode = if step.task < 8 { EndpointMode::Vip } else { EndpointMode::DnsRoundRobin };
            let service = service(step.service, step.network, mode, step.task.is_multiple_of(2));
            view.services.insert(service.id, service);
        }
    }
    let heir = TaskId(u128::from(step.task) + 12);
    if step.what != 5 && view.endpoints.contains_key(&id) {
        view.endpoints.remove(&heir);
    }
}

fn peer(number: u8, host: u8) -> Peer {
    Peer {
        node: NodeId(number.into()),
        index: number.into(),
        data_path: vec![IpAddr::V4(Ipv4Addr::new(192, 0, 2, host))],
        wireguard: None,
        ipv4_only: false,
        serves_api: false,
        boot: 0,
    }
}

fn base_view() -> NetworkView {
    let peers = (1..=3).map(|number| peer(number, number));
    NetworkView { peers: peers.map(|peer| (peer.node, peer)).collect(), ..NetworkView::default() }
}

fn tables(view: &NetworkView, networks: &BTreeSet<NetworkId>) -> Vec<Table> {
    vip::sandbox_tables(&vip::vips(view, &Backends::of(view), &Vips::new()), networks, PORTS)
}

/// For each address or port: its task numbers, and the tasks.
type Ordered = BTreeMap<Vec<u8>, (BTreeSet<u32>, Vec<Vec<u8>>)>;

/// Splits a table into the part without the order of tasks, and that order.
fn unordered(mut table: Table, ordered: &str) -> (Table, Ordered) {
    let mut all = Ordered::new();
    for (key, value) in std::mem::take(&mut table.sets.get_mut(ordered).unwrap().elements) {
        let (of, number) = key.split_last_chunk().unwrap();
        let Value::Bytes(bytes) = value else { panic!("{ordered} maps to {value:?}") };
        let (numbers, ends) = all.entry(of.to_vec()).or_default();
        numbers.insert(u32::from_ne_bytes(*number));
        ends.push(bytes);
        ends.sort_unstable();
    }
    (table, all)
}

/// Whether the numbers start at 0 and have no gaps.
fn is_dense(numbers: &BTreeSet<u32>) -> bool {
    numbers.iter().copied().eq(0..u32::try_from(numbers.len()).unwrap())
}

fn mesh_table(ingress: &Ingress) -> Table {
    let mut table = Table::new(Family::Ipv4, "node");
    ingress::add_to(&mut table, Ip::V4, ingress);
    table
}

/// The addresses of all serving tasks.
fn serving(view: &NetworkView) -> TaskAddresses {
    let all: Vec<_> = view.endpoints.values().collect();
    let overlay = all.iter().flat_map(|e| e.addresses.iter().map(|a| (a.network, a.address.addr()))).collect();
    let node = all.iter().filter_map(|e| e.mesh).collect();
    let everywhere = TaskAddresses { overlay, node };
    released_addresses::serving(view, &[&everywhere])
}

proptest! {
    #[test]
    fn patches_for_peers_give_the_tables_of_a_full_plan(rounds in prop::collection::vec(steps(), 1..8)) {
        let facts_of = |view: &NetworkView| NodeFacts { mesh_replies: crate::config::MeshReplies::EgressHook,
            peers: peers::underlays(view, Some(HERE)),
            ipv4_only: peers::ipv4_only(view),
            mesh: true,
            ipv6: true,
            names: LinkNames::new("sk"),
            vxlan_ports: BTreeSet::new(),
            tunnels: None,
            api: None,
            bridges: Vec::new(),
            ports: Vec::new(),
            tasks: BTreeSet::new(),
            host_ports: BTreeMap::new(),
            ingress: Ingress::new(),
        };
        let mut view = base_view();
        let mut loaded = node_tables(&facts_of(&view));
        for round in rounds {
            let before = facts_of(&view);
            round.iter().for_each(|step| apply(&mut view, step));
            let after = facts_of(&view);
            for patch in PeerChange::between(before.mesh_peers(), after.mesh_peers()).patches(&after.names.table()) {
                prop_assert!(patch.apply_to(loaded.iter_mut().find(|table| table.family == patch.family).unwrap()));
            }
            prop_assert_eq!(&loaded, &node_tables(&after));
        }
    }

    #[test]
    fn incremental_updates_equal_a_full_plan(rounds in prop::collection::vec(steps(), 1..8), on_both in any::<bool>()) {
        let mut networks = BTreeSet::from([network(1)]);
        if on_both { networks.insert(network(0)); }
        let local = BTreeSet::from([IpAddr::V4(Ipv4Addr::new(10, 0, 0, 13))]);
        let end = |peer: &Peer| peer.data_path.first().copied();
        let local_switch = |on| LocalSwitch { network: network(on), node: Some(HERE), local: &local, ipv6: true };
        let all_entries = |view: &NetworkView, on| overlay::remote_entries(view, network(on), Some(HERE), &local, true, end);
        let mut before = base_view();
        let mut backends = Backends::default();
        let mut vips = Vips::new();
        let mut loaded = tables(&before, &networks);
        let mut entries = [all_entries(&before, 0), all_entries(&before, 1)];
        let mut ingress = Ingress::new();
        let mut mesh = mesh_table(&ingress);
        for round in rounds {
            let mut after = before.clone();
            for step in &round {
                apply(&mut after, step);
            }
            let change = ViewChange::with_paths(&before, &after);
            backends.update(&change);
            prop_assert_eq!(&backends, &Backends::of(&after));
            prop_assert_eq!(change.is_empty(), before == after);

            let changed = vip::update(&mut vips, (&before, &after), &backends, &change);
            for part in vip::sandbox_patches(&changed, &networks) {
                if let Some(table) = loaded.iter_mut().find(|table| table.family == part.family) {
                    prop_assert!(part.with_unused_chains(table).apply_to(table));
                }
            }
            // Equal to a full plan except for the numbers of the tasks, and exactly equal to a plan with these numbers.
            let wanted = tables(&after, &networks);
            let same = vip::sandbox_tables(&vips, &networks, PORTS);
            prop_assert_eq!(&vip::vips(&after, &backends, &vips), &vips);
            for table in &loaded {
                let of = |tables: &[Table]| tables.iter().find(|wanted| wanted.family == table.family).cloned();
                let Some((wanted, same)) = of(&wanted).zip(of(&same)) else { continue };
                prop_assert_eq!(table, &same);
                let (table, tasks) = unordered(table.clone(), "backends");
                prop_assert!(tasks.values().all(|(numbers, _)| is_dense(numbers)));
                prop_assert_eq!((table, tasks), unordered(wanted, "backends"));
            }
            // A table is added with the first address of its IP version and removed with the last one; then all tables
            // are loaded.
            if loaded.len() != wanted.len() {
                loaded = same;
            }

            for on in 0..2u8 {
                let overlay::NeighbourChanges { gone, new } =
                    overlay::changed_entries(&change, &before, &after, &local_switch(on), end);
                let held = &mut entries[usize::from(on)];
                held.retain(|entry| !gone.contains(entry));
                held.extend(new);
                prop_assert_eq!(&*held, &all_entries(&after, on));
            }

            let published = ingress::update(&mut ingress, (&before, &after), &backends, &change);
            prop_assert!(ingress::patch("node", Ip::V4, &published).with_unused_chains(&mesh).apply_to(&mut mesh));
            prop_assert_eq!(&ingress::ingress(&after, &backends, &ingress), &ingress);
            prop_assert_eq!(&mesh, &mesh_table(&ingress));
            let (stepped, tasks) = unordered(mesh.clone(), "ingress-tasks");
            prop_assert!(tasks.values().all(|(numbers, _)| is_dense(numbers)));
            let whole = mesh_table(&ingress::ingress(&after, &backends, &Ingress::new()));
            prop_assert_eq!((stepped, tasks), unordered(whole, "ingress-tasks"));

            let touched = change.networks(&before, &after);
            let elsewhere = networks.difference(&touched).copied().collect();
            prop_assert_eq!(tables(&before, &elsewhere), tables(&after, &elsewhere));

            // A drained address never belongs to a serving task.
            let drained = released_addresses::drained(&change);
            prop_assert_eq!(drained.clone().among(&serving(&after)), TaskAddresses::default());
            before = after;
        }
    }
}
