use super::*;
use crate::config::INFRA;
use crate::spec::BridgeAttachment;
use proptest::prelude::*;
use skep_proto::model::service::Protocol;

pub fn state() -> State {
    let name = DEFAULT_BRIDGE.to_owned();
    let subnet = "172.17.0.0/28".parse().unwrap();
    let bridges = BTreeMap::from([(
        name.clone(),
        Bridge {
            name,
            number: 0,
            subnet,
            internal: false,
            addressing: Addressing::default(),
            ipv6: None,
            options: BridgeOptions::default(),
            extras: BridgeExtras::default(),
        },
    )]);
    State { bridges, infra: INFRA.into(), ..State::default() }
}

pub fn spec(id: u32) -> SandboxSpec {
    let mut spec = SandboxSpec::new(SandboxId::new(format!("s{id}")).unwrap());
    spec.bridges.push(BridgeAttachment::default_bridge());
    spec
}

#[test]
fn a_bridge_assigns_its_lowest_free_address() {
    let mut state = state();
    let mut give = |id| {
        let record = state.reserve(spec(id), |_| true).unwrap();
        let last = record.links[0].address.addr().octets()[3];
        if id % 2 == 1 {
            state.records.remove(&record.spec.id);
        }
        last
    };
    assert_eq!([give(1), give(2), give(3), give(4)], [2, 2, 3, 3]);
}

#[test]
fn a_task_address_is_reused_as_late_as_possible() {
    let mut state = state();
    let node = node_addresses(INFRA.into(), 1).unwrap();
    let mut give = || state.next_free(Pool::of_tasks(&node)).unwrap().to_bits();
    let first = give();
    let given: Vec<u32> = std::iter::repeat_with(give).take(1021).collect();
    assert_eq!((given[0], given[1019], given[1020]), (first + 1, first + 1020, first));
}

#[test]
fn a_port_on_an_ipv6_address_is_refused_on_a_node_without_ipv6() {
    let bind = Some("2001:db8::1".parse().unwrap());
    let port = HostPort { bind, published: Some(80), target: 80, protocol: Protocol::Tcp };
    let spec = SandboxSpec { host_ports: vec![port], ..spec(1) };
    let error = state().reserve(spec, |_| true).unwrap_err();
    assert_eq!(error.to_string(), "address 2001:db8::1 is not available: this node has no IPv6");
}

#[test]
fn a_full_subnet_is_an_error_and_reserves_nothing() {
    let mut state = state();
    for id in 0..13 {
        state.reserve(spec(id), |_| true).unwrap();
    }
    let error = state.reserve(spec(13), |_| true).unwrap_err();
    assert_eq!(error.to_string(), "no free address is left in 172.17.0.0/28");
    assert_eq!(state.records.len(), 13);
}

#[test]
fn a_port_on_one_address_conflicts_with_the_same_port_on_all_addresses() {
    let mut state = state();
    let port = |bind: Option<&str>| HostPort {
        bind: bind.map(|b| b.parse().unwrap()),
        published: Some(80),
        target: 80,
        protocol: Protocol::Tcp,
    };
    let mut ask = |id, bind| {
        let spec = SandboxSpec { host_ports: vec![port(bind)], ..spec(id) };
        state.reserve(spec, |_| true).is_ok()
    };
    assert!(ask(1, Some("192.0.2.1")));
    assert!(ask(2, Some("192.0.2.2")));
    assert!(!ask(3, Some("192.0.2.1")));
    assert!(!ask(4, None));
}

#[test]
fn no_address_is_lost_after_many_containers_were_created_and_removed() {
    let mut state = state();
    // Pseudo-random with a fixed seed.
    let mut seed = 7u32;
    for _ in 0..100_000 {
        seed = seed.wrapping_mul(1_664_525).wrapping_add(1_013_904_223);
        let wanted = spec(seed >> 29);
        if state.records.remove(&wanted.id).is_none() {
            state.reserve(wanted, |_| true).unwrap();
        }
    }
    state.records.clear();
    let all: BTreeSet<Ipv4Addr> =
        (0..13).map(|id| state.reserve(spec(id), |_| true).unwrap().links[0].address.addr()).collect();
    assert_eq!(all.len(), 13);
}

#[test]
fn addresses_are_chosen_from_the_range_without_the_gateway() {
    let mut state = state();
    let bridge = state.bridges.get_mut(DEFAULT_BRIDGE).unwrap();
    let gateway = Some(Ipv4Addr::new(172, 17, 0, 9));
    bridge.addressing = Addressing { gateway, range: Some("172.17.0.8/30".parse().unwrap()) };
    let mut last = |id: u32, asked: Option<[u8; 4]>| {
        let mut spec = spec(id);
        spec.bridges[0].address = asked.map(Ipv4Addr::from);
        let record = state.reserve(spec, |_| true)?;
        assert_eq!(record.links[0].gateway, gateway);
        Ok::<_, NetworkError>(record.links[0].address.addr().octets()[3])
    };
    assert_eq!((last(1, None).unwrap(), last(2, None).unwrap(), last(3, None).unwrap()), (8, 10, 11));
    assert_eq!(last(4, None).unwrap_err().to_string(), "no free address is left in 172.17.0.8/30");
    assert_eq!(last(4, Some([172, 17, 0, 1])).unwrap(), 1);
    assert!(last(5, Some([172, 17, 0, 9])).is_err() && last(5, Some([172, 17, 0, 15])).is_err());
}

proptest! {
    #[test]
    fn no_two_sandboxes_share_an_address_or_a_slot(
        steps in proptest::collection::vec((0u32..8, any::<bool>()), 1..60),
    ) {
        let mut state = state();
        for (id, create) in steps {
            let spec = spec(id);
            if create && !state.records.contains_key(&spec.id) {
                state.reserve(spec, |_| true).unwrap();
            } else {
                state.records.remove(&spec.id);
            }
            let addresses: BTreeSet<_> = state.records.values().map(|r| r.links[0].address).collect();
            let slots: BTreeSet<_> = state.records.values().map(|r| r.slot).collect();
            prop_assert_eq!((addresses.len(), slots.len()), (state.records.len(), state.records.len()));
        }
    }
}

#[test]
fn the_patches_of_a_sandbox_give_the_same_tables_as_a_full_computation() {
    use crate::plan::node::{node_tables, sandbox_patches};
    let config = crate::plan::encryption::tests::config();
    let mut state = State { ipv6: true, ..state() };
    let names = config.names();
    state.last_known.index = Some(1);
    let mut tables = node_tables(&state.facts(&config));
    let mut follow = |state: &State, record: &Record, exists| {
        for patch in sandbox_patches(&names.table(), &record.facts(&names).unwrap(), exists) {
            assert!(patch.apply_to(tables.iter_mut().find(|table| table.family == patch.family).unwrap()));
        }
        assert_eq!(tables, node_tables(&state.facts(&config)));
    };
    let mut records = Vec::new();
    for id in 0..4 {
        let record = state.reserve(SandboxSpec { mesh: id % 2 == 0, ..spec(id) }, |_| true).unwrap();
        follow(&state, &record, true);
        records.push(record);
    }
    for record in records {
        state.records.remove(&record.spec.id);
        follow(&state, &record, false);
    }
    let port = HostPort { bind: None, published: Some(80), target: 80, protocol: Protocol::Tcp };
    let published = state.reserve(SandboxSpec { host_ports: vec![port], ..spec(9) }, |_| true).unwrap();
    assert_eq!(published.facts(&names), None);
}
