//! Limits on open connections.

use std::collections::HashMap;
use std::net::{IpAddr, Ipv6Addr};

use parking_lot::Mutex;

const MAX_CONNECTIONS: u32 = 100_000;
/// From one address, or one /64 of IPv6. Trusted proxies have no limit of their own.
const MAX_OF_CLIENT: u32 = 4096;

#[derive(Default)]
pub struct Admission(Mutex<(u32, HashMap<IpAddr, u32>)>);

impl Admission {
    /// If it returns true, [`Self::leave`] must follow.
    pub fn enter(&self, address: IpAddr, is_trusted: bool) -> bool {
        let (total, clients) = &mut *self.0.lock();
        let own = clients.get(&client(address)).copied().unwrap_or(0);
        let has_room = *total < MAX_CONNECTIONS && (is_trusted || own < MAX_OF_CLIENT);
        if has_room {
            *total += 1;
            clients.insert(client(address), own + 1);
        }
        has_room
    }

    pub fn leave(&self, address: IpAddr) {
        let (total, clients) = &mut *self.0.lock();
        *total -= 1;
        if let Some(own @ 2..) = clients.remove(&client(address)) {
            clients.insert(client(address), own - 1);
        }
    }
}

/// The address under which a client is counted.
pub fn client(address: IpAddr) -> IpAddr {
    match address {
        IpAddr::V4(_) => address,
        IpAddr::V6(address) => Ipv6Addr::from_bits(address.to_bits() >> 64 << 64).into(),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_addresses_of_one_ipv6_network_share_a_limit() {
        let admission = Admission::default();
        let address = |n: u32| IpAddr::from(Ipv6Addr::from_bits(1 << 100 | u128::from(n)));
        assert!((0..MAX_OF_CLIENT).all(|n| admission.enter(address(n), false)));
        assert!(!admission.enter(address(9999), false) && admission.enter([192, 0, 2, 1].into(), false));
        admission.leave(address(0));
        assert!(admission.enter(address(9999), false) && admission.enter(address(1), true));
    }
}
