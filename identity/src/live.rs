//! The current credentials of a running node. TLS configurations read them at each handshake, so that a new certificate
//! or root needs no restart.

use std::sync::Arc;

use rustls::client::{ResolvesClientCert, Resumption};
use rustls::server::{ClientHello, NoServerSessionStorage, ResolvesServerCert};
use rustls::sign::CertifiedKey;
use rustls::{ClientConfig, ServerConfig, SignatureScheme};
use rustls_pki_types::CertificateDer;
use skep_io::tls::provider;
use skep_proto::model::Clock;
use skep_proto::model::NodeId;
use skep_proto::model::Timestamp;
use tokio::sync::watch;

use crate::clock::TlsClock;
use crate::credentials::Credentials;
use crate::peer::Identity;
use crate::revoked::Revoked;
use crate::verify::{ClientSide, Expect, Refused, ServerSide, Trust};

/// The protocol of all connections between nodes.
const ALPN: &[u8] = b"h2";

/// The current credentials of this node. Cheap to clone; all clones share them.
#[derive(Debug, Clone)]
pub struct LiveIdentity(pub(crate) Arc<Inner>);

pub(crate) struct Inner {
    credentials: watch::Sender<Arc<Credentials>>,
    revoked: Revoked,
    clock: Clock,
}

impl std::fmt::Debug for Inner {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        self.credentials.borrow().identity.fmt(f)
    }
}

/// A certificate is for another node or cluster.
#[derive(Debug, Clone, Copy, PartialEq, Eq, thiserror::Error)]
#[error("the new certificate names node {found}, but this is node {own}")]
pub struct OtherNode {
    pub own: NodeId,
    pub found: NodeId,
}

impl LiveIdentity {
    /// Starts with `credentials`; handshakes refuse the nodes in `revoked`.
    pub fn new(credentials: Credentials, revoked: Revoked, clock: Clock) -> Self {
        Self(Arc::new(Inner { credentials: watch::Sender::new(Arc::new(credentials)), revoked, clock }))
    }

    /// The node in the current certificate.
    pub fn identity(&self) -> Identity {
        self.0.credentials.borrow().identity
    }

    pub fn current(&self) -> Arc<Credentials> {
        self.0.current()
    }

    pub fn revoked(&self) -> &Revoked {
        &self.0.revoked
    }

    pub fn clock(&self) -> &Clock {
        &self.0.clock
    }

    pub fn now(&self) -> Timestamp {
        (self.0.clock)()
    }

    /// Subscribes to replacements of the credentials.
    pub fn subscribe(&self) -> watch::Receiver<Arc<Credentials>> {
        self.0.credentials.subscribe()
    }

    /// Replaces the credentials for new handshakes. Existing connections stay open.
    ///
    /// # Errors
    /// When the credentials name another node or cluster; nothing changes then.
    pub fn replace(&self, credentials: Credentials) -> Result<(), OtherNode> {
        let own = self.identity();
        let new = credentials.identity;
        if (own.node, own.cluster) != (new.node, new.cluster) {
            return Err(OtherNode { own: own.node, found: new.node });
        }
        self.0.credentials.send_replace(Arc::new(credentials));
        Ok(())
    }

    /// TLS for a listener: TLS 1.3, client certificates optional.
    pub fn server_config(&self) -> Arc<ServerConfig> {
        let verifier = ServerSide { live: Arc::clone(&self.0), provider: provider() };
        let mut config = ServerConfig::builder_with_details(provider(), self.tls_clock())
            .with_protocol_versions(&[&rustls::version::TLS13])
            .expect("ring implements TLS 1.3")
            .with_client_cert_verifier(Arc::new(verifier))
            .with_cert_resolver(Arc::new(OwnCertificate(Arc::clone(&self.0))));
        config.alpn_protocols = vec![ALPN.to_vec()];
        // Resuming a session skips the verification of the peer's certificate, so a removed node could reconnect with a
        // ticket.
        config.session_storage = Arc::new(NoServerSessionStorage {});
        config.send_tls13_tickets = 0;
        Arc::new(config)
    }

    /// TLS for a connection to `expect`, with this node's certificate.
    pub fn client_config(&self, expect: Expect) -> Arc<ClientConfig> {
        let verifier = ClientSide::new(Trust::Live(Arc::clone(&self.0)), expect);
        let resolver = Some(Arc::new(OwnCertificate(Arc::clone(&self.0))) as Arc<dyn ResolvesClientCert>);
        client_config(verifier, resolver, Arc::clone(&self.0.clock))
    }

    pub(crate) fn tls_clock(&self) -> Arc<TlsClock> {
        Arc::new(TlsClock(Arc::clone(&self.0.clock)))
    }
}

impl Inner {
    pub(crate) fn current(&self) -> Arc<Credentials> {
        Arc::clone(&self.credentials.borrow())
    }

    /// Checks cluster and removal of a peer whose certificate chain was verified.
    pub(crate) fn admit(&self, certificate: &CertificateDer<'_>) -> Result<Identity, Refused> {
        let peer = Identity::from_certificate(certificate).map_err(|_| Refused::NotANode)?;
        if peer.cluster != self.credentials.borrow().identity.cluster {
            return Err(Refused::OtherCluster { node: peer.node });
        }
        if self.revoked.contains(peer.node) {
            return Err(Refused::Removed { node: peer.node });
        }
        Ok(peer)
    }
}

/// TLS for a client: TLS 1.3, no session resumption.
pub(crate) fn client_config(
    verifier: Arc<ClientSide>,
    certificate: Option<Arc<dyn ResolvesClientCert>>,
    clock: Clock,
) -> Arc<ClientConfig> {
    let builder = ClientConfig::builder_with_details(provider(), Arc::new(TlsClock(clock)))
        .with_protocol_versions(&[&rustls::version::TLS13])
        .expect("ring implements TLS 1.3")
        .dangerous()
        .with_custom_certificate_verifier(verifier);
    let mut config = match certificate {
        Some(resolver) => builder.with_client_cert_resolver(resolver),
        None => builder.with_no_client_auth(),
    };
    config.alpn_protocols = vec![ALPN.to_vec()];
    config.resumption = Resumption::disabled();
    config.enable_sni = false;
    Arc::new(config)
}

/// Presents the current certificate.
#[derive(Debug)]
pub(crate) struct OwnCertificate(pub(crate) Arc<Inner>);

impl ResolvesServerCert for OwnCertificate {
    fn resolve(&self, _: ClientHello<'_>) -> Option<Arc<CertifiedKey>> {
        Some(Arc::clone(&self.0.current().certified))
    }
}

impl ResolvesClientCert for OwnCertificate {
    fn resolve(&self, _: &[&[u8]], _: &[SignatureScheme]) -> Option<Arc<CertifiedKey>> {
        Some(Arc::clone(&self.0.current().certified))
    }

    fn has_certs(&self) -> bool {
        true
    }
}
