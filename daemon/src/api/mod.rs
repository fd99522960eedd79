//! Where the daemon serves the Docker Engine API.

mod activation;
mod address;
mod certificates;
mod cluster_certificate;
mod developers;
pub mod tasks;
mod timed;

use std::net::SocketAddr;
use std::path::{Path, PathBuf};
use std::sync::Arc;

use anyhow::{Context, bail};
use skep_docker::{self as docker, Listener, TlsSettings};
use skep_identity::files::ServerFiles;
use tokio::net::TcpListener;

pub use address::{ApiAddress, TcpAddress};
pub use certificates::Certificates;
pub use cluster_certificate::{ClusterCertificate, is_host_name};
pub use developers::serve_developers;
use skep_control::Swarm;
pub use timed::timed;

/// Why plain TCP must be asked for.
pub const PLAIN_TCP: &str = "whoever can connect without TLS is root on this host: use --tlsverify with certificates, or \
                             allow it with --allow-plain-tcp";

/// The API's addresses and what protects them.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct ApiConfig {
    pub hosts: Vec<ApiAddress>,
    /// Sockets for clients that may only look.
    pub read_only: Vec<PathBuf>,
    /// Where browsers reach the dashboard directly.
    pub dashboard: Option<(SocketAddr, DashboardCertificate)>,
    /// `None` to serve TCP without TLS.
    pub tls: Option<ServerFiles>,
    pub allow_plain_tcp: bool,
    /// Group whose members may use the Unix sockets; `None` for `skep`, if it exists.
    pub group: Option<String>,
}

/// The certificate that browsers see.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum DashboardCertificate {
    Files(ServerFiles),
    /// One of the cluster's authority. The names are added to those of the host.
    Cluster(Vec<String>),
}

/// Listeners that are open before the daemon is ready, so that a wrong address or certificate ends it at once. Clients
/// that connect early wait.
pub struct Early(Vec<Listener>);

impl Early {
    /// Opens the TCP addresses, and takes over the sockets that systemd opened.
    ///
    /// # Errors
    /// When an address cannot be used, or a certificate cannot be read.
    pub async fn open(config: &ApiConfig) -> anyhow::Result<Self> {
        let certificates = config.tls.clone().map(Certificates::load).transpose()?.map(Arc::new);
        let protected = |listener| match certificates.clone() {
            Some(certificates) => Listener::Tls(listener, Arc::new(move || Ok(certificates.current())) as TlsSettings),
            None => Listener::Tcp(listener),
        };
        let mut open = Vec::new();
        let activated = config.hosts.iter().filter_map(|host| match host {
            ApiAddress::Activated(name) => Some(name.as_deref()),
            ApiAddress::Unix(_) | ApiAddress::Tcp(_) => None,
        });
        // First, while no other listening socket is open.
        for socket in activation::take(&activated.collect::<Vec<_>>())? {
            open.push(match socket {
                activation::Socket::Unix(listener) => Listener::Unix(listener),
                activation::Socket::Tcp(_) if config.tls.is_none() && !config.allow_plain_tcp => {
                    bail!("a socket of systemd is on TCP: {PLAIN_TCP}")
                }
                activation::Socket::Tcp(listener) => protected(listener),
            });
        }
        for host in &config.hosts {
            let ApiAddress::Tcp(address) = host else { continue };
            let port = address.port(config.tls.is_some());
            let listener = TcpListener::bind((address.host.as_str(), port)).await;
            open.push(protected(listener.with_context(|| format!("listening on tcp://{address}:{port}"))?));
        }
        Ok(Self(open))
    }

    /// All listeners, those of Unix sockets included.
    ///
    /// # Errors
    /// When a socket cannot be made, or another process serves it.
    pub async fn complete(self, config: &ApiConfig) -> anyhow::Result<Vec<Listener>> {
        let mut open = self.0;
        for host in &config.hosts {
            let ApiAddress::Unix(path) = host else { continue };
            open.push(bind(path, config).await?);
        }
        Ok(open)
    }
}

async fn bind(path: &Path, config: &ApiConfig) -> anyhow::Result<Listener> {
    let listener = docker::bind_unix(path).await.with_context(|| format!("listening on {}", path.display()))?;
    if let Some(group) = &config.group {
        docker::give_to_group(path, group).with_context(|| format!("the group of {}", path.display()))?;
    }
    Ok(listener.into())
}

/// Opens the dashboard's own address, if it has one.
///
/// # Errors
/// When the address cannot be used, or the certificate cannot be read.
pub async fn open_dashboard(config: &ApiConfig, swarm: Arc<dyn Swarm>) -> anyhow::Result<Option<Listener>> {
    let Some((address, certificate)) = &config.dashboard else { return Ok(None) };
    let settings: TlsSettings = match certificate {
        DashboardCertificate::Files(files) => {
            let certificates = Certificates::load(files.clone()).context("the dashboard's certificate")?;
            Arc::new(move || Ok(certificates.current()))
        }
        DashboardCertificate::Cluster(names) => {
            let certificate = ClusterCertificate::new(swarm, names.clone());
            Arc::new(move || certificate.current())
        }
    };
    let listener = TcpListener::bind(address).await.with_context(|| format!("listening on {address}"))?;
    Ok(Some(Listener::Tls(listener, settings)))
}

/// Opens the sockets for clients that may only look.
///
/// # Errors
/// As [`Early::complete`].
pub async fn open_read_only(config: &ApiConfig) -> anyhow::Result<Vec<Listener>> {
    let mut open = Vec::new();
    for path in &config.read_only {
        open.push(bind(path, config).await?);
    }
    Ok(open)
}

impl ApiConfig {
    /// The Unix sockets that the daemon creates at each start.
    pub fn sockets(&self) -> impl Iterator<Item = &PathBuf> {
        let full =
            self.hosts.iter().filter_map(|host| if let ApiAddress::Unix(path) = host { Some(path) } else { None });
        full.chain(&self.read_only)
    }

    /// Docker's warnings about addresses that anyone may use (moby `daemon/info.go`).
    pub fn warnings(&self) -> Vec<String> {
        let verified = self.tls.as_ref().is_some_and(|files| files.ca.is_some());
        let warning = |address: &TcpAddress| {
            let port = address.port(self.tls.is_some());
            let (scheme, lacks) = match self.tls {
                None => ("http", "encryption"),
                Some(_) => ("https", "TLS client verification"),
            };
            format!(
                "WARNING: API is accessible on {scheme}://{address}:{port} without {lacks}.\n         Access to the \
                 remote API is equivalent to root access on the host: use --tlsverify"
            )
        };
        let tcp = self.hosts.iter().filter_map(|host| match host {
            ApiAddress::Tcp(address) if !verified => Some(address),
            ApiAddress::Tcp(_) | ApiAddress::Unix(_) | ApiAddress::Activated(_) => None,
        });
        tcp.map(warning).collect()
    }
}
