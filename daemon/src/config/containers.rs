//! The operator's defaults for containers and for the networks of this node.

use std::net::IpAddr;

use ipnet::{IpNet, Ipv4Net, Ipv6Net};
use skep_engine::runtime::budget::Reserve;
use skep_engine::runtime::programs::Runtimes;
use skep_network::config::{AddressPool, DefaultBridge};
use skep_network::{Addressing, BridgeOptions, BridgeSpec6};
use skep_proto::model::container::{DnsConfig, Ulimit};
use skep_runner::ContainerDefaults;

use super::{Problems, Settings, parse_bytes};

/// Smallest MTU of a link that carries IPv4 (RFC 791), and the largest of an Ethernet link on Linux, in bytes.
const MTU: std::ops::RangeInclusive<u32> = 68..=65535;

#[derive(Debug, Clone, PartialEq, Eq, Default)]
pub struct NodeDefaults {
    pub containers: ContainerDefaults,
    pub dns: DnsConfig,
    pub bridge: DefaultBridge,
    /// Subnets of local networks; empty for Docker's.
    pub pools: Vec<AddressPool>,
    /// OCI runtimes beside the built-in one.
    pub runtimes: Runtimes,
}

/// The subnet of the default bridge. Without one, the range for its containers is the subnet, as with dockerd.
pub(super) fn bridge_subnet(settings: &Settings, problems: &mut Problems) -> Option<IpNet> {
    let range = || Some(IpNet::V4(settings.fixed_cidr.as_deref()?.parse::<Ipv4Net>().ok()?.trunc()));
    problems.parse("--bridge-subnet", settings.bridge_subnet.as_deref()).or_else(range)
}

pub(super) fn read(settings: &Settings, bridge_subnet: Option<IpNet>, problems: &mut Problems) -> NodeDefaults {
    let mut all = |flag: &str, texts: &[String]| -> Vec<IpAddr> {
        texts.iter().filter_map(|text| problems.parse(flag, Some(text))).collect()
    };
    let nameservers = all("--dns", &settings.dns);
    let dns = DnsConfig { nameservers, search: settings.dns_search.clone(), options: settings.dns_opt.clone() };
    let pools = settings.default_address_pool.iter().filter_map(|pool| {
        read_pool(pool).map_err(|error| problems.0.push(format!("--default-address-pool {pool}: {error}"))).ok()
    });
    let pools = pools.collect();
    let ulimits = settings.default_ulimit.iter().filter_map(|limit| {
        read_ulimit(limit).map_err(|error| problems.0.push(format!("--default-ulimit {limit}: {error}"))).ok()
    });
    let ulimits = ulimits.collect();
    let shm_size = settings.default_shm_size.as_deref().map(parse_bytes).transpose();
    let shm_size = shm_size.unwrap_or_else(|error| {
        problems.0.push(format!("--default-shm-size: {error}"));
        None
    });
    let runtimes = runtimes(settings, problems);
    let host_cgroups = settings.default_cgroupns_mode.as_deref().map(|mode| {
        if !["host", "private"].contains(&mode) {
            problems.0.push(format!("--default-cgroupns-mode {mode}: it must be host or private"));
        }
        mode == "host"
    });
    let containers = ContainerDefaults {
        ulimits,
        no_new_privileges: settings.no_new_privileges.unwrap_or(false),
        init: settings.init.unwrap_or(false),
        shm_size: shm_size.and_then(|size| u64::try_from(size).ok()).unwrap_or(0),
        runtime: settings.default_runtime.clone().unwrap_or_default(),
        host_cgroups,
    };
    NodeDefaults { containers, dns, bridge: bridge(settings, bridge_subnet, problems), pools, runtimes }
}

fn runtimes(settings: &Settings, problems: &mut Problems) -> Runtimes {
    let mut runtimes = Runtimes::default();
    for text in &settings.add_runtime {
        let (name, program) = text.split_once('=').unwrap_or((text, ""));
        let program: Vec<String> = program.split_whitespace().map(str::to_owned).collect();
        if let Err(error) = runtimes.add(name, program) {
            problems.0.push(format!("--add-runtime {text}: {error}: write NAME=/PATH/OF/PROGRAM"));
        }
    }
    if let Some(name) = &settings.default_runtime
        && runtimes.find(name).is_err()
    {
        problems.0.push(format!("--default-runtime {name}: there is no such runtime: add it with --add-runtime"));
    }
    runtimes
}

fn bridge(settings: &Settings, subnet: Option<IpNet>, problems: &mut Problems) -> DefaultBridge {
    // An address that is not the subnet's own is the gateway's, as in dockerd's `--bip`.
    let gateway = match subnet {
        Some(IpNet::V4(net)) if net.addr() != net.network() => Some(net.addr()),
        Some(_) | None => None,
    };
    let range: Option<Ipv4Net> = problems.parse("--fixed-cidr", settings.fixed_cidr.as_deref());
    if let Some(range) = range
        && !subnet.is_some_and(|subnet| subnet.contains(&IpNet::V4(range)))
    {
        problems.0.push(format!("--fixed-cidr {range}: it must be inside the subnet of --bridge-subnet"));
    }
    let subnet6: Option<Ipv6Net> = problems.parse("--fixed-cidr-v6", settings.fixed_cidr_v6.as_deref());
    let has_ipv6 = settings.ipv6.unwrap_or(false);
    if subnet6.is_some() && !has_ipv6 {
        problems.0.push("--fixed-cidr-v6: it is for --ipv6, which is missing".to_owned());
    }
    // dockerd's word for the default.
    let mtu = settings.mtu.filter(|mtu| *mtu != 0);
    if let Some(mtu) = mtu.filter(|mtu| !MTU.contains(mtu)) {
        problems.0.push(format!("--mtu {mtu}: it must be {} to {} bytes", MTU.start(), MTU.end()));
    }
    DefaultBridge {
        options: BridgeOptions {
            link: (settings.docker_link_names == Some(true)).then(|| "docker0".to_owned()),
            mtu,
            isolated: settings.icc == Some(false),
            routed: settings.ip_masq == Some(false),
        },
        addressing: Addressing { gateway, range },
        ipv6: has_ipv6.then(|| BridgeSpec6 { subnet: subnet6, ..BridgeSpec6::default() }),
    }
}

/// Reads `base=SUBNET,size=LENGTH`.
fn read_pool(text: &str) -> Result<AddressPool, String> {
    let wrong = || "write base=10.10.0.0/16,size=24".to_owned();
    let mut base = None;
    let mut size = None;
    for part in text.split(',') {
        match part.split_once('=') {
            Some(("base", value)) => base = Some(value.parse::<IpNet>().map_err(|_| wrong())?),
            Some(("size", value)) => size = Some(value.parse::<u8>().map_err(|_| wrong())?),
            _ => return Err(wrong()),
        }
    }
    match (base, size) {
        (Some(IpNet::V4(base)), Some(size)) if (base.prefix_len()..=29).contains(&size) => {
            Ok(AddressPool { base: base.trunc(), size })
        }
        (Some(IpNet::V4(base)), Some(_)) => Err(format!("the size must be {} to 29", base.prefix_len())),
        (Some(IpNet::V6(_)), Some(_)) => {
            Err("pools are for IPv4; networks with IPv6 get a /64 of unique local addresses".to_owned())
        }
        _ => Err(wrong()),
    }
}

/// Reads `NAME=SOFT[:HARD]`.
fn read_ulimit(text: &str) -> Result<Ulimit, String> {
    let wrong = || "write NAME=SOFT[:HARD], like nofile=1024:2048".to_owned();
    let (name, values) = text.split_once('=').ok_or_else(wrong)?;
    let (soft, hard) = values.split_once(':').unwrap_or((values, values));
    let number = |text: &str| text.parse::<i64>().ok().filter(|n| *n >= -1).ok_or_else(wrong);
    let limit = Ulimit { name: name.to_owned(), soft: number(soft)?, hard: number(hard)? };
    if limit.hard != -1 && (limit.soft == -1 || limit.soft > limit.hard) {
        return Err("the soft limit is above the hard one".to_owned());
    }
    let checked = skep_engine::runtime::spec::limits(std::slice::from_ref(&limit));
    checked.map(|_| limit).map_err(|error| error.to_string())
}

pub(super) fn reserve(settings: &Settings, problems: &mut Problems) -> Reserve {
    let Some(text) = &settings.reserved_memory else { return Reserve::Measured };
    if text.trim_end_matches(char::is_alphabetic) == "0" {
        return Reserve::Bytes(0);
    }
    match super::parse_bytes(text) {
        Ok(bytes) if bytes < 1 << 20 => problems.0.push(format!("--reserved-memory {text}: add a unit, as in 512MiB")),
        Ok(bytes) if bytes < crate::node::machine().memory => return Reserve::Bytes(bytes.unsigned_abs()),
        Ok(_) => problems.0.push(format!("--reserved-memory {text}: it must be less than the machine's memory")),
        Err(error) => problems.0.push(format!("--reserved-memory: {error}")),
    }
    Reserve::Measured
}

pub(super) fn cgroup_parent(settings: &Settings, problems: &mut Problems) -> String {
    let path = settings.cgroup_parent.as_deref().unwrap_or("/skep");
    if !path.starts_with('/') || path.split('/').any(|part| part == "..") {
        problems.0.push(format!("--cgroup-parent {path}: must be an absolute path without .."));
    }
    path.to_owned()
}

#[cfg(test)]
mod tests {
    use super::*;

    fn defaults(yaml: &str) -> Result<NodeDefaults, Vec<String>> {
        let mut problems = Problems::default();
        let settings: Settings = serde_saphyr::from_str(yaml).unwrap();
        let subnet = bridge_subnet(&settings, &mut problems);
        let read = read(&settings, subnet, &mut problems);
        if problems.0.is_empty() { Ok(read) } else { Err(problems.0) }
    }

    #[test]
    fn the_default_bridge_is_set_up_as_dockerd_does() {
        let text = "bridge-subnet: 10.5.0.9/24\nfixed-cidr: 10.5.0.128/25\nmtu: 1400\nicc: false\nipv6: true\n";
        let bridge = defaults(text).unwrap().bridge;
        assert_eq!(bridge.addressing.gateway, Some("10.5.0.9".parse().unwrap()));
        assert_eq!(bridge.addressing.range, Some("10.5.0.128/25".parse().unwrap()));
        assert_eq!((bridge.options.mtu, bridge.options.isolated, bridge.ipv6.is_some()), (Some(1400), true, true));
        let alone = defaults("{fixed-cidr: 10.5.0.0/24, docker-link-names: true}").unwrap().bridge;
        assert_eq!((alone.addressing.gateway, alone.options.link.as_deref()), (None, Some("docker0")));
        assert_eq!(defaults("{}").unwrap(), NodeDefaults::default());
    }

    #[test]
    fn runtimes_have_a_program_with_its_arguments() {
        let read = defaults("add-runtime: ['crun=/usr/bin/crun --debug']\ndefault-runtime: crun").unwrap();
        let program = ["/usr/bin/crun", "--debug"].map(str::to_owned);
        assert_eq!(read.runtimes.find("crun"), Ok(Some(&program[..])));
        assert_eq!(read.containers.runtime, "crun");
    }

    #[test]
    fn wrong_defaults_are_refused() {
        for wrong in [
            "mtu: 20",
            "{fixed-cidr: 10.0.0.0/24, bridge-subnet: 10.1.0.0/24}",
            "default-cgroupns-mode: mine",
            "fixed-cidr-v6: 'fd00::/64'",
            "dns: [here]",
            "default-address-pool: ['base=10.0.0.0/16,size=8']",
            "default-address-pool: ['10.0.0.0/16']",
            "default-ulimit: ['nofile=2:1']",
            "default-ulimit: ['files=2']",
            "default-shm-size: large",
            "add-runtime: [crun]",
            "add-runtime: ['runc=/usr/sbin/runc']",
            "default-runtime: crun",
        ] {
            assert_eq!(defaults(wrong).map_err(|problems| problems.len()), Err(1), "{wrong}");
        }
    }

    #[test]
    fn reserved_memory_is_nothing_or_a_part_of_the_machine() {
        let read = |text: &str| {
            let settings = Settings { reserved_memory: Some(text.into()), ..Settings::default() };
            let mut problems = Problems(Vec::new());
            let found = reserve(&settings, &mut problems);
            problems.0.is_empty().then_some(found)
        };
        assert_eq!(["0", "0MiB", "64MiB"].map(read), [0, 0, 64 << 20].map(|bytes| Some(Reserve::Bytes(bytes))));
        assert_eq!(["512", "999999GiB", "much"].map(read), [None; 3]);
    }
}
