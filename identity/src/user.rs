//! TLS for clients that are people or programs: they know the cluster's roots, and show who they are by a token.

use std::sync::Arc;

use rustls::ServerConfig;
use rustls_pki_types::{CertificateDer, PrivateKeyDer};
use skep_io::tls::provider;

use crate::LiveIdentity;
use crate::live::OwnCertificate;

impl LiveIdentity {
    /// TLS for a listener that asks for no certificates: TLS 1.3, HTTP/2 or 1.1.
    pub fn user_server_config(&self) -> Arc<ServerConfig> {
        let mut config = ServerConfig::builder_with_details(provider(), self.tls_clock())
            .with_protocol_versions(&[&rustls::version::TLS13])
            .expect("ring implements TLS 1.3")
            .with_no_client_auth()
            .with_cert_resolver(Arc::new(OwnCertificate(Arc::clone(&self.0))));
        config.alpn_protocols = vec![b"h2".to_vec(), b"http/1.1".to_vec()];
        Arc::new(config)
    }
}

/// TLS for a web server with this certificate: TLS 1.3, HTTP/1.1.
///
/// # Errors
/// When the key does not belong to the certificate.
pub fn web_server_config(
    chain: Vec<CertificateDer<'static>>,
    key: PrivateKeyDer<'static>,
) -> Result<ServerConfig, rustls::Error> {
    ServerConfig::builder_with_provider(provider())
        .with_protocol_versions(&[&rustls::version::TLS13])
        .expect("ring implements TLS 1.3")
        .with_no_client_auth()
        .with_single_cert(chain, key)
}
