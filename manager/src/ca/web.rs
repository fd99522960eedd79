//! Certificates for the web pages that managers serve to people, signed by the cluster's root. No node accepts them: the
//! subject names no node, and they are for servers only.

use std::net::IpAddr;
use std::time::Duration;

use rcgen::{
    CertificateParams, DistinguishedName, DnType, ExtendedKeyUsagePurpose, IsCa, KeyPair, KeyUsagePurpose,
    PKCS_ECDSA_P256_SHA256, SanType, SerialNumber,
};
use rustls_pki_types::{CertificateDer, PrivateKeyDer, PrivatePkcs8KeyDer};
use skep_identity::pem;
use skep_proto::model::{Cluster, Timestamp};

use super::ClusterCa;
use super::root::{MIN_CERT_LIFE, Signer, SignerError, set_validity};

/// Apple's systems accept 825 days at most, where a user added the authority. The certificate is back-dated, too.
const MAX_LIFE: Duration = Duration::from_secs(824 * 24 * 3600);

/// A server's certificate with its key.
#[derive(Debug)]
pub struct WebCertificate {
    /// The certificate, and those that lead to its root.
    pub chain: Vec<CertificateDer<'static>>,
    pub key: PrivateKeyDer<'static>,
    /// Half of its life has passed then.
    pub renew_at: Timestamp,
}

/// Issues a certificate for these host names and addresses, with a new key.
///
/// # Errors
/// When a name cannot be in a certificate, or the cluster's root is unusable.
pub fn issue(
    cluster: &Cluster,
    names: &[String],
    now: Timestamp,
    serial: [u8; 16],
) -> Result<WebCertificate, SignerError> {
    issue_as("skep dashboard", cluster, names, now, serial)
}

/// The same for another server than the dashboard.
pub(crate) fn issue_as(
    server: &str,
    cluster: &Cluster,
    names: &[String],
    now: Timestamp,
    serial: [u8; 16],
) -> Result<WebCertificate, SignerError> {
    let ClusterCa { id, root, link, cert_expiry, .. } = ClusterCa::from(cluster);
    let mut params = CertificateParams::default();
    params.distinguished_name = DistinguishedName::new();
    params.distinguished_name.push(DnType::CommonName, server);
    params.distinguished_name.push(DnType::OrganizationName, id.to_string());
    let names = names.iter().map(|name| match name.parse::<IpAddr>() {
        Ok(ip) => Ok(SanType::IpAddress(ip)),
        Err(_) => name.as_str().try_into().map(SanType::DnsName),
    });
    params.subject_alt_names = names.collect::<Result<_, _>>().map_err(SignerError::Sign)?;
    params.is_ca = IsCa::ExplicitNoCa;
    params.key_usages = vec![KeyUsagePurpose::DigitalSignature];
    params.extended_key_usages = vec![ExtendedKeyUsagePurpose::ServerAuth];
    params.serial_number = Some(SerialNumber::from_slice(&serial));
    params.use_authority_key_identifier_extension = true;
    let life = cert_expiry.clamp(MIN_CERT_LIFE, MAX_LIFE);
    set_validity(&mut params, now, life);
    let key = KeyPair::generate_for(&PKCS_ECDSA_P256_SHA256).map_err(SignerError::Sign)?;
    let certificate = params.signed_by(&key, &Signer::new(id, &root)?.issuer).map_err(SignerError::Sign)?;
    let mut chain = vec![certificate.der().clone()];
    if !link.is_empty() {
        chain.extend(pem::certificates(&link)?);
    }
    let key = PrivateKeyDer::Pkcs8(PrivatePkcs8KeyDer::from(key.serialize_der()));
    Ok(WebCertificate { chain, key, renew_at: now.after(life / 2) })
}

#[cfg(test)]
mod tests {
    use rustls::client::WebPkiServerVerifier;
    use rustls::client::danger::ServerCertVerifier;
    use rustls_pki_types::{ServerName, UnixTime};
    use skep_core::world::World;
    use skep_identity::Identity;
    use skep_proto::model::ClusterId;

    use super::*;
    use crate::ca::root;

    const NOW: Timestamp = Timestamp(1_800_000_000_000);

    /// What a browser that trusts `roots` says to the certificate.
    fn is_accepted(certificate: &WebCertificate, roots: &str, name: &str) -> bool {
        let mut trusted = rustls::RootCertStore::empty();
        trusted.add(pem::certificates(roots).unwrap()[0].clone()).unwrap();
        let provider = skep_io::tls::provider();
        let verifier = WebPkiServerVerifier::builder_with_provider(trusted.into(), provider).build().unwrap();
        let name = ServerName::try_from(name).unwrap();
        let now = UnixTime::since_unix_epoch(Duration::from_millis(NOW.0));
        verifier.verify_server_cert(&certificate.chain[0], &certificate.chain[1..], &name, &[], now).is_ok()
    }

    #[test]
    fn browsers_with_the_clusters_root_accept_the_given_names_only() {
        let mut cluster = (**World::new().view().cluster().unwrap()).clone();
        cluster.root_ca = root::create_root(ClusterId(1), NOW).unwrap();
        let names = ["m1.example", "192.0.2.1", "2001:db8::1"].map(str::to_owned);
        let issue = |cluster: &Cluster| issue(cluster, &names, NOW, [1; 16]).unwrap();
        let certificate = issue(&cluster);
        for name in &names {
            assert!(is_accepted(&certificate, &cluster.root_ca.certificates, name), "{name}");
        }
        assert!(!is_accepted(&certificate, &cluster.root_ca.certificates, "m2.example"));
        assert!(Identity::from_certificate(&certificate.chain[0]).is_err(), "it is no node's");
        let old = cluster.root_ca.certificates.clone();
        cluster.rotation = Some(root::begin_rotation(ClusterId(1), &cluster.root_ca, NOW, &mut rand::rng()).unwrap());
        assert!(is_accepted(&issue(&cluster), &old, "m1.example"), "the old root is valid while it is replaced");
    }
}
