//! The nodes' gateways and the DNS provider, as the leader uses them. The daemon has the client.

mod error;

use std::collections::BTreeSet;
use std::net::IpAddr;

use async_trait::async_trait;
use skep_proto::model::dns_provider::DnsProvider;
use skep_proto::model::gateway::GatewaySettings;

pub use self::error::{DnsError, ProbeError};

/// Each call has a time limit.
#[async_trait]
pub trait WayInClient: Send + Sync + 'static {
    /// Succeeds if a gateway at the address is ready.
    async fn probe(&self, address: IpAddr, settings: &GatewaySettings) -> Result<(), ProbeError>;

    /// For a name without records, a provider may return those of a wildcard.
    async fn read(&self, zone: &Zone<'_>, name: &str) -> Result<Records, DnsError>;

    /// It can be repeated after a new read, and adds addresses before it removes any.
    async fn write(&self, zone: &Zone<'_>, name: &str, update: &Update) -> Result<(), DnsError>;
}

pub struct Zone<'a> {
    pub name: &'a str,
    pub provider: DnsProvider,
    /// The content of the provider's secret.
    pub secret: &'a str,
}

/// The wildcards that may answer for a host without records, the nearest first.
pub fn wildcards(host: &str, zone: &str) -> Vec<String> {
    let domains = host.match_indices('.').map(|(at, _)| &host[at + 1..]).filter(|domain| domain.len() >= zone.len());
    domains.map(|domain| format!("*.{domain}")).filter(|wildcard| wildcard != host).collect()
}

/// The records of one name.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct Records {
    pub addresses: BTreeSet<IpAddr>,
    /// The ids of the clusters that have marked it with a TXT record.
    pub owners: BTreeSet<String>,
    /// The target of its CNAME, without the final dot.
    pub alias: Option<String>,
}

#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct Update {
    /// They replace all that the name has.
    pub addresses: BTreeSet<IpAddr>,
    /// The addresses that were read, which may be those of a wildcard. If the name has others by now, a provider that
    /// can check that refuses the update.
    pub seen: BTreeSet<IpAddr>,
    pub ttl_seconds: u32,
    /// The cluster whose mark is added.
    pub owner: Option<String>,
    /// The clusters whose marks are removed.
    pub former_owners: BTreeSet<String>,
}
