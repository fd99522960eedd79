//! The side that serves.

use std::path::PathBuf;
use std::sync::Arc;

use rustls::ServerConfig;
use rustls::server::{NoServerSessionStorage, WebPkiClientVerifier};
use skep_io::tls::provider;

use super::{FileError, identity, refused, roots};

/// Files of a server.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct ServerFiles {
    /// Authorities of clients; `None` to accept clients without a certificate.
    pub ca: Option<PathBuf>,
    pub cert: PathBuf,
    pub key: PathBuf,
}

/// # Errors
/// When a file cannot be read or used, or the key belongs to another certificate.
pub fn server_config(files: &ServerFiles) -> Result<ServerConfig, FileError> {
    let builder = ServerConfig::builder_with_provider(provider())
        .with_safe_default_protocol_versions()
        .expect("the provider has the default versions");
    let builder = match &files.ca {
        Some(ca) => {
            let verifier = WebPkiClientVerifier::builder_with_provider(Arc::new(roots(ca)?), provider()).build();
            let unusable = |reason: String| FileError::Unusable { path: ca.clone(), reason };
            builder.with_client_cert_verifier(verifier.map_err(|error| unusable(error.to_string()))?)
        }
        None => builder.with_no_client_auth(),
    };
    let (chain, key) = identity(&files.cert, &files.key)?;
    let config = builder.with_single_cert(chain, key);
    let mut config = config.map_err(|error| refused(&files.cert, &files.key, &error))?;
    // A resumed session would skip the check of the client's certificate, which may have expired since.
    config.session_storage = Arc::new(NoServerSessionStorage {});
    config.send_tls13_tickets = 0;
    Ok(config)
}
