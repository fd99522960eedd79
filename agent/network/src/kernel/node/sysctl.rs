//! Kernel parameters of network namespaces. `/proc/sys/net` shows those of the calling thread's namespace.

use std::fs;
use std::io;
use std::path::Path;

use crate::sys::netns::Netns;

/// For a switch: no IPv6 traffic of its own, and no IP rules for frames that are only switched.
pub const SWITCH: [(&str, &str); 3] = [
    ("ipv6/conf/default/disable_ipv6", "1"),
    ("bridge/bridge-nf-call-iptables", "0"),
    ("bridge/bridge-nf-call-ip6tables", "0"),
];

/// For a sandbox: links have no IPv6, as with Docker, unless they are assigned an IPv6 address. See [`STATIC_IPV6`].
pub const SANDBOX: [(&str, &str); 2] = [("ipv6/conf/default/disable_ipv6", "1"), ANY_WINDOW];

/// For a host relay. It forwards packets back through the link on which they came, and queries to its name server.
pub const HOST_RELAY: [(&str, &str); 4] = [
    ("ipv4/ip_forward", "1"),
    ("ipv4/conf/all/route_localnet", "1"),
    ("ipv4/conf/all/send_redirects", "0"),
    ("ipv4/conf/default/send_redirects", "0"),
];

/// For the node.
pub const NODE: [(&str, &str); 1] = [("ipv4/ip_forward", "1")];

/// Clients' addresses arrive on the mesh link (hence the loose reverse path filter, also for this node's own addresses),
/// and so do replies to 127.0.0.1.
pub const MESH_LINK: [(&str, &str); 3] = [("rp_filter", "2"), ("accept_local", "1"), ("route_localnet", "1")];

/// 127.0.0.1:PORT on the node is also routed to task links; our own rules check the source addresses there.
pub const TASK_LINK: [(&str, &str); 2] = [("route_localnet", "1"), ("rp_filter", "0")];

pub const BRIDGE: [(&str, &str); 1] = [("route_localnet", "1")];

/// For every namespace that translates addresses. Otherwise conntrack leaves a TCP segment outside the window
/// untranslated, and the host that then gets it resets the connection. It exists once a rule has loaded conntrack.
pub const ANY_WINDOW: (&str, &str) = ("netfilter/nf_conntrack_tcp_be_liberal", "1");

/// For a link with IPv6, which has only the addresses that we assign: no generated addresses (`addr_gen_mode` 1), no
/// routes from router advertisements, no duplicate address detection. Like IPv4 addresses, they also stay while the
/// link is down.
const STATIC_IPV6: [(&str, &str); 7] = [
    ("addr_gen_mode", "1"),
    ("accept_ra", "0"),
    ("accept_redirects", "0"),
    ("autoconf", "0"),
    ("accept_dad", "0"),
    ("keep_addr_on_down", "1"),
    ("disable_ipv6", "0"),
];

/// Parameters that enable IPv6 on a link.
pub fn with_ipv6(link: &str) -> Vec<(String, &'static str)> {
    STATIC_IPV6.iter().map(|(name, value)| (format!("ipv6/conf/{link}/{name}"), *value)).collect()
}

/// Whether bridged frames also pass the IP rules (br_netfilter).
pub fn filters_bridges(netns: &Netns) -> bool {
    ["iptables", "ip6tables"].into_iter().all(|what| {
        let read = || fs::read_to_string(format!("/proc/sys/net/bridge/bridge-nf-call-{what}"));
        matches!(netns.enter(read), Ok(Ok(value)) if value.trim() == "1")
    })
}

/// Whether IPv6 is enabled in a namespace, both in the kernel and by sysctl.
pub fn has_ipv6(netns: &Netns) -> bool {
    let read = || fs::read_to_string("/proc/sys/net/ipv6/conf/all/disable_ipv6");
    matches!(netns.enter(read), Ok(Ok(value)) if value.trim() == "0")
}

/// Enables forwarding of IPv6 packets. Links that learn their default route from router advertisements continue to do
/// so, although the kernel by default ignores these on a router (ip-sysctl, `accept_ra`).
pub fn forward6(netns: &Netns) -> io::Result<()> {
    netns.enter(|| {
        let folder = Path::new("/proc/sys/net/ipv6/conf");
        let all = folder.join("all/forwarding");
        if fs::read_to_string(&all)?.trim() != "0" {
            return Ok(());
        }
        for link in fs::read_dir(folder)? {
            let link = link?;
            // Only existing links: later ones, for example of another program's containers, must not accept router
            // advertisements.
            if ["all", "default"].iter().any(|name| link.file_name() == *name) {
                continue;
            }
            let path = link.path().join("accept_ra");
            // A link may be removed in the meantime.
            if fs::read_to_string(&path).is_ok_and(|value| value.trim() == "1") {
                match fs::write(&path, "2") {
                    Err(error) if error.kind() != io::ErrorKind::NotFound => return Err(error),
                    _ => (),
                }
            }
        }
        fs::write(&all, "1")
    })?
}

/// Writes parameters below `/proc/sys/net`. Parameters that this kernel does not have are skipped.
pub fn write<N: AsRef<str>>(netns: &Netns, list: &[(N, &str)]) -> io::Result<()> {
    netns.enter(|| {
        for (name, value) in list {
            let path = Path::new("/proc/sys/net").join(name.as_ref());
            match fs::write(&path, value) {
                Err(error) if error.kind() != io::ErrorKind::NotFound => return Err(error),
                _ => (),
            }
        }
        Ok(())
    })?
}

/// Writes those of the parameters that have another value, and returns their names.
pub fn restore(netns: &Netns, mut list: Vec<(String, &str)>) -> io::Result<Vec<String>> {
    let differs = |(name, value): &(String, &str)| {
        fs::read_to_string(Path::new("/proc/sys/net").join(name)).is_ok_and(|found| found.trim() != *value)
    };
    netns.enter(|| list.retain(differs))?;
    write(netns, &list)?;
    Ok(list.into_iter().map(|(name, _)| name).collect())
}

/// Thresholds of the kernel's neighbour tables, which all network namespaces of the host share. Below the first
/// threshold no entry is removed; above the second one entries are removed after five seconds; the third one is the
/// maximum. Linux defaults to 128, 512 and 1024, which a few dozen containers that each talk to a few dozen tasks
/// exceed; further packets are dropped ("neighbor table overflow"). An entry takes half a kilobyte. The permanent
/// entries that skep adds do not count.
const NEIGHBOUR_THRESHOLDS: [(&str, u32); 3] = [("gc_thresh1", 1024), ("gc_thresh2", 8192), ("gc_thresh3", 16_384)];

/// Raises the thresholds of the neighbour tables if they are lower. They exist only in the host's initial namespace.
pub fn raise_neighbour_thresholds(netns: &Netns) {
    match netns.enter(|| raise(Path::new("/proc/sys/net"))).flatten() {
        Ok(raised) if raised.is_empty() => {}
        Ok(raised) => {
            tracing::info!(parameters = ?raised, "raised the size of the kernel's neighbour tables for large networks")
        }
        Err(error) => tracing::warn!(%error, "the kernel's table of neighbours may be too small for large networks"),
    }
}

/// Raises the thresholds of [`NEIGHBOUR_THRESHOLDS`] below a folder; returns the changed ones.
fn raise(folder: &Path) -> io::Result<Vec<String>> {
    let mut raised = Vec::new();
    for (ip, (name, least)) in ["ipv4", "ipv6"].iter().flat_map(|ip| NEIGHBOUR_THRESHOLDS.map(|one| (ip, one))) {
        let parameter = format!("{ip}/neigh/default/{name}");
        let path = folder.join(&parameter);
        let is_less = |text: String| text.trim().parse::<u32>().is_ok_and(|there| there < least);
        if fs::read_to_string(&path).is_ok_and(is_less) {
            fs::write(&path, least.to_string())?;
            raised.push(parameter);
        }
    }
    Ok(raised)
}

/// Parameters of one link.
pub fn of_link<'a>(link: &str, list: &[(&str, &'a str)]) -> Vec<(String, &'a str)> {
    list.iter().map(|(name, value)| (format!("ipv4/conf/{link}/{name}"), *value)).collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn neighbour_thresholds_are_raised_and_never_lowered() {
        let folder = tempfile::tempdir().unwrap();
        let of = |ip: &str| folder.path().join(ip).join("neigh/default");
        // A host without IPv6 does not have its parameters.
        fs::create_dir_all(of("ipv4")).unwrap();
        for (name, value) in [("gc_thresh1", "128\n"), ("gc_thresh2", "512\n"), ("gc_thresh3", "80000\n")] {
            fs::write(of("ipv4").join(name), value).unwrap();
        }
        let raised = raise(folder.path()).unwrap();
        assert_eq!(raised, ["ipv4/neigh/default/gc_thresh1", "ipv4/neigh/default/gc_thresh2"]);
        let now =
            ["gc_thresh1", "gc_thresh2", "gc_thresh3"].map(|name| fs::read_to_string(of("ipv4").join(name)).unwrap());
        assert_eq!(now, ["1024", "8192", "80000\n"]);
        assert_eq!(raise(folder.path()).unwrap(), [""; 0]);
    }
}
