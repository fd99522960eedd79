//! The proof with which a node replaces a certificate that has expired while it was switched off. TLS refuses that
//! certificate, so the node connects without one and signs its request with the old key.

use rustls::SignatureScheme;
use skep_io::tls::provider;
use skep_proto::model::Timestamp;
use x509_parser::prelude::FromDer;

use crate::clock::unix_time;
use crate::credentials::Credentials;
use crate::live::LiveIdentity;
use crate::peer::{self, Identity};
use crate::pem;

/// That of every node's key.
const SCHEME: SignatureScheme = SignatureScheme::ECDSA_NISTP256_SHA256;
/// Precedes what is signed, so that no signature of a handshake is a proof.
const CONTEXT: &[u8] = b"skep: renew an expired certificate\0";

/// The holder of a certificate of this cluster.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Holder {
    pub identity: Identity,
    /// The end of the certificate.
    pub not_after: Timestamp,
}

/// Signs a certificate request with the key of `credentials`.
pub(crate) fn sign(credentials: &Credentials, csr: &[u8]) -> Option<Vec<u8>> {
    credentials.certified.key.choose_scheme(&[SCHEME])?.sign(&[CONTEXT, csr].concat()).ok()
}

impl LiveIdentity {
    /// The node that has signed `csr` with the key of `certificate` (PEM, leaf first), if a root of this cluster issued
    /// that certificate and the node was not removed. The certificate may have expired.
    pub fn verify_holder(&self, certificate: &str, csr: &[u8], signature: &[u8]) -> Option<Holder> {
        let chain = pem::certificates(certificate).ok()?;
        let (leaf, intermediates) = chain.split_first()?;
        let not_after = peer::parse(leaf).ok()?.not_after;
        let last_second = unix_time(Timestamp(not_after.0.saturating_sub(1000)));
        self.current().client_verifier.verify_client_cert(leaf, intermediates, last_second).ok()?;
        let identity = self.0.admit(leaf).ok()?;
        let (_, parsed) = x509_parser::certificate::X509Certificate::from_der(leaf).ok()?;
        let (_, algorithms) =
            provider().signature_verification_algorithms.mapping.iter().find(|(s, _)| *s == SCHEME)?;
        let key = &parsed.public_key().subject_public_key.data;
        algorithms.first()?.verify_signature(key, &[CONTEXT, csr].concat(), signature).ok()?;
        Some(Holder { identity, not_after })
    }
}
