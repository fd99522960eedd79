//! The differences between two states of the zones, which are small even if the zones are large.

use std::collections::BTreeMap;
use std::net::IpAddr;

use serde::{Deserialize, Serialize};

use crate::dns::zone::{Zone, ZoneKey, Zones};

/// The differences between two states of all zones. Applying them twice has no further effect.
#[derive(Debug, Clone, PartialEq, Eq, Default, Serialize, Deserialize)]
pub struct ZonesPatch(pub BTreeMap<ZoneKey, ZonePatch>);

#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub enum ZonePatch {
    /// The zone was removed.
    Remove,
    /// The zone exists. If it did not before, or belonged to another network, it starts empty.
    Update {
        network: String,
        /// Changed names, in lower case.
        names: BTreeMap<String, NamePatch>,
        /// Addresses whose answer to reverse queries changed; `None` removes the answer.
        pointers: BTreeMap<IpAddr, Option<String>>,
    },
}

#[derive(Debug, Clone, PartialEq, Eq, Default, Serialize, Deserialize)]
pub struct NamePatch {
    /// Whether the name exists, with or without addresses.
    pub known: bool,
    /// Removed addresses.
    pub gone: Vec<IpAddr>,
    /// Added addresses.
    pub new: Vec<IpAddr>,
}

impl ZonesPatch {
    pub fn is_empty(&self) -> bool {
        self.0.is_empty()
    }

    pub fn apply(&self, zones: &mut Zones) {
        for (key, patch) in &self.0 {
            match patch {
                ZonePatch::Remove => drop(zones.remove(key)),
                ZonePatch::Update { network, names, pointers } => {
                    let zone = zones.entry(key.clone()).or_insert_with(|| Zone::new(network));
                    if zone.network() != network {
                        *zone = Zone::new(network);
                    }
                    for (name, patch) in names {
                        zone.set(name, patch);
                    }
                    for (address, name) in pointers {
                        zone.point(*address, name.as_deref());
                    }
                }
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn there(network: &str, name: &str, patch: NamePatch) -> ZonesPatch {
        let names = BTreeMap::from([(name.to_owned(), patch)]);
        let zone = ZonePatch::Update { network: network.into(), names, pointers: BTreeMap::new() };
        ZonesPatch(BTreeMap::from([(ZoneKey::Bridge("back".into()), zone)]))
    }

    #[test]
    fn a_patch_adds_and_removes_addresses_and_may_be_applied_twice() {
        let one = "10.0.1.1".parse().unwrap();
        let two = "10.0.1.2".parse().unwrap();
        let six = "fd00::2".parse().unwrap();
        let mut zones = Zones::new();
        let patch = NamePatch { known: true, gone: Vec::new(), new: vec![two, one, six, one] };
        there("back", "web", patch).apply(&mut zones);
        let key = ZoneKey::Bridge("back".into());
        let known = zones[&key].resolve("web").unwrap();
        assert_eq!((known.v4.len(), known.v6.len()), (2, 1));

        let patch = there("back", "web", NamePatch { known: true, gone: vec![one, six], new: vec![two] });
        patch.apply(&mut zones);
        let once = zones.clone();
        patch.apply(&mut zones);
        assert_eq!(zones, once);
        let known = zones[&key].resolve("web.back").unwrap();
        assert_eq!((known.v4.to_vec(), known.v6.len()), (vec!["10.0.1.2".parse().unwrap()], 0));

        there("back", "web", NamePatch::default()).apply(&mut zones);
        assert_eq!(zones[&key].resolve("web"), None);
    }

    #[test]
    fn a_zone_of_another_network_starts_empty_and_a_removed_zone_stays_removed() {
        let known = NamePatch { known: true, ..NamePatch::default() };
        let mut zones = Zones::new();
        there("back", "a", known.clone()).apply(&mut zones);
        there("other", "b", known).apply(&mut zones);
        let key = ZoneKey::Bridge("back".into());
        assert_eq!((zones[&key].resolve("a"), zones[&key].resolve("b.other").is_some()), (None, true));
        let gone = ZonesPatch(BTreeMap::from([(key, ZonePatch::Remove)]));
        gone.apply(&mut zones);
        gone.apply(&mut zones);
        assert!(zones.is_empty());
    }
}
