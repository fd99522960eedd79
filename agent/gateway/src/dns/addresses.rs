//! The address records of a name, and the TXT record that marks them as a cluster's.
//!
//! The mark has the same name as the addresses. Below a wildcard, a name server then answers with the wildcard's mark
//! exactly when it answers with the wildcard's addresses.

use std::net::IpAddr;

use skep_backend::way_in::{DnsError, Records, Update, Zone};
use skep_proto::model::dns_provider::DnsProvider;

use super::{Cloudflare, RecordChange, cloudflare, command, rfc2136};

const MARK: &str = "skep-cluster=";

#[derive(Debug, Clone, PartialEq, Eq)]
pub(super) enum Entry {
    Address(IpAddr),
    Owner(String),
    Alias(String),
}

pub async fn read(shared: &Cloudflare, zone: &Zone<'_>, name: &str) -> Result<Records, DnsError> {
    let entries = match &zone.provider {
        DnsProvider::Rfc2136(server) => rfc2136::list(server, zone, name).await,
        DnsProvider::Cloudflare => cloudflare::list(shared, zone, name).await,
        DnsProvider::Command(program) => command::list(program, zone.secret, name).await,
    };
    let mut records = Records::default();
    for entry in entries? {
        match entry {
            Entry::Address(address) => records.addresses.extend([address]),
            Entry::Owner(cluster) => records.owners.extend([cluster]),
            Entry::Alias(target) => records.alias = Some(target),
        }
    }
    Ok(records)
}

pub async fn write(shared: &Cloudflare, zone: &Zone<'_>, name: &str, update: &Update) -> Result<(), DnsError> {
    match &zone.provider {
        DnsProvider::Rfc2136(server) => rfc2136::write(server, zone, name, update).await,
        DnsProvider::Cloudflare => cloudflare::write(shared, zone, name, update).await,
        DnsProvider::Command(program) => command::write(program, zone.secret, name, update).await,
    }
}

/// For a provider that changes one record at a time. Wherever it stops, the name has an address and a mark.
pub(super) fn steps(found: &[Entry], update: &Update) -> Vec<(RecordChange, Entry)> {
    let wanted =
        update.owner.iter().cloned().map(Entry::Owner).chain(update.addresses.iter().copied().map(Entry::Address));
    let added = wanted.filter(|entry| !found.contains(entry)).map(|entry| (RecordChange::Add, entry));
    let addresses =
        found.iter().filter(|entry| matches!(entry, Entry::Address(one) if !update.addresses.contains(one)));
    let marks = found.iter().filter(|entry| matches!(entry, Entry::Owner(one) if update.former_owners.contains(one)));
    added.chain(addresses.chain(marks).map(|entry| (RecordChange::Remove, entry.clone()))).collect()
}

pub(super) fn mark(cluster: &str) -> String {
    format!("{MARK}{cluster}")
}

impl Entry {
    /// `None` for a record that does not concern the addresses.
    pub fn parse(kind: &str, value: &str) -> Result<Option<Self>, DnsError> {
        let invalid = |error| DnsError::UnreadableRecord { kind: kind.to_owned(), error };
        Ok(match kind {
            "A" | "AAAA" => Some(Self::Address(value.parse().map_err(invalid)?)),
            "CNAME" => Some(Self::Alias(value.trim_end_matches('.').to_ascii_lowercase())),
            "TXT" => value.trim_matches('"').strip_prefix(MARK).map(|cluster| Self::Owner(cluster.to_owned())),
            _ => None,
        })
    }

    pub fn kind_and_value(&self) -> (&'static str, String) {
        match self {
            Self::Address(address) => (if address.is_ipv4() { "A" } else { "AAAA" }, address.to_string()),
            Self::Owner(cluster) => ("TXT", mark(cluster)),
            Self::Alias(target) => ("CNAME", target.clone()),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_name_has_an_address_and_a_mark_after_each_step() {
        let [old, kept, new] = [1, 2, 3].map(|last| IpAddr::from([192, 0, 2, last]));
        let found = [Entry::Owner("old".into()), Entry::Address(old), Entry::Address(kept)];
        let owner = Some("new".into());
        let former_owners = ["old".into()].into();
        let expected = [
            (RecordChange::Add, Entry::Owner("new".into())),
            (RecordChange::Add, Entry::Address(new)),
            (RecordChange::Remove, Entry::Address(old)),
            (RecordChange::Remove, Entry::Owner("old".into())),
        ];
        assert_eq!(
            steps(&found, &Update { addresses: [kept, new].into(), owner, former_owners, ..Update::default() }),
            expected
        );
    }
}
