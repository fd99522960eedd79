//! The names of a network and their addresses.

use std::collections::BTreeMap;
use std::net::{IpAddr, Ipv4Addr, Ipv6Addr};
use std::ops::Bound;
use std::sync::Arc;

use imbl::OrdMap;
use serde::{Deserialize, Serialize};
use skep_proto::model::NetworkId;

use super::record::Record;
use crate::dns::patch::NamePatch;
use crate::spec::SandboxId;

/// The domain of Services and pods in Kubernetes.
pub const CLUSTER_DOMAIN: &str = ".cluster.local";

/// Identifies a zone.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub enum ZoneKey {
    /// The zone of a cluster network.
    Overlay(NetworkId),
    /// The zone of a local bridge.
    Bridge(String),
    /// Names that only this sandbox has for others.
    Links(SandboxId),
}

/// The names of one network. Copies share equal parts.
#[derive(Debug, Clone, PartialEq, Eq, Default)]
pub struct Zone {
    /// Name of the network: `web` and `web.NETWORK` are equivalent.
    network: Arc<str>,
    /// Addresses by name, in lower case.
    names: OrdMap<Arc<str>, StoredAddresses>,
    /// The answer to reverse queries for each address.
    pointers: OrdMap<IpAddr, Arc<str>>,
}

/// The addresses of a name, sorted.
#[derive(Debug, Clone, PartialEq, Eq, Default)]
struct StoredAddresses {
    v4: Arc<[Ipv4Addr]>,
    v6: Arc<[Ipv6Addr]>,
}

pub type Names = BTreeMap<String, (Vec<Ipv4Addr>, Vec<Ipv6Addr>)>;
pub type Zones = BTreeMap<ZoneKey, Zone>;

/// The addresses of a name.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
pub struct NameAddresses<'a> {
    pub v4: &'a [Ipv4Addr],
    pub v6: &'a [Ipv6Addr],
}

impl NameAddresses<'_> {
    pub fn is_empty(&self) -> bool {
        self.v4.is_empty() && self.v6.is_empty()
    }
}

impl Zone {
    pub fn new(network: &str) -> Self {
        Self { network: network.to_ascii_lowercase().into(), ..Self::default() }
    }

    /// Name of the network, in lower case.
    pub fn network(&self) -> &str {
        &self.network
    }

    pub fn add(&mut self, name: &str, address: impl Into<IpAddr>) {
        if name.is_empty() {
            return;
        }
        let name = name.to_ascii_lowercase();
        let address = address.into();
        self.set(&name, &NamePatch { known: true, gone: Vec::new(), new: vec![address] });
        self.pointers.entry(address).or_insert_with(|| name.into());
    }

    /// Adds a name without an address. Queries for it are not forwarded.
    pub fn declare(&mut self, name: &str) {
        if !name.is_empty() {
            self.set(&name.to_ascii_lowercase(), &NamePatch { known: true, ..NamePatch::default() });
        }
    }

    /// Changes a name, given in lower case.
    pub(super) fn set(&mut self, name: &str, patch: &NamePatch) {
        if !patch.known {
            self.names.remove(name);
            return;
        }
        let put = |known: &mut StoredAddresses| {
            change(&mut known.v4, v4(&patch.gone), v4(&patch.new));
            change(&mut known.v6, v6(&patch.gone), v6(&patch.new));
        };
        match self.names.get_mut(name) {
            Some(known) => put(known),
            None => {
                let mut known = StoredAddresses::default();
                put(&mut known);
                self.names.insert(name.into(), known);
            }
        }
    }

    /// Sets or removes the answer to reverse queries for an address.
    pub(super) fn point(&mut self, address: IpAddr, name: Option<&str>) {
        match name {
            Some(name) => drop(self.pointers.insert(address, name.into())),
            None => drop(self.pointers.remove(&address)),
        }
    }

    /// A zone from its names, in lower case, and the answers to reverse queries.
    pub fn from_parts(network: String, names: Names, pointers: BTreeMap<IpAddr, String>) -> Self {
        let addresses = |(mut v4, mut v6): (Vec<Ipv4Addr>, Vec<Ipv6Addr>)| {
            v4.sort();
            v4.dedup();
            v6.sort();
            v6.dedup();
            StoredAddresses { v4: v4.into(), v6: v6.into() }
        };
        Self {
            network: network.into(),
            names: names.into_iter().map(|(name, both)| (Arc::from(name), addresses(both))).collect(),
            pointers: pointers.into_iter().map(|(address, name)| (address, Arc::from(name))).collect(),
        }
    }

    pub fn names(&self) -> impl Iterator<Item = (&str, NameAddresses<'_>)> {
        self.names.iter().map(|(name, known)| (&**name, NameAddresses { v4: &known.v4, v6: &known.v6 }))
    }

    /// The answers to reverse queries.
    pub fn pointers(&self) -> impl Iterator<Item = (IpAddr, &str)> {
        self.pointers.iter().map(|(address, name)| (*address, &**name))
    }

    /// Whether a name, given in lower case, can only belong to this network: it ends with the network's name, which
    /// cannot be a top-level domain of the internet. Networks with a name that could be one (`net`, `app`) do not hide
    /// that domain from containers.
    pub fn owns(&self, name: &str) -> bool {
        let below = |rest: &str| rest.ends_with('.') && rest.len() > 1;
        cannot_be_public(&self.network) && name.strip_suffix(&*self.network).is_some_and(below)
    }

    /// Addresses of a name, given in lower case, with or without the network's name as a suffix.
    pub fn resolve(&self, name: &str) -> Option<NameAddresses<'_>> {
        let short = || self.known(name.strip_suffix(&*self.network)?.strip_suffix('.')?);
        self.known(name).or_else(short)
    }

    /// Addresses of a name, given in lower case, exactly as written; each IP version is sorted.
    pub fn known(&self, name: &str) -> Option<NameAddresses<'_>> {
        self.names.get(name).map(|known| NameAddresses { v4: &known.v4, v6: &known.v6 })
    }

    /// The records of a name, given in lower case, other than addresses.
    pub fn records<'a>(&'a self, name: &'a str) -> impl Iterator<Item = Record> + 'a {
        // They follow the name itself, since a space sorts before every byte of a name.
        let later = self.names.range::<_, str>((Bound::Excluded(name), Bound::Unbounded));
        later.map_while(move |(other, _)| other.strip_prefix(name)?.strip_prefix(' ')).filter_map(Record::parse)
    }

    /// The name of an address, without the network's name.
    pub fn pointer(&self, address: IpAddr) -> Option<&str> {
        self.pointers.get(&address).map(|name| &**name)
    }

    /// The name of an address, with the network's name as a suffix.
    pub fn reverse(&self, address: IpAddr) -> Option<String> {
        let complete = |name: &str| match name.ends_with(CLUSTER_DOMAIN) {
            true => name.to_owned(),
            false => format!("{name}.{}", self.network),
        };
        self.pointer(address).map(complete)
    }
}

fn v4(addresses: &[IpAddr]) -> Vec<Ipv4Addr> {
    addresses.iter().filter_map(|address| if let IpAddr::V4(v4) = address { Some(*v4) } else { None }).collect()
}

fn v6(addresses: &[IpAddr]) -> Vec<Ipv6Addr> {
    addresses.iter().filter_map(|address| if let IpAddr::V6(v6) = address { Some(*v6) } else { None }).collect()
}

/// Removes and adds addresses in a sorted list.
fn change<A: Copy + Ord>(all: &mut Arc<[A]>, mut gone: Vec<A>, mut new: Vec<A>) {
    if gone.is_empty() && new.is_empty() {
        return;
    }
    gone.sort();
    new.extend(all.iter().filter(|address| gone.binary_search(address).is_err()));
    // Most of it is sorted already, so this is fast.
    new.sort();
    new.dedup();
    *all = new.into();
}

/// Whether a name cannot be in the public DNS: its last label is no valid top-level domain, which consists of letters
/// only or begins with `xn--` (RFC 1123 section 2.1, RFC 5890 section 2.3.2.1). Names of networks and services in
/// stacks have an underscore.
pub fn cannot_be_public(name: &str) -> bool {
    let last = name.rsplit('.').next().unwrap_or_default();
    !last.is_empty() && !last.starts_with("xn--") && last.bytes().any(|byte| !byte.is_ascii_alphabetic())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_name_resolves_in_any_case_and_with_the_network_as_suffix() {
        let mut zone = Zone::new("Back");
        let address = Ipv4Addr::new(10, 0, 1, 5);
        zone.add("Web", address);
        zone.add("web", address);
        let six = "fd00::5".parse().unwrap();
        zone.add("web", six);
        let known = Some(NameAddresses { v4: &[address], v6: &[six] });
        assert_eq!(zone.resolve("web"), known);
        assert_eq!(zone.resolve("web.back"), known);
        assert_eq!(zone.resolve("webback"), None);
        assert_eq!(zone.resolve("back"), None);
        assert_eq!(zone.reverse(address.into()), Some("web.back".into()));
        assert_eq!(zone.reverse(six.into()), Some("web.back".into()));
    }

    #[test]
    fn a_declared_name_exists_without_addresses() {
        let mut zone = Zone::new("back");
        zone.declare("tasks.Web");
        assert_eq!(zone.resolve("tasks.web"), Some(NameAddresses::default()));
        zone.add("tasks.web", Ipv4Addr::new(10, 0, 1, 5));
        zone.declare("tasks.web");
        assert_eq!(zone.resolve("tasks.web").map(|known| known.v4.len()), Some(1));
    }

    #[test]
    fn names_below_a_network_belong_to_it_unless_they_could_be_public() {
        let zone = Zone::new("Shop_back");
        assert!(zone.owns("nobody.shop_back") && zone.owns("tasks.nobody.shop_back"));
        assert!(!zone.owns("shop_back") && !zone.owns(".shop_back") && !zone.owns("nobody.myshop_back"));
        assert!(!Zone::new("net").owns("example.net") && !Zone::new("xn--p1ai").owns("a.xn--p1ai"));
        assert!(!Zone::new("net2.org").owns("a.net2.org") && Zone::new("net2").owns("a.net2"));
    }
}
