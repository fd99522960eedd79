//! Findings from the checks that nodes repeat by themselves, and about managers that lag.

use std::collections::BTreeMap;

use skep_proto::model::doctor::{Outcome, PATH_MTU, TRACING, TUNNEL, VOLUME_DISK};
use skep_proto::model::finding::{Advice, Code, Finding, Object, Subject};
use skep_proto::model::node::NodeProblem;

use super::about_node;
use super::nodes::{SINGLE, list};
use crate::overview::{NodeOverview, Overview};
use skep_proto::quantity::count;

pub fn find(overview: &Overview) -> Vec<Finding> {
    let mut by_check: BTreeMap<(&str, bool), Vec<(&NodeOverview, NodeProblem)>> = BTreeMap::new();
    // What a lost node reported last may be over.
    for node in overview.nodes.iter().filter(|node| node.is_ready()) {
        for problem in node.node.description.problems() {
            by_check
                .entry((&problem.check, problem.failed))
                .or_default()
                .extend(current(overview, problem).map(|problem| (node, problem)));
        }
    }
    let mut found: Vec<Finding> = overview.nodes.iter().filter(|node| lags(node)).map(lagging).collect();
    for problems in by_check.into_values() {
        if problems.len() > SINGLE {
            found.push(of_several(&problems));
        } else {
            found.extend(problems.into_iter().map(|(node, problem)| of_node(node, &problem)));
        }
    }
    found
}

/// The problem with the names of its peers; `None` if all of them are away, which is another finding.
fn current(overview: &Overview, problem: &NodeProblem) -> Option<NodeProblem> {
    if problem.peers.is_empty() {
        return Some(problem.clone());
    }
    let peers = problem.peers.iter().filter_map(|id| overview.node_of(*id));
    let peers: Vec<_> = peers.filter(|peer| peer.is_ready() && !peer.node.is_shutting_down()).collect();
    (!peers.is_empty())
        .then(|| NodeProblem { seen: format!("{} (to {})", problem.seen, list(&peers)), ..problem.clone() })
}

pub fn has_failed(overview: &Overview, node: &NodeOverview) -> bool {
    let counts = |problem: &NodeProblem| problem.failed && current(overview, problem).is_some();
    lags(node) || (node.is_ready() && node.node.description.problems().iter().any(counts))
}

/// A manager that does not answer is another finding.
pub fn lags(node: &NodeOverview) -> bool {
    node.manager.is_some_and(|manager| manager.reachable && manager.lags)
}

/// Nodes report a check by its name, which is the same in all releases.
pub fn code_of_check(name: &str) -> Code {
    match name {
        "storage" => Code::NodeStorageLow,
        "inodes" => Code::NodeInodesLow,
        "records" => Code::NodeRecordDamaged,
        "memory" => Code::NodeMemoryLow,
        "oom" => Code::NodeOutOfMemory,
        "processes" => Code::NodeProcessesLow,
        TUNNEL => Code::NodeTunnelClosed,
        PATH_MTU => Code::NodeMtuLowered,
        "disk" => Code::NodeDiskSlow,
        VOLUME_DISK => Code::NodeDiskLostData,
        TRACING => Code::NodeTracingEnded,
        "kernel" | "overlayfs" | "cgroups" => Code::NodeKernelUnsuitable,
        "clock" => Code::NodeClockSkewed,
        "certificate" => Code::NodeCertificateExpiring,
        "link" => Code::NodeLinkUnstable,
        "identity" => Code::NodeCloned,
        "membership" | "history" => Code::HostRefused,
        _ => Code::NodeCheckFailed,
    }
}

fn of_node(node: &NodeOverview, problem: &NodeProblem) -> Finding {
    let NodeProblem { check, failed, seen, advice, peers: _ } = problem;
    let is_full = node.node.is_full();
    let is_about_disk = matches!(check.as_str(), "storage" | "inodes");
    Finding {
        outcome: if *failed { Outcome::Failed } else { Outcome::Warning },
        topic: check.clone(),
        problem: format!("Node {}, {check}: {seen}", node.name()),
        cause: if is_full && is_about_disk { "It takes no new tasks until there is room." } else { "" }.into(),
        advice: vec![Advice::text(advice)],
        since: node.node.meta.updated_at,
        ..about_node(code_of_check(check), node)
    }
}

/// One finding for the same problem on many nodes.
fn of_several(problems: &[(&NodeOverview, NodeProblem)]) -> Finding {
    let (node, first) = &problems[0];
    let nodes: Vec<&NodeOverview> = problems.iter().map(|(node, _)| *node).collect();
    Finding {
        object: Object::Cluster,
        affected: nodes.iter().map(|node| Object::Node(node.name().to_owned())).collect(),
        subject: Subject::Cluster,
        problem: format!("{}, {}: {} on {}", count(nodes.len(), "node"), first.check, first.seen, node.name()),
        cause: format!("The nodes are {}.", list(&nodes)),
        ..of_node(node, first)
    }
}

fn lagging(node: &NodeOverview) -> Finding {
    let name = node.name();
    Finding {
        outcome: Outcome::Failed,
        topic: "replication".into(),
        problem: format!("Manager {name} lags behind the leader"),
        cause: "It answers, but lacks changes from over ten seconds ago, so it cannot stand in for another manager."
            .into(),
        advice: vec![Advice::text("Check its disk and its link; it catches up by itself once they are fast enough")],
        ..about_node(Code::ManagerLagging, node)
    }
}

#[cfg(test)]
mod tests {
    use skep_proto::model::node::NodeHealth;

    use super::*;
    use crate::overview::testing::{Observed, Sample};

    fn fill(world: &mut Sample, node: &str) {
        let seen = "0 B of 8 GiB are free".into();
        let problems = vec![NodeProblem {
            check: "storage".into(),
            failed: true,
            seen,
            advice: "prune".into(),
            peers: Vec::new(),
        }];
        world.node(node).description.health = Some(NodeHealth { problems, disk_full: true, ..NodeHealth::default() });
    }

    #[test]
    fn a_full_disk_is_a_finding_of_its_node_and_many_are_one() {
        let mut world = Sample::new(&["m1", "w1", "w2"]);
        fill(&mut world, "w1");
        let found = find(&world.overview());
        assert_eq!(found[0].problem, "Node w1, storage: 0 B of 8 GiB are free");
        assert_eq!((found[0].outcome, found[0].key().as_str()), (Outcome::Failed, "finding-node-w1:storage"));
        assert_eq!(crate::findings::summary(&world.overview(), &found), "1 node needs attention");
        ["m1", "w2"].into_iter().for_each(|node| fill(&mut world, node));
        let problems: Vec<String> = find(&world.overview()).into_iter().map(|finding| finding.problem).collect();
        assert_eq!(problems, ["3 nodes, storage: 0 B of 8 GiB are free on m1"]);
    }

    #[test]
    fn a_manager_that_lags_is_named_and_is_no_spare() {
        let mut overview = Sample::new(&["m1", "m2", "m3"]).overview();
        overview.nodes[2].manager.as_mut().unwrap().lags = true;
        let found = crate::findings::find(&overview, &crate::findings::Outputs::new());
        assert_eq!(
            found.iter().map(|finding| finding.problem.as_str()).collect::<Vec<_>>(),
            ["2 of 3 managers are reachable, no further one may fail", "Manager m3 lags behind the leader"]
        );
    }

    #[test]
    fn a_closed_tunnel_counts_only_while_its_other_end_is_ready() {
        let mut world = Sample::new(&["m1", "w1"]);
        let seen = "closed".into();
        let peers = vec![world.node("w1").id];
        let problems = vec![NodeProblem { check: TUNNEL.into(), failed: true, seen, advice: String::new(), peers }];
        world.node("m1").description.health = Some(NodeHealth { problems, ..NodeHealth::default() });
        assert_eq!(find(&world.overview())[0].headline(), "Node m1, tunnel: closed (to w1) [NodeTunnelClosed]");
        world.node("w1").state = skep_proto::model::NodeState::Down;
        assert_eq!(find(&world.overview()), []);
    }
}
