//! The format of zones on the control socket and on disk, and updates of them.
//!
//! Newer fields (IPv6 addresses, revision) are appended after the original value as a trailer. Older processes ignore
//! the trailer, and newer ones accept zones without it.

use std::collections::BTreeMap;
use std::io;
use std::net::{IpAddr, Ipv4Addr, Ipv6Addr};

use serde::{Deserialize, Deserializer, Serialize, Serializer};

use crate::dns::patch::ZonesPatch;
use crate::dns::zone::{Names, Zone, ZoneKey, Zones};
use crate::record::Malformed;

/// Identifies one state of the zones. No two states that a process receives have the same revision.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub struct Revision {
    /// Id of the client that sent it, drawn at random when the client starts.
    pub by: u64,
    /// Sequence number of the client.
    pub number: u64,
}

/// All zones with their revision.
#[derive(Debug, Clone, PartialEq, Eq, Default)]
pub struct ZoneSnapshot {
    pub zones: Zones,
    /// `None` in zones that were stored or handed over without one.
    pub revision: Option<Revision>,
}

/// The change from one revision to the next.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Update {
    /// The revision that it is based on.
    pub base: Revision,
    /// The revision after the change.
    pub next: Revision,
    pub patch: ZonesPatch,
}

impl ZoneSnapshot {
    /// Applies an update if it is based on this revision; returns whether it is.
    pub fn apply(&mut self, update: &Update) -> bool {
        let is_next = self.revision == Some(update.base);
        if is_next {
            update.patch.apply(&mut self.zones);
            self.revision = Some(update.next);
        }
        is_next
    }

    /// Reads zones with their trailer.
    pub fn parse(bytes: &[u8]) -> Result<Self, Malformed> {
        let (mut snapshot, rest) = postcard::take_from_bytes::<Self>(bytes)?;
        snapshot.read_trailer(rest)?;
        Ok(snapshot)
    }

    /// Adds the data from a trailer.
    pub fn read_trailer(&mut self, trailer: &[u8]) -> Result<(), Malformed> {
        if trailer.is_empty() {
            return Ok(());
        }
        let (ipv6, rest) = postcard::take_from_bytes::<BTreeMap<ZoneKey, Family<Ipv6Addr>>>(trailer)?;
        for (key, part) in ipv6 {
            if let Some(zone) = self.zones.get_mut(&key) {
                let (mut names, mut pointers) = parts(zone);
                for (name, addresses) in part.names {
                    names.entry(name).or_default().1 = addresses;
                }
                pointers.extend(part.pointers.into_iter().map(|(address, name)| (IpAddr::V6(address), name)));
                *zone = Zone::from_parts(zone.network().to_owned(), names, pointers);
            }
        }
        self.revision = if rest.is_empty() { None } else { postcard::from_bytes(rest)? };
        Ok(())
    }

    /// The trailer; empty when there is no data for it.
    pub fn trailer(&self) -> io::Result<Vec<u8>> {
        let some = self.zones.iter().map(|(key, zone)| (key, Family::<Ipv6Addr>::of(zone)));
        let ipv6: BTreeMap<&ZoneKey, Family<Ipv6Addr>> =
            some.filter(|(_, part)| !part.names.is_empty() || !part.pointers.is_empty()).collect();
        let trailer = match (ipv6.is_empty(), self.revision) {
            (true, None) => Ok(Vec::new()),
            (false, None) => postcard::to_vec(&ipv6),
            (_, revision) => postcard::to_vec(&(ipv6, revision)),
        };
        trailer.map_err(io::Error::other)
    }
}

/// The names of a zone for one IP version.
#[derive(Serialize, Deserialize)]
struct Family<A: Ord> {
    names: BTreeMap<String, Vec<A>>,
    pointers: BTreeMap<A, String>,
}

/// The original format of a zone, with IPv4 addresses only.
#[derive(Serialize, Deserialize)]
struct Zone4 {
    network: String,
    family: Family<Ipv4Addr>,
}

impl Family<Ipv4Addr> {
    /// All names, including those without an IPv4 address.
    fn of(zone: &Zone) -> Self {
        let pointers = zone.pointers().filter_map(|(address, name)| match address {
            IpAddr::V4(address) => Some((address, name.to_owned())),
            IpAddr::V6(_) => None,
        });
        let names = zone.names().map(|(name, known)| (name.to_owned(), known.v4.to_vec()));
        Self { names: names.collect(), pointers: pointers.collect() }
    }
}

impl Family<Ipv6Addr> {
    /// Names with an IPv6 address.
    fn of(zone: &Zone) -> Self {
        let pointers = zone.pointers().filter_map(|(address, name)| match address {
            IpAddr::V4(_) => None,
            IpAddr::V6(address) => Some((address, name.to_owned())),
        });
        let names = zone.names().filter(|(_, known)| !known.v6.is_empty());
        let names = names.map(|(name, known)| (name.to_owned(), known.v6.to_vec()));
        Self { names: names.collect(), pointers: pointers.collect() }
    }
}

fn parts(zone: &Zone) -> (Names, BTreeMap<IpAddr, String>) {
    let names = zone.names().map(|(name, known)| (name.to_owned(), (known.v4.to_vec(), known.v6.to_vec())));
    (names.collect(), zone.pointers().map(|(address, name)| (address, name.to_owned())).collect())
}

impl Serialize for ZoneSnapshot {
    fn serialize<S: Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
        let zone4 = |zone: &Zone| Zone4 { network: zone.network().to_owned(), family: Family::<Ipv4Addr>::of(zone) };
        serializer.collect_map(self.zones.iter().map(|(key, zone)| (key, zone4(zone))))
    }
}

impl<'de> Deserialize<'de> for ZoneSnapshot {
    fn deserialize<D: Deserializer<'de>>(deserializer: D) -> Result<Self, D::Error> {
        let zones = BTreeMap::<ZoneKey, Zone4>::deserialize(deserializer)?;
        let whole = |Zone4 { network, family }: Zone4| {
            let names = family.names.into_iter().map(|(name, v4)| (name, (v4, Vec::new())));
            let pointers = family.pointers.into_iter().map(|(address, name)| (IpAddr::V4(address), name));
            Zone::from_parts(network, names.collect(), pointers.collect())
        };
        Ok(Self { zones: zones.into_iter().map(|(key, zone)| (key, whole(zone))).collect(), revision: None })
    }
}

#[cfg(test)]
mod tests;
