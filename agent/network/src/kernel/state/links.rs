//! Names that single sandboxes have for others (`--link` on a network of one's own).

use std::collections::{BTreeMap, BTreeSet};
use std::net::IpAddr;

use skep_proto::model::TaskId;
use skep_proto::model::view::NetworkView;

use super::State;
use crate::dns::zone::ZoneKey;
use crate::plan::names::{LocalName, addresses_of};
use crate::spec::{LinkKind, SandboxId};

impl State {
    /// Adds the links of sandboxes to `sandboxes`, the names of all on their networks. A link has the addresses that its
    /// target has at this moment, and exists only while the target does.
    pub(super) fn add_links(&self, view: &NetworkView, sandboxes: &mut BTreeMap<SandboxId, Vec<LocalName>>) {
        let mut found = Vec::new();
        for record in self.records.values() {
            for link in &record.spec.links {
                let (zone, network) = match &link.network {
                    LinkKind::Overlay(id) => {
                        (ZoneKey::Overlay(*id), view.networks.get(id).map(|network| network.name.as_str()))
                    }
                    LinkKind::Bridge(name) | LinkKind::Shared(name) => {
                        (ZoneKey::Bridge(name.clone()), Some(name.as_str()))
                    }
                    LinkKind::Task => continue,
                };
                let is_target = |local: &&LocalName| {
                    local.zone == zone && local.names.iter().any(|name| name.eq_ignore_ascii_case(&link.name))
                };
                let here = sandboxes.values().flatten().filter(is_target).flat_map(|local| &local.addresses).copied();
                let mut addresses: BTreeSet<IpAddr> = here.collect();
                // Many tasks have a link to themselves, and the search goes through the whole view.
                let is_own =
                    sandboxes.get(&record.spec.id).is_some_and(|own| own.iter().any(|local| is_target(&local)));
                if let LinkKind::Overlay(id) = &link.network
                    && !(is_own && record.spec.id.as_str().parse::<TaskId>().is_ok())
                {
                    addresses.extend(addresses_of(view, *id, &link.name));
                }
                let names = [Some(link.alias.clone()), network.map(|network| format!("{}.{network}", link.alias))];
                let zone = ZoneKey::Links(record.spec.id.clone());
                let names = names.into_iter().flatten().collect();
                found.push((&record.spec.id, LocalName { zone, names, addresses: addresses.into_iter().collect() }));
            }
        }
        for (id, name) in found {
            sandboxes.entry(id.clone()).or_default().push(name);
        }
    }
}

#[cfg(test)]
mod tests {
    use super::super::tests::{spec, state};
    use super::*;
    use crate::spec::{BridgeAttachment, NameLink};

    #[test]
    fn a_link_has_the_address_of_its_target_while_that_exists() {
        let mut state = state();
        let bridge = state.bridges["bridge"].clone();
        state.bridges.insert("back".into(), crate::kernel::Bridge { name: "back".into(), number: 1, ..bridge });
        let on_back = |names: &[&str]| BridgeAttachment {
            bridge: "back".into(),
            names: names.iter().map(|name| (*name).to_owned()).collect(),
            ..BridgeAttachment::default_bridge()
        };
        let mut app = spec(1);
        app.bridges = vec![on_back(&["app"])];
        app.links = vec![NameLink { network: LinkKind::Bridge("back".into()), name: "web".into(), alias: "db".into() }];
        state.reserve(app.clone(), |_| true).unwrap();
        let linked = |state: &State| {
            let sources = state.name_sources();
            assert_eq!(sources.links, [app.id.clone()].into());
            let names = sources.local[&app.id].iter().filter(|local| matches!(local.zone, ZoneKey::Links(_)));
            names.flat_map(|local| local.addresses.clone()).collect::<Vec<_>>()
        };
        assert_eq!(linked(&state), Vec::<IpAddr>::new());
        let mut web = spec(2);
        web.bridges = vec![on_back(&["web"])];
        let web = state.reserve(web, |_| true).unwrap();
        assert_eq!(linked(&state), [IpAddr::V4(web.links[0].address.addr())]);
    }
}
