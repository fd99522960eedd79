//! Findings about nodes and managers.

use std::collections::{BTreeSet, HashSet};

use skep_proto::command_line::quote;
use skep_proto::model::Timestamp;
use skep_proto::model::doctor::Outcome;
use skep_proto::model::finding::{Advice, Code, Finding, Object};
use skep_proto::model::version::OLDEST_RELEASE;

use super::about_node;
use crate::overview::{NodeOverview, Overview};
use skep_proto::quantity::{count, number};

/// More nodes than this with the same problem are one finding: they probably have one cause.
pub const SINGLE: usize = 2;
/// Names in a text.
const NAMES: usize = 12;

const BRING_BACK: &str =
    "Start the missing managers again. If they run, check that their round trips take under a second";

/// The managers, when no further one may fail, or too many have.
pub fn find_managers(overview: &Overview) -> Option<Finding> {
    let managers: Vec<&NodeOverview> = overview.nodes.iter().filter(|node| node.is_manager()).collect();
    let is_there = |node: &&&NodeOverview| node.manager.is_some_and(|manager| manager.reachable && !manager.lags);
    let reachable = managers.iter().filter(is_there).count();
    let majority = managers.len() / 2 + 1;
    let has_leader = managers.iter().any(|node| node.manager.is_some_and(|manager| manager.leader));
    if has_leader && (reachable == managers.len() || reachable > majority) {
        return None;
    }
    let of_all = format!("{reachable} of {} are reachable", count(managers.len(), "manager"));
    if !has_leader {
        return Some(no_leader(Some(&of_all)));
    }
    Some(Finding {
        outcome: Outcome::Failed,
        problem: format!("{of_all}, no further one may fail"),
        cause: "If another one fails, containers continue to run, but nothing can be changed.".into(),
        advice: vec![
            Advice::text(BRING_BACK),
            Advice::command("Or make another node a manager", "skep node promote NODE"),
        ],
        ..Finding::new(Code::QuorumAtRisk, Object::Cluster)
    })
}

/// `reachable` says how many managers are, where that is known.
pub fn no_leader(reachable: Option<&str>) -> Finding {
    Finding {
        outcome: Outcome::Failed,
        problem: format!(
            "The managers have no leader{}",
            reachable.map_or_else(String::new, |text| format!(", {text}"))
        ),
        cause: "Containers continue to run, but nothing can be changed until more than half of the managers are back."
            .into(),
        advice: vec![
            // One text, since `skep top` shows only the first.
            Advice::text(&format!("Try another manager first: this one may be cut off. {BRING_BACK}")),
            Advice::command(
                &format!("If other managers run a release before {OLDEST_RELEASE}, complete the upgrade"),
                "skep cluster upgrade",
            ),
            Advice::command(
                "Only if they are lost for good, continue without them",
                "skep swarm init --force-new-cluster",
            ),
        ],
        ..Finding::new(Code::NoLeader, Object::Cluster)
    }
}

pub fn find_nodes(overview: &Overview) -> Vec<Finding> {
    // A host that leaves and joins again is a new node.
    let ready: HashSet<&str> = overview.nodes.iter().filter(|node| node.is_ready()).map(NodeOverview::name).collect();
    let (former, lost): (Vec<_>, Vec<_>) =
        overview.nodes.iter().filter(|node| node.is_lost()).partition(|node| ready.contains(node.name()));
    let silent: Vec<&NodeOverview> = overview.nodes.iter().filter(|node| node.is_silent()).collect();
    let mut found = Vec::new();
    if lost.len() > SINGLE {
        found.push(with_refusal(overview, several_down(overview, &lost), &lost));
    } else {
        found.extend(lost.into_iter().map(|node| with_refusal(overview, down(overview, node, false), &[node])));
    }
    // Each has a command of its own.
    found.extend(former.iter().take(NAMES).map(|node| down(overview, node, true)));
    if let Some(last) = found.last_mut()
        && former.len() > NAMES
    {
        last.cause += &format!(" Of {} old nodes, the first {NAMES} are listed.", number(former.len()));
    }
    if silent.len() > SINGLE {
        found.push(with_refusal(overview, several_silent(overview, &silent), &silent));
    } else {
        found.extend(silent.into_iter().map(|node| with_refusal(overview, one_silent(node), &[node])));
    }
    found
}

/// Explains which of the absent `nodes` the managers refuse. If that is all of them, it replaces the general cause and
/// advice: neither a start of the daemon nor a repair of the network brings such a node back.
fn with_refusal(overview: &Overview, mut finding: Finding, nodes: &[&NodeOverview]) -> Finding {
    let outdated: Vec<&NodeOverview> = nodes.iter().copied().filter(|node| node.is_outdated()).collect();
    if outdated.is_empty() {
        return finding;
    }
    let releases: BTreeSet<&str> = outdated.iter().map(|node| node.node.description.engine_version.as_str()).collect();
    let releases: Vec<&str> = releases.into_iter().collect();
    let refusal = format!(
        "The managers refuse releases before {OLDEST_RELEASE}, and {} last ran {}.",
        list(&outdated),
        releases.join(" or ")
    );
    let upgrade = Advice::command("Complete the upgrade", "skep cluster upgrade");
    if outdated.len() < nodes.len() {
        finding.cause = format!("{} {refusal}", finding.cause);
        finding.advice.insert(0, upgrade);
        return finding;
    }
    let subject = if nodes.len() == 1 { "It has" } else { "They have" };
    finding.cause = format!("{refusal}{}", data_sentence(overview, subject, nodes));
    finding.advice = vec![upgrade];
    if let [node] = nodes
        && node.is_lost()
        && !node.node.host_answers()
    {
        finding
            .advice
            .push(Advice::command("If the host is gone for good, remove the node", removal(node, node.name())));
    }
    finding
}

fn one_silent(node: &NodeOverview) -> Finding {
    Finding {
        outcome: Outcome::Warning,
        topic: "silent".into(),
        problem: format!("Node {} is silent", node.name()),
        cause: "The leader receives no heartbeats from it, but was just elected or may be cut off itself. The node \
                keeps its tasks, and gets no new ones."
            .into(),
        advice: vec![Advice::command("If it lasts, check the connections between the nodes", "skep doctor")],
        since: node.node.meta.updated_at,
        ..about_one(Code::NodeSilent, node)
    }
}

fn several_silent(overview: &Overview, silent: &[&NodeOverview]) -> Finding {
    Finding {
        outcome: Outcome::Failed,
        topic: "silent".into(),
        problem: format!("{} of {} are silent", number(silent.len()), count(overview.nodes.len(), "node")),
        cause: format!(
            "The leader receives no heartbeats from {}. The managers' own network is suspected, so no task is \
             replaced yet.",
            list(silent)
        ),
        advice: vec![Advice::command("Check the managers' network and firewall", "skep doctor")],
        since: silent.iter().map(|node| node.node.meta.updated_at).max().unwrap_or(Timestamp(0)),
        ..about_several(Code::NodeSilent, silent)
    }
}

fn down(overview: &Overview, node: &NodeOverview, has_rejoined: bool) -> Finding {
    let name = node.name();
    let tasks = match node.tasks {
        _ if has_rejoined => "Another node of that name is ready.".into(),
        _ if node.node.host_answers() => {
            "Its host answers through the tunnel, so only its daemon is away, and its tasks keep their traffic.".into()
        }
        0 => "Its tasks were replaced on other nodes.".to_owned(),
        n => format!("{} still assigned to it.", if n == 1 { "1 task is".into() } else { format!("{n} tasks are") }),
    };
    let volumes = data_sentence(overview, "It has", &[node]);
    let log = node.node.address.map_or_else(
        || "journalctl -u skep -n 50".to_owned(),
        |address| format!("ssh {address} journalctl -u skep -n 50"),
    );
    let mut advice =
        vec![Advice::command("If the host is running, check its clock and read the log of its daemon", log)];
    if has_rejoined {
        advice.insert(
            0,
            Advice::command(
                "If the host has joined again, remove the old node",
                removal(node, &node.node.id.to_string()),
            ),
        );
    } else if node.node.host_answers() {
        advice.push(Advice::text("Start its daemon, and check that it reaches the managers' TCP port"));
    } else {
        advice.push(Advice::command("If the host is gone for good, remove the node", removal(node, name)));
    }
    Finding {
        outcome: Outcome::Failed,
        problem: format!("{} {name} is down", if has_rejoined { "An old node named" } else { "Node" }),
        cause: format!("The managers receive no heartbeats from it. {tasks}{volumes}"),
        // A host can have several old nodes.
        topic: if has_rejoined { format!("former-{}", node.node.id) } else { String::new() },
        advice,
        since: node.node.meta.updated_at,
        ..about_one(if has_rejoined { Code::NodeSuperseded } else { Code::NodeDown }, node)
    }
}

/// The command that removes a node. A manager must be demoted first, also with `--force`.
pub fn removal(node: &NodeOverview, reference: &str) -> String {
    let reference = quote(reference);
    let demote = if node.is_manager() { format!("skep node demote {reference} && ") } else { String::new() };
    format!("{demote}skep node rm --force {reference}")
}

fn several_down(overview: &Overview, lost: &[&NodeOverview]) -> Finding {
    let hosts = match lost.iter().filter(|node| node.node.host_answers()).count() {
        0 => String::new(),
        n => format!(" On {n} of them the host answers through the tunnel, and the tasks keep their traffic."),
    };
    Finding {
        outcome: Outcome::Failed,
        problem: format!("{} of {} are down", number(lost.len()), count(overview.nodes.len(), "node")),
        cause: format!(
            "The managers receive no heartbeats from {}.{hosts}{}",
            list(lost),
            data_sentence(overview, "They have", lost)
        ),
        topic: "down".into(),
        advice: vec![
            Advice::command("Check the connections between the nodes", "skep doctor"),
            Advice::command(
                "If a host is gone for good, remove its node; demote a manager first",
                "skep node rm --force NODE",
            ),
        ],
        since: lost.iter().map(|node| node.node.meta.updated_at).max().unwrap_or(Timestamp(0)),
        ..about_several(Code::NodeDown, lost)
    }
}

fn about_one(code: Code, node: &NodeOverview) -> Finding {
    Finding { affected: volumes_on(&[node]).into_iter().map(Object::Volume).collect(), ..about_node(code, node) }
}

fn about_several(code: Code, nodes: &[&NodeOverview]) -> Finding {
    let names = nodes.iter().map(|node| Object::Node(node.name().to_owned()));
    let affected = names.chain(volumes_on(nodes).into_iter().map(Object::Volume)).collect();
    Finding { affected, ..Finding::new(code, Object::Cluster) }
}

/// The names of the volumes that have data.
fn volumes_on(nodes: &[&NodeOverview]) -> BTreeSet<String> {
    let mut names = BTreeSet::new();
    for description in nodes.iter().map(|node| &node.node.description) {
        let all = description.volumes.iter().chain(&description.local_volumes);
        names.extend(all.filter(|name| !description.is_volume_empty(name)).cloned());
    }
    names
}

/// With a leading space; empty for nodes without data. Leaves out volumes that another node has taken over.
fn data_sentence(overview: &Overview, beginning: &str, nodes: &[&NodeOverview]) -> String {
    let mut volumes: Vec<_> = volumes_on(nodes).into_iter().collect();
    volumes.retain(|name| {
        overview.volume(name).is_none_or(|record| nodes.iter().any(|node| node.node.id == record.owner))
    });
    match volumes.len() {
        0 => String::new(),
        1..=NAMES => format!(" {beginning} the data of the volumes {}.", volumes.join(", ")),
        n => format!(" {beginning} the data of {n} volumes."),
    }
}

/// The names of the first nodes, and the number of the others.
pub fn list(nodes: &[&NodeOverview]) -> String {
    let names: Vec<&str> = nodes.iter().map(|node| node.name()).take(NAMES).collect();
    let others = nodes.len().saturating_sub(NAMES);
    let others = if others > 0 { format!(" and {}", count(others, "other")) } else { String::new() };
    names.join(", ") + &others
}

#[cfg(test)]
mod tests {
    use skep_proto::model::NodeState;

    use super::*;
    use crate::overview::testing::{Observed, Sample, volume};

    #[test]
    fn the_managers_are_a_finding_when_no_further_one_may_fail() {
        let mut world = Sample::new(&["m1", "m2", "m3"]);
        assert_eq!(find_managers(&world.overview()), None);
        world.unreachable = vec![world.nodes[2].id];
        let problem = |world: &Sample| find_managers(&world.overview()).map(|finding| finding.problem);
        assert_eq!(problem(&world).as_deref(), Some("2 of 3 managers are reachable, no further one may fail"));
        world.unreachable = world.nodes.iter().map(|node| node.id).collect();
        assert_eq!(problem(&world).as_deref(), Some("The managers have no leader, 0 of 3 managers are reachable"));
        assert_eq!(find_managers(&Sample::new(&["m1"]).overview()), None, "a single manager is a choice");
    }

    #[test]
    fn a_silent_node_is_a_warning_and_many_point_at_the_managers() {
        let mut world = Sample::new(&["m1", "w1", "w2", "w3"]);
        world.node("w1").state = NodeState::Unknown;
        let found = find_nodes(&world.overview());
        assert_eq!((found[0].outcome, found[0].problem.as_str()), (Outcome::Warning, "Node w1 is silent"));
        world.node("w2").state = NodeState::Unknown;
        world.node("w3").state = NodeState::Unknown;
        let found = find_nodes(&world.overview());
        assert_eq!((found.len(), found[0].problem.as_str()), (1, "3 of 4 nodes are silent"));
        assert!(crate::findings::summary(&world.overview(), &found).starts_with("3 nodes are silent"));
    }

    #[test]
    fn a_node_whose_host_answers_is_not_to_be_removed() {
        let mut world = Sample::new(&["m1", "w1"]);
        world.node("w1").state = NodeState::Down;
        world.node("w1").description.health.get_or_insert_default().host_answers = true;
        let found = find_nodes(&world.overview()).remove(0);
        assert!(found.cause.contains("only its daemon is away"), "{}", found.cause);
        assert!(found.advice.iter().all(|advice| !advice.command.contains("node rm")));
    }

    #[test]
    fn the_old_node_of_a_host_that_joined_again_is_removed_by_its_id() {
        let mut world = Sample::new(&["m1", "w1", "w1"]);
        world.nodes[1].state = NodeState::Down;
        let found = find_nodes(&world.overview()).remove(0);
        assert_eq!(found.advice[0].command, format!("skep node rm --force {}", world.nodes[1].id));
        assert!(found.advice.iter().all(|advice| !advice.command.ends_with("w1")), "{:?}", found.advice);
    }

    #[test]
    fn old_nodes_are_no_common_outage() {
        let mut world = Sample::new(&["m1", "w1", "w1", "w1", "w1", "w2"]);
        [1, 2, 3, 5].into_iter().for_each(|at| world.nodes[at].state = NodeState::Down);
        let found = find_nodes(&world.overview());
        assert_eq!((found.len(), found[0].problem.as_str()), (4, "Node w2 is down"));
        let commands: HashSet<&str> = found[1..].iter().map(|one| one.advice[0].command.as_str()).collect();
        assert!(world.nodes[1..4].iter().all(|old| commands.contains(&*format!("skep node rm --force {}", old.id))));
    }

    #[test]
    fn a_list_of_old_nodes_says_that_it_is_cut_short() {
        let mut world = Sample::new(&[&["m1"], &["w1"; 15][..]].concat());
        world.nodes[2..].iter_mut().for_each(|node| node.state = NodeState::Down);
        let found = find_nodes(&world.overview());
        assert_eq!(found.len(), 12);
        assert!(found[11].cause.ends_with("Of 14 old nodes, the first 12 are listed."), "{}", found[11].cause);
    }

    #[test]
    fn a_lost_manager_is_demoted_before_it_is_removed() {
        let mut world = Sample::new(&["m1", "m2", "m3"]);
        world.node("m3").state = NodeState::Down;
        let found = find_nodes(&world.overview()).remove(0);
        assert_eq!(found.advice[1].command, "skep node demote m3 && skep node rm --force m3");
    }

    #[test]
    fn many_lost_nodes_are_one_finding() {
        let mut world = Sample::new(&["m1", "w1", "w2", "w3"]);
        world.node("w1").state = NodeState::Down;
        assert_eq!(find_nodes(&world.overview())[0].problem, "Node w1 is down");
        world.node("w2").state = NodeState::Down;
        world.node("w3").state = NodeState::Down;
        let found = find_nodes(&world.overview());
        assert_eq!((found.len(), found[0].problem.as_str()), (1, "3 of 4 nodes are down"));
    }

    #[test]
    fn lost_nodes_name_their_volumes_however_many_they_are() {
        let mut world = Sample::new(&["m1", "w1", "w2", "w3"]);
        world.node("w1").description.local_volumes.push("data".into());
        for name in ["w1", "w2", "w3"] {
            world.node(name).state = NodeState::Down;
            let found = find_nodes(&world.overview()).remove(0);
            assert_eq!(found.code, Code::NodeDown);
            assert!(found.concerns(&Object::Node("w1".into())) && found.concerns(&Object::Volume("data".into())));
            assert!(found.cause.ends_with("the data of the volumes data."), "{}", found.cause);
        }
    }

    #[test]
    fn a_lost_node_does_not_have_the_data_that_has_moved() {
        let mut world = Sample::new(&["m1", "w1"]);
        world.node("w1").description.volumes.push("data".into());
        world.node("w1").state = NodeState::Down;
        for (owner, is_named) in [(0, false), (1, true)] {
            let mut overview = world.overview();
            overview.volumes = vec![std::sync::Arc::new(volume("data", &world.nodes[owner], &[]))];
            assert_eq!(find_nodes(&overview)[0].cause.contains("the volumes data"), is_named);
        }
    }

    #[test]
    fn a_manager_without_a_leader_may_be_cut_off() {
        assert!(no_leader(None).advice[0].text.starts_with("Try another manager first"));
    }

    #[test]
    fn a_refused_node_is_to_be_upgraded() {
        let mut world = Sample::new(&["m1", "w1"]);
        world.node("w1").description.engine_version = "0.5.0".into();
        world.node("w1").description.health.get_or_insert_default().host_answers = true;
        for state in [NodeState::Unknown, NodeState::Down] {
            world.node("w1").state = state;
            let found = find_nodes(&world.overview()).remove(0);
            assert_eq!(found.cause, "The managers refuse releases before 0.6.0, and w1 last ran 0.5.0.");
            let commands: Vec<&str> = found.advice.iter().map(|advice| advice.command.as_str()).collect();
            assert_eq!(commands, ["skep cluster upgrade"]);
        }
    }

    #[test]
    fn a_finding_of_many_nodes_names_the_refused_ones() {
        let mut world = Sample::new(&["m1", "w1", "w2", "w3"]);
        for (name, release) in [("w1", "0.4.0"), ("w2", "0.5.0"), ("w3", "0.6.0")] {
            world.node(name).state = NodeState::Down;
            world.node(name).description.engine_version = release.into();
        }
        let found = find_nodes(&world.overview()).remove(0);
        assert!(found.cause.ends_with("and w1, w2 last ran 0.4.0 or 0.5.0."), "{}", found.cause);
        assert_eq!(found.advice[0].command, "skep cluster upgrade");
        assert_eq!(found.advice[1].command, "skep doctor");
    }
}
