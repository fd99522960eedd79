//! The TCP ports on which containers listen.

use std::collections::{BTreeMap, BTreeSet};

use crate::NodeEngine;

impl NodeEngine {
    /// By id, without containers that do not run.
    pub(super) async fn listening(&self, ids: &BTreeSet<String>) -> BTreeMap<String, BTreeSet<u16>> {
        let mut found = BTreeMap::new();
        for container in self.runner.containers.select(|config| ids.contains(&config.id.to_string())) {
            let read = |table| tokio::fs::read_to_string(format!("/proc/{}/net/{table}", container.state.pid));
            if let Ok(v4) = read("tcp").await {
                found.insert(
                    container.config.id.to_string(),
                    open_ports(&(v4 + &read("tcp6").await.unwrap_or_default())),
                );
            }
        }
        found
    }
}

/// The listeners on all addresses in proc_net_tcp(5).
fn open_ports(table: &str) -> BTreeSet<u16> {
    const LISTEN: &str = "0A";
    let port = |line: &str| {
        let [_, local, _, LISTEN] = Vec::from_iter(line.split_whitespace().take(4))[..] else { return None };
        u16::from_str_radix(local.trim_start_matches('0').strip_prefix(':')?, 16).ok()
    };
    table.lines().filter_map(port).collect()
}

#[cfg(test)]
mod tests {
    use std::net::TcpListener;

    #[test]
    fn a_listener_on_loopback_is_not_open() {
        let listeners = ["0.0.0.0:0", "127.0.0.1:0"].map(|address| TcpListener::bind(address).unwrap());
        let open = super::open_ports(&std::fs::read_to_string("/proc/self/net/tcp").unwrap());
        assert_eq!(listeners.map(|one| open.contains(&one.local_addr().unwrap().port())), [true, false]);
    }
}
