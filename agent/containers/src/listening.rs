//! The TCP ports on which containers listen, and the pages that they answer.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use futures_util::future::join_all;
use skep_proto::model::awaited_ports::Page;
use skep_proto::model::engine::Container;
use skep_runner::Owner;

use crate::NodeEngine;

/// An apply waits for it. A page that is slower is not asked of new tasks.
const PAGE_TIMEOUT: Duration = Duration::from_secs(2);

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

    /// See [`skep_proto::model::survey::Survey::answered`].
    pub(super) async fn answered(&self, pages: &BTreeMap<String, Vec<Page>>) -> BTreeMap<String, BTreeSet<String>> {
        let of_container = async |container: Container| {
            let id = container.config.id.to_string();
            let sandbox = self.runner.network.sandbox(Owner::of(&container.config)).await?;
            let address = sandbox.mesh_address()?;
            let ask = async |page: &Page| {
                let status = skep_runner::page::status(&sandbox.netns, address, page, PAGE_TIMEOUT).await;
                status.filter(|status| *status < 500).map(|_| page.route.clone())
            };
            let routes = join_all(pages[&id].iter().map(ask)).await;
            Some((id, routes.into_iter().flatten().collect()))
        };
        let containers = self.runner.containers.select(|config| pages.contains_key(&config.id.to_string()));
        join_all(containers.into_iter().map(of_container)).await.into_iter().flatten().collect()
    }
}

/// The listeners on all addresses in proc_net_tcp(5).
fn open_ports(table: &str) -> BTreeSet<u16> {
    const LISTEN: &str = "0A";
    let port = |line: &str| {
        let [_, local, _, LISTEN] = line.split_whitespace().take(4).collect::<Vec<_>>()[..] else { return None };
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
