//! Announces the node's WireGuard key to the managers, and rotates it when the certificate is renewed.
//!
//! A certificate is renewed by schedule, and by `docker swarm ca --rotate`. Each time the node creates another key,
//! announces it beside the one in use, and switches to it when the managers report that all other nodes know it. The
//! managers' part is `manager/src/dispatcher/nodes/keys.rs`.

use std::sync::Arc;
use std::time::Duration;

use skep_agent::session::SessionStatus;
use skep_identity::LiveIdentity;
use skep_network::NodeNetwork;
use skep_proto::model::NodeDescription;
use skep_proto::model::node::WireGuard;
use skep_runner::network::Encryption;
use tokio::sync::watch;
use tokio_util::sync::CancellationToken;

use super::node::NodeServices;

/// Delay before a failed step is tried again.
const RETRY_DELAY: Duration = Duration::from_secs(5);

/// The keys to announce. A node without a key takes part in unencrypted networks only.
pub fn announced(network: &NodeNetwork) -> Option<WireGuard> {
    match network.wireguard() {
        Ok(own) => Some(own),
        Err(error) => {
            tracing::error!(
                error = skep_proto::chain(&error),
                "the node has no WireGuard key, and no access to encrypted networks"
            );
            None
        }
    }
}

/// Keeps the announced key current, and rotates it, until `stop`.
pub async fn run(
    services: Arc<NodeServices>,
    live: LiveIdentity,
    mut session: watch::Receiver<SessionStatus>,
    describe: watch::Sender<NodeDescription>,
    stop: CancellationToken,
) {
    let mut credentials = live.subscribe();
    credentials.mark_unchanged();
    let mut rotate = false;
    let mut is_suspended = false;
    loop {
        let network = services.network.layer();
        let SessionStatus { key_known: known, is_refused, .. } = *session.borrow_and_update();
        if is_suspended != is_refused {
            match network.suspend_tunnel(is_refused).await {
                Ok(()) => is_suspended = is_refused,
                Err(error) => {
                    tracing::warn!(error = skep_proto::chain(&error), "cannot change the WireGuard link; trying again")
                }
            }
        }
        let done = step(network, rotate, known).await;
        rotate &= !done;
        announce(&describe, network);
        tokio::select! {
            () = stop.cancelled() => return,
            changed = credentials.changed() => match changed {
                Ok(()) => rotate = true,
                Err(_) => return,
            },
            changed = session.changed() => if changed.is_err() { return },
            () = tokio::time::sleep(RETRY_DELAY), if !done || is_suspended != is_refused => {}
        }
    }
}

/// Starts a rotation if `rotate`, and finishes one whose key all other nodes know. False when it must be tried again.
async fn step(network: &NodeNetwork, rotate: bool, known: Option<[u8; 32]>) -> bool {
    let begun = if rotate { network.begin_key_change() } else { Ok(()) };
    let switched = match known {
        Some(key) => network.switch_key(key).await,
        None => Ok(false),
    };
    if let Ok(true) = switched {
        tracing::info!("this node uses its new WireGuard key");
    }
    match begun.err().or(switched.err()) {
        Some(error) => {
            tracing::warn!(error = skep_proto::chain(&error), "cannot rotate the WireGuard key; trying again");
            false
        }
        None => true,
    }
}

fn announce(describe: &watch::Sender<NodeDescription>, network: &NodeNetwork) {
    let wireguard = announced(network);
    describe.send_if_modified(|description| {
        let changed = description.wireguard != wireguard;
        description.wireguard = wireguard;
        changed
    });
}

/// The state of encryption, as `docker info` shows it.
pub async fn status(network: &NodeNetwork) -> Encryption {
    let encryption = network.encryption().await;
    let mut warnings = Vec::new();
    if let Some(reason) = encryption.failure {
        warnings
            .push(format!("WARNING: this node has no WireGuard link, and no access to encrypted networks: {reason}"));
    }
    if !encryption.plain.is_empty() {
        let names = encryption.plain.join(", ");
        warnings.push(format!("WARNING: traffic between nodes is not encrypted on these networks: {names}"));
    }
    Encryption { path: encryption.path.map(|path| path.as_str().to_owned()), warnings }
}
