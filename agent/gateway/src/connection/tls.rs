//! TLS towards clients, and towards tasks that want it.

use std::net::IpAddr;
use std::sync::{Arc, LazyLock};

use rustls::crypto::ring::Ticketer;
use rustls::crypto::ring::sign::any_supported_type;
use rustls::pki_types::pem::PemObject;
use rustls::pki_types::{CertificateDer, PrivateKeyDer};
use rustls::server::{ClientHello, ResolvesServerCert};
use rustls::sign::CertifiedKey;
use rustls::{ClientConfig, Error, ServerConfig};
use skep_identity::tls::any_certificate;
use tokio::io::{AsyncRead, AsyncWrite};
use tokio_rustls::client::TlsStream;
use tokio_rustls::{TlsAcceptor, TlsConnector};

use crate::Gateway;

pub const ACME: &[u8] = b"acme-tls/1";

/// For a host without a certificate, and for load balancers that name none. No client that verifies accepts it.
static FALLBACK: LazyLock<Option<Arc<CertifiedKey>>> = LazyLock::new(|| {
    let made = rcgen::generate_simple_self_signed(["default.skep.invalid".to_owned()]).ok()?;
    load(&made.cert.pem(), &made.signing_key.serialize_pem())
});

struct Certificates(Arc<Gateway>);

pub fn acceptor(gateway: &Arc<Gateway>) -> Result<TlsAcceptor, Error> {
    let builder =
        ServerConfig::builder_with_provider(skep_io::tls::provider()).with_safe_default_protocol_versions()?;
    let mut config = builder.with_no_client_auth().with_cert_resolver(Arc::new(Certificates(Arc::clone(gateway))));
    // Scanners ask for an order of the server's, although all suites are strong.
    config.ignore_client_order = true;
    config.alpn_protocols = [b"h2".as_slice(), b"http/1.1", b"http/1.0", ACME].map(<[u8]>::to_vec).into();
    config.ticketer = Ticketer::new()?;
    Ok(Arc::new(config).into())
}

/// A task has no name that a certificate could prove, and the network to it is encrypted already.
pub async fn connect<S: AsyncRead + AsyncWrite + Unpin>(address: IpAddr, stream: S) -> std::io::Result<TlsStream<S>> {
    static CONNECTOR: LazyLock<TlsConnector> = LazyLock::new(|| {
        let builder =
            ClientConfig::builder_with_provider(skep_io::tls::provider()).with_safe_default_protocol_versions();
        let builder = builder.expect("ring has suites for both versions").dangerous();
        Arc::new(builder.with_custom_certificate_verifier(any_certificate()).with_no_client_auth()).into()
    });
    CONNECTOR.connect(address.into(), stream).await
}

/// From PEM.
pub fn load(chain: &str, key: &str) -> Option<Arc<CertifiedKey>> {
    let chain = CertificateDer::pem_slice_iter(chain.as_bytes()).collect::<Result<_, _>>().ok()?;
    let key = any_supported_type(&PrivateKeyDer::from_pem_slice(key.as_bytes()).ok()?).ok()?;
    Some(Arc::new(CertifiedKey::new(chain, key)))
}

/// The certificate that answers TLS-ALPN-01 (RFC 8737 section 3).
pub fn challenge(host: &str, digest: &[u8; 32]) -> Option<Arc<CertifiedKey>> {
    let key = rcgen::KeyPair::generate().ok()?;
    let mut params = rcgen::CertificateParams::new([host.to_owned()]).ok()?;
    params.custom_extensions.push(rcgen::CustomExtension::new_acme_identifier(digest));
    // Not `from_der`: it parses the certificate, and refuses the critical extension.
    load(&params.self_signed(&key).ok()?.pem(), &key.serialize_pem())
}

impl ResolvesServerCert for Certificates {
    fn resolve(&self, hello: ClientHello<'_>) -> Option<Arc<CertifiedKey>> {
        let table = self.0.table.load();
        if hello.alpn().is_some_and(|offered| offered.eq([ACME])) {
            return table.host(hello.server_name()?)?.challenge.clone();
        }
        table.certificate(hello.server_name()).or_else(|| FALLBACK.as_ref()).cloned()
    }
}

impl std::fmt::Debug for Certificates {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.write_str("Certificates")
    }
}
