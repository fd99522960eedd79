use skep_proto::model::listener::Listener;

use super::*;

/// A cluster with an owner of each kind.
fn occupied() -> World {
    let mut world = cluster();
    let listeners = [(22, "", "sshd"), (53, "127.0.0.53", "resolved"), (8081, "", "dockerd"), (30_000, "", "game")];
    world.add_node("w1", |node| {
        node.description.cluster_version = CLUSTER_VERSION;
        node.description.listeners = listeners
            .map(|(port, address, name)| Listener {
                protocol: Protocol::Tcp,
                port,
                address: address.parse().ok(),
                program: name.into(),
            })
            .into();
    });
    world.change_namespace("shop", |namespace| namespace.node_ports.extend([(Protocol::Tcp, 30_080)]));
    write(&mut world, spec("site", "8080:80 9000:80/host 127.0.0.1:9001:80 skep.route=a.test")).unwrap();
    world
}

#[test]
fn a_port_with_an_owner_is_refused() {
    for (port, expected) in [
        ("22:22", Err("sshd listens on port 22/tcp of the node w1")),
        ("127.0.0.1:22:22", Err("sshd")),
        ("127.0.0.53:53:53", Err("resolved")),
        ("2477:1", Err("its managers")),
        ("2378:1", Err("between nodes")),
        ("51820:1/udp", Err("the tunnels")),
        ("4789:1/udp", Err("overlay")),
        ("4790:1/udp", Err("overlay")),
        ("443:1", Err("the gateway")),
        ("8080:1/host", Err("in use by service 'site'")),
        ("9000:1", Err("as a host-published port")),
        ("9001:1", Err("as an ingress port")),
        ("30080:1", Err("as a node port")),
        ("53:53", Ok("at 127.0.0.53, and that program keeps its clients")),
        ("8081:1", Ok("dockerd listens")),
        ("22:22/udp 22:22/host 2222:22 2377:1 51820:1 9000:1/host 127.0.0.2:9001:1 30080:1/udp", Ok("")),
    ] {
        expect(&mut occupied(), spec("new", port), expected);
    }
}

#[test]
fn a_stored_service_keeps_its_ports_and_a_chosen_one_avoids_all_owners() {
    let mut world = occupied();
    let ports = "22:22 51820:1/udp 30080:1 5432:5432";
    let id = world.add_service("old", ONE, |own| *own = spec("old", ports));
    expect(&mut world, spec("old", &format!(":80 {ports}")), Ok(""));
    world.settle();
    write(&mut world, spec("old", ":80")).unwrap();
    assert_eq!(world.service(id).unwrap().endpoint.ports, spec("old", "30001:80").endpoint.unwrap().ports);
}

#[test]
fn a_dropped_port_is_free_at_once() {
    let mut world = cluster();
    write(&mut world, spec("a", "80:80 81:80")).unwrap();
    world.settle();
    expect(&mut world, spec("a", "skep.route=a.test"), Ok(""));
    expect(&mut world, spec("b", "81:80"), Ok(""));
}

#[test]
fn a_database_on_all_addresses_is_warned_of() {
    let mut world = cluster();
    expect(&mut world, spec("db", "127.0.0.1:15432:5432"), Ok(""));
    expect(&mut world, spec("db", "15432:5432"), Ok("\"127.0.0.1:15432:5432\""));
}

#[test]
fn a_port_on_one_address_needs_a_node_with_that_address() {
    let mut world = cluster();
    let notes = write(&mut world, spec("a", "127.0.0.1:1:1 203.0.113.9:2:2")).unwrap().notes;
    assert!(notes.len() == 1 && notes[0].contains("203.0.113.9"), "{notes:?}");
}

#[test]
fn only_a_client_that_knows_addresses_can_open_a_port_on_all_of_them() {
    let before = "127.0.0.1:5432:5432 ::1:5432:5432 80:80 127.0.0.1::9000";
    for (sent, expected) in [
        ("5432:5432 5432:5432 80:80 :9000", before),
        ("5432:6432 81:81", "127.0.0.1:5432:6432 ::1:5432:6432 81:81"),
        ("0.0.0.0:5432:5432", "5432:5432"),
    ] {
        let mut world = cluster();
        let id = world.add_service("db", ONE, |own| *own = spec("db", before));
        let old = world.service(id).unwrap();
        let update =
            ServiceUpdate { knows_privileges: false, ..ServiceUpdate::new(old.meta.version, spec("db", sent)) };
        assert_eq!(services::changed_for(None, &old, update, &world.view()).unwrap().spec, spec("db", expected));
    }
}
