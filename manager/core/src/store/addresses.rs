//! Addresses of networks: which are in use, and where the search for the next one continues.
//!
//! The families are stored separately. IPv4 addresses are small and many, so they have dense tables. IPv6 addresses
//! only cost memory for networks that use them.
//!
//! A task's IPv4 address on its first network is in its row. Its IPv6 address on that network is in a table of its own,
//! where it takes about 20 bytes instead of 200 in the task's rare part (`TaskExtra`). All other addresses are in the
//! rare part.

use std::net::{IpAddr, Ipv4Addr, Ipv6Addr};

use imbl::{OrdMap, OrdSet};

use super::digest::{self, Domain};
use super::entry::Refusal;
use super::refs::{NetworkRef, Reference};
use super::state::State;

/// Addresses in use by tasks and services.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub(super) struct Addresses {
    /// (network, address).
    v4: OrdSet<(u32, u32)>,
    v6: OrdSet<(u32, Ipv6Addr)>,
}

impl Addresses {
    pub(super) fn insert(&mut self, network: NetworkRef, address: IpAddr) {
        match address {
            IpAddr::V4(v4) => drop(self.v4.insert((network.handle(), v4.into()))),
            IpAddr::V6(v6) => drop(self.v6.insert((network.handle(), v6))),
        }
    }

    pub(super) fn remove(&mut self, network: NetworkRef, address: IpAddr) {
        match address {
            IpAddr::V4(v4) => drop(self.v4.remove(&(network.handle(), v4.into()))),
            IpAddr::V6(v6) => drop(self.v6.remove(&(network.handle(), v6))),
        }
    }

    fn contains(&self, network: NetworkRef, address: IpAddr) -> bool {
        match address {
            IpAddr::V4(v4) => self.v4.contains(&(network.handle(), v4.into())),
            IpAddr::V6(v6) => self.v6.contains(&(network.handle(), v6)),
        }
    }

    fn count(&self, network: NetworkRef) -> usize {
        let handle = network.handle();
        let v6 = (handle, Ipv6Addr::UNSPECIFIED)..=(handle, Ipv6Addr::from(u128::MAX));
        self.v4.range((handle, 0)..=(handle, u32::MAX)).count() + self.v6.range(v6).count()
    }
}

/// The address of each network and family that was allocated last, so that a released address is not reused at once.
#[derive(Clone, Default)]
pub(super) struct Cursors {
    pub v4: OrdMap<u32, u32>,
    pub v6: OrdMap<u32, Ipv6Addr>,
}

impl Cursors {
    /// Sets a cursor. Returns the value by which the digest changes (XOR).
    fn set(&mut self, network: u32, address: IpAddr) -> u64 {
        match address {
            IpAddr::V4(v4) => {
                let new = u32::from(v4);
                let old = self.v4.insert(network, new);
                digest_of(Domain::Cursor, network, new) ^ old.map_or(0, |old| digest_of(Domain::Cursor, network, old))
            }
            IpAddr::V6(new) => {
                let old = self.v6.insert(network, new);
                digest_of(Domain::Cursor6, network, new) ^ old.map_or(0, |old| digest_of(Domain::Cursor6, network, old))
            }
        }
    }

    /// Removes the cursors of a network. Returns the value by which the digest changes (XOR).
    fn remove(&mut self, network: u32) -> u64 {
        let v4 = self.v4.remove(&network).map_or(0, |old| digest_of(Domain::Cursor, network, old));
        let v6 = self.v6.remove(&network).map_or(0, |old| digest_of(Domain::Cursor6, network, old));
        v4 ^ v6
    }

    /// The cursors' part of the digest, recomputed.
    pub(super) fn digest(&self) -> u64 {
        let v4 = self.v4.iter().fold(0, |sum, (n, address)| sum ^ digest_of(Domain::Cursor, *n, *address));
        self.v6.iter().fold(v4, |sum, (n, address)| sum ^ digest_of(Domain::Cursor6, *n, *address))
    }
}

fn digest_of(domain: Domain, network: u32, address: impl std::hash::Hash) -> u64 {
    digest::of(domain, network, address)
}

impl State {
    pub fn is_address_used(&self, network: NetworkRef, address: IpAddr) -> bool {
        self.derived.addresses.contains(network, address)
    }

    /// The IPv4 address of a network that was allocated last. The search for the next one starts after it.
    pub fn address_cursor(&self, network: NetworkRef) -> Option<Ipv4Addr> {
        self.cursors.v4.get(&network.handle()).map(|address| (*address).into())
    }

    /// The IPv6 address of a network that was allocated last.
    pub fn address_cursor6(&self, network: NetworkRef) -> Option<Ipv6Addr> {
        self.cursors.v6.get(&network.handle()).copied()
    }

    /// Sets the IPv6 address of a task on the network of its row's address.
    pub(super) fn put_address6(&mut self, handle: u32, address: Ipv6Addr) {
        self.digest ^= digest::of(Domain::Address6, handle, address);
        self.addresses6.insert(handle, address);
    }

    pub(super) fn remove_address6(&mut self, handle: u32) {
        if let Some(address) = self.addresses6.remove(&handle) {
            self.digest ^= digest::of(Domain::Address6, handle, address);
        }
    }

    /// Number of addresses of a network in use, of both families.
    pub fn addresses_used(&self, network: NetworkRef) -> usize {
        self.derived.addresses.count(network)
    }

    /// Checks that an address is free and within the network.
    pub(super) fn check_address(&self, network: NetworkRef, address: IpAddr) -> Result<(), Refusal> {
        let Some(object) = self.networks.lookup(network) else {
            return Err(Refusal::Invalid { reason: "an address belongs to a removed network".into() });
        };
        let name = &object.spec.annotations.name;
        if !object.subnets.iter().any(|s| s.subnet.contains(&address)) {
            return Err(Refusal::Invalid { reason: format!("address {address} is outside of network {name}") });
        }
        if self.is_address_used(network, address) || object.subnets.iter().any(|s| s.gateway == address) {
            return Err(Refusal::AddressInUse { network: name.clone(), address });
        }
        Ok(())
    }

    /// Lets the search for the next address start after this one.
    pub(super) fn move_cursor(&mut self, network: NetworkRef, address: IpAddr) {
        self.digest ^= self.cursors.set(network.handle(), address);
    }

    /// Removes the cursors of a deleted network, because another network may get its handle.
    pub(super) fn forget_cursors(&mut self, network: NetworkRef) {
        self.digest ^= self.cursors.remove(network.handle());
    }

    pub(super) fn restore_cursor(&mut self, network: u32, address: IpAddr) {
        self.digest ^= self.cursors.set(network, address);
    }
}
