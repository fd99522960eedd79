//! An entry point for fuzzers: all that the name server does with a received message, without a socket.

use std::net::{Ipv4Addr, Ipv6Addr};

use hickory_proto::op::Query;
use hickory_proto::rr::{Name, RecordType};
use rand::SeedableRng;
use rand::rngs::SmallRng;

use super::fast_path::Question;
use super::message::{Parsed, Transport, check_reply, parse};
use super::resolve::decide;
use super::zone::{Zone, ZoneKey, Zones};

/// Handles the bytes as a query on both paths and both transports, and as the reply of an external server. The name
/// `web` has 40 addresses of each family.
pub fn exercise_message(bytes: &[u8]) {
    let order = [ZoneKey::Bridge("back".into())];
    let mut zone = Zone::new("back");
    for last in 0..40 {
        zone.add("web", Ipv4Addr::new(10, 0, 0, last));
        zone.add("web", Ipv6Addr::new(0xfd00, 0, 0, 0, 0, 0, 0, last.into()));
    }
    let zones = Zones::from([(order[0].clone(), zone)]);
    let mut rng = SmallRng::seed_from_u64(1);
    for transport in [Transport::Udp, Transport::Tcp] {
        if let Some(question) = Question::read(bytes) {
            question.answer(&order, &zones, transport, &mut rng, &mut Vec::new(), &mut Vec::new());
        }
        if let Parsed::Request(request) = parse(bytes) {
            decide(&request, &order, &zones, &mut rng);
            request.addresses(&[Ipv4Addr::LOCALHOST.into(); 40], transport);
            request.pointer("web.back.", transport);
            // Its header and question are those of a reply to itself.
            request.relay(bytes.to_vec(), transport);
        }
    }
    let id = bytes.first_chunk().map_or(0, |id| u16::from_be_bytes(*id));
    check_reply(bytes, id, &Query::query(Name::root(), RecordType::A));
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    /// A query for the IPv4 addresses of `web`, with EDNS.
    const QUERY: &[u8] = b"\0\x07\x01\0\0\x01\0\0\0\0\0\x01\x03web\0\0\x01\0\x01\0\0\x29\x04\xd0\0\0\0\0\0\0";

    proptest! {
        #[test]
        fn a_damaged_query_never_panics(changes in proptest::collection::vec((0..QUERY.len(), any::<u8>()), 0..4)) {
            prop_assert!(Question::read(QUERY).is_some());
            let mut bytes = QUERY.to_vec();
            changes.into_iter().for_each(|(at, value)| bytes[at] = value);
            exercise_message(&bytes);
        }
    }
}
