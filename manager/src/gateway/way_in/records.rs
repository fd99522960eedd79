//! What to do about the address records of one host. Pure.

use std::collections::BTreeSet;
use std::net::IpAddr;
use std::time::Duration;

use skep_backend::way_in::{Records, Update};
use skep_proto::model::Timestamp;
use skep_proto::model::dns_provider::is_name;
use skep_proto::model::document::Kind;
use skep_proto::model::way_in::{HostRecords, Obstacle};

use crate::store::State;

/// A host keeps its records for this long without a route. Resolvers remember that a name is missing, which would hurt
/// a stack that is removed and applied again.
pub const LINGER: Duration = Duration::from_secs(3600);
/// The time between two readings of records that need no change.
const RECHECK: Duration = Duration::from_secs(300);
/// Bounds of the pause after a failure of the provider.
const RETRY: (Duration, Duration) = (Duration::from_secs(2), Duration::from_secs(60));

#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Goal {
    /// Empty to remove the records.
    pub addresses: BTreeSet<IpAddr>,
    pub ttl_seconds: u32,
    pub adopts: bool,
}

/// `None` if the records stay as they are. `addresses` are those of the gateways that answer.
pub fn goal(stored: &HostRecords, addresses: BTreeSet<IpAddr>, ttl_seconds: u32, now: Timestamp) -> Option<Goal> {
    match stored.unrouted_since {
        // An adoption waits for the host's route.
        Some(_) if stored.adopts => None,
        Some(since) if now.since(since) >= LINGER || stored.addresses.is_empty() => {
            Some(Goal { addresses: BTreeSet::new(), ttl_seconds, adopts: false })
        }
        Some(_) | None => (!addresses.is_empty()).then_some(Goal { addresses, ttl_seconds, adopts: stored.adopts }),
    }
}

/// `None` if nothing is to be written.
///
/// # Errors
/// Why the records are not this cluster's.
pub fn plan(cluster: &str, goal: &Goal, stored: &HostRecords, found: &Records) -> Result<Option<Update>, Obstacle> {
    let others: BTreeSet<_> = found.owners.iter().filter(|owner| *owner != cluster).cloned().collect();
    let is_own = found.owners.contains(cluster) && others.is_empty() && found.alias.is_none();
    let seen = found.addresses.clone();
    if goal.addresses.is_empty() {
        return Ok(is_own.then(|| Update { seen, former_owners: found.owners.clone(), ..Update::default() }));
    }
    match (&found.alias, others.first()) {
        (Some(target), _) => Err(Obstacle::Alias(target.clone())),
        (None, Some(other)) if !goal.adopts => Err(Obstacle::OtherCluster(other.clone())),
        (None, None) if !(is_own || goal.adopts || found.addresses.is_empty()) => Err(Obstacle::Unmarked),
        _ if is_own && found.addresses == goal.addresses && stored.ttl_seconds == goal.ttl_seconds => Ok(None),
        _ => Ok(Some(Update {
            addresses: goal.addresses.clone(),
            seen,
            ttl_seconds: goal.ttl_seconds,
            owner: Some(cluster.to_owned()),
            former_owners: others,
        })),
    }
}

/// The record after an attempt, and the pause before the next one for the same goal.
pub fn conclude(
    stored: &HostRecords,
    goal: &Goal,
    result: Result<(), Obstacle>,
    now: Timestamp,
) -> (HostRecords, Duration) {
    let blank = HostRecords { unrouted_since: stored.unrouted_since, ..HostRecords::default() };
    match result {
        Ok(()) => (HostRecords { addresses: goal.addresses.clone(), ttl_seconds: goal.ttl_seconds, ..blank }, RECHECK),
        Err(Obstacle::Provider { error, since }) => {
            let since = if let Some(Obstacle::Provider { since, .. }) = stored.obstacle { since } else { since };
            let pause = (now.since(since) / 4).clamp(RETRY.0, RETRY.1);
            (HostRecords { obstacle: Some(Obstacle::Provider { error, since }), ..stored.clone() }, pause)
        }
        Err(foreign) => (HostRecords { obstacle: Some(foreign), ..blank }, RECHECK),
    }
}

/// # Errors
/// A text that says what to do.
pub fn adopt(state: &State, host: &str) -> Result<HostRecords, String> {
    if !is_name(host.trim_prefix("*.")) || state.gateway().records_zone(host).is_none() {
        return Err(format!(
            "the cluster keeps no records of {host}: see skep gateway update --dns-records --dns-zone"
        ));
    }
    let stored = super::read(state, &Kind::HostRecords.path("", host)).map_err(|error| error.to_string())?;
    Ok(HostRecords { adopts: true, ..stored })
}
