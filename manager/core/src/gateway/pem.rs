//! Reads certificates and keys that users and authorities supply.

use rustls::pki_types::pem::PemObject;
use rustls::pki_types::{PrivateKeyDer, ServerName};
use rustls::server::ParsedCertificate;
use rustls::sign::CertifiedKey;
use skep_key_formats::pem;
use skep_proto::model::Timestamp;

pub struct Validity {
    pub from: Timestamp,
    pub until: Timestamp,
}

/// When the first certificate is valid.
pub fn validity(text: &str) -> Option<Validity> {
    let chain = pem::certificates(text).ok()?;
    let (_, leaf) = x509_parser::parse_x509_certificate(chain.first()?).ok()?;
    let from = leaf.validity().not_before;
    let to = leaf.validity().not_after;
    let time = |seconds: i64| Timestamp(u64::try_from(seconds).unwrap_or(0).saturating_mul(1000));
    Some(Validity { from: time(from.timestamp()), until: time(to.timestamp()) })
}

/// Whether clients accept the first certificate for a route's host. Any certificate is accepted for the route that
/// matches all hosts.
pub fn covers(text: &str, host: &str) -> bool {
    let Ok(name) = ServerName::try_from(host.replace('*', "any")) else { return true };
    let chain = pem::certificates(text).unwrap_or_default();
    let leaf = chain.first().and_then(|leaf| ParsedCertificate::try_from(leaf).ok());
    leaf.is_some_and(|leaf| rustls::client::verify_server_name(&leaf, &name).is_ok())
}

#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum PairError {
    #[error("it has no certificate in the format PEM")]
    NoCertificate,
    #[error("it has no private key without a password; append one, or name a secret in tls-key")]
    NoKey,
    #[error("its key is not RSA with 2048 to 4096 bits, ECDSA P-256 or P-384, or Ed25519")]
    KeyType,
    #[error("the key does not belong to its first certificate")]
    Mismatch,
}

pub fn check_pair(chain: &str, key: &str) -> Result<(), PairError> {
    let chain = pem::certificates(chain).map_err(|_| PairError::NoCertificate)?;
    let key = PrivateKeyDer::from_pem_slice(key.as_bytes());
    let key = key.map_err(|_| PairError::NoKey)?;
    let key = rustls::crypto::ring::sign::any_supported_type(&key);
    let key = key.map_err(|_| PairError::KeyType)?;
    CertifiedKey::new(chain, key).keys_match().map_err(|_| PairError::Mismatch)
}
