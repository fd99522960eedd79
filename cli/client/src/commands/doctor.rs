//! `skep doctor`: finds problems of the cluster, and suggests what to do.

use std::process::ExitCode;

use anyhow::bail;
use clap::Args;
use skep_proto::model::doctor::{Check, Diagnosis, NodeDiagnosis, Outcome};
use skep_proto::model::finding::{Advice, Finding};
use skep_proto::text::printable;

use crate::client::{Client, encode};

/// Check the cluster's nodes and the connections between them
#[derive(Debug, Args)]
pub struct DoctorFlags {
    /// Check only this node, by id or host name
    #[arg(long)]
    node: Option<String>,
    /// Also show checks that succeed
    #[arg(short, long)]
    verbose: bool,
    /// Output format: json
    #[arg(short, long)]
    output: Option<String>,
    /// Check nothing, and discard a stored document that was reported as unreadable
    #[arg(long, value_name = "PATH", conflicts_with_all = ["node", "verbose", "output"])]
    discard: Option<String>,
}

/// The exit code is 1 when a check fails.
///
/// # Errors
/// When the daemon does not answer.
pub async fn run(flags: DoctorFlags, client: &Client) -> anyhow::Result<ExitCode> {
    if let Some(path) = &flags.discard {
        let route = format!("/skep/documents?path={}", encode(path));
        client.clone().with_version(None).call(http::Method::DELETE, &route, None).await?;
        println!("{}", printable(path));
        return Ok(ExitCode::SUCCESS);
    }
    let json = match flags.output.as_deref() {
        None => false,
        Some("json") => true,
        Some(other) => bail!("--output {other}: only json is supported"),
    };
    let node = flags.node.as_deref().map(|node| format!("?node={}", encode(node))).unwrap_or_default();
    let diagnosis: Diagnosis = client.get(&format!("/skep/doctor{node}")).await?;
    if json {
        println!("{}", serde_json::to_string_pretty(&diagnosis)?);
    } else {
        let lines = render(&diagnosis, flags.verbose, flags.node.is_some());
        println!("{}", lines.join("\n"));
    }
    Ok(if diagnosis.worst() == Outcome::Failed { ExitCode::FAILURE } else { ExitCode::SUCCESS })
}

/// A line for each check with a problem, or for all if `verbose`, the findings, and a summary. `one`: the user chose a
/// single node.
fn render(diagnosis: &Diagnosis, verbose: bool, one: bool) -> Vec<String> {
    let mut lines = Vec::new();
    let all = || diagnosis.nodes.iter().flat_map(|node| node.checks.iter().map(move |check| (node, check)));
    let mut shown: Vec<_> = all().filter(|(_, check)| verbose || check.outcome != Outcome::Ok).collect();
    // The worst first; otherwise in the order of nodes and of importance.
    shown.sort_by_key(|(_, check)| std::cmp::Reverse(check.outcome));
    lines.extend(shown.into_iter().map(|(node, check)| printable(&line(node, check)).into_owned()));
    lines.extend(diagnosis.findings.iter().flat_map(finding));
    let count = |outcome: Outcome| {
        all().filter(|(_, check)| check.outcome == outcome).count()
            + diagnosis.findings.iter().filter(|finding| finding.outcome == outcome).count()
    };
    let failed = count(Outcome::Failed);
    let warned = count(Outcome::Warning);
    let nodes = diagnosis.nodes.len();
    let found = match (failed, warned) {
        (0, 0) => "all is well".to_owned(),
        (0, warned) => format!("{warned} to look at, nothing failed"),
        (failed, warned) => format!("{failed} failed, {warned} to look at"),
    };
    let plural = if nodes == 1 { "" } else { "s" };
    lines.push(format!("{nodes} node{plural}, {} checks: {found}", all().count()));
    if diagnosis.unasked > 0 {
        lines.push(format!("{} more nodes were not asked; each run takes another sample.", diagnosis.unasked));
    }
    // Only a manager has findings.
    if !diagnosis.whole && !one && diagnosis.findings.is_empty() {
        lines.push(
            "No manager runs on this node, so these are only the node's own checks; ask a manager for the whole \
             cluster."
                .into(),
        );
    }
    lines
}

fn word(outcome: Outcome) -> &'static str {
    match outcome {
        Outcome::Ok => "ok     ",
        Outcome::Warning => "warning",
        Outcome::Failed => "FAILED ",
    }
}

/// A problem with its cause and all its advice, except that which leads here.
pub fn finding(finding: &Finding) -> Vec<String> {
    let advice = finding.advice.iter().filter(|advice| advice.command != "skep doctor");
    let advice = advice.map(|Advice { text, command, .. }| match command.as_str() {
        "" => text.clone(),
        _ => format!("{text}: {command}"),
    });
    let details = [&finding.cause].into_iter().chain(finding.output.last()).cloned().chain(advice);
    let details = details.filter(|line| !line.is_empty()).map(|line| format!("        {line}"));
    let lines = [format!("{} {}", word(finding.outcome), finding.headline())].into_iter().chain(details);
    lines.map(|line| printable(&line).into_owned()).collect()
}

fn line(node: &NodeDiagnosis, check: &Check) -> String {
    let word = word(check.outcome);
    let place = if check.peer.is_empty() { node.name.clone() } else { format!("{} -> {}", node.name, check.peer) };
    let advice = if check.advice.is_empty() { String::new() } else { format!(". To do: {}", check.advice) };
    format!("{word} {place}: {}: {}{advice}", check.name, check.seen)
}

#[cfg(test)]
mod tests {
    use skep_proto::model::finding::{Code, Object};

    use super::*;

    fn diagnosis(checks: Vec<Check>) -> Diagnosis {
        Diagnosis {
            nodes: vec![NodeDiagnosis { id: "1".into(), name: "m1".into(), checks }],
            whole: true,
            ..Diagnosis::default()
        }
    }

    #[test]
    fn problems_are_listed_worst_first_and_successes_on_request() {
        let checks = vec![
            Check::ok("kernel", "Linux 6.12"),
            Check::warning("storage", "1 GiB is free", "remove images"),
            Check::failed("tunnel", "nothing passes", "look at the cable").with("w1"),
        ];
        let lines = render(&diagnosis(checks.clone()), false, false);
        assert_eq!(
            lines,
            [
                "FAILED  m1 -> w1: tunnel: nothing passes. To do: look at the cable",
                "warning m1: storage: 1 GiB is free. To do: remove images",
                "1 node, 3 checks: 1 failed, 1 to look at"
            ]
        );
        assert_eq!(render(&diagnosis(checks), true, false)[2], "ok      m1: kernel: Linux 6.12");
        assert_eq!(render(&diagnosis(Vec::new()), false, false), ["1 node, 0 checks: all is well"]);
    }

    #[test]
    fn a_finding_has_its_cause_and_all_advice_but_to_run_the_doctor() {
        let down = Finding {
            outcome: Outcome::Failed,
            problem: "3 of 4 nodes are down".into(),
            cause: "The managers receive no heartbeats from w1, w2, \x1b[2Jw3.".into(),
            advice: vec![
                Advice::command("Check the connections", "skep doctor"),
                Advice::text("Start them"),
                Advice::command("Read a log", "journalctl"),
                Advice::command("Remove a node", "skep node rm NODE"),
            ],
            ..Finding::new(Code::NodeDown, Object::Cluster)
        };
        let lines = finding(&down);
        assert_eq!(lines[0], "FAILED  3 of 4 nodes are down [NodeDown]");
        assert!(lines[1].contains("from w1, w2, ") && !lines[1].contains('\x1b'), "{lines:?}");
        let advice: Vec<_> = lines[2..].iter().map(|line| line.trim_start()).collect();
        assert_eq!(advice, ["Start them", "Read a log: journalctl", "Remove a node: skep node rm NODE"]);
    }

    #[test]
    fn a_worker_says_that_it_checks_only_itself() {
        let own = Diagnosis { whole: false, ..diagnosis(Vec::new()) };
        assert!(render(&own, false, false)[1].contains("ask a manager"));
        assert_eq!(render(&own, false, true).len(), 1);
    }
}
