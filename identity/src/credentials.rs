//! A node's key, certificate and roots as one validated value.

use std::sync::Arc;
use std::time::Duration;

use rustls::RootCertStore;
use rustls::client::verify_server_cert_signed_by_trust_anchor;
use rustls::server::danger::ClientCertVerifier;
use rustls::server::{ParsedCertificate, WebPkiClientVerifier};
use rustls::sign::CertifiedKey;
use rustls_pki_types::CertificateDer;
use skep_io::tls::provider;
use skep_proto::model::Timestamp;
use skep_proto::model::node::NodeTrust;

use crate::clock::unix_time;
use crate::key::{KeyError, NodeKey};
use crate::peer::{self, Identity, PeerError};
use crate::pem::{self, PemError};
use crate::token::RootDigest;

/// The period in which a certificate is valid.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Validity {
    pub not_before: Timestamp,
    pub not_after: Timestamp,
}

impl Validity {
    pub fn contains(&self, now: Timestamp) -> bool {
        (self.not_before..=self.not_after).contains(&now)
    }

    /// The time to renew: half of the lifetime, not counting the back-dated part.
    pub fn half_life(&self) -> Timestamp {
        let life = self.not_after.since(self.not_before);
        let back = crate::BACK_DATE.min(life / 2);
        self.not_before.after(back).after((life - back) / 2)
    }
}

/// Key, certificate chain and trusted roots, validated to match each other.
pub struct Credentials {
    /// The node that the certificate names.
    pub identity: Identity,
    pub validity: Validity,
    key: NodeKey,
    chain: Vec<CertificateDer<'static>>,
    roots: Vec<CertificateDer<'static>>,
    pub(crate) certified: Arc<CertifiedKey>,
    pub(crate) trusted: Arc<RootCertStore>,
    pub(crate) client_verifier: Arc<dyn ClientCertVerifier>,
}

/// Why key, certificate and roots are not valid credentials.
#[derive(Debug, thiserror::Error)]
pub enum CredentialsError {
    #[error("the node's key is unusable")]
    Key(#[from] KeyError),
    /// A text is not PEM, or contains no certificate.
    #[error("the {what} cannot be read")]
    Pem {
        /// `certificate` or `root certificates`.
        what: &'static str,
        source: PemError,
    },
    #[error("the certificate does not name a node")]
    Peer(#[from] PeerError),
    #[error("the certificate does not belong to the key")]
    KeyMismatch,
    #[error("the certificate was not signed by any of the roots")]
    NotSignedByRoots,
    #[error("a root certificate is unusable: {reason}")]
    Root {
        /// The error of the TLS library.
        reason: String,
    },
}

impl Credentials {
    /// Checks that `certificate` (PEM, leaf first) names a node, matches `key` and is signed by one of `roots` (PEM).
    /// An expired certificate is accepted, so that the caller can report it.
    ///
    /// # Errors
    /// When one of these checks fails.
    pub fn new(key: NodeKey, certificate: &str, roots: &str) -> Result<Self, CredentialsError> {
        let chain =
            pem::certificates(certificate).map_err(|source| CredentialsError::Pem { what: "certificate", source })?;
        let roots =
            pem::certificates(roots).map_err(|source| CredentialsError::Pem { what: "root certificates", source })?;
        let parsed = peer::parse(&chain[0])?;
        let provider = provider();
        let signing =
            provider.key_provider.load_private_key(key.to_der()).map_err(|_| CredentialsError::KeyMismatch)?;
        let certified = CertifiedKey::new(chain.clone(), signing);
        certified.keys_match().map_err(|_| CredentialsError::KeyMismatch)?;
        let trusted = Arc::new(root_store(&roots)?);
        let client_verifier = WebPkiClientVerifier::builder_with_provider(Arc::clone(&trusted), provider)
            .allow_unauthenticated()
            .build()
            .map_err(|e| CredentialsError::Root { reason: e.to_string() })?;
        let valid_at = unix_time(parsed.not_before.after(Duration::from_secs(1)));
        client_verifier
            .verify_client_cert(&chain[0], &chain[1..], valid_at)
            .map_err(|_| CredentialsError::NotSignedByRoots)?;
        Ok(Self {
            identity: parsed.identity,
            validity: Validity { not_before: parsed.not_before, not_after: parsed.not_after },
            key,
            chain,
            roots,
            certified: Arc::new(certified),
            trusted,
            client_verifier,
        })
    }

    /// Key and certificate chain as one PEM text. Secret.
    pub fn node_pem(&self) -> String {
        self.key_pem() + &self.chain_pem()
    }

    pub(crate) fn key_pem(&self) -> String {
        self.key.to_pem()
    }

    pub(crate) fn chain_pem(&self) -> String {
        pem::encode_certificates(&self.chain)
    }

    /// The digests of the trusted roots and of the certificate's issuer, which the node reports to the managers.
    pub fn trust(&self) -> NodeTrust {
        let signed_by = |root: &&CertificateDer<'static>| {
            let alone = root_store(std::slice::from_ref(root)).ok()?;
            let leaf = ParsedCertificate::try_from(&self.chain[0]).ok()?;
            let algorithms = provider().signature_verification_algorithms.all;
            let at = unix_time(self.validity.not_before.after(Duration::from_secs(1)));
            verify_server_cert_signed_by_trust_anchor(&leaf, &alone, &[], at, algorithms).ok()
        };
        let issuer = self.roots.iter().find(|root| signed_by(root).is_some());
        let digest = |root: &CertificateDer<'static>| RootDigest::of(root).to_string();
        NodeTrust { roots: self.roots.iter().map(digest).collect(), issuer: issuer.map(digest).unwrap_or_default() }
    }

    pub fn roots_pem(&self) -> String {
        pem::encode_certificates(&self.roots)
    }
}

impl std::fmt::Debug for Credentials {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("Credentials").field("identity", &self.identity).field("validity", &self.validity).finish()
    }
}

pub(crate) fn root_store(roots: &[CertificateDer<'_>]) -> Result<RootCertStore, CredentialsError> {
    let mut store = RootCertStore::empty();
    for root in roots {
        store.add(root.clone().into_owned()).map_err(|e| CredentialsError::Root { reason: e.to_string() })?;
    }
    Ok(store)
}
