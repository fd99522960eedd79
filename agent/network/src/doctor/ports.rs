//! Checks whether the ports that skep needs are available, from the tables in `/proc/net` (proc_pid_net(5)).

use std::collections::BTreeMap;
use std::net::IpAddr;

use skep_proto::model::doctor::Check;

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct RequiredPort {
    /// `tcp` or `udp`.
    pub protocol: &'static str,
    pub port: u16,
    /// Purpose, in a few words.
    pub purpose: &'static str,
    /// Whether a socket must be open now.
    pub now: bool,
}

/// A socket that receives packets for a port.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Socket {
    pub protocol: &'static str,
    pub address: IpAddr,
    pub port: u16,
    /// Inode of the socket; 0 for a socket of the kernel.
    pub inode: u64,
}

/// The sockets in one table: listening ones for TCP, all unconnected ones for UDP. Malformed lines are skipped.
pub fn sockets(protocol: &'static str, table: &str) -> Vec<Socket> {
    table.lines().skip(1).filter_map(|line| socket(protocol, line)).collect()
}

/// The same for one line.
pub fn socket(protocol: &'static str, line: &str) -> Option<Socket> {
    let mut fields = line.split_whitespace();
    let (address, port) = fields.nth(1)?.rsplit_once(':')?;
    let address = read_address(address)?;
    let port = u16::from_str_radix(port, 16).ok()?;
    // `TCP_LISTEN`; a UDP socket that is not connected has the state `TCP_CLOSE`.
    let state = fields.nth(1)?;
    let listens = if protocol == "tcp" { state == "0A" } else { state == "07" };
    let inode = fields.nth(5)?.parse().ok()?;
    listens.then_some(Socket { protocol, address, port, inode })
}

/// The kernel prints each four bytes as a number in the host's byte order.
fn read_address(text: &str) -> Option<IpAddr> {
    let word = |at: usize| Some(u32::from_str_radix(text.get(at..at + 8)?, 16).ok()?.to_ne_bytes());
    let octets = (0..text.len()).step_by(8).map(word).collect::<Option<Vec<_>>>()?.concat();
    let v4 = <[u8; 4]>::try_from(&octets[..]).map(IpAddr::from);
    Some(v4.or_else(|_| <[u8; 16]>::try_from(&octets[..]).map(IpAddr::from)).ok()?.to_canonical())
}

/// Judges one port. `owners` contains names of programs by inode; other sockets belong to the kernel.
pub fn judge(needed: &RequiredPort, sockets: &[Socket], owners: &BTreeMap<u64, String>) -> Check {
    let RequiredPort { protocol, port, purpose, now } = needed;
    let name = format!("port {port}/{protocol}");
    let there: Vec<&Socket> = sockets.iter().filter(|s| s.protocol == *protocol && s.port == *port).collect();
    let other = there.iter().find_map(|socket| owners.get(&socket.inode)).filter(|owner| !is_ours(owner));
    match (other, there.is_empty(), now) {
        (Some(owner), _, _) => Check::failed(
            &name,
            format!("{owner} uses it, but it is needed for {purpose}"),
            format!("stop {owner}, or configure another port for one of the two"),
        ),
        (None, true, true) => Check::failed(
            &name,
            format!("no program listens, but it is needed for {purpose}"),
            "look in this node's log for the reason; a restart of the daemon tries again",
        ),
        (None, true, false) => Check::ok(&name, format!("free for {purpose}")),
        (None, false, _) => Check::ok(&name, format!("open for {purpose}")),
    }
}

fn is_ours(owner: &str) -> bool {
    owner == "skep" || owner.starts_with("skep ")
}

/// Names and process ids of the programs that have these sockets open.
pub fn owners(sockets: &[Socket]) -> BTreeMap<u64, String> {
    programs(sockets).into_iter().map(|(inode, (name, pid))| (inode, format!("{name} (process {pid})"))).collect()
}

/// Reads the descriptors of all processes.
pub fn programs(sockets: &[Socket]) -> BTreeMap<u64, (String, u32)> {
    let mut found = BTreeMap::new();
    let wanted = |inode: &u64| *inode != 0 && sockets.iter().any(|socket| socket.inode == *inode);
    for process in std::fs::read_dir("/proc").into_iter().flatten().flatten() {
        let Some(pid) = process.file_name().to_str().and_then(|name| name.parse::<u32>().ok()) else { continue };
        for file in std::fs::read_dir(process.path().join("fd")).into_iter().flatten().flatten() {
            let Ok(target) = std::fs::read_link(file.path()) else { continue };
            let inode = target.to_str().and_then(|t| t.strip_circumfix("socket:[", ']')?.parse().ok());
            if let Some(inode) = inode.filter(wanted) {
                let command = std::fs::read_link(process.path().join("exe")).ok();
                let command = command.and_then(|exe| Some(exe.file_name()?.to_str()?.to_owned())).unwrap_or_default();
                // After an upgrade the running file is no longer the one at its path.
                let command = command.trim_end_matches(" (deleted)");
                found.insert(inode, (command.to_owned(), pid));
            }
        }
    }
    found
}

#[cfg(test)]
mod tests {
    use super::*;
    use proptest::prelude::*;
    use skep_proto::model::doctor::Outcome;

    const UDP: &str = "  sl  local_address rem_address   st tx_queue rx_queue tr tm->when retrnsmt   uid  timeout inode\n\
        10: 00000000:CA6C 00000000:0000 07 00000000:00000000 00:00000000 00000000     0        0 4711 2 0 0\n\
        11: 0100007F:12B5 0200007F:0035 01 00000000:00000000 00:00000000 00000000     0        0 4712 2 0 0\n";

    fn needed(port: u16, now: bool) -> RequiredPort {
        RequiredPort { protocol: "udp", port, purpose: "WireGuard", now }
    }

    #[test]
    fn sockets_that_receive_packets_are_parsed() {
        assert_eq!(sockets("udp", UDP), [Socket { protocol: "udp", address: [0; 4].into(), port: 51820, inode: 4711 }]);
        for (text, address) in [
            ("3500007F", "127.0.0.53"),
            ("00000000000000000000000001000000", "::1"),
            ("0000000000000000FFFF00000100007F", "127.0.0.1"),
        ] {
            assert_eq!(read_address(text), address.parse().ok());
        }
        let listening = UDP.replace(" 07 ", " 0A ");
        assert_eq!(sockets("tcp", &listening).len(), 1);
    }

    #[test]
    fn a_port_that_another_program_uses_is_reported_with_the_program() {
        let all = sockets("udp", UDP);
        let owner = |name: &str| BTreeMap::from([(4711, name.to_owned())]);
        let taken = judge(&needed(51820, true), &all, &owner("wg-quick (process 9)"));
        assert!(taken.outcome == Outcome::Failed && taken.seen.contains("wg-quick (process 9)"), "{taken:?}");
        for healthy in [owner("skep (process 9)"), BTreeMap::new()] {
            assert_eq!(judge(&needed(51820, true), &all, &healthy).outcome, Outcome::Ok);
        }
        assert_eq!(judge(&needed(4790, true), &all, &BTreeMap::new()).outcome, Outcome::Failed);
        assert_eq!(judge(&needed(4790, false), &all, &BTreeMap::new()).outcome, Outcome::Ok);
    }

    proptest! {
        #[test]
        fn arbitrary_tables_never_panic(text in ".{0,200}") {
            let _ = sockets("tcp", &text);
        }
    }
}
