//! Verification of certificates by both sides of a connection.
//!
//! The certificate must be signed by one of the cluster's roots, be valid now, and name a node of this cluster that was
//! not removed. A client also checks that the server is the expected node. Both sides read the current roots and
//! removed nodes at each handshake, so changes need no restart.

use std::sync::Arc;

use rustls::client::danger::{HandshakeSignatureValid, ServerCertVerified, ServerCertVerifier};
use rustls::client::verify_server_cert_signed_by_trust_anchor;
use rustls::crypto::{CryptoProvider, verify_tls13_signature};
use rustls::server::ParsedCertificate;
use rustls::server::danger::{ClientCertVerified, ClientCertVerifier};
use rustls::{
    CertificateError, DigitallySignedStruct, DistinguishedName, Error, OtherError, RootCertStore, SignatureScheme,
};
use rustls_pki_types::{CertificateDer, ServerName, UnixTime};
use skep_io::tls::provider;
use skep_proto::model::{NodeId, NodeRole};

use crate::live::Inner;
use crate::peer::Identity;

/// The server that a client expects.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Expect {
    /// This node.
    Node(NodeId),
    /// Any node with this role.
    Role(NodeRole),
}

/// Why a certificate is refused though one of the roots signed it.
#[derive(Debug, Clone, Copy, PartialEq, Eq, thiserror::Error)]
pub(crate) enum Refused {
    #[error("the certificate does not name a node")]
    NotANode,
    #[error("node {node} belongs to another cluster")]
    OtherCluster { node: NodeId },
    #[error("node {node} was removed from the cluster")]
    Removed { node: NodeId },
    #[error("expected {expected:?}, but node {node} with role {role:?} answered")]
    Unexpected { expected: Expect, node: NodeId, role: NodeRole },
}

impl From<Refused> for Error {
    fn from(refused: Refused) -> Self {
        match refused {
            Refused::Removed { .. } => CertificateError::Revoked.into(),
            other => CertificateError::Other(OtherError(Arc::new(other))).into(),
        }
    }
}

/// Verifies clients. Connections without a client certificate are accepted; each method decides whether it allows them.
#[derive(Debug)]
pub(crate) struct ServerSide {
    pub(crate) live: Arc<Inner>,
    pub(crate) provider: Arc<CryptoProvider>,
}

impl ClientCertVerifier for ServerSide {
    fn root_hint_subjects(&self) -> &[DistinguishedName] {
        &[]
    }

    fn client_auth_mandatory(&self) -> bool {
        false
    }

    fn verify_client_cert(
        &self,
        end_entity: &CertificateDer<'_>,
        intermediates: &[CertificateDer<'_>],
        now: UnixTime,
    ) -> Result<ClientCertVerified, Error> {
        let verified = self.live.current().client_verifier.verify_client_cert(end_entity, intermediates, now)?;
        self.live.admit(end_entity)?;
        Ok(verified)
    }

    fn verify_tls12_signature(
        &self,
        _: &[u8],
        _: &CertificateDer<'_>,
        _: &DigitallySignedStruct,
    ) -> Result<HandshakeSignatureValid, Error> {
        Err(Error::General("TLS 1.2 is not offered".into()))
    }

    fn verify_tls13_signature(
        &self,
        message: &[u8],
        cert: &CertificateDer<'_>,
        dss: &DigitallySignedStruct,
    ) -> Result<HandshakeSignatureValid, Error> {
        verify_tls13_signature(message, cert, dss, &self.provider.signature_verification_algorithms)
    }

    fn supported_verify_schemes(&self) -> Vec<SignatureScheme> {
        self.provider.signature_verification_algorithms.supported_schemes()
    }
}

/// Verifies servers.
#[derive(Debug)]
pub(crate) struct ClientSide {
    pub(crate) trust: Trust,
    pub(crate) expect: Expect,
    pub(crate) provider: Arc<CryptoProvider>,
}

/// The roots that a client trusts.
#[derive(Debug)]
pub(crate) enum Trust {
    /// The roots of a joined node, read at each handshake.
    Live(Arc<Inner>),
    /// The root that a joining node has verified with its token.
    Roots(RootCertStore),
    /// No verification. Only for requesting the roots, which are then compared with the token.
    Anyone,
}

impl ServerCertVerifier for ClientSide {
    fn verify_server_cert(
        &self,
        end_entity: &CertificateDer<'_>,
        intermediates: &[CertificateDer<'_>],
        _: &ServerName<'_>,
        _: &[u8],
        now: UnixTime,
    ) -> Result<ServerCertVerified, Error> {
        let chain = |roots: &RootCertStore| {
            let parsed = ParsedCertificate::try_from(end_entity)?;
            let algorithms = self.provider.signature_verification_algorithms.all;
            verify_server_cert_signed_by_trust_anchor(&parsed, roots, intermediates, now, algorithms)
        };
        let peer = match &self.trust {
            Trust::Anyone => return Ok(ServerCertVerified::assertion()),
            Trust::Roots(roots) => {
                chain(roots)?;
                Identity::from_certificate(end_entity).map_err(|_| Refused::NotANode)?
            }
            Trust::Live(live) => {
                chain(&live.current().trusted)?;
                live.admit(end_entity)?
            }
        };
        let expected = match self.expect {
            Expect::Node(node) => node == peer.node,
            Expect::Role(role) => role == peer.role,
        };
        if !expected {
            return Err(Refused::Unexpected { expected: self.expect, node: peer.node, role: peer.role }.into());
        }
        Ok(ServerCertVerified::assertion())
    }

    fn verify_tls12_signature(
        &self,
        _: &[u8],
        _: &CertificateDer<'_>,
        _: &DigitallySignedStruct,
    ) -> Result<HandshakeSignatureValid, Error> {
        Err(Error::General("TLS 1.2 is not offered".into()))
    }

    fn verify_tls13_signature(
        &self,
        message: &[u8],
        cert: &CertificateDer<'_>,
        dss: &DigitallySignedStruct,
    ) -> Result<HandshakeSignatureValid, Error> {
        verify_tls13_signature(message, cert, dss, &self.provider.signature_verification_algorithms)
    }

    fn supported_verify_schemes(&self) -> Vec<SignatureScheme> {
        self.provider.signature_verification_algorithms.supported_schemes()
    }
}

impl ClientSide {
    pub(crate) fn new(trust: Trust, expect: Expect) -> Arc<Self> {
        Arc::new(Self { trust, expect, provider: provider() })
    }
}
