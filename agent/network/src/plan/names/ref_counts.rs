//! The reference counts of one zone.

use std::collections::btree_map::Entry;
use std::collections::{BTreeMap, BTreeSet};
use std::net::IpAddr;
use std::sync::Arc;

use super::records::{DnsRecord, Rank};
use crate::dns::patch::NamePatch;
use crate::dns::zone::{NameAddresses, Zone};

#[derive(Debug, Clone, Default)]
pub struct ZoneRefCounts {
    /// Name of the network, in lower case.
    network: String,
    /// Number of contributors by name and address. `None` counts those that declare the name without an address.
    names: BTreeMap<(Arc<str>, Option<IpAddr>), u32>,
    /// Number of contributors by address and name. The first name of an address is its answer to reverse queries.
    pointers: BTreeMap<PointerKey, u32>,
    /// The zone does not exist yet, so all records are changes.
    is_new: bool,
    /// Names and addresses whose records may have changed since the last call of `take_changes`.
    touched: BTreeMap<Arc<str>, BTreeSet<IpAddr>>,
    touched_pointers: BTreeSet<IpAddr>,
}

/// A name of an address. The names of one address sort by rank.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord)]
struct PointerKey {
    address: IpAddr,
    rank: Rank,
    name: Arc<str>,
}

/// Changed names, and changed answers to reverse queries.
type RecordChanges = (BTreeMap<String, NamePatch>, BTreeMap<IpAddr, Option<String>>);

impl ZoneRefCounts {
    pub fn new(network: &str) -> Self {
        Self { network: network.to_ascii_lowercase(), is_new: true, ..Self::default() }
    }

    /// Whether the zone belongs to the network with that name.
    pub fn is_of(&self, network: &str) -> bool {
        self.network.eq_ignore_ascii_case(network)
    }

    /// Name of the network, in lower case.
    pub fn network(&self) -> &str {
        &self.network
    }

    /// Counts a contributor of a record up or down.
    pub fn count(&mut self, it: DnsRecord<'_>, gives: bool) {
        let Some(name) = stored_name(it.name) else { return };
        let address = it.to.map(|(address, _)| address);
        if count(&mut self.names, (name.clone(), address), gives) && !self.is_new {
            self.touched.entry(name.clone()).or_default().extend(address);
        }
        let Some((address, rank)) = it.to else { return };
        if count(&mut self.pointers, PointerKey { address, rank, name }, gives) && !self.is_new {
            self.touched_pointers.insert(address);
        }
    }

    /// The differences to `zone`, which must be unchanged since the last call; `None` when there are none.
    pub fn take_changes(&mut self, zone: Option<&Zone>) -> Option<RecordChanges> {
        if std::mem::take(&mut self.is_new) {
            return Some(self.all());
        }
        let (names, pointers) = self.touched(zone);
        (!names.is_empty() || !pointers.is_empty()).then_some((names, pointers))
    }

    /// All records, for a new zone.
    fn all(&self) -> RecordChanges {
        let mut names: Vec<(String, NamePatch)> = Vec::new();
        for (name, address) in self.names.keys() {
            if names.last().is_none_or(|(last, _)| **last != **name) {
                names.push((name.to_string(), NamePatch { known: true, ..NamePatch::default() }));
            }
            if let Some((_, patch)) = names.last_mut() {
                patch.new.extend(address);
            }
        }
        let mut pointers: Vec<(IpAddr, Option<String>)> = Vec::new();
        for PointerKey { address, name, .. } in self.pointers.keys() {
            if pointers.last().is_none_or(|(last, _)| last != address) {
                pointers.push((*address, Some(name.to_string())));
            }
        }
        (names.into_iter().collect(), pointers.into_iter().collect())
    }

    fn touched(&mut self, zone: Option<&Zone>) -> RecordChanges {
        let mut names = BTreeMap::new();
        for (name, addresses) in std::mem::take(&mut self.touched) {
            let was = zone.and_then(|zone| zone.known(&name));
            let known = self.names.range((name.clone(), None)..).next().is_some_and(|((first, _), _)| *first == name);
            let mut patch = NamePatch { known, ..NamePatch::default() };
            if known {
                for address in addresses {
                    let had = was.is_some_and(|was| has(was, address));
                    match (had, self.names.contains_key(&(name.clone(), Some(address)))) {
                        (true, false) => patch.gone.push(address),
                        (false, true) => patch.new.push(address),
                        (true, true) | (false, false) => (),
                    }
                }
            }
            if known != was.is_some() || !patch.gone.is_empty() || !patch.new.is_empty() {
                names.insert(name.to_string(), patch);
            }
        }
        let mut pointers = BTreeMap::new();
        for address in std::mem::take(&mut self.touched_pointers) {
            let lowest = PointerKey { address, rank: Rank::LOWEST, name: Arc::from("") };
            let first = self.pointers.range(lowest..).next().map(|(key, _)| key);
            let first = first.filter(|key| key.address == address).map(|key| &*key.name);
            if first != zone.and_then(|zone| zone.pointer(address)) {
                pointers.insert(address, first.map(str::to_owned));
            }
        }
        (names, pointers)
    }
}

/// A name as stored in zones; `None` if it is empty.
fn stored_name(name: &str) -> Option<Arc<str>> {
    if name.bytes().any(|byte| byte.is_ascii_uppercase()) {
        return Some(name.to_ascii_lowercase().into());
    }
    (!name.is_empty()).then(|| name.into())
}

fn has(known: NameAddresses<'_>, address: IpAddr) -> bool {
    match address {
        IpAddr::V4(address) => known.v4.binary_search(&address).is_ok(),
        IpAddr::V6(address) => known.v6.binary_search(&address).is_ok(),
    }
}

/// Counts up or down. Returns whether the key was added or removed.
fn count<K: Ord>(counts: &mut BTreeMap<K, u32>, key: K, up: bool) -> bool {
    match (counts.entry(key), up) {
        (Entry::Vacant(new), true) => {
            new.insert(1);
            true
        }
        (Entry::Vacant(_), false) => false,
        (Entry::Occupied(mut known), true) => {
            *known.get_mut() += 1;
            false
        }
        (Entry::Occupied(known), false) if *known.get() == 1 => {
            known.remove();
            true
        }
        (Entry::Occupied(mut known), false) => {
            *known.get_mut() -= 1;
            false
        }
    }
}
