use std::net::Ipv4Addr;

use super::*;

fn zone(with_ipv6: bool) -> Zone {
    let mut zone = Zone::new("back");
    zone.add("web", Ipv4Addr::new(10, 0, 1, 5));
    zone.declare("nobody");
    if with_ipv6 {
        zone.add("web", Ipv6Addr::LOCALHOST);
        zone.add("six", "fd00::5".parse::<Ipv6Addr>().unwrap());
    }
    zone
}

fn snapshot(with_ipv6: bool, revision: Option<Revision>) -> ZoneSnapshot {
    let key = |name: &str| ZoneKey::Bridge(name.into());
    let zones = Zones::from([(key("back"), zone(with_ipv6)), (key("other"), zone(false))]);
    ZoneSnapshot { zones, revision }
}

fn serialized(snapshot: &ZoneSnapshot) -> Vec<u8> {
    let mut bytes = postcard::to_vec(snapshot).unwrap();
    bytes.extend(snapshot.trailer().unwrap());
    bytes
}

const REVISION: Revision = Revision { by: 7, number: 9 };

#[test]
fn zones_are_read_back_with_ipv6_addresses_and_revision() {
    for with_ipv6 in [false, true] {
        for revision in [None, Some(REVISION)] {
            let snapshot = snapshot(with_ipv6, revision);
            assert_eq!(ZoneSnapshot::parse(&serialized(&snapshot)).unwrap(), snapshot);
        }
    }
}

/// A zone in the format before revisions.
#[derive(Debug, PartialEq, Serialize, Deserialize)]
struct Former {
    network: String,
    names: BTreeMap<String, Vec<Ipv4Addr>>,
    addresses: BTreeMap<Ipv4Addr, String>,
}

/// Its IPv6 part, in the trailer.
#[derive(Debug, Default, PartialEq, Serialize, Deserialize)]
struct Former6 {
    names: BTreeMap<String, Vec<Ipv6Addr>>,
    addresses: BTreeMap<Ipv6Addr, String>,
}

#[test]
fn older_processes_can_read_the_zones_and_their_format_is_read_too() {
    let snapshot = snapshot(true, Some(REVISION));
    let bytes = serialized(&snapshot);
    let (zones, rest) = postcard::take_from_bytes::<BTreeMap<ZoneKey, Former>>(&bytes).unwrap();
    let back = &zones[&ZoneKey::Bridge("back".into())];
    assert_eq!(back.network, "back");
    assert_eq!(back.names["web"], [Ipv4Addr::new(10, 0, 1, 5)]);
    assert_eq!((back.names["nobody"].len(), back.names["six"].len()), (0, 0));
    assert_eq!(back.addresses[&Ipv4Addr::new(10, 0, 1, 5)], "web");
    // They ignore the rest.
    let ipv6: BTreeMap<ZoneKey, Former6> = postcard::from_bytes(rest).unwrap();
    assert_eq!(ipv6[&ZoneKey::Bridge("back".into())].names["six"], ["fd00::5".parse::<Ipv6Addr>().unwrap()]);

    let mut former = postcard::to_vec(&zones).unwrap();
    former.extend(postcard::to_vec(&ipv6).unwrap());
    assert_eq!(ZoneSnapshot::parse(&former).unwrap(), ZoneSnapshot { revision: None, ..snapshot.clone() });
    // The format before IPv6.
    let oldest = ZoneSnapshot::parse(&postcard::to_vec(&zones).unwrap()).unwrap();
    assert_eq!(oldest.zones[&ZoneKey::Bridge("other".into())], snapshot.zones[&ZoneKey::Bridge("other".into())]);
}

#[test]
fn an_update_applies_only_to_the_revision_that_it_is_based_on() {
    let gone = crate::dns::patch::ZonePatch::Remove;
    let patch = ZonesPatch(BTreeMap::from([(ZoneKey::Bridge("other".into()), gone)]));
    let next = Revision { by: 7, number: 10 };
    let update = Update { base: REVISION, next, patch };
    for revision in [None, Some(next), Some(Revision { by: 8, number: 9 })] {
        let mut others = snapshot(false, revision);
        assert!(!others.apply(&update));
        assert_eq!(others, snapshot(false, revision));
    }
    let mut ours = snapshot(false, Some(REVISION));
    assert!(ours.apply(&update));
    assert_eq!((ours.revision, ours.zones.len()), (Some(next), 1));
}
