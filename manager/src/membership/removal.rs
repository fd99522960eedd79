//! Finds out whether the cluster has removed this manager while it was away, as `--force-new-cluster` does.
//!
//! Raft never reports that: the new group refuses the certificates of the dropped managers, and two of those are a
//! majority of the old group. So a manager asks the other members of its group whether they still accept it.
//!
//! The answer is the TLS alert `certificate_revoked`. In TLS 1.3 it follows the server's proof of its identity, and is
//! encrypted (RFC 8446, section 4.4.2.4), so only the holder of that member's key can send it. A worker cannot, and
//! neither can a cluster that was restored for a drill, whose manager is a new node.

use std::net::SocketAddr;
use std::time::Duration;

use futures_util::StreamExt;
use futures_util::stream::FuturesUnordered;
use rustls::AlertDescription;
use rustls_pki_types::ServerName;
use skep_identity::{Dialer, Expect, LiveIdentity};
use skep_proto::model::NodeId;
use tokio::io::AsyncReadExt;
use tokio_rustls::TlsConnector;

use super::Membership;

impl Membership {
    /// The address of a member that refuses this manager as removed. A member that is silent for `patience` has no say.
    pub async fn find_removal(&self, dialer: &dyn Dialer, patience: Duration) -> Option<SocketAddr> {
        let search = async {
            // Raft lists the members of its log once it has answered a first request.
            self.raft.is_initialized().await.ok()?;
            let mut answers = FuturesUnordered::new();
            for member in self.raft.members().into_iter().filter(|member| member.id != self.raft.id()) {
                let Ok(node) = member.peer.node_id.parse() else { continue };
                let Ok(address) = member.peer.address.parse() else { continue };
                answers.push(async move {
                    is_removed_by(self.connector.live(), dialer, node, address).await.then_some(address)
                });
            }
            while let Some(answer) = answers.next().await {
                if answer.is_some() {
                    return answer;
                }
            }
            None
        };
        tokio::time::timeout(patience, search).await.ok()?
    }

    /// Whether this manager has no leader, or leads a member that does not answer. A removal looks like that.
    pub fn misses_a_member(&self) -> bool {
        let has_leader = self.raft.leader().borrow().is_some();
        !has_leader || self.raft.members().iter().any(|member| member.reachable == Some(false))
    }
}

/// Whether `node` answers at `address`, and refuses the certificate of `live` as that of a removed node.
pub(crate) async fn is_removed_by(live: &LiveIdentity, dialer: &dyn Dialer, node: NodeId, address: SocketAddr) -> bool {
    let Ok(stream) = dialer.dial(address).await else { return false };
    let connector = TlsConnector::from(live.client_config(Expect::Node(node)));
    // Anyone can send an alert during the handshake, so that one does not count.
    let Ok(mut stream) = connector.connect(ServerName::IpAddress(address.ip().into()), stream).await else {
        return false;
    };
    // A server that accepts sends its HTTP/2 settings. A request could fail on the closed socket, and hide the alert.
    let Err(error) = stream.read_u8().await else { return false };
    let cause = error.get_ref().and_then(|cause| cause.downcast_ref());
    cause == Some(&rustls::Error::AlertReceived(AlertDescription::CertificateRevoked))
}
