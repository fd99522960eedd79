//! The address at which developers reach a manager. It is open only while the cluster has a developer.

use std::net::{Ipv4Addr, Ipv6Addr};
use std::sync::Arc;
use std::time::Duration;

use axum::Router;
use futures_util::StreamExt;
use skep_control::Swarm;
use skep_control::state::Followed;
use skep_docker::{self as docker, Listener};
use skep_operations::access::{DEVELOPER_PORT, tokens};
use tokio::net::TcpListener;
use tokio_util::sync::CancellationToken;

use super::ClusterCertificate;

/// After a failure, and while this node is no manager.
const RETRY: Duration = Duration::from_secs(2);
/// Changes of the state come in bursts, and a developer can wait this long.
const PAUSE: Duration = Duration::from_millis(250);

/// Runs until `stop`. `router` must ask for a token.
pub async fn serve_developers(swarm: Arc<dyn Swarm>, router: Router, stop: CancellationToken) {
    let serving = async {
        loop {
            if until_developers(&*swarm, true).await {
                listen(&swarm, &router, stop.child_token()).await;
            }
            tokio::time::sleep(RETRY).await;
        }
    };
    stop.run_until_cancelled(serving).await;
}

async fn listen(swarm: &Arc<dyn Swarm>, router: &Router, closed: CancellationToken) {
    // The first address takes both families, and a host without IPv6 has only the second.
    let addresses: [std::net::SocketAddr; 2] =
        [(Ipv6Addr::UNSPECIFIED, DEVELOPER_PORT).into(), (Ipv4Addr::UNSPECIFIED, DEVELOPER_PORT).into()];
    let listener = match TcpListener::bind(&addresses[..]).await {
        Ok(listener) => listener,
        Err(error) => return tracing::warn!(port = DEVELOPER_PORT, %error, "developers cannot connect"),
    };
    let certificate = ClusterCertificate::new(Arc::clone(swarm), Vec::new());
    let listener = Listener::Tls(listener, Arc::new(move || certificate.current()));
    let closing = async {
        until_developers(&**swarm, false).await;
        closed.cancel();
    };
    let (served, ()) = tokio::join!(docker::serve(listener, router.clone(), closed.clone(), Duration::ZERO), closing);
    if let Err(error) = served {
        tracing::warn!(%error, "the address for developers has failed");
    }
}

/// Waits until the cluster has a developer, or has none. Returns false if this node is no manager by then.
async fn until_developers(swarm: &dyn Swarm, exist: bool) -> bool {
    let Ok(control) = swarm.control() else { return false };
    let Followed { state, mut changes } = control.follow();
    let mut have = tokens(&state).iter().any(|token| token.is_developer);
    let manager = Arc::downgrade(&control);
    // A held state costs memory, and a held manager cannot end.
    drop((state, control));
    while have != exist {
        tokio::time::sleep(PAUSE).await;
        match tokio::time::timeout(RETRY, changes.next()).await {
            Ok(Some(change)) => have = tokens(&change.state).iter().any(|token| token.is_developer),
            // The changes do not end with the manager.
            Err(_) if swarm.control().is_ok_and(|now| Arc::downgrade(&now).ptr_eq(&manager)) => {}
            Ok(None) | Err(_) => return false,
        }
    }
    true
}
