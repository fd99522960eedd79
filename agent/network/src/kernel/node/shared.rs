//! Local networks without a bridge: their sandboxes share a link of the node (macvlan, ipvlan).

use std::collections::BTreeSet;
use std::net::{IpAddr, Ipv4Addr};

use ipnet::{IpNet, Ipv4Net};
use serde::{Deserialize, Serialize};

use super::bridges::{bridge6, check_addressing};
use crate::config::{Config, LinkNames};
use crate::error::{NetworkError, Step};
use crate::kernel::Inner;
use crate::kernel::state::Bridge6;
use crate::kernel::state::pool::Pool;
use crate::netlink::{Requests, Rtnl};
use crate::plan::ranges::{self, AddressUse};
use crate::record;
use crate::spec::{Addressing, MacvlanMode, SharedSpec, SharingMode};
use crate::sys::netns::Netns;

const RECORD: &str = "shared.record";

/// A local network whose sandboxes share a link of the node, as stored on disk.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct SharedNetwork {
    pub name: String,
    /// Number in the name of its dummy link.
    pub number: u32,
    pub subnet: Ipv4Net,
    pub addressing: Addressing,
    pub ipv6: Option<Bridge6>,
    /// Addresses that no sandbox gets.
    pub reserved: Vec<IpAddr>,
    /// Whether its sandboxes have no default route.
    pub internal: bool,
    /// The shared link; `None` for a dummy, through which sandboxes reach only each other.
    pub parent: Option<String>,
    pub mode: SharingMode,
    /// The parent was created for this network, and is removed with it.
    pub owns_parent: bool,
}

impl SharedNetwork {
    /// Name of the shared link.
    pub fn parent_link(&self, names: &LinkNames) -> String {
        self.parent.clone().unwrap_or_else(|| names.dummy(self.number))
    }

    /// The router of the network, which is not this node.
    pub fn gateway(&self) -> Ipv4Addr {
        self.addressing.gateway.unwrap_or_else(|| Ipv4Addr::from(u32::from(self.subnet.network()) + 1))
    }

    pub(crate) fn pool(&self) -> Pool<Ipv4Addr> {
        Pool::v4(self.subnet, self.gateway(), self.addressing.range.unwrap_or(self.subnet))
    }

    pub fn subnets(&self) -> impl Iterator<Item = IpNet> + use<> {
        std::iter::once(IpNet::V4(self.subnet)).chain(self.ipv6.map(|ipv6| IpNet::V6(ipv6.subnet)))
    }
}

/// Reads the stored networks.
pub fn read(config: &Config) -> Vec<SharedNetwork> {
    record::read(&config.state_dir.join(RECORD)).unwrap_or_default()
}

/// Deletes the record.
pub fn forget(config: &Config) -> Result<(), NetworkError> {
    record::delete(&config.state_dir.join(RECORD))
}

/// A VLAN of a link, as in `eth0.50`.
fn vlan(parent: &str) -> Result<(&str, u16), String> {
    let (link, id) = parent.rsplit_once('.').filter(|(link, _)| !link.is_empty()).ok_or_else(|| {
        format!("this host has no link {parent}; only a VLAN such as eth0.50 is created when it is missing")
    })?;
    let id = id.parse().ok().filter(|id| (1..=4094).contains(id));
    id.map(|id| (link, id)).ok_or_else(|| format!("the VLAN id in {parent} must be between 1 and 4094"))
}

/// Creates the link that a network shares, if it is missing; returns whether it did.
pub fn ensure_parent(config: &Config, netns: &Netns, network: &SharedNetwork) -> Result<bool, NetworkError> {
    let name = network.parent_link(&config.names());
    let refuse = |reason| NetworkError::Bridge { name: network.name.clone(), reason };
    let mut rtnl = Rtnl::open(netns).step("open rtnetlink")?;
    if rtnl.index_of(&name).step("read a link")?.is_some() {
        return Ok(false);
    }
    let mut requests = Requests::new();
    let module = if network.parent.is_some() { "8021q" } else { "dummy" };
    match &network.parent {
        None => requests.add_dummy(&name),
        Some(parent) => {
            let (link, id) = vlan(parent).map_err(refuse)?;
            let index = rtnl.index_of(link).step("read a link")?;
            let index = index.ok_or_else(|| refuse(format!("this host has no link {link} for the VLAN {parent}")))?;
            requests.add_vlan(&name, index, id)
        }
    };
    rtnl.send(&requests).map_err(|source| refused_link(source, &network.name, module))?;
    Ok(true)
}

/// The error for a link that the kernel refuses, perhaps because it lacks the kind, which a module provides.
pub fn refused_link(source: std::io::Error, network: &str, module: &str) -> NetworkError {
    match source.raw_os_error() {
        Some(libc::EOPNOTSUPP) => {
            let reason = format!("this kernel has no such links: load the module {module}");
            NetworkError::Bridge { name: network.to_owned(), reason }
        }
        _ => NetworkError::Kernel { step: "make a link that containers share", source },
    }
}

/// Why two networks cannot share one link.
fn conflict(new: SharingMode, other: &SharedNetwork) -> Option<&'static str> {
    use SharingMode::{Ipvlan, Macvlan};
    match (new, other.mode) {
        (Macvlan(MacvlanMode::Passthru), _) | (_, Macvlan(MacvlanMode::Passthru)) => {
            Some("passthru is for one network")
        }
        (Macvlan(_), Ipvlan(..)) | (Ipvlan(..), Macvlan(_)) => Some("a link has either macvlan or ipvlan networks"),
        (Ipvlan(new, _), Ipvlan(there, _)) if new != there => Some("its ipvlan networks have one mode"),
        (Macvlan(_), Macvlan(_)) | (Ipvlan(..), Ipvlan(..)) => None,
    }
}

impl Inner {
    /// Creates the network, or returns the existing one of that name.
    pub(crate) fn create_shared(&self, spec: SharedSpec) -> Result<SharedNetwork, NetworkError> {
        let refuse = |reason: String| NetworkError::Bridge { name: spec.name.clone(), reason };
        if let Some(there) = self.state().shared.get(&spec.name) {
            return Ok(there.clone());
        }
        if spec.parent.as_deref() == Some("lo") {
            return Err(refuse("loopback interface is not a valid parent link".into()));
        }
        let mut network = self.plan_shared(&spec)?;
        network.owns_parent = ensure_parent(&self.config, &self.netns, &network)?;
        self.state().shared.insert(spec.name.clone(), network.clone());
        if let Err(error) = self.write_shared() {
            self.state().shared.remove(&spec.name);
            if let Err(error) = self.remove_parent(&network) {
                tracing::warn!(%error, "cannot clean up after a failed network creation");
            }
            return Err(error);
        }
        Ok(network)
    }

    /// Checks the request and completes it with addresses.
    fn plan_shared(&self, spec: &SharedSpec) -> Result<SharedNetwork, NetworkError> {
        let refuse = |reason: String| NetworkError::Bridge { name: spec.name.clone(), reason };
        // This host may have addresses in the subnet, because the network is the one that its own link is on.
        let taken = self.taken()?;
        let state = self.state();
        if state.bridges.contains_key(&spec.name) {
            return Err(refuse("a bridge has this name".into()));
        }
        let own = state.own_subnets();
        let subnet = match spec.subnet {
            Some(subnet) => subnet.trunc(),
            None => ranges::local_network(&self.config.pools, &taken)
                .ok_or_else(|| refuse("no subnet is left; ask for one".into()))?,
        };
        if let Some(other) = ranges::taken(&subnet.into(), &own) {
            return Err(NetworkError::SubnetTaken { subnet: subnet.into(), by: other.by.clone() });
        }
        check_addressing(&spec.name, subnet, &spec.addressing)?;
        let ipv6 = match spec.ipv6 {
            Some(_) if !state.ipv6 => return Err(refuse("this node has no IPv6".into())),
            Some(asked) => Some(bridge6(&spec.name, asked, &own, rand::random())?),
            None => None,
        };
        let sharing = state.shared.values().filter(|other| spec.parent.is_some() && other.parent == spec.parent);
        for other in sharing {
            if let Some(why) = conflict(spec.mode, other) {
                let parent = spec.parent.as_deref().unwrap_or_default();
                return Err(refuse(format!(
                    "network {} is already using parent interface {parent}: {why}",
                    other.name
                )));
            }
        }
        let used: BTreeSet<u32> = state.shared.values().map(|network| network.number).collect();
        Ok(SharedNetwork {
            name: spec.name.clone(),
            number: (0..).find(|number| !used.contains(number)).expect("fewer networks than numbers"),
            subnet,
            addressing: spec.addressing,
            ipv6,
            reserved: spec.reserved.clone(),
            // Without a parent there is no way out.
            internal: spec.internal || spec.parent.is_none(),
            parent: spec.parent.clone(),
            mode: spec.mode,
            owns_parent: false,
        })
    }

    pub(crate) fn remove_shared(&self, network: &SharedNetwork) -> Result<(), NetworkError> {
        self.state().shared.remove(&network.name);
        self.remove_parent(network)?;
        self.write_shared()
    }

    /// Removes the parent that was created for a network. Another network that shares it takes it over.
    pub(crate) fn remove_parent(&self, network: &SharedNetwork) -> Result<(), NetworkError> {
        if !network.owns_parent {
            return Ok(());
        }
        if let Some(heir) = self.state().shared.values_mut().find(|other| other.parent == network.parent)
            && network.parent.is_some()
        {
            heir.owns_parent = true;
            return Ok(());
        }
        let mut rtnl = Rtnl::open(&self.netns).step("open rtnetlink")?;
        let name = network.parent_link(&self.config.names());
        rtnl.send(Requests::new().delete_link(&name)).step("delete the link that containers shared")
    }

    /// Creates the parents of all networks that are missing, as after a reboot.
    pub(crate) fn ensure_parents(&self) {
        let networks: Vec<SharedNetwork> = self.state().shared.values().cloned().collect();
        for network in networks {
            match ensure_parent(&self.config, &self.netns, &network) {
                Ok(false) => {}
                Ok(true) => {
                    tracing::info!(network = network.name, "made the link that its containers share again");
                    let is_known = match self.state().shared.get_mut(&network.name) {
                        Some(known) => std::mem::replace(&mut known.owns_parent, true),
                        None => true,
                    };
                    if !is_known && let Err(error) = self.write_shared() {
                        tracing::warn!(%error, "cannot record the link that containers share");
                    }
                }
                // A network card may appear later. Containers on the network cannot start until then.
                Err(error) => {
                    tracing::warn!(
                        network = network.name,
                        error = skep_proto::chain(&error),
                        "the link that the containers of a network share is missing"
                    );
                }
            }
        }
    }

    fn write_shared(&self) -> Result<(), NetworkError> {
        let networks: Vec<SharedNetwork> = self.state().shared.values().cloned().collect();
        record::write_durable(&self.config.state_dir.join(RECORD), &networks)
    }
}

/// The addresses of a network, for the networks that are created later.
pub fn uses_of(network: &SharedNetwork) -> Vec<AddressUse> {
    let by = format!("the network {} on this node uses it", network.name);
    network.subnets().map(|subnet| AddressUse::new(subnet, by.clone())).collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_vlan_is_a_link_with_a_number_behind_a_dot() {
        assert_eq!(vlan("eth0.50"), Ok(("eth0", 50)));
        assert_eq!(vlan("bond0.7.4094"), Ok(("bond0.7", 4094)));
        for wrong in ["eth9", ".5", "eth0.0", "eth0.4095", "eth0.x", "eth0."] {
            assert!(vlan(wrong).is_err(), "{wrong}");
        }
    }
}
