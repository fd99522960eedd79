//! Findings about the DNS records of routes, and the floating address.

use std::collections::BTreeMap;
use std::time::Duration;

use skep_core::view::View;
use skep_proto::command_line::quote;
use skep_proto::labels::PUBLIC_ADDRESS_LABEL;
use skep_proto::model::Timestamp;
use skep_proto::model::doctor::Outcome;
use skep_proto::model::document::Kind;
use skep_proto::model::finding::{Advice, Code, Finding, Object};
use skep_proto::model::gateway::GatewaySettings;
use skep_proto::model::way_in::{HostRecords, Obstacle, WayIn};

use super::about_node;
use crate::overview::{NodeOverview, Overview};

/// For a gateway to start, and for the floating address to move.
const GRACE: Duration = Duration::from_secs(15);

#[derive(Debug, Clone, Default)]
pub struct WayInOverview {
    settings: GatewaySettings,
    nodes: WayIn,
    /// The last change of `nodes`.
    since: Timestamp,
    /// Those with a route, each with the time of its last change.
    hosts: BTreeMap<String, (HostRecords, Timestamp)>,
}

/// An unreadable document has a finding of its own.
pub fn stored(state: &View) -> Option<WayInOverview> {
    let cluster = state.cluster()?;
    let settings = cluster.gateway.as_ref().filter(|own| own.records.is_some() || own.floating.is_some())?.clone();
    let (nodes, since) = match state.document(&WayIn::path()) {
        Some(document) => (document.read().ok()?, document.meta.updated_at),
        None => (WayIn::default(), cluster.meta.updated_at),
    };
    let mut hosts = BTreeMap::new();
    for document in state.documents(&Kind::HostRecords.prefix()) {
        if settings.records_zone(document.name()).is_some()
            && let Ok(own @ HostRecords { unrouted_since: None, .. }) = document.read()
        {
            hosts.insert(document.name().to_owned(), (own, document.meta.updated_at));
        }
    }
    Some(WayInOverview { settings, nodes, since, hosts })
}

pub fn find(overview: &Overview) -> Vec<Finding> {
    let Some(own) = &overview.way_in else { return Vec::new() };
    if let Some(since) = overview.restored_at {
        return vec![Finding {
            outcome: Outcome::Warning,
            topic: "way-in-restored".into(),
            problem:
                "DNS records and the floating address are not kept: the cluster continues from a backup or from one \
                      manager's state"
                    .into(),
            cause: "It waits for its former workers, because a drill must not take the clients of the old cluster."
                .into(),
            advice: vec![Advice::command("If it has replaced the old cluster", "skep backup-target resume")],
            since,
            ..Finding::new(Code::NoWayIn, Object::Cluster)
        }];
    }
    let mut found: Vec<_> = own.foreign().chain(own.failing()).collect();
    if overview.services.iter().any(|service| !service.service.routes().is_empty()) {
        let is_settled = overview.now.since(own.since) >= GRACE;
        for node in overview.nodes.iter().filter(|node| node.is_ready()) {
            found.extend(own.left_out(node, is_settled).into_iter().chain(own.cannot_float(node)));
        }
        if is_settled {
            found.extend(own.closed(overview));
        }
    }
    found
}

impl WayInOverview {
    fn foreign(&self) -> impl Iterator<Item = Finding> {
        self.hosts.iter().filter_map(|(host, (records, since))| {
            let (why, step) = match records.obstacle.as_ref()? {
                Obstacle::Unmarked => {
                    ("it has records that skep did not make".into(), "Let skep replace its addresses")
                }
                Obstacle::OtherCluster(id) => {
                    (format!("its records belong to the cluster {id}"), "If this cluster replaces that one")
                }
                Obstacle::Alias(target) if !self.hosts.contains_key(target) => {
                    (format!("it is an alias of {target}"), "Replace the CNAME by an A record, and then")
                }
                Obstacle::Alias(_) | Obstacle::Provider { .. } => return None,
            };
            Some(Finding {
                outcome: Outcome::Warning,
                topic: format!("dns-{host}"),
                problem: format!("{host} does not follow the nodes in DNS: {why}"),
                advice: vec![Advice::command(step, format!("skep route adopt {}", quote(host)))],
                since: *since,
                ..Finding::new(Code::DnsRecordsForeign, Object::Route(host.clone()))
            })
        })
    }

    /// The worst one, since a provider that is away fails for all hosts.
    fn failing(&self) -> Option<Finding> {
        let all = self.hosts.iter().filter_map(|(host, (records, _))| {
            let Some(Obstacle::Provider { error, since }) = &records.obstacle else { return None };
            let serves = records.addresses.is_subset(&self.nodes.gateways.addresses);
            Some(Finding {
                outcome: if serves { Outcome::Warning } else { Outcome::Failed },
                topic: "dns-provider".into(),
                problem: format!("The DNS records of {host} cannot be kept: {error}"),
                advice: vec![Advice::command("Check the provider; skep tries again by itself", "skep gateway inspect")],
                since: *since,
                ..Finding::new(Code::DnsRecordsFailing, Object::Route(host.clone()))
            })
        });
        all.rev().max_by_key(|finding| finding.outcome)
    }

    fn left_out(&self, node: &NodeOverview, is_settled: bool) -> Option<Finding> {
        let id = node.node.id.to_string();
        let gateways = &self.nodes.gateways;
        let label =
            |value| format!("skep node update --label-add {PUBLIC_ADDRESS_LABEL}={value} {}", quote(node.name()));
        let (why, advice) = if self.settings.records.is_some() && gateways.unaddressed.contains(&id) {
            let advice = vec![
                Advice::command("Name the address at which clients reach it", label("ADDRESS")),
                Advice::command("Or leave it out", label("none")),
                Advice::command("Or, for clients in the nodes' network", "skep gateway update --dns-private-addresses"),
            ];
            ("it has no public address for DNS".to_owned(), advice)
        } else if is_settled {
            let advice = Advice::text(&format!("Let the managers reach its port {}", self.settings.http_port));
            (format!("its gateway does not answer the leader ({})", gateways.silent.get(&id)?), vec![advice])
        } else {
            return None;
        };
        Some(Finding {
            outcome: Outcome::Warning,
            topic: format!("way-in-{id}"),
            problem: format!("No clients are sent to {}: {why}", node.name()),
            advice,
            since: self.since,
            ..about_node(Code::NodeNoWayIn, node)
        })
    }

    fn cannot_float(&self, node: &NodeOverview) -> Option<Finding> {
        let id = node.node.id.to_string();
        let address = self.settings.floating.as_ref()?.address;
        let why = self.nodes.floating_problems.get(&id)?;
        Some(Finding {
            outcome: if self.nodes.holder.as_ref() == Some(&id) { Outcome::Failed } else { Outcome::Warning },
            topic: format!("floating-{id}"),
            problem: format!("{} cannot take the floating address {address}: {why}", node.name()),
            advice: vec![
                Advice::text("Correct that on the node; skep tries again by itself"),
                Advice::command("Or run no gateway there", format!("skep gateway update --nodes node.id!={id}")),
            ],
            since: self.since,
            ..about_node(Code::FloatingAddressFailing, node)
        })
    }

    fn closed(&self, overview: &Overview) -> Option<Finding> {
        let WayIn { gateways, holder, .. } = &self.nodes;
        let is_ready = |id: &String| overview.nodes.iter().any(|one| one.is_ready() && one.node.id.to_string() == *id);
        let problem = if self.settings.records.is_some() && gateways.addresses.is_empty() {
            "No gateway with an address for DNS answers, so the records stay as they are".to_owned()
        } else if holder.as_ref().is_some_and(|id| gateways.answering.contains(id) && is_ready(id)) {
            return None;
        } else {
            format!("No node that is a way in has the floating address {}", self.settings.floating.as_ref()?.address)
        };
        Some(Finding {
            outcome: Outcome::Failed,
            topic: "way-in".into(),
            problem,
            advice: vec![Advice::command("See which nodes are down or drained", "skep node ls")],
            since: self.since,
            ..Finding::new(Code::NoWayIn, Object::Cluster)
        })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn an_alias_of_a_kept_host_is_no_finding_and_a_failing_provider_is_one() {
        let away = Obstacle::Provider { error: "away".into(), since: Timestamp(1) };
        let hosts = [("a", Obstacle::Unmarked), ("b", Obstacle::Alias("c".into())), ("c", away.clone()), ("d", away)];
        let hosts = hosts.map(|(host, obstacle)| {
            (host.to_owned(), (HostRecords { obstacle: Some(obstacle), ..HostRecords::default() }, Timestamp(1)))
        });
        let own = WayInOverview { hosts: hosts.into(), ..WayInOverview::default() };
        let objects: Vec<_> = own.foreign().chain(own.failing()).map(|finding| finding.object).collect();
        assert_eq!(objects, ["a", "c"].map(|host| Object::Route(host.into())));
    }
}
