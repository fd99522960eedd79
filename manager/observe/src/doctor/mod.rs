//! `skep doctor`: every node reports its own checks, and a manager adds the comparison of clocks and of states.

mod findings;
mod routes;

use std::collections::{BTreeMap, HashSet};
use std::net::SocketAddr;
use std::sync::Arc;
use std::time::Duration;

use futures_util::StreamExt;
use futures_util::stream::FuturesOrdered;
use skep_proto::model::doctor::{Check, Diagnosis, Member, NodeDiagnosis, Outcome, Question, Report};
use skep_proto::model::finding::{Code, Finding, Object};
use skep_proto::model::view::FULL_MESH;
use skep_proto::model::{Node, NodeId, NodeState};

use self::findings::{
    StoredState, StoredTask, compare_clocks, compare_with_store, drop_checks_of_reported_nodes,
    merge_checks_of_down_nodes, unreachable,
};
use crate::findings::repositories::leader_needs;
use crate::findings::{code_of_check, no_leader};
use crate::observer;
use crate::overview::{Audience, Overview};
use skep_backend::Reference;
use skep_backend::swarm::NodeStatus;
use skep_control::{ControlPlane, RemoteError, TaskFilter};
use skep_operations::{Backend, BackendError};
use skep_proto::ControlError;

/// How long to wait for a node's report. Its own checks wait for 20 s in all where nothing answers them.
const REPORT_TIMEOUT: Duration = Duration::from_secs(30);

/// Checks whose newest result replaces the one that a node has reported.
const LEVELS: [Code; 5] =
    [Code::NodeProcessesLow, Code::NodeStorageLow, Code::NodeInodesLow, Code::NodeMemoryLow, Code::NodeClockSkewed];

/// A node's report, with the manager's clock before and after the request, in milliseconds.
struct Answer {
    asked: u64,
    report: Report,
    received: u64,
}

/// Collects the findings of all nodes (of a sample in a large cluster), or of one (by id, unique prefix or host name). A node that is not a manager,
/// or has no leader, reports only its own.
///
/// # Errors
/// When the nodes cannot be listed. A node that does not answer is a finding, not an error.
pub async fn diagnose(
    backend: &Backend,
    only: Option<&Reference>,
    audience: Audience,
) -> Result<Diagnosis, BackendError> {
    if !backend.swarm.status().is_manager {
        if only.is_some() {
            return Err(backend.control().err().unwrap_or(ControlError::NotManager).into());
        }
        return diagnose_alone(backend).await;
    }
    let control = backend.control()?;
    let mut nodes = match control.nodes().await {
        Err(ControlError::NoLeader) if only.is_none() => {
            return Ok(Diagnosis { findings: vec![no_leader(None)], ..diagnose_alone(backend).await? });
        }
        nodes => nodes?,
    };
    let former = take_former(&mut nodes);
    let total = nodes.len();
    let (members, asked) = match only {
        Some(reference) => (nodes.iter().map(member).collect(), vec![control.node(reference).await?]),
        None => {
            let asked = sample(nodes, (backend.clock)().0);
            (asked.iter().map(member).collect(), asked)
        }
    };
    let question = Question { members, leader_needs: leader_needs(&control.state()) };
    let own = backend.node();
    let own_name = question.members.iter().find(|m| Some(&m.id) == own.map(|id| id.to_string()).as_ref());
    let own_name = own_name.map_or("this manager", |member| member.name.as_str());
    let before = stored_tasks(&*control).await?;
    let mut asking: FuturesOrdered<_> = asked.iter().map(|status| ask(backend, status, &question)).collect();
    let mut answers = Vec::new();
    while let Some(answer) = asking.next().await {
        answers.push(answer);
    }
    drop(asking);
    let peers = question.members.iter().filter(|member| total <= FULL_MESH || member.manager.is_some());
    let store =
        StoredState::new(peers.map(|member| member.id.clone()).collect(), before, stored_tasks(&*control).await?);
    let findings = asked.iter().zip(answers).map(|(status, answer)| NodeDiagnosis {
        id: status.node.id.to_string(),
        name: status.node.description.hostname.clone(),
        checks: match answer {
            Err(error) => vec![unreachable(&error.to_string(), own_name)],
            Ok(Answer { asked, report, received }) => {
                let mut checks = report.checks;
                checks.retain(|check| !former.contains(&check.peer));
                if Some(status.node.id) != own {
                    checks.insert(0, compare_clocks(asked, report.began, report.ended, received));
                }
                checks.extend(report.known.map(|known| compare_with_store(&known, &store)));
                checks
            }
        },
    });
    let unasked = if only.is_none() { total - asked.len() } else { 0 };
    let mut diagnosis = Diagnosis { nodes: findings.collect(), whole: only.is_none(), unasked, findings: Vec::new() };
    if only.is_none() {
        diagnosis.findings = current_findings(backend, &*control, audience).await?;
        let Diagnosis { nodes, findings, .. } = &mut diagnosis;
        findings.retain(|finding| !repeats_checks(finding, nodes));
        if unasked == 0 {
            // Each pair of nodes was just probed.
            findings.retain(|finding| !matches!(finding.code, Code::NodeTunnelClosed | Code::NodeMtuLowered));
        }
    }
    merge_checks_of_down_nodes(&mut diagnosis);
    drop_checks_of_reported_nodes(&mut diagnosis);
    Ok(diagnosis)
}

/// The findings of the present state, with the output of failed tasks.
async fn current_findings(
    backend: &Backend,
    control: &dyn ControlPlane,
    audience: Audience,
) -> Result<Vec<Finding>, ControlError> {
    let state = control.current_state().await?;
    let mut overview = Overview::after(None, &state, &control.managers().await, audience);
    overview.routes = observer::routes(control).await;
    let (outputs, of_routes) =
        tokio::join!(observer::outputs::read_all(backend, &overview), routes::find(backend, &state, &overview));
    let mut found = crate::findings::find(&overview, &outputs);
    found.extend(of_routes);
    Ok(found)
}

/// Removes the old nodes of hosts that have joined again, and returns their ids. Checks name nodes by host name, so they
/// would blame the new ones. A finding says what to do.
fn take_former(nodes: &mut Vec<NodeStatus>) -> HashSet<String> {
    let ready = nodes.iter().filter(|status| status.node.state == NodeState::Ready);
    let ready: HashSet<String> = ready.map(|status| status.node.description.hostname.clone()).collect();
    let is_former = |NodeStatus { node, .. }: &mut NodeStatus| {
        node.state == NodeState::Down && ready.contains(&node.description.hostname)
    };
    nodes.extract_if(.., is_former).map(|status| status.node.id.to_string()).collect()
}

/// All nodes of a small cluster. Of a large one, the managers and a part of the ready workers, which `seed` chooses. The
/// findings name the nodes that are down or report a problem.
fn sample(mut nodes: Vec<NodeStatus>, seed: u64) -> Vec<NodeStatus> {
    if nodes.len() > FULL_MESH {
        // Ids are random, so neighbours in their order are a random sample.
        let start = nodes[usize::try_from(seed).unwrap_or_default() % nodes.len()].node.id;
        let after_start = |id: NodeId| id.0.wrapping_sub(start.0);
        nodes.retain(|status| status.manager.is_some() || status.node.state == NodeState::Ready);
        nodes.sort_by_key(|status| (status.manager.is_none(), after_start(status.node.id)));
        nodes.truncate(FULL_MESH);
    }
    nodes
}

/// Whether the checks have just found the same. They say more than the finding. A check that passes once does not
/// disprove a fault that comes and goes.
fn repeats_checks(finding: &Finding, nodes: &[NodeDiagnosis]) -> bool {
    // Several checks may have one code.
    let is_same = |check: &&Check| check.name == finding.topic && code_of_check(&check.name) == finding.code;
    if let Object::Node(name) = &finding.object {
        let checks = nodes.iter().filter(|node| node.name == *name).flat_map(|node| &node.checks);
        return checks.filter(is_same).any(|check| check.outcome != Outcome::Ok || LEVELS.contains(&finding.code));
    }
    nodes.iter().flat_map(|node| &node.checks).filter(is_same).any(|check| check.outcome != Outcome::Ok)
}

/// The findings of this node alone. Only a manager knows the names of other nodes.
async fn diagnose_alone(backend: &Backend) -> Result<Diagnosis, BackendError> {
    let status = backend.swarm.status();
    let stored = backend.control().map(|control| control.state().nodes()).unwrap_or_default();
    let question = Question { members: known_members(&status.managers, &stored), ..Question::default() };
    let (report, info) = tokio::join!(backend.engine.doctor(question), backend.engine.info());
    let id = status.node.map(|id| id.to_string()).unwrap_or_default();
    let mut node = NodeDiagnosis { id, name: info?.name, checks: report?.checks };
    if let Err(ControlError::ManagerStopped(reason)) = backend.control() {
        let advice = "remove the cause; the manager starts again by itself";
        node.checks.insert(0, Check::failed("manager", format!("it has stopped: {reason}"), advice));
    }
    if let Err(ControlError::CannotResume(reason)) = backend.control() {
        node.checks.insert(0, Check::failed("membership", format!("it cannot return to its cluster: {reason}"), ""));
    }
    Ok(Diagnosis { nodes: vec![node], whole: status.node.is_none(), ..Diagnosis::default() })
}

/// A manager that is not among the `stored` nodes is named by its address.
fn known_members(managers: &[(NodeId, SocketAddr)], stored: &[Arc<Node>]) -> Vec<Member> {
    let mut names: BTreeMap<_, _> = managers.iter().map(|(id, address)| (*id, address.ip().to_string())).collect();
    names.extend(stored.iter().map(|node| (node.id, node.description.hostname.clone())));
    let addresses: BTreeMap<_, _> = managers.iter().copied().collect();
    let known =
        |(id, name): (NodeId, String)| Member { id: id.to_string(), name, manager: addresses.get(&id).copied() };
    names.into_iter().map(known).collect()
}

async fn ask(backend: &Backend, status: &NodeStatus, question: &Question) -> Result<Answer, RemoteError> {
    let now = || (backend.clock)().0;
    let id = status.node.id;
    let asked = now();
    let asking = async {
        if backend.node() == Some(id) {
            let report = backend.engine.doctor(question.clone()).await;
            return report.map_err(RemoteError::from);
        }
        backend.remote.doctor(id, question).await
    };
    let late = || RemoteError::Failed(format!("no answer in {} s", REPORT_TIMEOUT.as_secs()));
    let report = tokio::time::timeout(REPORT_TIMEOUT, asking).await.unwrap_or_else(|_| Err(late()))?;
    Ok(Answer { asked, report, received: now() })
}

fn member(status: &NodeStatus) -> Member {
    Member {
        id: status.node.id.to_string(),
        name: status.node.description.hostname.clone(),
        manager: status.manager.as_ref().map(|manager| manager.address),
    }
}

async fn stored_tasks(control: &dyn ControlPlane) -> Result<Vec<StoredTask>, ControlError> {
    let services = control.state().services();
    let canaries = services.iter().filter_map(|service| Some((service.id, service.canary?.stable)));
    let stable: BTreeMap<_, _> = canaries.into_iter().collect();
    let down = control.state().nodes().into_iter().filter(|node| node.state == NodeState::Down);
    let down: HashSet<NodeId> = down.map(|node| node.id).collect();
    let stored = |view: &skep_backend::swarm::TaskView| {
        // Only the gateway sends requests to a canary.
        let stable = view.task.service.and_then(|id| stable.get(&id));
        let is_canary = stable.is_some_and(|stable| *stable != view.task.spec_version);
        // A task that stays on a lost node has traffic only while its host answers, or no other task serves.
        let is_lost = view.task.node.is_some_and(|node| down.contains(&node));
        StoredTask::from(view).set_aside(is_canary || is_lost)
    };
    Ok(control.tasks(&TaskFilter::default()).await?.iter().map(stored).collect())
}

#[cfg(test)]
mod tests {
    use skep_core::world::sample::Sample;

    use super::*;

    #[test]
    fn a_node_keeps_the_findings_that_its_checks_do_not_repeat() {
        let of = |node: &str, topic: &str| Finding {
            topic: topic.into(),
            ..Finding::new(code_of_check(topic), Object::Node(node.into()))
        };
        let node = |name: &str, checks| NodeDiagnosis { id: name.into(), name: name.into(), checks };
        let nodes = [
            node("w1", vec![Check::ok("link", "answers"), Check::ok("storage", "enough")]),
            node("w2", vec![unreachable("no session", "m1")]),
        ];
        let findings = [of("w1", ""), of("w1", "link"), of("w3", ""), of("w1", "storage"), of("w2", "")];
        assert_eq!(findings.map(|one| repeats_checks(&one, &nodes)), [false, false, false, true, false]);
    }

    #[test]
    fn a_problem_of_many_nodes_is_not_reported_beside_their_checks() {
        let of_many =
            |topic: &str| Finding { topic: topic.into(), ..Finding::new(code_of_check(topic), Object::Cluster) };
        let checks = vec![Check::warning("storage", "1 GiB is free", "remove images"), Check::ok("memory", "enough")];
        let nodes = [NodeDiagnosis { id: "1".into(), name: "m1".into(), checks }];
        let repeated = ["storage", "memory", "down", ""].map(|topic| repeats_checks(&of_many(topic), &nodes));
        assert_eq!(repeated, [true, false, false, false]);
    }

    #[test]
    fn a_node_alone_names_its_peers_by_host_name_or_address() {
        let stored: Vec<_> = Sample::new(&["m1", "w1"]).nodes.into_iter().map(Arc::new).collect();
        let managers = [(stored[0].id, SocketAddr::from(([10, 0, 0, 1], 2377)))];
        let names = |members: Vec<Member>| members.into_iter().map(|member| member.name).collect::<Vec<_>>();
        assert_eq!(names(known_members(&managers, &stored)), ["m1", "w1"]);
        assert_eq!(names(known_members(&managers, &[])), ["10.0.0.1"]);
    }
}
