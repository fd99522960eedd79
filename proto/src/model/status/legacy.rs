//! Reads the sentences of releases up to 0.3.0, which had no reason codes.
//!
//! It is applied where a status without codes is decoded: from such a node or daemon, or from a store or a disk that
//! one has written. Those releases do not change, so a new reason needs nothing here.

use super::{
    ContainerRun, Filter, FilterCount, MissingDriver, NodeNames, PodContainerStatus, PodStatus, Reason, Rejections,
    TaskPhase, VolumeProblem,
};
use crate::model::Timestamp;
use crate::text::MAX_STATUS_TEXT;

#[cfg(test)]
mod tests;

/// How the errors of pulls begin. Only the beginning counts, because the rest quotes paths and names of users.
const IMAGE_ERRORS: &[&str] = &[
    "No such image: ",
    "pull access denied for ",
    "manifest for ",
    "no matching manifest for ",
    "repository ",
    "registry ",
    "token server ",
    "login attempt to ",
    "unauthorized",
    "toomanyrequests",
    "no basic auth credentials",
    "error parsing HTTP ",
    "Get \"http",
    "Head \"http",
    "Post \"http",
    "invalid reference format",
    "invalid repository name ",
    "invalid manifest, ",
    "malformed manifest: ",
    "malformed image configuration: ",
    "image manifest schema version ",
    "the image has ",
    "the image's configuration ",
    "filesystem layer verification failed ",
    "cannot unpack ",
    "layer ",
    "no node sends the layer ",
    "other nodes have ",
    "images of other nodes: ",
];

/// The reason of a task's error text; `None` for an empty text. The reason's sentence is always that text.
pub fn reason(text: &str) -> Option<Reason> {
    if text.is_empty() {
        return None;
    }
    let found = of_exit(text).or_else(|| of_start(text)).or_else(|| of_volume(text)).or_else(|| of_manager(text));
    Some(found.filter(|reason| reason.to_string() == text).unwrap_or_else(|| Reason::other(text)))
}

/// The status of a pod from a task's message; `None` for any other message.
///
/// Raft's state machine asks this for entries without codes, so it must accept exactly the messages that 0.3.0 accepts.
pub fn pod_status(message: &str) -> Option<PodStatus> {
    let (message, ends) = message.split_once("; ends:").unwrap_or((message, ""));
    let (phase, restarts) = message.split_once("; restarts:").unwrap_or((message, ""));
    let phase = TaskPhase::ALL.into_iter().find(|known| known.as_str() == phase)?;
    let container = |count: &str| Some(PodContainerStatus { restarts: count.parse().ok()?, ..Default::default() });
    let mut containers: Vec<_> = restarts.split_whitespace().map(container).collect::<Option<_>>()?;
    // A message has no room for the restarts of more containers.
    for (index, run) in ends.split_whitespace().filter_map(run).filter(|(index, _)| *index < MAX_STATUS_TEXT / 2) {
        containers.resize(containers.len().max(index + 1), PodContainerStatus::default());
        containers[index].last_run = Some(run);
    }
    Some(PodStatus { phase, containers })
}

/// For display: Docker's text for a process that cannot be started, without the steps before the cause.
pub fn without_runtime_steps(detail: &str) -> &str {
    let cause = detail.split_once("unable to start container process: ");
    cause.map_or(detail, |(_, cause)| cause.trim_end_matches(": unknown"))
}

/// `INDEX,CODE,START,END[,oom]`.
fn run(text: &str) -> Option<(usize, ContainerRun)> {
    let plain = text.strip_suffix(",oom");
    let parts: Vec<&str> = plain.unwrap_or(text).split(',').collect();
    let [index, code, started, finished] = parts.as_slice() else { return None };
    let run = ContainerRun {
        exit_code: code.parse().ok()?,
        is_out_of_memory: plain.is_some(),
        started_at: Timestamp(started.parse().ok()?),
        finished_at: Timestamp(finished.parse().ok()?),
    };
    Some((index.parse().ok()?, run))
}

fn between<'a>(text: &'a str, start: &str, end: &str) -> Option<&'a str> {
    text.strip_circumfix(start, end)
}

fn of_exit(text: &str) -> Option<Reason> {
    const OUT_OF_MEMORY: &str = "OOMKilled";
    let detail_of = |rest: &str| rest.trim_prefix(": ").to_owned();
    if let Some(detail) = text.strip_prefix("task: unhealthy container").map(detail_of) {
        return Some(Reason::Unhealthy { is_out_of_memory: detail == OUT_OF_MEMORY, detail });
    }
    let (code, rest) = match text {
        OUT_OF_MEMORY => ("0", text),
        _ => text.strip_prefix("task: non-zero exit (")?.split_once(')')?,
    };
    let detail = detail_of(rest);
    Some(Reason::Exited { exit_code: code.parse().ok()?, is_out_of_memory: detail == OUT_OF_MEMORY, detail })
}

fn of_start(text: &str) -> Option<Reason> {
    if let Some(path) = text.strip_prefix("invalid mount config for type \"bind\": bind source path does not exist: ") {
        return Some(Reason::BindSourceMissing { path: path.into() });
    }
    if let Some(detail) = text.strip_prefix("starting container failed: ") {
        let has_any = |parts: [&str; 2]| parts.iter().any(|part| detail.contains(part));
        // The engine's rule, which is Docker's.
        let exit_code = match () {
            () if has_any(["executable file not found", "no such file or directory"]) => 127,
            () if has_any(["permission denied", "is a directory"]) => 126,
            () => 128,
        };
        return Some(Reason::StartFailed { exit_code, detail: detail.into() });
    }
    if let Some(rest) = text.strip_prefix("container has runAsNonRoot and image ") {
        let name = between(rest, "has non-numeric user (", "), cannot verify user is non-root");
        return Some(Reason::RunsAsRoot { user_name: name.map(Into::into) });
    }
    if IMAGE_ERRORS.iter().any(|start| text.starts_with(start)) {
        return Some(Reason::ImageUnavailable { image: String::new(), detail: text.into() });
    }
    let (key, object) = match text.strip_prefix("couldn't find key ") {
        Some(rest) => rest.split_once(" in ").map(|(key, object)| (Some(key.into()), object))?,
        None => (None, text.strip_suffix(" not found")?),
    };
    let (kind, name) = object.split_once(' ')?;
    Some(Reason::DataMissing { is_secret: kind == "secret", name: between(name, "\"", "\"")?.into(), key })
}

fn of_manager(text: &str) -> Option<Reason> {
    if let Some(rest) = text.strip_prefix("the disruption budget ") {
        let (budget, rest) = rest.split_once(" needs ")?;
        let (desired, healthy) = rest.split_once(" healthy pods and has ")?;
        let (desired, healthy) = (desired.parse().ok()?, healthy.parse().ok()?);
        return Some(Reason::DisruptionBudget { budget: budget.into(), desired, healthy });
    }
    Some(Reason::NoSuitableNode { rejections: rejections(text)? })
}

fn rejections(text: &str) -> Option<Rejections> {
    let counts = match text.strip_prefix("no suitable node")? {
        "" => Vec::new(),
        list => between(list, " (", ")")?.split("; ").map(filter_count).collect::<Option<_>>()?,
    };
    Some(Rejections { counts })
}

fn filter_count(text: &str) -> Option<FilterCount> {
    let (what, number) = text.rsplit_once(" on ").unwrap_or(("", text));
    let nodes = number.split(' ').next().and_then(|number| number.parse().ok()).unwrap_or(0);
    let drivers = what.strip_prefix("missing ").into_iter().flat_map(|list| list.split(" or "));
    let drivers = drivers.filter_map(|driver| driver.split_once(" driver "));
    let drivers: Vec<_> = drivers.map(|(kind, name)| MissingDriver { kind: kind.into(), name: name.into() }).collect();
    let mut candidates = Filter::ALL.into_iter().map(|filter| FilterCount { filter, nodes, drivers: drivers.clone() });
    candidates.find(|count| count.to_string() == text)
}

fn of_volume(text: &str) -> Option<Reason> {
    let (volume, rest) = text.strip_prefix("the volume ")?.split_once(' ')?;
    let volume = volume.to_owned();
    if let Some((problem, advice)) = rest.rsplit_once("; `skep volume use ") {
        let is_pinned = advice.ends_with("chooses another copy");
        return Some(Reason::VolumeUnavailable { volume, problem: Box::new(volume_problem(problem)?), is_pinned });
    }
    if let Some(nodes) = rest.strip_prefix("is moving from node ") {
        let (from, to) = nodes.split_once(" to node ").map_or((nodes, None), |(from, to)| (from, Some(to.into())));
        return Some(Reason::VolumeMoving { volume, from: from.into(), to });
    }
    if let Some(node) = between(rest, "is on node ", ", which went down during its move") {
        return Some(Reason::VolumeMoveInterrupted { volume, node: node.into() });
    }
    match rest {
        "is moving to a standby" => Some(Reason::VolumeRecovering { volume, is_failover: true }),
        "is being restored" => Some(Reason::VolumeRecovering { volume, is_failover: false }),
        _ => rest.starts_with("is missing on this node").then_some(Reason::VolumeMissing { volume }),
    }
}

fn volume_problem(text: &str) -> Option<VolumeProblem> {
    if let Some(rest) = text.strip_prefix("is not on node ") {
        let (node, detail) = rest.split_once(": ")?;
        return Some(VolumeProblem::RecoveryFailed { node: node.into(), detail: detail.into() });
    }
    if let Some(node) = between(text, "was on node ", ", which no longer has it") {
        return Some(VolumeProblem::Lost { node: node.into() });
    }
    if let Some(nodes) = between(text, "has copies on ", ", and which one is current is unknown") {
        return Some(VolumeProblem::Ambiguous { nodes: node_names(nodes)? });
    }
    let rest = text.strip_prefix("is on ")?;
    if let Some((nodes, rest)) = rest.split_once(": ") {
        let parts = rest.split_once(", and it was not moved: ");
        let (refused, move_failure) = parts.map_or((rest, None), |(refused, why)| (refused, Some(why.into())));
        let (nodes, rejections) = (node_names(nodes)?, rejections(refused)?);
        return Some(VolumeProblem::NodesUnsuitable { nodes, rejections, move_failure });
    }
    if let Some(node) = between(rest, "node ", ", which was removed from the cluster") {
        return Some(VolumeProblem::NodeRemoved { node: node.into() });
    }
    let (nodes, rest) = rest.split_once(", but the volume ")?;
    let (other, other_nodes) = rest.split_once(" is on ")?;
    let (nodes, other_nodes) = (node_names(nodes)?, node_names(other_nodes)?);
    Some(VolumeProblem::Split { nodes, other_volume: other.into(), other_nodes })
}

fn node_names(text: &str) -> Option<NodeNames> {
    if let Some(name) = text.strip_prefix("node ") {
        return Some(NodeNames::one(name));
    }
    let list = text.strip_prefix("nodes ")?;
    let some = list.strip_suffix(" and others");
    Some(NodeNames { names: some.unwrap_or(list).split(", ").map(Into::into).collect(), has_more: some.is_some() })
}
