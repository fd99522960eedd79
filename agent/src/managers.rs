//! Requests of this node to the managers of its cluster.

use std::future::Future;
use std::net::SocketAddr;
use std::sync::Arc;
use std::time::Duration;

use arc_swap::ArcSwap;
use skep_backend::attachments::ClusterError;
use skep_identity::{Connector, Expect};
use skep_proto::model::NodeRole;
use tokio::sync::watch;
use tonic::transport::Channel;
use tonic::{Code, Status};

use crate::session::SessionStatus;

/// For all managers together.
const REQUEST_TIMEOUT: Duration = Duration::from_secs(15);

/// The managers, if this node is in a cluster.
#[derive(Default)]
pub struct Managers {
    access: ArcSwap<ManagerAccess>,
}

/// How managers are reached.
#[derive(Default)]
pub enum ManagerAccess {
    /// The daemon has just started, and does not know yet whether the node is in a cluster.
    #[default]
    Unknown,
    NoCluster,
    Cluster {
        connector: Connector,
        /// The node's own manager, and the managers known when it joined.
        seeds: Vec<SocketAddr>,
        /// The managers that the agent knows at present.
        session: watch::Receiver<SessionStatus>,
    },
}

impl Managers {
    /// Changes how the managers are reached.
    pub fn set_access(&self, access: ManagerAccess) {
        self.access.store(Arc::new(access));
    }

    /// The state of the agent's session with the managers; `None` without a cluster.
    pub fn session(&self) -> Option<SessionStatus> {
        match &**self.access.load() {
            ManagerAccess::Cluster { session, .. } => Some(session.borrow().clone()),
            ManagerAccess::Unknown | ManagerAccess::NoCluster => None,
        }
    }

    /// Opens connections to nodes of the cluster; `None` without one.
    pub fn connector(&self) -> Option<Connector> {
        match &**self.access.load() {
            ManagerAccess::Cluster { connector, .. } => Some(connector.clone()),
            ManagerAccess::Unknown | ManagerAccess::NoCluster => None,
        }
    }

    /// Sends a request to one manager after the other until one answers. `Ok(None)`: the node is in no cluster.
    pub async fn request<T, F>(&self, call: impl Fn(Channel) -> F) -> Result<Option<T>, ClusterError>
    where
        F: Future<Output = Result<T, Status>>,
    {
        let access = self.access.load_full();
        let (connector, seeds, session) = match &*access {
            ManagerAccess::Unknown => return Err(ClusterError::Unreachable("the daemon has just started".into())),
            ManagerAccess::NoCluster => return Ok(None),
            ManagerAccess::Cluster { connector, seeds, session } => (connector, seeds, session.borrow().clone()),
        };
        let mut addresses: Vec<SocketAddr> = Vec::new();
        let known = session.managers.iter().map(|manager| manager.address);
        for address in session.manager.into_iter().chain(seeds.iter().copied()).chain(known) {
            if !addresses.contains(&address) {
                addresses.push(address);
            }
        }
        let mut last_error = "none is known".to_owned();
        let requests = async {
            for address in addresses {
                let channel = connector.channel(address, Expect::Role(NodeRole::Manager));
                match call(channel).await {
                    Ok(answer) => return Ok(Some(answer)),
                    Err(status) if is_unavailable(&status) => last_error = format!("{address}: {}", status.message()),
                    Err(status) => {
                        let code = format!("{:?}", status.code());
                        let text = status.message().to_owned();
                        return Err(ClusterError::Refused { code, text });
                    }
                }
            }
            Err(ClusterError::Unreachable(last_error.clone()))
        };
        let timed_out = || ClusterError::Unreachable(format!("no answer within {} s", REQUEST_TIMEOUT.as_secs()));
        tokio::time::timeout(REQUEST_TIMEOUT, requests).await.unwrap_or_else(|_| Err(timed_out()))
    }
}

/// Whether another manager may answer.
fn is_unavailable(status: &Status) -> bool {
    matches!(status.code(), Code::Unavailable | Code::DeadlineExceeded | Code::Cancelled | Code::Unknown)
}
