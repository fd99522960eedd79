use std::path::Path;

use rcgen::{CertificateParams, KeyPair};

use super::*;

/// Writes a certificate that signs itself, and its key.
fn write(dir: &Path, name: &str) -> (PathBuf, PathBuf) {
    let key = KeyPair::generate().unwrap();
    let cert = CertificateParams::new(vec!["localhost".to_owned()]).unwrap().self_signed(&key).unwrap();
    let files = (dir.join(format!("{name}.pem")), dir.join(format!("{name}-key.pem")));
    std::fs::write(&files.0, cert.pem()).unwrap();
    std::fs::write(&files.1, key.serialize_pem()).unwrap();
    files
}

#[test]
fn an_error_names_the_file_and_what_is_wrong_with_it() {
    let dir = tempfile::tempdir().unwrap();
    let (cert, key) = write(dir.path(), "a");
    let (_, other) = write(dir.path(), "b");
    let config = |ca: Option<&Path>, cert: &Path, key: &Path| {
        let files = ServerFiles { ca: ca.map(Path::to_owned), cert: cert.to_owned(), key: key.to_owned() };
        server_config(&files).map(drop).map_err(|error| error.to_string())
    };
    config(Some(&cert), &cert, &key).unwrap();
    let missing = dir.path().join("missing.pem");
    let text = dir.path().join("text.pem");
    std::fs::write(&text, "no PEM").unwrap();
    for (result, said) in [
        (config(None, &cert, &other), "does not belong to the certificate in"),
        (config(None, &missing, &key), "cannot read"),
        (config(None, &text, &key), "contains no certificate"),
        (config(None, &cert, &text), "contains no private key"),
        (config(Some(&text), &cert, &key), "contains no certificate"),
    ] {
        let error = result.unwrap_err();
        assert!(error.contains(said), "{error}");
    }
}

#[test]
fn a_client_needs_no_certificate_unless_it_names_one() {
    let dir = tempfile::tempdir().unwrap();
    let (cert, key) = write(dir.path(), "a");
    client_config(&ClientFiles::default()).unwrap();
    client_config(&ClientFiles { ca: Some(cert.clone()), own: Some(CertificateFiles { cert: cert.clone(), key }) })
        .unwrap();
    assert!(
        client_config(&ClientFiles { ca: None, own: Some(CertificateFiles { cert: cert.clone(), key: cert }) })
            .is_err()
    );
}
