//! Renews the node's certificate: at half of its lifetime, or at once when the managers request it.

use std::net::SocketAddr;
use std::time::Duration;

use skep_io::backoff::Backoff;
use skep_proto::model::{NodeRole, Timestamp};
use skep_rpc::ca::certificate_authority_client::CertificateAuthorityClient;
use skep_wire::ca::{RenewCertificateRequest, RenewExpiredCertificateRequest};
use tokio::sync::{Notify, watch};
use tokio_util::sync::CancellationToken;

use crate::credentials::{Credentials, CredentialsError};
use crate::dial::{ConnectError, Connector};
use crate::disk::{Disk, DiskError};
use crate::expired;
use crate::key::{KeyError, NodeKey};
use crate::live::OtherNode;
use crate::verify::Expect;

/// Limit on the time between two checks of the clock, because the clock may be changed.
const LONGEST_SLEEP: Duration = Duration::from_secs(600);
/// Delay after the first failure; it doubles up to [`LONGEST_SLEEP`].
const FIRST_RETRY: Duration = Duration::from_secs(1);
/// Longest delay while the certificate has expired, and the node can do nothing else.
const LONGEST_RETRY_EXPIRED: Duration = Duration::from_secs(10);
const CALL_TIMEOUT: Duration = Duration::from_secs(10);

/// Renews the certificate of one node.
#[derive(Debug)]
pub struct Renewer {
    connector: Connector,
    disk: Disk,
    managers: watch::Receiver<Vec<SocketAddr>>,
    requested: Notify,
}

/// Why the certificate was not renewed.
#[derive(Debug, thiserror::Error)]
pub enum RenewError {
    #[error("no manager is known to renew the certificate")]
    NoManagers,
    #[error("cannot renew the certificate")]
    Unreachable(#[from] ConnectError),
    #[error("cannot renew the certificate at {address}: {message}")]
    Refused { address: SocketAddr, message: String },
    #[error("cannot generate a key for the new certificate")]
    Key(#[from] KeyError),
    #[error("cannot sign the request with the key of the expired certificate")]
    Proof,
    #[error("the new certificate is unusable")]
    Certificate(#[from] CredentialsError),
    #[error("the new certificate is not for this node")]
    OtherNode(#[from] OtherNode),
    #[error("the new certificate cannot be saved")]
    Disk(#[from] DiskError),
}

impl Renewer {
    /// Creates a renewer that tries `managers` in their order.
    pub fn new(connector: Connector, disk: Disk, managers: watch::Receiver<Vec<SocketAddr>>) -> Self {
        Self { connector, disk, managers, requested: Notify::new() }
    }

    /// Requests a renewal at once, because the node's role has changed.
    pub fn renew_now(&self) {
        self.requested.notify_one();
    }

    /// Renews the certificate until `stop` is cancelled.
    pub async fn run(&self, stop: CancellationToken) {
        let mut backoff = Backoff::new(FIRST_RETRY, LONGEST_SLEEP);
        let mut retry: Option<Duration> = None;
        loop {
            let wait = retry.unwrap_or_else(|| self.until_due());
            let requested = tokio::select! {
                () = stop.cancelled() => return,
                () = self.requested.notified() => true,
                () = tokio::time::sleep(wait.min(LONGEST_SLEEP)) => false,
            };
            if !requested && retry.is_none() && !self.until_due().is_zero() {
                continue;
            }
            retry = match self.renew().await {
                Ok(role) => {
                    tracing::info!(?role, "renewed this node's certificate");
                    backoff.reset();
                    None
                }
                Err(error) => {
                    let live = self.connector.live();
                    let is_valid = live.current().validity.contains(live.now());
                    let longest = if is_valid { LONGEST_SLEEP } else { LONGEST_RETRY_EXPIRED };
                    let pause = backoff.next_pause().min(longest);
                    tracing::warn!(error = &error as &dyn std::error::Error, ?pause, "certificate not renewed");
                    Some(pause)
                }
            };
        }
    }

    /// Gets a new certificate and replaces the current one.
    ///
    /// # Errors
    /// The last manager's error, if all failed.
    pub async fn renew(&self) -> Result<NodeRole, RenewError> {
        let managers = self.managers.borrow().clone();
        let mut result = Err(RenewError::NoManagers);
        for address in managers {
            result = self.renew_at(address).await;
            if result.is_ok() {
                break;
            }
        }
        result
    }

    async fn renew_at(&self, address: SocketAddr) -> Result<NodeRole, RenewError> {
        let live = self.connector.live();
        let key = NodeKey::generate()?;
        let current = live.current();
        let now = live.now();
        let renewal = RenewCertificateRequest { csr: key.request()?.into(), now_ms: now.0 };
        let client = |channel| CertificateAuthorityClient::new(channel).max_decoding_message_size(64 << 10);
        let manager = Expect::Role(NodeRole::Manager);
        let answer = if now < current.validity.not_after {
            client(self.connector.connect(address, manager).await?).renew_certificate(limited(renewal)).await
        } else {
            let signature = expired::sign(&current, &renewal.csr).ok_or(RenewError::Proof)?.into();
            let proof =
                RenewExpiredCertificateRequest { renewal: Some(renewal), certificate: current.chain_pem(), signature };
            client(self.connector.connect_anonymously(address, manager).await?)
                .renew_expired_certificate(limited(proof))
                .await
        };
        let issued = answer
            .map_err(|status| RenewError::Refused { address, message: status.message().to_owned() })?
            .into_inner();
        let new = Credentials::new(key, &issued.certificate, &issued.roots)?;
        let own = live.identity();
        let found = new.identity;
        if (own.node, own.cluster) != (found.node, found.cluster) {
            return Err(OtherNode { own: own.node, found: found.node }.into());
        }
        // On disk first: after a crash, the node must have the certificate that its peers have seen.
        self.disk.save(&new)?;
        let role = new.identity.role;
        live.replace(new)?;
        Ok(role)
    }

    fn until_due(&self) -> Duration {
        let live = self.connector.live();
        let current = live.current();
        due(&current).since(live.now())
    }
}

fn limited<T>(message: T) -> tonic::Request<T> {
    let mut call = tonic::Request::new(message);
    call.set_timeout(CALL_TIMEOUT);
    call
}

/// When to renew: at half of the lifetime, plus up to a tenth of it depending on the node, so that nodes that joined
/// together do not renew at the same time.
fn due(credentials: &Credentials) -> Timestamp {
    let validity = credentials.validity;
    let tenth = validity.not_after.since(validity.half_life()) / 5;
    let share = u32::try_from(credentials.identity.node.0 % 1024).expect("a remainder of 1024 fits");
    validity.half_life().after(tenth * share / 1024)
}
