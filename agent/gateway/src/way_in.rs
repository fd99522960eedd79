//! Probes gateways, and keeps address records. Like [`crate::acme`], it runs in the leader's daemon.

use std::io;
use std::net::{IpAddr, SocketAddr};
use std::time::Duration;

use async_trait::async_trait;
use skep_backend::way_in::{DnsError, ProbeError};
use skep_backend::way_in::{Records, Update, WayInClient, Zone};
use skep_proto::model::gateway::GatewaySettings;
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::TcpStream;
use tokio::time::timeout;

use crate::dns::{Cloudflare, addresses};
use crate::request::PROBE_TARGET;

/// Enough to send a lost SYN again.
const PROBE_TIMEOUT: Duration = Duration::from_millis(1500);
const PROVIDER_TIMEOUT: Duration = Duration::from_secs(60);

#[derive(Default)]
pub struct Client(Cloudflare);

#[async_trait]
impl WayInClient for Client {
    async fn probe(&self, address: IpAddr, settings: &GatewaySettings) -> Result<(), ProbeError> {
        let address = SocketAddr::new(address, settings.http_port);
        let answer = timeout(PROBE_TIMEOUT, ask(address, settings)).await.unwrap_or_else(|late| Err(late.into()));
        answer.map_err(|error| ProbeError::NotReady { address, error })
    }

    async fn read(&self, zone: &Zone<'_>, name: &str) -> Result<Records, DnsError> {
        in_time(addresses::read(&self.0, zone, name)).await
    }

    async fn write(&self, zone: &Zone<'_>, name: &str, update: &Update) -> Result<(), DnsError> {
        in_time(addresses::write(&self.0, zone, name, update)).await
    }
}

async fn in_time<T>(call: impl Future<Output = Result<T, DnsError>>) -> Result<T, DnsError> {
    let late = |_| DnsError::Timeout { seconds: PROVIDER_TIMEOUT.as_secs() };
    timeout(PROVIDER_TIMEOUT, call).await.map_err(late)?
}

async fn ask(address: SocketAddr, settings: &GatewaySettings) -> io::Result<()> {
    let mut stream = TcpStream::connect(address).await?;
    let own = stream.local_addr()?.ip();
    let is_proxy = settings.proxy_protocol && settings.trusted_proxies.iter().any(|proxies| proxies.contains(&own));
    let header = if is_proxy { "PROXY UNKNOWN\r\n" } else { "" };
    let request = format!("{header}GET {PROBE_TARGET} HTTP/1.1\r\nHost: {address}\r\nConnection: close\r\n\r\n");
    stream.write_all(request.as_bytes()).await?;
    let mut answer = Vec::new();
    stream.take(4096).read_to_end(&mut answer).await?;
    let is_ready = answer.starts_with(b"HTTP/1.1 200") && answer.trim_ascii_end().ends_with(b"ready");
    if is_ready { Ok(()) } else { Err(io::Error::other("the answer is not that of a ready gateway")) }
}
