//! Checks the settings for DNS-01.

use skep_proto::model::dns_provider::{DnsProvider, is_name};
use skep_proto::model::feature::Feature;
use skep_proto::model::gateway::DnsSettings;

use super::secrets;
use crate::store::State;

const MAX_ZONES: usize = 100;
const MAX_WAIT_SECONDS: u32 = 3600;

/// # Errors
/// A text that names the setting.
pub fn check(dns: &DnsSettings, state: &State) -> Result<(), String> {
    if !state.supports(Feature::RouteFilters) {
        return Err("a manager runs a release without DNS-01: upgrade all managers first".into());
    }
    let provider = DnsProvider::parse(&dns.provider)?;
    if !(1..=MAX_ZONES).contains(&dns.zones.len()) || !dns.zones.iter().all(|zone| is_name(zone)) {
        return Err(format!("DNS-01 needs 1 to {MAX_ZONES} zones like example.com: name them with --dns-zone"));
    }
    if dns.wait_seconds > MAX_WAIT_SECONDS {
        return Err("the wait for a DNS record is at most 1h".into());
    }
    provider.check_secret(&secret(dns, state)?).map_err(|why| format!("{why}: name one with --dns-secret"))
}

/// The content of the provider's secret; empty without one.
pub fn secret(dns: &DnsSettings, state: &State) -> Result<String, String> {
    if dns.secret.is_empty() { Ok(String::new()) } else { secrets::read(state, &dns.secret) }
}
