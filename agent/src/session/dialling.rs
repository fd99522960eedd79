//! Connections that are being made. A manager that is slow to answer delays the next one only a moment, and its
//! connection is still used when it comes.

use std::collections::BTreeSet;
use std::net::SocketAddr;
use std::sync::Arc;

use tokio::task::JoinSet;

use super::transport::{Connection, Transport};
use super::{Ended, OPENING};

type Dialled = (SocketAddr, Result<Connection, Ended>);

/// Dropping it ends all attempts.
#[derive(Default)]
pub(super) struct Dialling {
    managers: BTreeSet<SocketAddr>,
    attempts: JoinSet<Dialled>,
}

impl Dialling {
    /// Does nothing while the manager is being dialled.
    pub fn begin(&mut self, transport: &Arc<dyn Transport>, manager: SocketAddr) {
        if self.managers.insert(manager) {
            let transport = Arc::clone(transport);
            self.attempts.spawn(async move {
                let connected = tokio::time::timeout(OPENING, transport.connect(manager)).await;
                (manager, connected.map_or(Err(Ended::Silent), |connected| Ok(connected?)))
            });
        }
    }

    /// The next attempt that ends; `None` if there is none.
    ///
    /// # Cancel safety
    /// Safe.
    pub async fn next(&mut self) -> Option<Dialled> {
        let (manager, result) = self.attempts.join_next().await?.ok()?;
        self.managers.remove(&manager);
        Some((manager, result))
    }
}
