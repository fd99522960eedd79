//! PEM texts (RFC 7468).

use base64::Engine as _;
use base64::engine::general_purpose::STANDARD;
use pem::{EncodeConfig, LineEnding, Pem};
use rustls_pki_types::CertificateDer;
use rustls_pki_types::pem::PemObject;

/// Why a text contains no certificates.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum PemError {
    /// Invalid framing or base64.
    #[error("not a PEM text: {reason}")]
    Malformed {
        /// The error of the parser.
        reason: String,
    },
    #[error("the PEM text contains no certificate")]
    NoCertificate,
}

/// Parses the certificates in a PEM text; at least one.
///
/// # Errors
/// When the text is malformed or contains none.
pub fn certificates(text: &str) -> Result<Vec<CertificateDer<'static>>, PemError> {
    let found = CertificateDer::pem_slice_iter(text.as_bytes())
        .collect::<Result<Vec<_>, _>>()
        .map_err(|e| PemError::Malformed { reason: e.to_string() })?;
    if found.is_empty() { Err(PemError::NoCertificate) } else { Ok(found) }
}

/// Encodes certificates as one PEM text.
pub fn encode_certificates(certificates: &[CertificateDer<'_>]) -> String {
    certificates.iter().map(|c| encode("CERTIFICATE", c)).collect()
}

/// The content of the first block with this label.
pub fn block(label: &str, text: &str) -> Option<Vec<u8>> {
    let (_, rest) = text.split_once(&format!("-----BEGIN {label}-----"))?;
    let (body, _) = rest.split_once("-----END")?;
    STANDARD.decode(body.split_whitespace().collect::<String>()).ok()
}

/// Encodes one PEM block, in lines of 64 characters.
pub fn encode(label: &str, der: &[u8]) -> String {
    pem::encode_config(&Pem::new(label, der), EncodeConfig::new().set_line_ending(LineEnding::LF))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn encoded_certificates_are_parsed_in_the_same_order() {
        let two = [CertificateDer::from(vec![7; 100]), CertificateDer::from(vec![8; 3])];
        assert_eq!(certificates(&encode_certificates(&two)).unwrap(), two);
    }

    #[test]
    fn lines_have_64_characters_and_end_with_a_line_feed() {
        let expected = format!("-----BEGIN KEY-----\n{}\nAA==\n-----END KEY-----\n", "A".repeat(64));
        assert_eq!(encode("KEY", &[0; 49]), expected);
    }

    #[test]
    fn a_text_without_certificate_is_an_error() {
        assert_eq!(certificates("hello"), Err(PemError::NoCertificate));
        assert!(matches!(certificates("-----BEGIN CERTIFICATE-----\n!"), Err(PemError::Malformed { .. })));
    }
}
