//! TLS with certificates in PEM files that an operator or a user made: for the Docker Engine API over TCP. The cluster's
//! own certificates are not in such files.

mod client;
mod server;

use std::path::{Path, PathBuf};

use rustls::RootCertStore;
use rustls_pki_types::pem::{self, PemObject};
use rustls_pki_types::{CertificateDer, PrivateKeyDer};

pub use client::{CertificateFiles, ClientFiles, client_config, client_config_trusting};
pub use server::{ServerFiles, server_config};

/// Why files cannot be used for TLS.
#[derive(Debug, thiserror::Error)]
pub enum FileError {
    #[error("cannot read {}", path.display())]
    Read { path: PathBuf, source: std::io::Error },
    #[error("{} contains no certificate: it must be a PEM file", .0.display())]
    NoCertificate(PathBuf),
    #[error("{} contains no private key without a passphrase: it must be a PEM file", .0.display())]
    NoKey(PathBuf),
    #[error("{} is damaged: {reason}", path.display())]
    Damaged { path: PathBuf, reason: String },
    #[error("the key in {} does not belong to the certificate in {}", key.display(), cert.display())]
    Mismatch { cert: PathBuf, key: PathBuf },
    #[error("{} cannot be used for TLS: {reason}", path.display())]
    Unusable { path: PathBuf, reason: String },
}

/// A certificate with those that lead to its authority, and its key.
type Identity = (Vec<CertificateDer<'static>>, PrivateKeyDer<'static>);

fn identity(cert: &Path, key: &Path) -> Result<Identity, FileError> {
    let text = read(key)?;
    let key = PrivateKeyDer::from_pem_slice(&text).map_err(|error| match error {
        pem::Error::NoItemsFound => FileError::NoKey(key.to_owned()),
        other => damaged(key, &other),
    })?;
    Ok((certificates(cert)?, key))
}

fn certificates(path: &Path) -> Result<Vec<CertificateDer<'static>>, FileError> {
    let text = read(path)?;
    let found: Result<Vec<_>, _> = CertificateDer::pem_slice_iter(&text).collect();
    let found = found.map_err(|error| damaged(path, &error))?;
    if found.is_empty() { Err(FileError::NoCertificate(path.to_owned())) } else { Ok(found) }
}

fn roots(path: &Path) -> Result<RootCertStore, FileError> {
    let mut store = RootCertStore::empty();
    for certificate in certificates(path)? {
        store.add(certificate).map_err(|error| damaged(path, &error))?;
    }
    Ok(store)
}

fn read(path: &Path) -> Result<Vec<u8>, FileError> {
    std::fs::read(path).map_err(|source| FileError::Read { path: path.to_owned(), source })
}

fn damaged(path: &Path, reason: &impl ToString) -> FileError {
    FileError::Damaged { path: path.to_owned(), reason: reason.to_string() }
}

/// Names the files in an error of a certificate and its key.
fn refused(cert: &Path, key: &Path, error: &rustls::Error) -> FileError {
    match error {
        rustls::Error::InconsistentKeys(_) => FileError::Mismatch { cert: cert.to_owned(), key: key.to_owned() },
        rustls::Error::InvalidCertificate(_) => {
            FileError::Unusable { path: cert.to_owned(), reason: error.to_string() }
        }
        _ => FileError::Unusable { path: key.to_owned(), reason: error.to_string() },
    }
}

#[cfg(test)]
mod tests;
