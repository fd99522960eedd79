//! TLS for probes. As with the kubelet, the certificate of the server is not checked.

use std::sync::Arc;

use rustls::pki_types::ServerName;
use skep_identity::files::{ClientFiles, client_config};
use tokio::net::TcpStream;
use tokio_rustls::TlsConnector;
use tokio_rustls::client::TlsStream;

/// # Errors
/// When the server does not speak TLS.
pub async fn connect(stream: TcpStream, name: &str) -> Result<TlsStream<TcpStream>, String> {
    // A probe sends no secret and trusts no answer.
    let config = client_config(&ClientFiles { ca: None, own: None }).map_err(|error| error.to_string())?;
    let name = ServerName::try_from(name.to_owned()).map_err(|error| error.to_string())?;
    TlsConnector::from(Arc::new(config)).connect(name, stream).await.map_err(|error| format!("speaking TLS: {error}"))
}
