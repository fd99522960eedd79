//! Networks and volumes of a Compose file.

use std::collections::{BTreeMap, BTreeSet};
use std::net::{IpAddr, Ipv4Addr, Ipv6Addr};

use skep_proto::model::container::{Driver, VolumeOptions};
use skep_proto::model::network::IpamConfig;
use skep_proto::model::protection::{check, is_reserved};
use skep_proto::model::task_network::{IPV4_OPTION, IPV6_OPTION};
use skep_proto::model::{Annotations, NetworkSpec, addressing};
use skep_proto::settings::Object;

use super::service::service_name;
use super::settings;
use crate::Problems;
use crate::decode::{boolean, entries, items, pairs, parsed, text, unknown_key};
use crate::problem::SourceLocation;
use crate::reader::Scope;
use crate::stack::{DeclaredVolume, STACK_LABEL, StackService};
use crate::yaml::{Entry, Node, Value};

const NETWORK_KEYS: [&str; 10] = [
    "name",
    "external",
    "driver",
    "driver_opts",
    "attachable",
    "internal",
    "labels",
    "ipam",
    "enable_ipv4",
    "enable_ipv6",
];
const SUBNET_KEYS: [&str; 4] = ["subnet", "ip_range", "gateway", "aux_addresses"];
const VOLUME_KEYS: [&str; 5] = ["name", "external", "driver", "driver_opts", "labels"];

#[derive(Default)]
pub struct Networks {
    /// Name in the cluster, by key in the file.
    pub names: BTreeMap<String, String>,
    /// Name and location of networks that must exist, by key.
    external: BTreeMap<String, (String, SourceLocation)>,
    declared: BTreeMap<String, NetworkSpec>,
    /// Why the name of a network is invalid, by key.
    invalid: BTreeMap<String, (SourceLocation, String)>,
    used: BTreeSet<String>,
}

impl Networks {
    /// The name in the cluster of a network that a service uses. Declares `default` on first use.
    pub fn use_of(&mut self, key: &str, stack: &str, location: SourceLocation, problems: &mut Problems) -> String {
        if key == "default" && !self.names.contains_key("default") {
            self.names.insert(key.to_owned(), format!("{stack}_default"));
            self.declared.insert(key.to_owned(), empty(&format!("{stack}_default"), stack));
        }
        self.used.insert(key.to_owned());
        if let Some((location, text)) = self.invalid.remove(key) {
            problems.add(location, text);
        }
        self.names.get(key).cloned().unwrap_or_else(|| {
            problems.add(location, format!("the network {key} is not declared: add it under networks"));
            String::new()
        })
    }

    /// Reads `ipv4_address` or `ipv6_address` of a service as a driver option. The network reserves the address, because
    /// other services may get theirs first.
    pub fn fix_address(
        &mut self,
        key: &str,
        service: &str,
        field: &Entry,
        problems: &mut Problems,
    ) -> Option<(String, String)> {
        let value = &field.value;
        let is_v4 = field.key == "ipv4_address";
        if value.is_null() || value.as_text() == Some("") {
            return None;
        }
        let address: IpAddr = match is_v4 {
            true => parsed::<Ipv4Addr>(value, &field.key, "an address like 10.1.0.9", problems)?.into(),
            false => parsed::<Ipv6Addr>(value, &field.key, "an address like fd00::9", problems)?.into(),
        };
        if let Some(network) = self.declared.get_mut(key) {
            if !is_v4 && !network.ipv6 {
                problems.warn(field.location, format!("ipv6_address: it has no effect: the network {key} has no IPv6"));
                return None;
            }
            let config = network.ipam.iter_mut().find(|config| config.subnet.is_some_and(|net| net.contains(&address)));
            let Some(config) = config else {
                problems.add(value.location, format!("{address} is in no subnet under ipam of the network {key}"));
                return None;
            };
            let gateway = config.gateway.or_else(|| addressing::first_host(config.subnet?.trunc()));
            let holder = config.reserved.iter().find(|(_, taken)| **taken == address).map(|(name, _)| name.as_str());
            if let Some(holder) = holder.or((gateway == Some(address)).then_some("the gateway")) {
                problems.add(value.location, format!("{address} is the address of {holder}: choose another one"));
            }
            config.reserved.insert(service.to_owned(), address);
        }
        Some(((if is_v4 { IPV4_OPTION } else { IPV6_OPTION }).to_owned(), address.to_string()))
    }

    /// The external networks that services use.
    pub fn external(self) -> Vec<(String, SourceLocation)> {
        self.external.into_iter().filter(|(key, _)| self.used.contains(key)).map(|(_, network)| network).collect()
    }

    /// The networks to create: like `docker stack deploy`, only those that services use.
    pub fn specs(&self) -> Vec<NetworkSpec> {
        self.declared.iter().filter(|(key, _)| self.used.contains(*key)).map(|(_, spec)| spec.clone()).collect()
    }
}

fn empty(name: &str, stack: &str) -> NetworkSpec {
    NetworkSpec {
        annotations: Annotations { name: name.to_owned(), labels: [(STACK_LABEL.to_owned(), stack.to_owned())].into() },
        driver: Driver { name: "overlay".into(), options: BTreeMap::new() },
        ..NetworkSpec::default()
    }
}

/// Reads `networks`.
pub fn read_networks(declared: &[Entry], scope: &Scope<'_>, problems: &mut Problems) -> Networks {
    let stack = scope.stack;
    let is_swarm = scope.options.is_swarm;
    let mut networks = Networks::default();
    for entry in declared {
        let own_name = service_name(stack, &entry.key);
        let mut spec = empty(&own_name, stack);
        let mut external = false;
        let mut ipam_location = entry.location;
        for field in entries(&entry.value, "a network", problems) {
            let value = &field.value;
            match field.key.as_str() {
                "name" => spec.annotations.name = text(value, "name", problems),
                "external" => {
                    let mut name = None;
                    external = self::external(value, &mut name, problems);
                    // An external network keeps its own name, unless `name` gives another.
                    if external && spec.annotations.name == own_name {
                        spec.annotations.name = name.unwrap_or_else(|| entry.key.clone());
                    }
                }
                "driver" => {
                    let driver = text(value, "driver", problems);
                    // Files for a single host use `bridge`; in a cluster the network is an overlay.
                    if !matches!(driver.as_str(), "overlay" | "bridge") {
                        problems.add(value.location, format!("a network's driver is bridge or overlay, not {driver:?}: to be on the LAN, use network_mode: host"));
                    }
                }
                "driver_opts" => spec.driver.options = driver_options(value, problems),
                "attachable" => spec.attachable = boolean(value, "attachable", problems),
                "internal" => spec.internal = boolean(value, "internal", problems),
                "labels" => spec.annotations.labels.extend(pairs(value, "labels", problems)),
                "ipam" => {
                    spec.ipam = read_ipam(value, problems);
                    ipam_location = value.location;
                }
                "enable_ipv4" => {
                    if !boolean(value, "enable_ipv4", problems) {
                        problems.add(value.location, "enable_ipv4: a network without IPv4 is not supported");
                    }
                }
                "enable_ipv6" => spec.ipv6 = boolean(value, "enable_ipv6", problems),
                key if key.starts_with("x-") => settings::foreign_extension(field, problems),
                _ => unknown_key(field, "a network", &NETWORK_KEYS, problems),
            }
        }
        settings::labels(&mut spec.annotations.labels, Object::Network, entry, problems);
        if !is_swarm {
            spec.annotations.name = super::names::of_dns(&spec.annotations.name);
            // Docker ignores them too, and files switch IPv6 with one variable.
            let count = spec.ipam.len();
            spec.ipam.retain(|config| spec.ipv6 || config.subnet.is_none_or(|subnet| subnet.addr().is_ipv4()));
            if spec.ipam.len() < count {
                problems.warn(ipam_location, "a subnet of IPv6 has no effect without enable_ipv6: true");
            }
        }
        if let Some(text) = addressing::contradiction(spec.ipv6, &spec.ipam) {
            problems.add(
                ipam_location,
                text.replace("add --ipv6 (EnableIPv6)", "add enable_ipv6: true").replace('\n', " "),
            );
        }
        networks.names.insert(entry.key.clone(), spec.annotations.name.clone());
        if external {
            networks.external.insert(entry.key.clone(), (spec.annotations.name, entry.location));
        } else {
            let location = entry.value.get("name").map_or(entry.location, |name| name.location);
            let invalid = crate::check::network_name(&spec.annotations.name);
            networks.invalid.extend(invalid.map(|text| (entry.key.clone(), (location, text))));
            networks.declared.insert(entry.key.clone(), spec);
        }
    }
    networks
}

/// Docker only checks whether `encrypted` is present. skep also accepts `false`.
fn driver_options(node: &Node, problems: &mut Problems) -> BTreeMap<String, String> {
    let mut options = pairs(node, "driver_opts", problems);
    for (key, value) in &options {
        let text = match (key.strip_prefix("com.docker.network.bridge."), value.as_str()) {
            (None, _) | (Some("enable_icc" | "enable_ip_masquerade"), "true") => continue,
            (Some("host_binding_ipv4"), "0.0.0.0") => continue,
            (Some("enable_icc"), _) => "the services of a network reach each other: give them separate networks",
            (Some("host_binding_ipv4"), _) => {
                "ports without an address are open on all addresses: write the address before each port"
            }
            (Some(_), _) => "a network of the cluster has no bridge on the host",
        };
        problems.warn(node.location, format!("{key} has no effect: {text}"));
    }
    if let Some(value) = options.get_mut("encrypted") {
        let is_off = ["false", "no", "off", "0"].contains(&value.to_ascii_lowercase().as_str());
        *value = if value.is_empty() { String::new() } else { (!is_off).to_string() };
    }
    options
}

/// `true`, `false`, or the obsolete form `{name: NAME}`.
pub fn external(node: &Node, name: &mut Option<String>, problems: &mut Problems) -> bool {
    if let Value::Mapping(_) = node.value {
        for field in entries(node, "external", problems) {
            match field.key.as_str() {
                "name" => *name = Some(text(&field.value, "name", problems)),
                _ => unknown_key(field, "external", &["name"], problems),
            }
        }
        return true;
    }
    boolean(node, "external", problems)
}

fn read_ipam(node: &Node, problems: &mut Problems) -> Vec<IpamConfig> {
    let mut configs = Vec::new();
    for field in entries(node, "ipam", problems) {
        match field.key.as_str() {
            "driver" if text(&field.value, "driver", problems) == "default" => {}
            "config" => {
                for item in items(&field.value, "config", problems) {
                    let mut config = IpamConfig::default();
                    for part in entries(item, "an entry of ipam.config", problems) {
                        match part.key.as_str() {
                            "subnet" => {
                                config.subnet = parsed(&part.value, "subnet", "a subnet like 10.1.0.0/24", problems)
                            }
                            "ip_range" => {
                                config.range = parsed(&part.value, "ip_range", "a subnet like 10.1.0.0/25", problems)
                            }
                            "gateway" => {
                                config.gateway = parsed(&part.value, "gateway", "an address like 10.1.0.1", problems)
                            }
                            "aux_addresses" => config.reserved = read_reserved(&part.value, problems),
                            _ => unknown_key(part, "an entry of ipam.config", &SUBNET_KEYS, problems),
                        }
                    }
                    configs.push(config);
                }
            }
            _ => unknown_key(field, "ipam", &["driver", "config"], problems),
        }
    }
    configs
}

/// Reserved addresses, by name.
fn read_reserved(node: &Node, problems: &mut Problems) -> BTreeMap<String, IpAddr> {
    let read = entries(node, "aux_addresses", problems).iter().filter_map(|entry| {
        let address = parsed(&entry.value, "aux_addresses", "an address like 10.1.0.9", problems)?;
        Some((entry.key.clone(), address))
    });
    read.collect()
}

#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Volume {
    /// Name on the nodes.
    pub name: String,
    /// `None` for a volume that must exist.
    pub options: Option<VolumeOptions>,
}

pub fn declared(volumes: BTreeMap<String, Volume>, services: &[StackService]) -> Vec<DeclaredVolume> {
    let mounts = services.iter().flat_map(|s| &s.spec.task.containers).flat_map(|c| &c.mounts);
    let used: BTreeSet<&str> = mounts.map(|m| m.source.as_str()).collect();
    let used = volumes.into_iter().filter(|(_, volume)| used.contains(volume.name.as_str()));
    used.map(|(key, Volume { name, options })| DeclaredVolume { key, name, options }).collect()
}

/// Reads `volumes`.
pub fn read_volumes(declared: &[Entry], stack: &str, problems: &mut Problems) -> BTreeMap<String, Volume> {
    let mut volumes = BTreeMap::new();
    for entry in declared {
        let mut name = None;
        let mut external = false;
        let mut driver = Driver::default();
        let mut labels = BTreeMap::from([(STACK_LABEL.to_owned(), stack.to_owned())]);
        for field in entries(&entry.value, "a volume", problems) {
            let value = &field.value;
            match field.key.as_str() {
                "name" => name = Some(text(value, "name", problems)),
                "external" => external = self::external(value, &mut name, problems),
                "driver" => driver.name = text(value, "driver", problems),
                "driver_opts" => driver.options = pairs(value, "driver_opts", problems),
                "labels" => labels.extend(pairs(value, "labels", problems)),
                key if key.starts_with("x-") => settings::foreign_extension(field, problems),
                _ => unknown_key(field, "a volume", &VOLUME_KEYS, problems),
            }
        }
        settings::labels(&mut labels, Object::Volume, entry, problems);
        let default = if external { entry.key.clone() } else { format!("{stack}_{}", entry.key) };
        let location = entry.value.get("labels").map_or(entry.location, |labels| labels.location);
        if let Some(key) = labels.keys().find(|key| external && is_reserved(key)) {
            let name = name.as_ref().unwrap_or(&default);
            let text =
                format!("an external volume gets no labels from a file: use `skep volume set {name} {key}=VALUE`");
            problems.add(location, text);
        } else if let Err(why) = check::read(&labels) {
            problems.add(location, why);
        }
        let has_driver = !driver.name.is_empty() || !driver.options.is_empty();
        if has_driver && driver.name.is_empty() {
            driver.name = "local".into();
        }
        let options = VolumeOptions { labels, driver: has_driver.then_some(driver), ..VolumeOptions::default() };
        let volume = Volume { name: name.unwrap_or(default), options: (!external).then_some(options) };
        volumes.insert(entry.key.clone(), volume);
    }
    volumes
}
