//! Decides how to answer a sandbox's query: from its zones in order, or through an external server.

use std::net::IpAddr;

use hickory_proto::rr::{DNSClass, RecordType};
use ipnet::IpNet;
use rand::Rng;
use rand::seq::SliceRandom;
use skep_proto::model::kube::namespace::POD_NETWORK;

use super::record::Record;
use super::zone::CLUSTER_DOMAIN;
use crate::dns::message::Request;
use crate::dns::zone::{NameAddresses, Zone, ZoneKey, Zones, cannot_be_public};

#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Decision {
    Addresses(Vec<IpAddr>),
    /// The name for the requested address.
    Pointer(String),
    /// Ports and hosts.
    Servers(Vec<(u16, String)>),
    /// The name stands for another one, with the addresses of that one if it is in a zone.
    Alias(String, Option<Vec<IpAddr>>),
    /// The name exists, but has no record of the requested type.
    Nothing,
    NoSuchName,
    /// An external server must answer.
    Forward,
}

/// The result of looking up a name in the zones.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Found<'a> {
    /// The name exists in a zone, possibly without an address.
    Known(NameAddresses<'a>),
    /// The name has only records other than addresses.
    Other,
    /// The name does not exist, and cannot exist outside the cluster either.
    NoSuchName,
    /// An external server must answer.
    Elsewhere,
}

/// Decides on a query from a sandbox with the zones in `order`. The first zone with the name answers. Addresses are
/// shuffled, so that clients that use the first one are distributed over all of them.
pub fn decide(request: &Request, order: &[ZoneKey], zones: &Zones, rng: &mut impl Rng) -> Decision {
    let kind = request.query.query_type;
    if request.query.query_class != DNSClass::IN {
        return Decision::Forward;
    }
    if kind == RecordType::PTR {
        // A sandbox's own names for others are not theirs.
        let networks = order.iter().filter(|key| !matches!(key, ZoneKey::Links(_)));
        let mut known = networks.filter_map(|key| zones.get(key));
        let address = asked_address(request);
        let pointer = address.and_then(|address| known.find_map(|zone| zone.reverse(address)));
        return pointer.map_or(Decision::Forward, Decision::Pointer);
    }
    let records = || order.iter().filter_map(|key| zones.get(key)).flat_map(|zone| zone.records(&request.name));
    let mut servers = Vec::new();
    for record in records() {
        match record {
            Record::Alias(target) => {
                let mut addresses = Vec::new();
                match find(&target, order, zones) {
                    Found::Known(known) => choose(known, kind, rng, &mut addresses),
                    Found::Other | Found::NoSuchName => {}
                    Found::Elsewhere => return Decision::Alias(target, None),
                }
                return Decision::Alias(target, Some(addresses));
            }
            Record::Server { port, host } => {
                if kind == RecordType::SRV {
                    servers.push((port, host));
                }
            }
        }
    }
    if !servers.is_empty() {
        return Decision::Servers(servers);
    }
    match find(&request.name, order, zones) {
        Found::Other => Decision::Nothing,
        Found::Known(known) => {
            let mut addresses = Vec::new();
            choose(known, kind, rng, &mut addresses);
            if addresses.is_empty() { Decision::Nothing } else { Decision::Addresses(addresses) }
        }
        Found::NoSuchName => Decision::NoSuchName,
        Found::Elsewhere => Decision::Forward,
    }
}

/// Looks up a name, given in lower case, in the zones in `order`.
pub fn find<'a>(name: &str, order: &[ZoneKey], zones: &'a Zones) -> Found<'a> {
    let own = order.iter().filter_map(|key| zones.get(key));
    // A zone that has addresses for the name takes precedence over one that has none.
    let mut found = own.clone().filter_map(|zone| zone.resolve(name));
    let first = found.next();
    let found = first.filter(|known| !known.is_empty()).or_else(|| found.find(|known| !known.is_empty())).or(first);
    match found {
        Some(known) => Found::Known(known),
        None if own.clone().any(|zone| zone.records(name).next().is_some()) => Found::Other,
        None if is_of_the_cluster(name, own.clone()) => Found::NoSuchName,
        None if name.ends_with(CLUSTER_DOMAIN) && is_of_kubernetes(name, own) => Found::NoSuchName,
        None => Found::Elsewhere,
    }
}

/// The addresses for a query of that type, in random order, written to `chosen`.
pub fn choose(known: NameAddresses<'_>, kind: RecordType, rng: &mut impl Rng, chosen: &mut Vec<IpAddr>) {
    chosen.clear();
    if matches!(kind, RecordType::A | RecordType::ANY) {
        chosen.extend(known.v4.iter().copied().map(IpAddr::V4));
    }
    if matches!(kind, RecordType::AAAA | RecordType::ANY) {
        chosen.extend(known.v6.iter().copied().map(IpAddr::V6));
    }
    chosen.shuffle(rng);
}

/// The whole domain is the cluster's only for pods, since others may have it on their own name servers.
fn is_of_kubernetes<'a>(name: &str, mut zones: impl Iterator<Item = &'a Zone>) -> bool {
    name.ends_with(".svc.cluster.local") || zones.any(|zone| zone.network() == POD_NETWORK)
}

/// Whether a name that is in no zone can only belong to the cluster.
fn is_of_the_cluster<'a>(name: &str, mut zones: impl Iterator<Item = &'a Zone>) -> bool {
    let of_tasks =
        name.strip_prefix("tasks.").is_some_and(|service| !service.contains('.') && cannot_be_public(service));
    of_tasks || zones.any(|zone| zone.owns(name))
}

/// The address in `d.c.b.a.in-addr.arpa` (RFC 1035 section 3.5), or in 32 digits below `ip6.arpa` (RFC 3596 section
/// 2.5).
fn asked_address(request: &Request) -> Option<IpAddr> {
    let net: IpNet = request.query.name.parse_arpa_name().ok()?;
    (net.prefix_len() == net.max_prefix_len()).then(|| net.addr())
}

/// The servers for a sandbox: its own or the node's, without our own address, which would cause a loop.
pub fn servers<'a>(own: &'a [IpAddr], node: &'a [IpAddr]) -> impl Iterator<Item = IpAddr> + 'a {
    let chosen = if own.is_empty() { node } else { own };
    chosen.iter().copied().filter(|address| *address != IpAddr::V4(super::server::ADDRESS))
}

#[cfg(test)]
mod tests {
    use std::str::FromStr;

    use hickory_proto::op::{Message, MessageType, OpCode, Query};
    use hickory_proto::rr::Name;
    use rand::SeedableRng;
    use rand::rngs::SmallRng;

    use super::*;
    use crate::dns::message::{Parsed, parse};

    fn ask(name: &str, kind: RecordType, zones: &Zones, seed: u64) -> Decision {
        let mut message = Message::new(7, MessageType::Query, OpCode::Query);
        message.add_query(Query::query(Name::from_str(name).unwrap(), kind));
        let Parsed::Request(request) = parse(&message.to_vec().unwrap()) else { panic!("not read") };
        let order = [ZoneKey::Bridge("front".into()), ZoneKey::Bridge("back".into()), ZoneKey::Bridge("gone".into())];
        decide(&request, &order, zones, &mut SmallRng::seed_from_u64(seed))
    }

    fn address(last: u8) -> IpAddr {
        IpAddr::from([10, 0, 1, last])
    }

    fn address6(last: u16) -> IpAddr {
        IpAddr::from([0xfd00, 0, 0, 0, 0, 0, 0, last])
    }

    fn world() -> Zones {
        let mut front = Zone::new("front");
        front.add("web", address(1));
        let mut back = Zone::new("back");
        back.add("web", address(2));
        for last in 10..18 {
            back.add("tasks.db", address(last));
        }
        let mut other = Zone::new("other");
        other.add("secret", address(99));
        Zones::from([
            (ZoneKey::Bridge("front".into()), front),
            (ZoneKey::Bridge("back".into()), back),
            (ZoneKey::Bridge("other".into()), other),
        ])
    }

    #[test]
    fn the_first_zone_of_the_sandbox_with_the_name_answers() {
        let zones = world();
        assert_eq!(ask("web.", RecordType::A, &zones, 1), Decision::Addresses(vec![address(1)]));
        assert_eq!(ask("WEB.back.", RecordType::A, &zones, 1), Decision::Addresses(vec![address(2)]));
        // A name on another network: for this sandbox it may be a host name of the local network.
        assert_eq!(ask("secret.", RecordType::A, &zones, 1), Decision::Forward);
    }

    #[test]
    fn existing_names_have_no_other_types_and_unknown_names_are_forwarded() {
        let zones = world();
        assert_eq!(ask("web.", RecordType::AAAA, &zones, 1), Decision::Nothing);
        assert_eq!(ask("web.", RecordType::MX, &zones, 1), Decision::Nothing);
        assert_eq!(ask("nobody.", RecordType::AAAA, &zones, 1), Decision::Forward);
        assert_eq!(ask("example.org.", RecordType::A, &zones, 1), Decision::Forward);
        assert_eq!(ask("nobody.default.svc.cluster.local.", RecordType::A, &zones, 1), Decision::NoSuchName);
        assert_eq!(ask(".", RecordType::NS, &zones, 1), Decision::Forward);
    }

    #[test]
    fn names_that_can_only_belong_to_the_cluster_are_not_forwarded() {
        let mut zones = world();
        zones.insert(ZoneKey::Bridge("gone".into()), Zone::new("shop_gone"));
        for name in ["nobody.shop_gone.", "a.b.shop_gone.", "tasks.shop_nobody."] {
            assert_eq!(ask(name, RecordType::A, &zones, 1), Decision::NoSuchName, "{name}");
        }
        for name in ["nobody.back.", "tasks.org.", "tasks.example.org.", "shop_gone.org."] {
            assert_eq!(ask(name, RecordType::A, &zones, 1), Decision::Forward, "{name}");
        }
    }

    #[test]
    fn a_zone_with_addresses_takes_precedence_over_one_that_only_declares_the_name() {
        let mut zones = world();
        let front = zones.get_mut(&ZoneKey::Bridge("front".into())).unwrap();
        front.declare("tasks.db");
        front.declare("tasks.empty");
        assert_eq!(ask("tasks.empty.", RecordType::A, &zones, 1), Decision::Nothing);
        assert!(matches!(ask("tasks.db.", RecordType::A, &zones, 1), Decision::Addresses(found) if found.len() == 8));
    }

    #[test]
    fn a_name_is_answered_with_the_requested_ip_version_and_exists_without_it() {
        let mut zones = world();
        let back = zones.get_mut(&ZoneKey::Bridge("back".into())).unwrap();
        back.add("both", address(3));
        back.add("both", address6(3));
        back.add("six", address6(6));
        assert_eq!(ask("both.", RecordType::A, &zones, 1), Decision::Addresses(vec![address(3)]));
        assert_eq!(ask("both.", RecordType::AAAA, &zones, 1), Decision::Addresses(vec![address6(3)]));
        assert!(matches!(ask("both.", RecordType::ANY, &zones, 1), Decision::Addresses(all) if all.len() == 2));
        assert_eq!(ask("six.", RecordType::A, &zones, 1), Decision::Nothing);
        assert_eq!(ask("web.", RecordType::AAAA, &zones, 1), Decision::Nothing);
        let reverse = |last: &str| format!("{last}.{}0.0.d.f.ip6.arpa.", "0.".repeat(27));
        assert_eq!(ask(&reverse("3"), RecordType::PTR, &zones, 1), Decision::Pointer("both.back".into()));
        assert_eq!(ask(&reverse("9"), RecordType::PTR, &zones, 1), Decision::Forward);
        assert_eq!(ask("0.0.d.f.ip6.arpa.", RecordType::PTR, &zones, 1), Decision::Forward);
    }

    #[test]
    fn addresses_are_returned_in_changing_order() {
        let zones = world();
        let firsts: std::collections::BTreeSet<_> = (0..64)
            .map(|seed| match ask("tasks.db.", RecordType::A, &zones, seed) {
                Decision::Addresses(addresses) if addresses.len() == 8 => addresses[0],
                other => panic!("{other:?}"),
            })
            .collect();
        assert_eq!(firsts.len(), 8);
    }

    #[test]
    fn addresses_in_the_cluster_have_names_and_reverse_queries_for_others_are_forwarded() {
        let zones = world();
        let pointer = |name| ask(name, RecordType::PTR, &zones, 1);
        assert_eq!(pointer("2.1.0.10.in-addr.arpa."), Decision::Pointer("web.back".into()));
        assert_eq!(pointer("99.1.0.10.in-addr.arpa."), Decision::Forward);
        assert_eq!(pointer("1.0.10.in-addr.arpa."), Decision::Forward);
    }

    #[test]
    fn our_own_address_is_never_used_as_a_server() {
        let own = [IpAddr::from([127, 0, 0, 11]), IpAddr::from([9, 9, 9, 9])];
        assert_eq!(servers(&own, &[]).collect::<Vec<_>>(), [IpAddr::from([9, 9, 9, 9])]);
        assert_eq!(servers(&[], &own).collect::<Vec<_>>(), [IpAddr::from([9, 9, 9, 9])]);
    }
}
