//! Checks the settings for DNS-01.

use skep_proto::model::dns_provider::{DnsProvider, is_name};
use skep_proto::model::gateway::DnsSettings;

use super::secrets;
use super::{GatewayError, SecretError};
use crate::store::State;

pub(super) const MAX_ZONES: usize = 100;
const MAX_WAIT_SECONDS: u32 = 3600;

/// # Errors
/// [`GatewayError`].
pub fn check(dns: &DnsSettings, state: &State) -> Result<(), GatewayError> {
    let provider = DnsProvider::parse(&dns.provider)?;
    if !(1..=MAX_ZONES).contains(&dns.zones.len()) || !dns.zones.iter().all(|zone| is_name(zone)) {
        return Err(GatewayError::DnsZones);
    }
    if dns.wait_seconds > MAX_WAIT_SECONDS {
        return Err(GatewayError::DnsWait);
    }
    provider.check_secret(&secret(dns, state)?).map_err(GatewayError::DnsSecret)
}

/// The content of the provider's secret; empty without one.
pub fn secret(dns: &DnsSettings, state: &State) -> Result<String, SecretError> {
    if dns.secret.is_empty() { Ok(String::new()) } else { secrets::read(state, &dns.secret) }
}
