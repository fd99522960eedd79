//! What a manager concludes from the reports of nodes: differences of clocks, and nodes whose state is outdated.

use std::collections::{BTreeSet, HashMap, HashSet};

use skep_backend::swarm::TaskView;
use skep_proto::model::TaskState;
use skep_proto::model::doctor::{Check, Diagnosis, Known, NodeDiagnosis, Outcome};
use skep_proto::model::finding::{Code, Object};
use skep_proto::model::status::TaskPhase;

/// Differences of clocks in milliseconds. Certificates are valid from shortly before they were signed, so a larger
/// difference than the second makes nodes refuse each other.
const CLOCK_WARNING: u64 = 1_000;
const CLOCK_FAILED: u64 = 60_000;

/// Compares clocks as NTP does (RFC 5905, section 8). The manager's clock showed `asked` and `received`, the node's
/// `began` and `ended`; all in milliseconds since 1970.
pub(super) fn compare_clocks(asked: u64, began: u64, ended: u64, received: u64) -> Check {
    let wide = i128::from;
    let offset = ((wide(began) - wide(asked)) + (wide(ended) - wide(received))) / 2;
    let round_trip = (wide(received) - wide(asked) - (wide(ended) - wide(began))).max(0);
    let difference = u64::try_from(offset.unsigned_abs()).unwrap_or(u64::MAX);
    let error = u64::try_from(round_trip / 2).unwrap_or(u64::MAX);
    let direction = if offset < 0 { "behind" } else { "ahead of" };
    let text = format!("{difference} ms {direction} the manager's clock (± {error} ms)");
    let advice = "run a time service on every node (chrony, systemd-timesyncd) and check that it is synchronized \
                  (timedatectl); nodes whose clocks differ too much refuse each other's certificates and handshakes";
    // The network's delay may explain a difference as large as the error.
    match difference.saturating_sub(error) {
        CLOCK_FAILED.. => Check::failed("clock", text, advice),
        CLOCK_WARNING.. => Check::warning("clock", text, advice),
        _ => Check::ok("clock", text),
    }
}

/// What the store says about a task, as far as the comparison needs it.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(super) struct StoredTask {
    id: String,
    service: String,
    networks: Vec<String>,
    /// It must receive connections.
    is_ready: bool,
    has_ended: bool,
}

impl StoredTask {
    pub(super) fn set_aside(self, is_aside: bool) -> Self {
        Self { is_ready: self.is_ready && !is_aside, ..self }
    }
}

impl From<&TaskView> for StoredTask {
    fn from(view: &TaskView) -> Self {
        let task = &view.task;
        let is_running = task.status.state == TaskState::Running && task.desired == TaskState::Running;
        // Readiness is not in the store: a running task with a readiness probe may rightly receive no connections.
        let has_probe = task.spec.containers.iter().any(|c| c.pod.as_ref().is_some_and(|pod| pod.readiness.is_some()));
        Self {
            id: task.id.to_string(),
            service: task.service.map(|id| id.to_string()).unwrap_or_default(),
            networks: view.networks.iter().map(|network| network.id.to_string()).collect(),
            is_ready: is_running && !has_probe && task.in_place().is_none_or(|own| own.phase == TaskPhase::Ready),
            has_ended: task.status.state > TaskState::Running,
        }
    }
}

/// What the store said both before and after the nodes were asked, so that changes in between do not count as differences.
#[derive(Debug, Clone, PartialEq, Eq, Default)]
pub(super) struct StoredState {
    /// Ids of the nodes that every node has as peers.
    nodes: Vec<String>,
    /// Ids of tasks that had not ended before, or are new.
    alive: HashSet<String>,
    /// Tasks that were ready at both times, by service.
    ready: HashMap<String, Vec<StoredTask>>,
}

impl StoredState {
    pub(super) fn new(nodes: Vec<String>, before: Vec<StoredTask>, after: Vec<StoredTask>) -> Self {
        let mut after: HashMap<String, bool> = after.into_iter().map(|task| (task.id, task.is_ready)).collect();
        let mut state = Self { nodes, ..Self::default() };
        for task in before {
            if !task.has_ended {
                state.alive.insert(task.id.clone());
            }
            if after.remove(&task.id) == Some(true) && task.is_ready {
                state.ready.entry(task.service.clone()).or_default().push(task);
            }
        }
        state.alive.extend(after.into_keys());
        state
    }
}

/// Checks that the tasks to which a node routes names, virtual addresses and ports are those of the store.
pub(super) fn compare_with_store(known: &Known, store: &StoredState) -> Check {
    let stale: Vec<&String> = known.serving.iter().filter(|id| !store.alive.contains(*id)).collect();
    let serving: BTreeSet<&String> = known.serving.iter().collect();
    let ready = known.services.iter().filter_map(|service| store.ready.get(service)).flatten();
    let expected = ready.filter(|task| task.networks.iter().any(|id| known.networks.contains(id)));
    let missing: Vec<&String> = expected.map(|task| &task.id).filter(|id| !serving.contains(id)).collect();
    let unknown_nodes = store.nodes.iter().filter(|id| !known.nodes.contains(id)).count();
    let mut differences = Vec::new();
    for (tasks, difference) in
        [(stale, "routes traffic to ended tasks"), (missing, "routes no traffic to running tasks")]
    {
        if let Some(first) = tasks.first() {
            let more = if tasks.len() > 1 { format!(" and {} more", tasks.len() - 1) } else { String::new() };
            differences.push(format!("the node {difference}: {first}{more}"));
        }
    }
    if unknown_nodes > 0 {
        differences.push(format!("the node does not know {unknown_nodes} of {} nodes", store.nodes.len()));
    }
    if differences.is_empty() {
        return Check::ok("store", format!("routes traffic to {} tasks, as the managers' store says", serving.len()));
    }
    let advice = "the node's session with the managers is interrupted or slow: see its other checks and its log; it \
                  receives the current state when the session is back";
    Check::failed("store", differences.join("; "), advice)
}

/// The finding for a node that did not answer the manager named `from`.
pub(super) fn unreachable(reason: &str, from: &str) -> Check {
    let advice = format!(
        "start the daemon there if it is down; otherwise see the checks between {from} and this node, and this node's \
         own log: it must reach a manager's TCP port"
    );
    Check::failed("daemon", format!("no answer to {from}: {reason}"), advice)
}

/// Replaces the problems towards a node that no other node reaches by one line.
pub(super) fn merge_checks_of_down_nodes(diagnosis: &mut Diagnosis) {
    let down: Vec<String> =
        diagnosis.nodes.iter().filter(|node| is_unreachable(node)).map(|n| n.name.clone()).collect();
    let others = diagnosis.nodes.len() - down.len();
    if others <= 1 {
        return;
    }
    for name in down {
        let is_lost = |check: &Check| check.peer == name && check.outcome != Outcome::Ok && check.name == "tunnel";
        let losing = diagnosis.nodes.iter().filter(|node| node.checks.iter().any(is_lost)).count();
        if losing < others {
            continue;
        }
        for node in &mut diagnosis.nodes {
            node.checks.retain(|check| check.peer != name || check.outcome == Outcome::Ok);
            if node.name == name
                && let Some(check) = node.checks.first_mut()
            {
                check.seen.push_str(&format!("; none of the other {others} nodes reaches it"));
            }
        }
    }
}

/// A node that a finding reports as down needs no second line for its missing answer.
pub(super) fn drop_checks_of_reported_nodes(diagnosis: &mut Diagnosis) {
    let Diagnosis { nodes, findings, .. } = diagnosis;
    for node in nodes.iter_mut().filter(|node| is_unreachable(node)) {
        let object = Object::Node(node.name.clone());
        if findings.iter().any(|finding| finding.code == Code::NodeDown && finding.concerns(&object)) {
            node.checks.clear();
        }
    }
}

fn is_unreachable(node: &NodeDiagnosis) -> bool {
    node.checks.iter().any(|check| check.name == "daemon" && check.outcome == Outcome::Failed)
}

#[cfg(test)]
mod tests {
    use skep_proto::model::finding::Finding;

    use super::*;

    #[test]
    fn a_clock_difference_counts_only_beyond_the_error_of_the_network_delay() {
        let outcome = |began, ended, heard| compare_clocks(100_000, began, ended, heard).outcome;
        assert_eq!(outcome(100_010, 102_000, 102_020), Outcome::Ok);
        assert_eq!(outcome(103_010, 105_000, 102_020), Outcome::Warning);
        assert_eq!(outcome(203_010, 205_000, 102_020), Outcome::Failed);
        assert_eq!(outcome(10, 2_000, 102_020), Outcome::Failed);
        // The answer took ten seconds: a difference of five is within the error.
        assert_eq!(outcome(100_000, 102_000, 112_000), Outcome::Ok);
        assert!(compare_clocks(100_000, 97_000, 98_000, 101_000).seen.starts_with("3000 ms behind"));
        for extreme in [0, u64::MAX] {
            let _ = (compare_clocks(0, extreme, u64::MAX, 0), compare_clocks(u64::MAX, 0, extreme, u64::MAX));
        }
    }

    fn task(id: &str, runs: bool) -> StoredTask {
        StoredTask {
            id: id.into(),
            service: "web".into(),
            networks: vec!["net".into()],
            is_ready: runs,
            has_ended: !runs,
        }
    }

    fn known(serving: &[&str]) -> Known {
        let own = |names: &[&str]| names.iter().map(|name| (*name).to_owned()).collect();
        Known { nodes: own(&["n1"]), networks: own(&["net"]), services: own(&["web"]), serving: own(serving) }
    }

    #[test]
    fn ended_and_missing_tasks_are_named() {
        let store =
            |before: Vec<StoredTask>, after: Vec<StoredTask>| StoredState::new(vec!["n1".into()], before, after);
        let steady = |tasks: Vec<StoredTask>| store(tasks.clone(), tasks);
        assert_eq!(compare_with_store(&known(&["a"]), &steady(vec![task("a", true)])).outcome, Outcome::Ok);
        assert!(compare_with_store(&known(&["a"]), &steady(vec![task("a", false)])).seen.contains("ended tasks: a"));
        assert!(compare_with_store(&known(&["a"]), &steady(vec![])).seen.contains("ended tasks: a"));
        assert!(compare_with_store(&known(&[]), &steady(vec![task("a", true)])).seen.contains("running tasks: a"));
        // A change while the node was asked is no difference.
        assert_eq!(
            compare_with_store(&known(&["a"]), &store(vec![task("a", true)], vec![task("a", false)])).outcome,
            Outcome::Ok
        );
        assert_eq!(compare_with_store(&known(&[]), &store(vec![], vec![task("a", true)])).outcome, Outcome::Ok);
        // The node need not know tasks on networks that it does not use.
        let elsewhere = StoredTask { networks: vec!["other".into()], ..task("a", true) };
        assert_eq!(compare_with_store(&known(&[]), &steady(vec![elsewhere])).outcome, Outcome::Ok);
        let two = StoredState { nodes: vec!["n1".into(), "n2".into()], ..StoredState::default() };
        assert_eq!(compare_with_store(&known(&[]), &two).seen, "the node does not know 1 of 2 nodes");
    }

    fn node(name: &str, checks: Vec<Check>) -> NodeDiagnosis {
        NodeDiagnosis { id: name.into(), name: name.into(), checks }
    }

    #[test]
    fn a_node_that_no_other_reaches_is_one_line_and_a_failed_pair_stays() {
        let lost = || Check::failed("tunnel", "x", "y").with("c");
        let down = || node("c", vec![unreachable("no session", "a")]);
        // A node that has left has no key.
        let keyless = Check::warning("tunnel", "x", "y").with("c");
        let mut all = Diagnosis {
            nodes: vec![node("a", vec![lost()]), node("b", vec![keyless]), down()],
            whole: true,
            ..Diagnosis::default()
        };
        merge_checks_of_down_nodes(&mut all);
        assert_eq!(all.nodes.iter().map(|node| node.checks.len()).collect::<Vec<_>>(), [0, 0, 1]);
        assert!(all.nodes[2].checks[0].seen.contains("none of the other 2 nodes"));
        for nodes in [vec![node("a", vec![lost()]), down()], vec![node("a", vec![lost()]), node("b", vec![]), down()]] {
            let before = Diagnosis { nodes, whole: true, ..Diagnosis::default() };
            let mut after = before.clone();
            merge_checks_of_down_nodes(&mut after);
            assert_eq!(after, before);
        }
    }

    #[test]
    fn a_node_that_is_down_is_named_once() {
        let mut all = Diagnosis {
            nodes: ["b", "c"].map(|name| node(name, vec![unreachable("no session", "a")])).into(),
            findings: vec![Finding::new(Code::NodeDown, Object::Node("c".into()))],
            ..Diagnosis::default()
        };
        drop_checks_of_reported_nodes(&mut all);
        assert_eq!(all.nodes.iter().map(|node| node.checks.len()).collect::<Vec<_>>(), [1, 0]);
    }
}
