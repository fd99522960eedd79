//! TLS without a check of the server: for `--tls` without `--tlsverify`, `syslog-tls-skip-verify`, probes of pods, and
//! routes to tasks that speak HTTPS.

use std::sync::Arc;

use rustls::client::danger::{HandshakeSignatureValid, ServerCertVerified, ServerCertVerifier};
use rustls::crypto::{CryptoProvider, verify_tls13_signature_with_raw_key};
use rustls::{CertificateError, DigitallySignedStruct, Error, SignatureScheme};
use rustls_pki_types::{CertificateDer, ServerName, UnixTime};
use skep_io::tls::provider;
use x509_parser::prelude::{FromDer, SubjectPublicKeyInfo, X509Certificate};

/// A verifier that accepts every certificate: the connection is encrypted, but nothing says with whom. The server must
/// still sign the handshake with the key of its certificate.
pub fn any_certificate() -> Arc<dyn ServerCertVerifier> {
    Arc::new(AnyCertificate(provider()))
}

#[derive(Debug)]
struct AnyCertificate(Arc<CryptoProvider>);

impl ServerCertVerifier for AnyCertificate {
    fn verify_server_cert(
        &self,
        _end_entity: &CertificateDer<'_>,
        _intermediates: &[CertificateDer<'_>],
        _server_name: &ServerName<'_>,
        _ocsp_response: &[u8],
        _now: UnixTime,
    ) -> Result<ServerCertVerified, Error> {
        Ok(ServerCertVerified::assertion())
    }

    fn verify_tls12_signature(
        &self,
        message: &[u8],
        cert: &CertificateDer<'_>,
        signature: &DigitallySignedStruct,
    ) -> Result<HandshakeSignatureValid, Error> {
        // rustls has this check for a bare key only for TLS 1.3. In TLS 1.2 a scheme of ECDSA does not name the curve.
        let key = public_key(cert)?.subject_public_key;
        let mut schemes = self.0.signature_verification_algorithms.mapping.iter();
        let algorithms = schemes.find(|(scheme, _)| *scheme == signature.scheme).map_or(&[][..], |&(_, found)| found);
        if algorithms
            .iter()
            .any(|algorithm| algorithm.verify_signature(&key.data, message, signature.signature()).is_ok())
        {
            Ok(HandshakeSignatureValid::assertion())
        } else {
            Err(CertificateError::BadSignature.into())
        }
    }

    fn verify_tls13_signature(
        &self,
        message: &[u8],
        cert: &CertificateDer<'_>,
        signature: &DigitallySignedStruct,
    ) -> Result<HandshakeSignatureValid, Error> {
        let key = public_key(cert)?.raw.into();
        verify_tls13_signature_with_raw_key(message, &key, signature, &self.0.signature_verification_algorithms)
    }

    fn supported_verify_schemes(&self) -> Vec<SignatureScheme> {
        self.0.signature_verification_algorithms.supported_schemes()
    }
}

/// rustls would refuse certificates of X.509 version 1, which `openssl x509 -req` makes before OpenSSL 3.2, and those
/// with an unknown critical extension.
fn public_key<'a>(certificate: &'a CertificateDer<'_>) -> Result<SubjectPublicKeyInfo<'a>, Error> {
    let (_, parsed) = X509Certificate::from_der(certificate).map_err(|_| CertificateError::BadEncoding)?;
    Ok(parsed.tbs_certificate.subject_pki)
}

#[cfg(test)]
mod tests {
    use rcgen::{CertificateParams, CustomExtension, KeyPair};
    use rustls::sign::{CertifiedKey, SingleCertAndKey};
    use rustls::{
        ClientConfig, ClientConnection, Connection, ServerConfig, ServerConnection, SupportedProtocolVersion,
    };
    use rustls_pki_types::PrivateKeyDer;

    use super::*;

    /// The server shows a certificate of `certified` that no authority would issue, and signs with `signing`.
    fn handshake(
        version: &'static SupportedProtocolVersion,
        certified: &KeyPair,
        signing: &KeyPair,
    ) -> Result<(), Error> {
        let mut params = CertificateParams::new(["other".to_owned()]).unwrap();
        let mut extension = CustomExtension::from_oid_content(&[2, 999, 1], vec![5, 0]);
        extension.set_criticality(true);
        params.custom_extensions.push(extension);
        let key = provider().key_provider.load_private_key(PrivateKeyDer::Pkcs8(signing.serialize_der().into()))?;
        let own = CertifiedKey::new(vec![params.self_signed(certified).unwrap().into()], key);
        let server = ServerConfig::builder_with_provider(provider()).with_protocol_versions(&[version])?;
        let server = server.with_no_client_auth().with_cert_resolver(Arc::new(SingleCertAndKey::from(own)));
        let client = ClientConfig::builder_with_provider(provider()).with_safe_default_protocol_versions()?;
        let client = client.dangerous().with_custom_certificate_verifier(any_certificate()).with_no_client_auth();
        let mut sender = Connection::from(ClientConnection::new(Arc::new(client), "task".try_into().unwrap())?);
        let mut receiver = Connection::from(ServerConnection::new(Arc::new(server))?);
        while sender.wants_write() {
            let mut flight = Vec::new();
            sender.write_tls(&mut flight).unwrap();
            receiver.read_tls(&mut flight.as_slice()).unwrap();
            receiver.process_new_packets()?;
            std::mem::swap(&mut sender, &mut receiver);
        }
        assert!(!sender.is_handshaking() && !receiver.is_handshaking());
        Ok(())
    }

    #[test]
    fn any_certificate_is_accepted_from_a_server_that_has_its_key() {
        for version in rustls::ALL_VERSIONS {
            for algorithm in [&rcgen::PKCS_ECDSA_P256_SHA256, &rcgen::PKCS_ECDSA_P384_SHA384, &rcgen::PKCS_ED25519] {
                let [key, other] = [(); 2].map(|()| KeyPair::generate_for(algorithm).unwrap());
                assert_eq!(handshake(version, &key, &key), Ok(()), "{version:?} {algorithm:?}");
                let refused = Err(CertificateError::BadSignature.into());
                assert_eq!(handshake(version, &key, &other), refused, "{version:?} {algorithm:?}");
            }
        }
    }
}
