//! How a node joins: it verifies the cluster with the digest in its token, then sends the token and gets a certificate.
//!
//! ```text
//! node                                            manager
//!  | TLS, certificate not verified                   |
//!  | GetRootCa ------------------------------------> |
//!  | <------------------ roots, the manager's clock  |
//!  | compares the root's digest and the clocks       |
//!  | TLS, must be a manager certified by that root   |
//!  | IssueCertificate(token, key) -----------------> |  node record through Raft
//!  | <-------------------------- certificate, roots  |
//! ```

use std::net::SocketAddr;
use std::sync::Arc;
use std::time::Duration;

use skep_proto::model::Clock;
use skep_proto::model::{Availability, NodeRole, Timestamp};
use skep_rpc::ca::certificate_authority_client::CertificateAuthorityClient;
use skep_wire::ca::{GetRootCaRequest, IssueCertificateRequest, JoinAvailability};
use tonic::transport::Channel;

use crate::credentials::{Credentials, CredentialsError, root_store};
use crate::dial::{ConnectError, Dialer, connect_with};
use crate::key::{KeyError, NodeKey};
use crate::live::client_config;
use crate::pem::{self, PemError};
use crate::token::{JoinToken, RootDigest};
use crate::verify::{ClientSide, Expect, Trust};
use crate::{MAX_CLOCK_SKEW, key};

/// Timeout of each call.
const CALL_TIMEOUT: Duration = Duration::from_secs(10);

/// The parameters of a join. Reuse them for a retry: the same key results in the same node.
#[derive(Debug)]
pub struct JoinRequest {
    /// The token from the operator.
    pub token: JoinToken,
    /// Whether the node gets tasks.
    pub availability: Availability,
    pub key: NodeKey,
}

/// Why a node cannot join.
#[derive(Debug, thiserror::Error)]
pub enum JoinError {
    #[error("cannot reach a manager at {}", .0.address)]
    Unreachable(#[source] ConnectError),
    /// The call failed in transport.
    #[error("the manager at {address} did not answer: {message}")]
    NoAnswer {
        address: SocketAddr,
        /// The error of the transport.
        message: String,
    },
    #[error("the manager's root certificates cannot be read")]
    Roots(#[from] PemError),
    /// The manager belongs to another cluster than the token.
    #[error(
        "remote CA does not match fingerprint: the token is for {expected}, the manager at {address} \
         has {found}; check the address and the token"
    )]
    WrongCluster { address: SocketAddr, expected: RootDigest, found: RootDigest },
    /// The clocks differ too much for certificate checks.
    #[error(
        "the clock of this node is {difference:?} {direction} the manager's (at most {MAX_CLOCK_SKEW:?} is \
         allowed); set the clock, then join again"
    )]
    ClockSkew {
        difference: Duration,
        /// `ahead of` or `behind`.
        direction: &'static str,
    },
    #[error("{message}")]
    Refused {
        /// The manager's error message.
        message: String,
    },
    #[error("the node's key is unusable")]
    Key(#[from] KeyError),
    #[error("the manager issued an unusable certificate")]
    Certificate(#[from] CredentialsError),
}

impl JoinError {
    /// Whether a retry with the same token may succeed.
    pub fn is_temporary(&self) -> bool {
        matches!(self, Self::Unreachable(_) | Self::NoAnswer { .. })
    }
}

/// Joins the cluster of the manager at `address`. The caller saves the credentials ([`crate::Disk::save`]).
///
/// # Errors
/// See [`JoinError`]; after a temporary one, retry with the same `request`.
///
/// # Cancel safety
/// Safe: a retry with the same request finds the node that an interrupted join created.
pub async fn join(
    address: SocketAddr,
    request: &JoinRequest,
    dialer: Arc<dyn Dialer>,
    clock: Clock,
) -> Result<Credentials, JoinError> {
    let roots = verified_roots(address, request, &dialer, &clock).await?;
    let expect = Expect::Role(NodeRole::Manager);
    let trust = Trust::Roots(root_store(&pem::certificates(&roots)?)?);
    let mut client = client(address, ClientSide::new(trust, expect), &dialer, &clock).await?;
    let mut call = tonic::Request::new(IssueCertificateRequest {
        token: request.token.to_string(),
        csr: request.key.request()?.into(),
        availability: match request.availability {
            Availability::Active => JoinAvailability::Active,
            Availability::Pause => JoinAvailability::Pause,
            Availability::Drain => JoinAvailability::Drain,
        }
        .into(),
        now_ms: clock().0,
    });
    call.set_timeout(CALL_TIMEOUT);
    let issued = client.issue_certificate(call).await.map_err(|status| refusal(address, &status))?.into_inner();
    let key = key::NodeKey::from_pem(&request.key.to_pem())?;
    Ok(Credentials::new(key, &issued.certificate, &issued.roots)?)
}

/// The root that matches the token's digest, after a check of the clocks.
async fn verified_roots(
    address: SocketAddr,
    request: &JoinRequest,
    dialer: &Arc<dyn Dialer>,
    clock: &Clock,
) -> Result<String, JoinError> {
    let anyone = ClientSide::new(Trust::Anyone, Expect::Role(NodeRole::Manager));
    let mut client = client(address, anyone, dialer, clock).await?;
    let mut call = tonic::Request::new(GetRootCaRequest {});
    call.set_timeout(CALL_TIMEOUT);
    let answer = client.get_root_ca(call).await.map_err(|status| refusal(address, &status))?.into_inner();
    let roots = pem::certificates(&answer.roots)?;
    let matching: Vec<_> = roots.iter().filter(|root| RootDigest::of(root) == request.token.root).cloned().collect();
    if matching.is_empty() {
        let expected = request.token.root;
        let found = RootDigest::of(&roots[0]);
        return Err(JoinError::WrongCluster { address, expected, found });
    }
    check_clocks(clock(), Timestamp(answer.now_ms))?;
    // Only the root that matches the token is trusted. The others arrive with the certificate, over a verified
    // connection.
    Ok(pem::encode_certificates(&matching))
}

fn check_clocks(own: Timestamp, theirs: Timestamp) -> Result<(), JoinError> {
    let ahead = own.since(theirs);
    let behind = theirs.since(own);
    if ahead > MAX_CLOCK_SKEW {
        return Err(JoinError::ClockSkew { difference: ahead, direction: "ahead of" });
    }
    if behind > MAX_CLOCK_SKEW {
        return Err(JoinError::ClockSkew { difference: behind, direction: "behind" });
    }
    Ok(())
}

async fn client(
    address: SocketAddr,
    verifier: Arc<ClientSide>,
    dialer: &Arc<dyn Dialer>,
    clock: &Clock,
) -> Result<CertificateAuthorityClient<Channel>, JoinError> {
    let tls = client_config(verifier, None, Arc::clone(clock));
    let channel = connect_with(address, tls, Arc::clone(dialer)).await.map_err(JoinError::Unreachable)?;
    Ok(CertificateAuthorityClient::new(channel).max_decoding_message_size(64 << 10))
}

/// Distinguishes a manager's refusal from a failed transport.
fn refusal(address: SocketAddr, status: &tonic::Status) -> JoinError {
    use tonic::Code;
    let message = status.message().to_owned();
    match status.code() {
        Code::Unavailable
        | Code::DeadlineExceeded
        | Code::Cancelled
        | Code::Unknown
        | Code::Internal
        | Code::Aborted
        | Code::ResourceExhausted => JoinError::NoAnswer { address, message },
        _ => JoinError::Refused { message },
    }
}
