//! Judges the kernel features that the network needs.

use skep_proto::model::doctor::Check;

use crate::tunnel::{Encryption, TunnelPath};

/// Usage of the conntrack table that causes a warning or an error, in percent.
const WARNING_PERCENT: u64 = 80;
const FAILURE_PERCENT: u64 = 97;

/// The kernel features that were found. `Err` contains the reason why one is missing.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Features {
    pub nf_tables: Result<(), String>,
    pub vxlan: Result<(), String>,
    pub tun: Result<(), String>,
    /// `None` if the kernel does not track connections.
    pub tracked: Option<Tracked>,
    /// Whether forwarding of IPv4 packets is enabled.
    pub forwards: bool,
    /// Whether forwarding of IPv6 packets is enabled; `None` if the host has no IPv6.
    pub forwards6: Option<bool>,
    /// Whether IPv6 forwarding is needed: the node is in a cluster, or a bridge has IPv6.
    pub wants6: bool,
    pub encryption: Encryption,
    pub in_cluster: bool,
}

pub fn judge(seen: &Features) -> Vec<Check> {
    let has = |name: &str, result: &Result<(), String>, module: &str, purpose: &str| match result {
        Ok(()) => Check::ok(name, "the kernel has it"),
        Err(why) => Check::failed(
            name,
            format!("the kernel does not have it ({why})"),
            format!("{purpose} need it: load the module (modprobe {module}) or run a kernel with it"),
        ),
    };
    let mut checks = vec![
        has("nf_tables", &seen.nf_tables, "nf_tables", "published ports, virtual addresses and isolation"),
        has("VXLAN", &seen.vxlan, "vxlan", "networks of the cluster"),
        tracking(seen.tracked),
        tun(seen),
    ];
    checks.push(if seen.forwards {
        Check::ok("forwarding", "the node forwards packets")
    } else {
        Check::failed(
            "forwarding",
            "net.ipv4.ip_forward is 0: containers cannot reach other hosts",
            "another program set it after the daemon did: find it (sysctl.d, a firewall), then sysctl \
             net.ipv4.ip_forward=1",
        )
    });
    checks.push(ipv6(seen));
    if seen.in_cluster {
        checks.push(encryption(&seen.encryption));
    }
    checks
}

fn ipv6(seen: &Features) -> Check {
    match (seen.forwards6, seen.wants6) {
        (None, _) => Check::ok("IPv6", "disabled on this host: containers and published ports only have IPv4"),
        (Some(false), true) => Check::failed(
            "IPv6",
            "net.ipv6.conf.all.forwarding is 0: containers cannot reach other hosts over IPv6",
            "another program set it after the daemon did: find it (sysctl.d, a firewall), then sysctl \
             net.ipv6.conf.all.forwarding=1",
        ),
        (Some(true), true) => Check::ok("IPv6", "the host has it, and the node forwards packets"),
        (Some(_), false) => Check::ok("IPv6", "the host has it"),
    }
}

/// The number of tracked connections, and its maximum.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Tracked {
    pub now: u64,
    pub most: u64,
}

fn tracking(tracked: Option<Tracked>) -> Check {
    let Some(Tracked { now, most }) = tracked else {
        let advice = "published ports and virtual addresses need it: load the module (modprobe nf_conntrack)";
        return Check::failed("conntrack", "the kernel tracks no connections", advice);
    };
    let text = format!("{now} of {most} connections");
    let advice = "new connections are refused when the table is full: raise net.netfilter.nf_conntrack_max";
    match now.saturating_mul(100).checked_div(most).unwrap_or(0) {
        share if share >= FAILURE_PERCENT => Check::failed("conntrack", text, advice),
        share if share >= WARNING_PERCENT => Check::warning("conntrack", text, advice),
        _ => Check::ok("conntrack", text),
    }
}

fn tun(seen: &Features) -> Check {
    match (&seen.tun, seen.encryption.path) {
        (Ok(()), _) => Check::ok("TUN", "/dev/net/tun can be opened"),
        (Err(why), Some(TunnelPath::Kernel)) => {
            Check::ok("TUN", format!("not available ({why}) and not needed: the kernel has WireGuard"))
        }
        (Err(why), Some(TunnelPath::Userspace) | None) => Check::failed(
            "TUN",
            format!("/dev/net/tun cannot be opened: {why}"),
            "encryption needs it where the kernel has no WireGuard: modprobe tun, and give the daemon's container the \
             device",
        ),
    }
}

fn encryption(seen: &Encryption) -> Check {
    match (&seen.failure, seen.path) {
        (Some(why), _) => Check::failed(
            "encryption",
            format!("there is no WireGuard link: {why}"),
            "fix the reported cause; the link is then created automatically",
        ),
        (None, None) => Check::failed(
            "encryption",
            "there is no WireGuard link",
            "this node is not in the managers' view yet, or skep net does not run: look in this node's log",
        ),
        (None, Some(path)) if !seen.plain.is_empty() => Check::warning(
            "encryption",
            format!("WireGuard ({}), but not on: {}", path.as_str(), seen.plain.join(", ")),
            "create these networks again without --opt encrypted=false, unless the wire between the nodes is trusted",
        ),
        (None, Some(path)) => Check::ok("encryption", format!("WireGuard ({})", path.as_str())),
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use skep_proto::model::doctor::Outcome;

    fn healthy() -> Features {
        Features {
            nf_tables: Ok(()),
            vxlan: Ok(()),
            tun: Ok(()),
            tracked: Some(Tracked { now: 10, most: 1000 }),
            forwards: true,
            forwards6: Some(true),
            wants6: true,
            encryption: Encryption { path: Some(TunnelPath::Userspace), ..Encryption::default() },
            in_cluster: true,
        }
    }

    fn bad(seen: &Features) -> Vec<(String, Outcome)> {
        let checks = judge(seen);
        assert!(checks.iter().all(|check| check.advice.is_empty() == (check.outcome == Outcome::Ok)));
        let bad = checks.into_iter().filter(|check| check.outcome != Outcome::Ok);
        bad.map(|check| (check.name, check.outcome)).collect()
    }

    #[test]
    fn each_missing_feature_is_reported() {
        assert_eq!(bad(&healthy()), []);
        let missing = || Err("not supported".to_owned());
        assert_eq!(bad(&Features { nf_tables: missing(), ..healthy() }), [("nf_tables".into(), Outcome::Failed)]);
        assert_eq!(bad(&Features { vxlan: missing(), ..healthy() }), [("VXLAN".into(), Outcome::Failed)]);
        assert_eq!(bad(&Features { tun: missing(), ..healthy() }), [("TUN".into(), Outcome::Failed)]);
        assert_eq!(bad(&Features { tracked: None, ..healthy() }), [("conntrack".into(), Outcome::Failed)]);
        assert_eq!(
            bad(&Features { tracked: Some(Tracked { now: 90, most: 100 }), ..healthy() }),
            [("conntrack".into(), Outcome::Warning)]
        );
        assert_eq!(
            bad(&Features { tracked: Some(Tracked { now: 99, most: 100 }), ..healthy() }),
            [("conntrack".into(), Outcome::Failed)]
        );
        assert_eq!(bad(&Features { forwards: false, ..healthy() }), [("forwarding".into(), Outcome::Failed)]);
        assert_eq!(bad(&Features { forwards6: Some(false), ..healthy() }), [("IPv6".into(), Outcome::Failed)]);
        assert_eq!(bad(&Features { forwards6: Some(false), wants6: false, ..healthy() }), []);
        assert_eq!(bad(&Features { forwards6: None, ..healthy() }), []);
    }

    #[test]
    fn tun_is_not_needed_with_kernel_wireguard_and_no_link_outside_a_cluster() {
        let kernel = Encryption { path: Some(TunnelPath::Kernel), ..Encryption::default() };
        assert_eq!(bad(&Features { tun: Err("gone".into()), encryption: kernel, ..healthy() }), []);
        let none = Encryption::default();
        assert_eq!(bad(&Features { encryption: none.clone(), in_cluster: false, ..healthy() }), []);
        assert_eq!(bad(&Features { encryption: none, ..healthy() }), [("encryption".into(), Outcome::Failed)]);
        let plain = Encryption { plain: vec!["open".into()], ..healthy().encryption };
        assert_eq!(bad(&Features { encryption: plain, ..healthy() }), [("encryption".into(), Outcome::Warning)]);
    }
}
