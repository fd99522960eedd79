//! What is wrong in the cluster, why, and what to do: a pure function of its state. The dashboard, `skep doctor`,
//! `skep top`, the metrics and webhooks have the same findings.

pub(crate) mod alerts;
mod backups;
mod deletions;
mod dependencies;
mod documents;
pub(crate) mod exposure;
mod failure;
mod gateway;
mod health;
mod in_place;
mod left_behind;
mod limits;
pub(crate) mod logins;
mod members;
mod nodes;
mod outage;
mod overlaps;
mod ownership;
mod placement;
mod ports;
pub mod previews;
mod protection;
mod redundancy;
#[cfg(test)]
mod reference;
pub(crate) mod releases;
pub(crate) mod repositories;
mod restarts;
mod routes;
mod services;
mod settings;
mod split;
mod standbys;
mod volumes;
pub mod way_in;
pub(crate) mod webhooks;
mod workloads;

pub(crate) use health::code_of_check;
pub(crate) use nodes::no_leader;
pub(crate) use outage::may_serve;

use std::collections::{BTreeMap, BTreeSet};

use skep_proto::model::doctor::Outcome;
use skep_proto::model::finding::{Code, Finding, Object, Subject};
use skep_proto::model::{ClusterVolume, ServiceId};
use skep_proto::quantity::{count, number};

use crate::overview::{NodeOverview, Overview, ServiceOverview};

pub use dependencies::waits_for;
pub use exposure::cost_of_loss;
pub use failure::{end_of, is_stuck};
pub use nodes::find_managers;

/// The last lines of services that keep failing.
pub type Outputs = BTreeMap<ServiceId, Vec<String>>;

/// All findings, the worst first.
pub fn find(overview: &Overview, outputs: &Outputs) -> Vec<Finding> {
    let mut found: Vec<Finding> = nodes::find_managers(overview).into_iter().collect();
    found.extend(nodes::find_nodes(overview));
    found.extend(health::find(overview));
    found.extend(redundancy::no_spare_room(overview));
    found.extend(overview.services.iter().filter_map(|service| redundancy::unknown_neighbour(overview, service)));
    found.extend(overlaps::find(overview));
    found.extend(overview.services.iter().filter_map(|service| services::find(overview, service, outputs)));
    found.extend(routes::find(overview, &found));
    found.extend(gateway::find(overview));
    found.extend(way_in::find(overview));
    found.extend(ports::find(overview));
    found.extend(documents::find(overview));
    found.extend(logins::find(overview));
    found.extend(deletions::find(overview));
    found.extend(webhooks::find(overview));
    found.extend(workloads::not_deployed(overview));
    found.extend(limits::find(overview));
    found.extend(releases::find(overview));
    found.extend(repositories::find(overview));
    found.extend(ownership::find(overview));
    found.extend(alerts::find(overview));
    found.extend(settings::find(overview));
    found.extend(split::find(overview));
    found.extend(left_behind::find(overview));
    found.extend(backups::of_state(overview));
    found.extend(protection::find(overview));
    found.extend(exposure::find(overview));
    found.extend(overview.exposures.iter().flat_map(|exposure| backups::of_stack(overview, exposure)));
    found.extend(standbys::find_all(overview));
    for record in &overview.volumes {
        found.extend(backups::of_volume(overview, record));
    }
    found.iter_mut().for_each(|finding| previews::soften(overview, finding));
    found.sort_by_key(|finding| std::cmp::Reverse(finding.outcome));
    found.into_iter().map(Finding::printable).collect()
}

/// `topic` distinguishes the problems that a volume can have at the same time.
fn about_volume(code: Code, name: &str, topic: &str) -> Finding {
    Finding { topic: volume_topic(name, topic), ..Finding::new(code, Object::Volume(name.to_owned())) }
}

/// The volumes of a protected stack share their leases and failovers, so the first one has the findings of all.
fn speaks_for_stack(overview: &Overview, record: &ClusterVolume) -> bool {
    let first = |stack| {
        overview.volumes.iter().find(|other| other.owner == record.owner && other.gathered_with() == Some(stack))
    };
    record.gathered_with().and_then(first).is_none_or(|first| first.id == record.id)
}

fn volume_topic(name: &str, topic: &str) -> String {
    format!("volume-{name}:{topic}")
}

fn about_service(code: Code, service: &ServiceOverview) -> Finding {
    Finding::new(code, Object::Service(service.name().to_owned()))
}

fn about_node(code: Code, node: &NodeOverview) -> Finding {
    Finding::new(code, Object::Node(node.name().to_owned()))
}

/// Failed tasks whose output explains a finding.
pub fn tasks_to_read(overview: &Overview) -> Vec<&skep_proto::model::Task> {
    overview.services.iter().filter_map(|service| services::failed_to_read(service, overview.now)).collect()
}

/// The cluster in one sentence.
pub fn summary(overview: &Overview, found: &[Finding]) -> String {
    let services = overview.services.len();
    let nodes = overview.nodes.len();
    let failing = found.iter().filter(|f| matches!(f.subject, Subject::Service(_)) && f.outcome == Outcome::Failed);
    let failing = failing.map(|finding| &finding.subject).collect::<BTreeSet<_>>().len();
    let absent = || overview.services.iter().filter(|service| outage::is_absent(overview, service));
    let is_unknown =
        |service: &&ServiceOverview| outage::own_tasks(service).any(|task| outage::may_serve(overview, task));
    let unknown = absent().filter(is_unknown).count();
    let absent = absent().count();
    let down = overview.nodes.iter().filter(|node| node.is_lost()).count();
    let silent = overview.nodes.iter().filter(|node| node.is_silent()).count();
    let unwell = overview.nodes.iter().filter(|node| health::has_failed(overview, node)).count();
    let updating = overview.services.iter().filter(|service| service.is_updating()).count();
    let are = |n: usize| if n == 1 { "is" } else { "are" };
    let has_leader = overview.has_leader();
    let needs = if failing == 1 { "needs" } else { "need" };
    let is_about_data = |f: &Finding| {
        matches!(f.object, Object::Volume(_) | Object::ManagerState)
            || matches!(f.code, Code::BackupFailed | Code::BackupOverdue | Code::BackupVerificationFailed)
    };
    let is_data_at_risk = found.iter().any(|f| f.outcome == Outcome::Failed && is_about_data(f));
    let has_bad_route =
        found.iter().any(|finding| matches!(finding.code, Code::RouteClosed | Code::IngressGuardIgnored));
    let has_bad_object = found.iter().any(|finding| {
        finding.outcome == Outcome::Failed
            && matches!(finding.code, Code::ObjectNotDeployed | Code::KubernetesWebhookUnavailable)
    });
    let unreadable = overview.documents.unreadable.len();
    let of_all = |n: usize| format!("{} of {}", number(n), count(services, "service"));
    let of_nodes = [(down, "down"), (silent, "silent")].into_iter().filter(|(n, _)| *n > 0);
    let of_nodes = of_nodes.map(|(n, state)| format!("{} {} {state}", count(n, "node"), are(n)));
    let with_nodes = |first: String| [first].into_iter().chain(of_nodes.clone()).collect::<Vec<_>>().join(", ");
    match (failing, down + silent) {
        _ if !has_leader => "The managers have no leader: nothing can be changed".into(),
        (1.., _) => with_nodes(format!("{} {needs} attention", of_all(failing))),
        (0, 0) if unwell > 0 => {
            format!("{} {} attention", count(unwell, "node"), if unwell == 1 { "needs" } else { "need" })
        }
        (0, 0) if unreadable > 0 => format!("{} cannot be read", count(unreadable, "stored document")),
        (0, 0) if is_data_at_risk => "Backups or standbys need attention".into(),
        (0, 0) if has_bad_route => "A route needs attention".into(),
        (0, 0) if has_bad_object => "An object of Kubernetes needs attention".into(),
        (0, 0) if services == 0 => format!("{} ready, no services yet", count(nodes, "node")),
        (0, 0) if updating > 0 => format!("{} {} being updated", count(updating, "service"), are(updating)),
        _ if unknown > 0 => with_nodes(format!("{} may not be running", of_all(absent))),
        _ if absent > 0 => with_nodes(format!("{} {} not running", of_all(absent), are(absent))),
        (0, 0) if services == 1 => format!("The only service is running on {}", count(nodes, "node")),
        (0, 0) => format!("All {} services are running on {}", number(services), count(nodes, "node")),
        (0, 1..) => {
            format!("{}, all services are running", of_nodes.clone().collect::<Vec<_>>().join(", "))
        }
    }
}

#[cfg(test)]
mod tests {
    use skep_proto::model::TaskState;

    use super::*;
    use crate::overview::testing::{Observed, Sample};

    #[test]
    fn a_cluster_that_is_well_has_no_findings() {
        let mut world = Sample::new(&["m1", "w1"]);
        let overview = world.overview();
        assert_eq!(find(&overview, &Outputs::new()), []);
        assert_eq!(summary(&overview, &[]), "2 nodes ready, no services yet");
        world.add_service("web", 1).task(1, "w1", TaskState::Running);
        world.add_service("db", 1).task(1, "w1", TaskState::Running);
        let overview = world.overview();
        assert_eq!(find(&overview, &Outputs::new()), []);
        assert_eq!(summary(&overview, &[]), "All 2 services are running on 2 nodes");
    }

    #[test]
    fn the_summary_counts_what_needs_attention() {
        let mut world = Sample::new(&["m1", "w1"]);
        world.add_service("web", 1).failed(1, "m1", 1, 5);
        world.add_service("db", 1).task(1, "m1", TaskState::Running);
        world.node("w1").state = skep_proto::model::NodeState::Down;
        let overview = world.overview();
        let found = find(&overview, &Outputs::new());
        assert_eq!(summary(&overview, &found), "1 of 2 services needs attention, 1 node is down");
    }
}
