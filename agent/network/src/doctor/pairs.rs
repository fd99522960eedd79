//! Judges the path from this node to another one.

use std::net::{IpAddr, SocketAddr};
use std::time::Duration;

use skep_proto::model::doctor::{Check, PATH_MTU, TUNNEL};

use super::echo::Echo;
use crate::tunnel::KEEPALIVE;

/// Round trip time that causes a warning: the nodes of a cluster should be in one region.
const SLOW: Duration = Duration::from_millis(100);
/// A session lasts three minutes, and the next keepalive starts another. The rest allows for a few lost handshakes.
const STALE: Duration = Duration::from_secs(180 + KEEPALIVE.as_secs() + 15);

/// The findings about the path to another node.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct PeerProbe {
    /// Name of the other node.
    pub peer: String,
    /// Its underlay address, the one that WireGuard uses: IPv4 if both nodes have it, else IPv6.
    pub underlay: IpAddr,
    /// Its WireGuard endpoint; `None` if it has not announced a key.
    pub endpoint: Option<SocketAddr>,
    /// Its state on this node's WireGuard link before the first probe; `None` if it is not a peer there.
    pub link: Option<Link>,
    /// Whether this node sends keepalives, so that an idle tunnel has recent handshakes too.
    pub is_kept_alive: bool,
    /// MTU of the underlay in bytes, according to this node.
    pub mtu: u32,
    /// MTU of the tunnel in bytes.
    pub tunnel_mtu: u32,
    /// The size to which this node has lowered its packets in the tunnel.
    pub lowered_mtu: Option<u32>,
    /// Small packets through the tunnel.
    pub tunnel: Echo,
    /// Packets of the tunnel's full MTU.
    pub tunnel_full: Echo,
    /// Small packets outside the tunnel.
    pub outside: Echo,
    /// Packets of the underlay's full MTU, outside the tunnel.
    pub outside_full: Echo,
    /// The path over IPv6, if both nodes also have IPv4.
    pub ipv6_path: Option<Ipv6Path>,
}

/// The path to another node over IPv6, if the tunnel uses IPv4.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Ipv6Path {
    pub address: IpAddr,
    pub small: Echo,
    /// Packets of the underlay's full MTU.
    pub full: Echo,
    /// Whether any other node answers over IPv6.
    pub in_use: bool,
}

/// The state of another node on this node's WireGuard link.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Link {
    /// Source address of its last packet.
    pub last_source: Option<SocketAddr>,
    /// Time since the last handshake.
    pub handshake: Option<Duration>,
    pub received: u64,
    pub sent: u64,
}

pub fn judge(seen: &PeerProbe) -> Vec<Check> {
    let mut checks = match (seen.endpoint, &seen.link) {
        (None, _) => vec![Check::warning(
            TUNNEL,
            "it has not announced a WireGuard key, so there is no encrypted traffic between the two nodes",
            "look for \"WireGuard\" in that node's log; it announces its key once it can create a link",
        )],
        (Some(_), None) => vec![Check::failed(
            TUNNEL,
            "it is not a peer on this node's WireGuard link, although it is in the managers' view",
            "look for \"WireGuard\" in this node's log",
        )],
        (Some(endpoint), Some(link)) => {
            let mut checks = vec![tunnel(seen, endpoint, link)];
            if !seen.tunnel.is_silent() {
                checks.push(size(seen));
            }
            checks
        }
    };
    checks.extend(seen.ipv6_path.as_ref().map(|ipv6_path| over_ipv6(seen, ipv6_path)));
    checks.into_iter().map(|check| check.with(&seen.peer)).collect()
}

fn over_ipv6(seen: &PeerProbe, ipv6_path: &Ipv6Path) -> Check {
    let address = ipv6_path.address;
    let of = ipv6_path.small.asked;
    let back = ipv6_path.small.times.len();
    let why = |echo: &Echo| echo.refused.as_ref().map(|why| format!(" ({why})")).unwrap_or_default();
    if ipv6_path.small.is_silent() && !ipv6_path.in_use {
        // Hosts may have IPv6 addresses that are not routed between them, and need not be.
        return Check::ok(
            "IPv6 path",
            format!("no node answers over IPv6, including {address}; all traffic uses IPv4"),
        );
    }
    // If echo requests are also filtered over IPv4, the lack of replies means nothing.
    if ipv6_path.small.is_silent() && !seen.outside.is_silent() {
        let text =
            format!("0 of {of} packets came back from {address}{}, but those over IPv4 did", why(&ipv6_path.small));
        let advice = format!(
            "the two nodes do not reach each other over IPv6, although both have it: check routes and firewalls for \
             {address}; networks between them use IPv4 meanwhile"
        );
        return Check::warning("IPv6 path", text, advice);
    }
    if ipv6_path.full.is_silent() && !ipv6_path.small.is_silent() {
        let known =
            ipv6_path.full.limit.map(|limit| format!("; a router on the way passes {limit} bytes")).unwrap_or_default();
        let text =
            format!("packets of {} bytes are lost on the way to {address}{}{known}", seen.mtu, why(&ipv6_path.full));
        let advice = format!(
            "make the whole path carry {} bytes over IPv6, because routers do not fragment IPv6 packets",
            seen.mtu
        );
        return Check::warning("IPv6 path", text, advice);
    }
    Check::ok("IPv6 path", format!("{back} of {of} packets came back from {address}"))
}

fn tunnel(seen: &PeerProbe, endpoint: SocketAddr, link: &Link) -> Check {
    let Echo { asked, times, .. } = &seen.tunnel;
    let handshake = match link.handshake {
        Some(ago) => format!("last handshake {} s ago", ago.as_secs()),
        None => "no handshake yet".to_owned(),
    };
    let heard = match link.last_source {
        Some(at) if at != endpoint => format!(", heard at {at} instead of {endpoint}"),
        _ => String::new(),
    };
    let bytes = format!("{handshake}, {} bytes received, {} sent{heard}", link.received, link.sent);
    if times.is_empty() {
        let port = endpoint.port();
        let address = seen.underlay;
        let reason = seen.tunnel.refused.as_ref().map(|why| format!(" ({why})")).unwrap_or_default();
        if seen.tunnel.refused.is_some() && !seen.outside.is_silent() {
            let text = format!("this node cannot send through the tunnel{reason}, but can send outside it; {bytes}");
            let advice = "another program changed the WireGuard link or its route (ip link, ip route), or a firewall \
                          here blocks it: stop that; then kill the process skep net: the daemon starts another, which \
                          creates the link again";
            return Check::failed(TUNNEL, text, advice);
        }
        let of = seen.outside.asked;
        return if seen.outside.is_silent() {
            let text = format!(
                "nothing passes: 0 of {asked} packets came back through the tunnel{reason}, 0 of {of} from {address} \
                 outside it; {bytes}"
            );
            let advice = format!(
                "the link between the two nodes is cut, or {address} is not its address: check cables, routes and \
                 firewalls in between; UDP {port} and VXLAN must pass both ways"
            );
            Check::failed(TUNNEL, text, advice)
        } else {
            let text = format!(
                "0 of {asked} packets came back through the tunnel{reason}, but {} of {of} from {address} outside it; \
                 {bytes}",
                seen.outside.times.len()
            );
            Check::failed(
                TUNNEL,
                text,
                format!("let UDP {port} pass between the two nodes, both ways, in every firewall"),
            )
        };
    }
    let mean = times.iter().sum::<Duration>() / u32::try_from(times.len()).unwrap_or(1);
    let most = times.iter().max().copied().unwrap_or_default();
    let text = format!(
        "{} of {asked} packets came back, {:.2} ms on average, {:.2} ms at most; {bytes}",
        times.len(),
        millis(mean),
        millis(most)
    );
    if seen.is_kept_alive && link.handshake.is_some_and(|ago| ago > STALE) {
        let advice = format!(
            "a router or firewall between the two nodes lets only one of them begin, or forgets UDP flows within {} s: \
             forward UDP {} to the node behind it",
            KEEPALIVE.as_secs(),
            endpoint.port()
        );
        return Check::warning(TUNNEL, format!("it was closed until the probes opened it: {text}"), advice);
    }
    if seen.tunnel.lost() > 0 {
        let outside = format!("; {} of {} outside the tunnel", seen.outside.times.len(), seen.outside.asked);
        let advice = "packets are lost on the way: check the link, its errors (ip -s link) and the load of both nodes";
        return Check::warning(TUNNEL, text + &outside, advice);
    }
    if mean > SLOW {
        let advice = "managers and tasks wait for each round trip: keep managers within a region, 10 ms or less apart";
        return Check::warning(TUNNEL, text, advice);
    }
    Check::ok(TUNNEL, text)
}

fn millis(time: Duration) -> f64 {
    time.as_secs_f64() * 1000.0
}

/// Checks whether packets of the full MTU pass.
fn size(seen: &PeerProbe) -> Check {
    let largest = seen.tunnel_mtu;
    let limit = [&seen.outside_full, &seen.tunnel_full].into_iter().find_map(|echo| echo.limit).filter(|l| *l > 0);
    let known = limit.map(|limit| format!("; a router on the way passes {limit} bytes")).unwrap_or_default();
    let advice = format!(
        "make the whole path carry {} bytes, or set the MTU of the link towards {} on every node to what it carries{}",
        seen.mtu,
        seen.underlay,
        limit.map(|limit| format!(" ({limit})")).unwrap_or_default()
    );
    let refused = seen.tunnel_full.refused.as_ref().or(seen.outside_full.refused.as_ref());
    let refused = refused.map(|why| format!(" ({why})")).unwrap_or_default();
    let beside_fails = !seen.outside.is_silent() && seen.outside_full.is_silent() && seen.outside_full.asked > 0;
    if seen.tunnel_full.is_silent() && seen.tunnel_full.asked > 0 {
        let text = format!("packets of {largest} bytes are lost in the tunnel, but small ones pass{refused}{known}");
        return match seen.lowered_mtu {
            Some(mtu) => Check::warning(PATH_MTU, format!("{text}, so this node sends at most {mtu}"), advice),
            None => Check::failed(PATH_MTU, text, advice),
        };
    }
    if beside_fails {
        let text = format!(
            "packets of {} bytes do not pass unfragmented{refused}{known}; those of the tunnel still do, possibly in \
             fragments",
            seen.mtu
        );
        return Check::warning(PATH_MTU, text, advice);
    }
    let outside = if seen.outside_full.is_silent() { "" } else { " and of the full size outside it" };
    Check::ok(PATH_MTU, format!("packets of {largest} bytes pass in the tunnel{outside}"))
}

#[cfg(test)]
mod tests {
    use super::*;
    use skep_proto::model::doctor::Outcome;

    fn echo(asked: u16, back: usize, ms: u64) -> Echo {
        Echo { asked, times: vec![Duration::from_millis(ms); back], ..Echo::default() }
    }

    fn healthy() -> PeerProbe {
        let endpoint = Some("192.0.2.7:51820".parse().unwrap());
        let link = Link { last_source: endpoint, handshake: Some(Duration::from_secs(3)), received: 10, sent: 20 };
        PeerProbe {
            peer: "w1".into(),
            underlay: "192.0.2.7".parse().unwrap(),
            endpoint,
            link: Some(link),
            is_kept_alive: true,
            mtu: 1500,
            lowered_mtu: None,
            tunnel_mtu: 1440,
            tunnel: echo(5, 5, 1),
            tunnel_full: echo(3, 3, 1),
            outside: echo(3, 3, 1),
            outside_full: echo(3, 3, 1),
            ipv6_path: None,
        }
    }

    fn outcomes(seen: &PeerProbe) -> Vec<(String, Outcome)> {
        let checks = judge(seen);
        assert!(checks.iter().all(|check| check.peer == "w1"));
        assert!(checks.iter().all(|check| check.advice.is_empty() == (check.outcome == Outcome::Ok)));
        checks.into_iter().map(|check| (check.name, check.outcome)).collect()
    }

    #[test]
    fn a_working_pair_has_no_findings() {
        let all = [("tunnel".to_owned(), Outcome::Ok), ("path MTU".to_owned(), Outcome::Ok)];
        assert_eq!(outcomes(&healthy()), all);
        // If echo requests outside the tunnel are filtered, the lack of replies means nothing.
        assert_eq!(outcomes(&PeerProbe { outside: echo(3, 0, 0), outside_full: echo(3, 0, 0), ..healthy() }), all);
    }

    #[test]
    fn a_broken_connection_is_distinguished_from_a_firewall() {
        let cut = PeerProbe { tunnel: echo(5, 0, 0), tunnel_full: echo(3, 0, 0), outside: echo(3, 0, 0), ..healthy() };
        let check = &judge(&cut)[0];
        assert!(check.outcome == Outcome::Failed && check.advice.contains("is cut"), "{check:?}");
        let filtered = PeerProbe { tunnel: echo(5, 0, 0), tunnel_full: echo(3, 0, 0), ..healthy() };
        let check = &judge(&filtered)[0];
        assert!(check.outcome == Outcome::Failed && check.advice.contains("let UDP 51820 pass"), "{check:?}");
        let own = PeerProbe { tunnel: Echo { refused: Some("no route".into()), ..echo(5, 0, 0) }, ..filtered };
        let check = &judge(&own)[0];
        assert!(check.outcome == Outcome::Failed && check.advice.contains("another program"), "{check:?}");
        assert_eq!(outcomes(&cut).len(), 1, "without any connection the packet size is not judged");
    }

    #[test]
    fn a_tunnel_that_only_the_probes_have_opened_is_reported() {
        let link = healthy().link.map(|link| Link { handshake: Some(Duration::from_secs(600)), ..link });
        assert_eq!(outcomes(&PeerProbe { link, ..healthy() })[0].1, Outcome::Warning);
        assert_eq!(outcomes(&PeerProbe { link, is_kept_alive: false, ..healthy() })[0].1, Outcome::Ok);
    }

    #[test]
    fn packet_loss_and_long_round_trips_cause_a_warning() {
        assert_eq!(outcomes(&PeerProbe { tunnel: echo(5, 4, 1), ..healthy() })[0].1, Outcome::Warning);
        assert_eq!(outcomes(&PeerProbe { tunnel: echo(5, 5, 150), ..healthy() })[0].1, Outcome::Warning);
    }

    #[test]
    fn a_path_with_a_small_mtu_is_reported_with_its_limit() {
        let limited = Echo { limit: Some(1400), ..echo(3, 0, 0) };
        let pieces = PeerProbe { outside_full: limited.clone(), ..healthy() };
        assert_eq!(outcomes(&pieces)[1].1, Outcome::Warning);
        let lost = PeerProbe { outside_full: limited, tunnel_full: echo(3, 0, 0), ..healthy() };
        let check = &judge(&lost)[1];
        assert!(check.outcome == Outcome::Failed && check.advice.contains("(1400)"), "{check:?}");
    }

    #[test]
    fn an_additional_path_over_ipv6_is_judged_separately() {
        let address = "2001:db8::7".parse().unwrap();
        let of_use =
            |small, full, in_use| Some(Ipv6Path { address, small: echo(3, small, 1), full: echo(3, full, 1), in_use });
        let ipv6_path = |small, full| of_use(small, full, true);
        let of = |ipv6_path| outcomes(&PeerProbe { ipv6_path, ..healthy() }).remove(2);
        assert_eq!(of(ipv6_path(3, 3)), ("IPv6 path".to_owned(), Outcome::Ok));
        assert_eq!(of(ipv6_path(0, 0)), ("IPv6 path".to_owned(), Outcome::Warning));
        assert_eq!(of(ipv6_path(3, 0)), ("IPv6 path".to_owned(), Outcome::Warning));
        assert_eq!(
            of(of_use(0, 0, false)),
            ("IPv6 path".to_owned(), Outcome::Ok),
            "IPv6 is not routed between the hosts"
        );
        let filtered =
            PeerProbe { outside: echo(3, 0, 0), outside_full: echo(3, 0, 0), ipv6_path: ipv6_path(0, 0), ..healthy() };
        assert_eq!(outcomes(&filtered)[2].1, Outcome::Ok);
    }

    #[test]
    fn a_node_without_a_key_is_distinguished_from_an_unknown_peer() {
        assert_eq!(outcomes(&PeerProbe { endpoint: None, ..healthy() }), [("tunnel".to_owned(), Outcome::Warning)]);
        assert_eq!(outcomes(&PeerProbe { link: None, ..healthy() }), [("tunnel".to_owned(), Outcome::Failed)]);
    }
}
