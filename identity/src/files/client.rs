//! The side that connects.

use std::path::PathBuf;

use rustls::pki_types::CertificateDer;
use rustls::pki_types::pem::PemObject;
use rustls::{ClientConfig, RootCertStore};
use skep_io::tls::provider;

use super::{FileError, identity, refused, roots};
use crate::tls::any_certificate;

/// Files of a client.
#[derive(Debug, Clone, PartialEq, Eq, Default)]
pub struct ClientFiles {
    /// Authorities of the server; `None` to accept any server.
    pub ca: Option<PathBuf>,
    /// The client's own certificate.
    pub own: Option<CertificateFiles>,
}

#[derive(Debug, Clone, PartialEq, Eq)]
pub struct CertificateFiles {
    pub cert: PathBuf,
    pub key: PathBuf,
}

/// A client without a certificate of its own that trusts these authorities. `None` if the PEM text has none.
pub fn client_config_trusting(authorities: &str) -> Option<ClientConfig> {
    let mut store = RootCertStore::empty();
    store.add_parsable_certificates(CertificateDer::pem_slice_iter(authorities.as_bytes()).flatten());
    if store.is_empty() {
        return None;
    }
    let builder = ClientConfig::builder_with_provider(provider()).with_safe_default_protocol_versions().ok()?;
    Some(builder.with_root_certificates(store).with_no_client_auth())
}

/// # Errors
/// When a file cannot be read or used, or the key belongs to another certificate.
pub fn client_config(files: &ClientFiles) -> Result<ClientConfig, FileError> {
    let builder = ClientConfig::builder_with_provider(provider())
        .with_safe_default_protocol_versions()
        .expect("the provider has the default versions");
    let builder = match &files.ca {
        Some(ca) => builder.with_root_certificates(roots(ca)?),
        None => builder.dangerous().with_custom_certificate_verifier(any_certificate()),
    };
    let Some(CertificateFiles { cert, key }) = &files.own else { return Ok(builder.with_no_client_auth()) };
    let (chain, secret) = identity(cert, key)?;
    builder.with_client_auth_cert(chain, secret).map_err(|error| refused(cert, key, &error))
}
