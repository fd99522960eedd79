//! Managers that call each other in memory.

use std::collections::HashMap;

use async_trait::async_trait;
use parking_lot::Mutex;

use super::*;
use crate::rpc::tunnel::Reach;

/// The dispatchers of a cluster by their addresses. One that is absent, or cut off, does not answer.
#[derive(Default)]
pub struct FakeNet {
    pub dispatchers: Mutex<HashMap<SocketAddr, Arc<Dispatcher>>>,
    pub cut_off: Mutex<Option<NodeId>>,
    /// What probes find, by the index of the node.
    pub reaches: Mutex<HashMap<u16, Reach>>,
}

pub struct FakeManagers(pub NodeId, pub Arc<FakeNet>);

impl FakeManagers {
    pub fn alone() -> Arc<Self> {
        Arc::new(Self(NodeId(100), Arc::default()))
    }

    async fn reach(&self, manager: SocketAddr) -> Option<Arc<Dispatcher>> {
        let other = self.1.dispatchers.lock().get(&manager).cloned()?;
        if self.1.cut_off.lock().is_some_and(|node| node == self.0 || node == other.managers.own()) {
            std::future::pending::<()>().await;
        }
        Some(other)
    }
}

#[async_trait]
impl Managers for FakeManagers {
    fn own(&self) -> NodeId {
        self.0
    }

    async fn report(&self, manager: SocketAddr, last: u64, leads: bool) -> Option<Report> {
        let report = self.reach(manager).await?.report(self.0, last, leads).await?;
        Some(skep_wire::dispatch::ReportResponse::from(&report).into())
    }

    async fn delivered(&self, manager: SocketAddr, index: u64) {
        if let Some(other) = self.reach(manager).await {
            other.delivered_here(index).await;
        }
    }

    async fn probe(&self, _: Option<SocketAddr>, index: u16) -> Reach {
        self.1.reaches.lock().get(&index).copied().unwrap_or_default()
    }
}
