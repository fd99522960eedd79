use std::collections::BTreeSet;
use std::net::IpAddr;
use std::sync::Arc;

use proptest::prelude::*;
use skep_proto::model::kube::namespace::{
    KubeService, Namespace, NetworkPolicy, PolicyPeer, PolicyRule, ServicePort, TargetPort, Workload,
};
use skep_proto::model::kube::selector::Selector;
use skep_proto::model::network::Subnet;
use skep_proto::model::service::{EndpointMode, Protocol};
use skep_proto::model::view::{EndpointAddress, EndpointView, OverlayNetwork, ServiceView};
use skep_proto::model::{Labels, NodeId, ServiceId, TaskId};

use super::*;
use crate::config::INFRA;
use crate::dns::zone::ZoneKey;
use crate::plan::names::{Sources, ZoneIndex};
use crate::plan::vip::{Vips, sandbox_tables};
use crate::spec::DnsPorts;

const NET: NetworkId = NetworkId(1);

fn app(name: &str) -> Labels {
    [("app".to_owned(), name.to_owned())].into()
}

/// The services 0 and 1 are the workloads `a` and `b` of the namespace `shop`. Its Services select `selected`.
fn view(tasks: &[(u8, bool)], selected: &str) -> NetworkView {
    let mut view = NetworkView::default();
    let subnets = vec![Subnet { subnet: "10.42.0.0/15".parse().unwrap(), range: None, gateway: [10, 42, 0, 1].into() }];
    let name = POD_NETWORK.to_owned();
    view.networks.insert(
        NET,
        OverlayNetwork { id: NET, name, vni: 1, subnets, internal: false, encrypted: false, mtu: None, port: 0 },
    );
    let mut namespace = Namespace { name: "shop".into(), ..Namespace::default() };
    for (id, own) in [(ServiceId(0), "a"), (ServiceId(1), "b")] {
        let name = format!("shop_{own}");
        namespace.workloads.push(Workload { service: name.clone(), labels: app(own), ..Workload::default() });
        view.services.insert(
            id,
            ServiceView {
                id,
                name,
                mode: EndpointMode::Vip,
                virtual_ips: Default::default(),
                aliases: Default::default(),
                ports: Default::default(),
                redirects: Default::default(),
            },
        );
    }
    let ports =
        vec![ServicePort { name: "web".into(), protocol: Protocol::Tcp, port: 80, target: TargetPort::Number(8080) }];
    let headless = KubeService {
        name: "all".into(),
        selector: Selector::of_labels(app(selected)),
        ports,
        ..KubeService::default()
    };
    namespace.services =
        vec![KubeService { name: "one".into(), address: Some([10, 43, 0, 9].into()), ..headless.clone() }, headless];
    namespace.policies.push(NetworkPolicy {
        pods: Selector::of_labels(app("a")),
        ingress: Some(Vec::new()),
        egress: None,
    });
    view.namespaces.insert("shop".into(), Arc::new(namespace));
    for (number, serving) in tasks {
        let task = TaskId((*number).into());
        let service = Some(ServiceId((number % 2).into()));
        let address = format!("10.42.1.{number}/15").parse().unwrap();
        let addresses = vec![EndpointAddress { network: NET, address, aliases: Vec::new(), names: Vec::new() }];
        let node = NodeId(1);
        let name = format!("shop_x.{number}.id");
        let serving = *serving;
        view.endpoints.insert(
            task,
            EndpointView {
                task,
                service,
                node,
                name,
                addresses,
                mesh: None,
                serving,
                is_canary: false,
                is_starting: false,
                spec_version: 0,
            },
        );
    }
    view
}

fn whole(view: &NetworkView, known: &Vips) -> (Pods, Vips) {
    let pods = Pods::of(view, &Backends::of(view));
    let mut vips = Vips::new();
    pods.add_vips(&mut vips, known, view, INFRA.into());
    (pods, vips)
}

fn sources(view: &NetworkView) -> Sources {
    Sources { view: Arc::new(view.clone()), backends: Backends::of(view), ..Sources::default() }
}

#[test]
fn a_service_that_selects_a_pod_of_an_earlier_release_leaves_its_name_to_the_zone_of_the_namespace() {
    let mut view = view(&[(2, true), (4, true)], "a");
    let has_name =
        |view: &NetworkView| ZoneIndex::of(sources(view)).zones()[&ZoneKey::Overlay(NET)].known("one.shop").is_some();
    assert!(has_name(&view));
    view.endpoints[&TaskId(4)].addresses[0].network = NetworkId(2);
    assert!(!has_name(&view));
}

#[test]
fn the_name_of_a_member_has_the_address_of_its_holder_alone() {
    // Whether the tasks 2 and 4 serve, and the holder. Task 2 has the later spec.
    for (serving, holder) in [([false, true], 4), ([false, false], 4), ([true, false], 2)] {
        let mut view = view(&[(2, serving[0]), (4, serving[1])], "a");
        let namespace = Arc::make_mut(&mut view.namespaces["shop"]);
        let workload = &mut namespace.workloads[0];
        workload.has_members = true;
        workload.hostname = "a".into();
        workload.subdomain = "all".into();
        namespace.services[1].publishes_unready = true;
        for (task, spec_version) in [(2, 9), (4, 5)] {
            let endpoint = &mut view.endpoints[&TaskId(task)];
            endpoint.name = "shop_a.1.id".into();
            endpoint.spec_version = spec_version;
        }
        let names = Pods::of(&view, &Backends::of(&view)).names_in("shop");
        for name in ["a-0.all.shop", "all.shop"] {
            let addresses: BTreeSet<_> = names.iter().filter(|(own, _)| own == name).map(|(_, at)| *at).collect();
            assert_eq!(addresses, [Some(IpAddr::from([10, 42, 1, holder]))].into(), "{name} {serving:?}");
        }
    }
}

#[test]
fn the_resolver_has_a_name_until_a_stored_service_takes_it() {
    let mut view = view(&[], "a");
    let mut index = ZoneIndex::of(sources(&view));
    let addresses = |view: &NetworkView| {
        let names = Pods::of(view, &Backends::of(view)).names_in("kube-system").into_iter();
        names
            .filter(|(name, _)| name == "kube-dns.kube-system.svc.cluster.local")
            .map(|name| name.1)
            .collect::<Vec<_>>()
    };
    assert!(index.zones()[&ZoneKey::Overlay(NET)].known("kube-dns.kube-system.svc.cluster.local").is_some());
    assert_eq!(addresses(&view), [Some([10, 43, 0, 0].into())]);
    let own = KubeService { name: "kube-dns".into(), address: Some([10, 43, 0, 10].into()), ..KubeService::default() };
    let namespace = Namespace { name: "kube-system".into(), services: vec![own], ..Namespace::default() };
    view.namespaces.insert("kube-system".into(), Arc::new(namespace));
    assert_eq!(addresses(&view), [Some([10, 43, 0, 10].into())]);
    index.update(sources(&view));
    assert_eq!(index.zones(), ZoneIndex::of(sources(&view)).zones());
}

#[test]
fn policies_treat_a_pod_on_the_nodes_network_as_its_node() {
    let mut view = view(&[(2, true), (3, true)], "a");
    let isolation = |view: &NetworkView| whole(view, &Vips::new()).0.isolation(view, TaskId(2)).unwrap();
    let to_b = || {
        let peer = PolicyPeer::Pods { namespaces: None, pods: Selector::of_labels(app("b")) };
        Some(vec![PolicyRule { peers: vec![peer], ports: Vec::new() }])
    };
    let policy = &mut Arc::make_mut(&mut view.namespaces["shop"]).policies[0];
    policy.ingress = to_b();
    policy.egress = Some(Vec::new());
    let only_from_b = isolation(&view);
    let namespace = Arc::make_mut(&mut view.namespaces["shop"]);
    namespace.workloads[1].has_host_relay = true;
    namespace.policies[0].ingress = Some(Vec::new());
    namespace.policies[0].egress = to_b();
    assert_eq!(isolation(&view), only_from_b);
}

#[test]
fn a_pod_whose_service_is_being_removed_keeps_its_rules() {
    let mut view = view(&[(2, true), (3, true)], "a");
    let is_open = |view: &NetworkView, task| {
        whole(view, &Vips::new()).0.isolation(view, TaskId(task)).map(|found| found.is_open())
    };
    assert_eq!([is_open(&view, 2), is_open(&view, 3)], [Some(false), Some(true)]);
    let mut deleted = view.clone();
    Arc::make_mut(&mut deleted.namespaces["shop"]).workloads.clear();
    view.services.remove(&ServiceId(0));
    assert_eq!([is_open(&view, 2), is_open(&deleted, 2)], [None; 2]);
}

proptest! {
    #[test]
    fn updates_give_the_addresses_and_names_of_the_whole_view(
        steps in prop::collection::vec((prop::collection::vec((0..8u8, any::<bool>()), 0..8), "[abc]"), 1..6),
    ) {
        let mut before = view(&[], "a");
        let (mut pods, mut vips) = whole(&before, &Vips::new());
let mut index = ZoneIndex::of(sources(&before));
        for (tasks, selected) in steps {
            let after = view(&tasks, &selected);
let known = pods.clone();
            let names = pods.update(&before, &after, &Backends::of(&after), &ViewChange::between(&before, &after));
            pods.update_vips(&known, &names, &mut vips);
            index.update(sources(&after));
            prop_assert_eq!(&vips, &whole(&after, &vips).1);
            let fresh = ZoneIndex::of(sources(&after));
            prop_assert_eq!(index.zones(), fresh.zones());

            let is_selected = |task: &&EndpointView| task.serving && ["a", "b"][usize::from(task.task.0 % 2 == 1)] == selected;
            let expected: BTreeSet<_> = after.endpoints.values().filter(is_selected).map(|task| task.addresses[0].address.addr()).collect();
            prop_assert_eq!(vips[&(NET, [10, 43, 0, 9].into())].tasks.clone().into_iter().collect::<BTreeSet<_>>(), expected);
            before = after;
        }
    }
}

#[test]
fn an_old_pod_keeps_the_labels_and_policies_of_its_template() {
    let mut view = view(&[(2, true), (4, true)], "a");
    view.endpoints.get_mut(&TaskId(4)).unwrap().spec_version = 7;
    let workload = &mut Arc::make_mut(view.namespaces.get_mut("shop").unwrap()).workloads[0];
    workload.earlier.insert(7, workload.clone());
    workload.labels = app("renamed");
    let (pods, vips) = whole(&view, &Vips::new());
    assert_eq!(vips[&(NET, IpAddr::from([10, 43, 0, 9]))].tasks, [IpAddr::from([10, 42, 1, 4])]);
    assert_eq!([2, 4].map(|task| pods.isolation(&view, TaskId(task)).unwrap().is_open()), [true, false]);
}

#[test]
fn a_service_translates_only_the_ports_that_it_lists() {
    let mut view = view(&[(2, true)], "a");
    Arc::make_mut(&mut view.namespaces["shop"]).services[0].ports[0].target = TargetPort::Number(80);
    let vips = whole(&view, &Vips::new()).1;
    let tables = sandbox_tables(&vips, &[NET].into(), DnsPorts { udp: 1, tcp: 2 });
    assert_eq!(tables[0].chains["listed-1"].rules.len(), crate::plan::balance::thresholds(1).len());
}
