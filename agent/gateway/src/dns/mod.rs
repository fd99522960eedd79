//! Writes and removes the TXT records of DNS-01, and the [`addresses`] of hosts. Like [`crate::acme`], it runs in the
//! leader's daemon.

pub mod addresses;
mod cloudflare;
mod command;
mod rfc2136;

use std::time::Duration;

use skep_backend::authority::{Account, AuthorityError};
use skep_backend::way_in::DnsError;
use skep_proto::model::dns_provider::DnsProvider;
use skep_proto::model::gateway::explain_missing_dns;

pub use self::cloudflare::Cloudflare;

/// For one change of a record.
const TIMEOUT: Duration = Duration::from_secs(120);
/// Seconds. The least that Cloudflare accepts.
const TTL: u32 = 60;

/// The record of one order. Others with its name stay: a wildcard and its domain are proved under the same one.
pub struct Record<'a> {
    zone: &'a str,
    /// Without the final dot.
    name: String,
    value: &'a str,
    secret: &'a str,
}

pub struct Challenge<'a> {
    provider: DnsProvider,
    record: Record<'a>,
    wait: Duration,
}

/// Both may be repeated.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum RecordChange {
    Add,
    Remove,
}

impl<'a> Challenge<'a> {
    pub fn new(account: &'a Account<'_>, host: &str, value: &'a str) -> Result<Self, AuthorityError> {
        let missing = || AuthorityError::Dns(explain_missing_dns(host));
        let (settings, zone) = account.settings.dns_for(host).ok_or_else(missing)?;
        let provider = DnsProvider::parse(&settings.provider).map_err(|why| AuthorityError::Dns(why.to_string()))?;
        // RFC 8555 sections 7.1.4 and 8.4.
        let name = format!("_acme-challenge.{}", host.trim_prefix("*."));
        let record = Record { zone, name, value, secret: &account.dns_secret.0 };
        Ok(Self { provider, record, wait: Duration::from_secs(settings.wait_seconds.into()) })
    }

    /// Returns when the record has had its time to reach all name servers.
    pub async fn publish(&self) -> Result<(), AuthorityError> {
        self.change(RecordChange::Add).await.map_err(|error| AuthorityError::Dns(error.to_string()))?;
        tokio::time::sleep(self.wait).await;
        Ok(())
    }

    /// A record that stays proves nothing for another order, so a failure does not fail this one.
    pub async fn withdraw(&self) {
        if let Err(error) = self.change(RecordChange::Remove).await {
            tracing::warn!(
                record = self.record.name,
                error = error.to_string(),
                "the record for DNS-01 was not removed"
            );
        }
    }

    async fn change(&self, change: RecordChange) -> Result<(), DnsError> {
        let changed = async {
            match &self.provider {
                DnsProvider::Rfc2136(server) => rfc2136::change(server, &self.record, change).await,
                DnsProvider::Cloudflare => cloudflare::change(&Cloudflare::default(), &self.record, change).await,
                DnsProvider::Command(program) => command::change(program, &self.record, change).await,
            }
        };
        let late = |_| DnsError::Timeout { seconds: TIMEOUT.as_secs() };
        tokio::time::timeout(TIMEOUT, changed).await.map_err(late)?
    }
}

#[cfg(test)]
impl<'a> Record<'a> {
    fn example(value: &'a str, secret: &'a str) -> Self {
        Self { zone: "example.com", name: "_acme-challenge.example.com".into(), value, secret }
    }
}
