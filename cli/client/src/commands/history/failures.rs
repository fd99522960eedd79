//! `skep stack failures` and `skep service failures`.

use std::collections::BTreeMap;
use std::fmt::Write;
use std::io::IsTerminal;

use clap::Args;
use skep_proto::model::history::{Failure, Failures};
use skep_proto::reference::without_digest;
use skep_proto::text::printable;

use super::logs::for_terminal;
use super::{Gaps, Subject, TimeFlags, get, label, local_time};
use crate::client::{Client, encode};

#[derive(Debug, Args)]
pub struct FailureFlags {
    #[command(flatten)]
    times: TimeFlags,
    /// Only failures whose cause or last log lines match a regular expression
    #[arg(long, value_name = "PATTERN", allow_hyphen_values = true)]
    grep: Option<String>,
    /// List each failure of a crash loop, not only its first and last
    #[arg(short, long)]
    all: bool,
    /// Print all failures as JSON
    #[arg(long)]
    json: bool,
}

pub async fn run(subject: Subject, flags: FailureFlags, client: &Client) -> anyhow::Result<()> {
    let mut query = flags.times.query()?;
    query.extend(flags.grep.iter().map(|pattern| format!("&grep={}", encode(pattern))));
    let (selected, exists) = subject.find(client).await?;
    let found: Failures = get(client, &format!("/skep/failures?{selected}&{query}")).await?;
    let mut gaps = Gaps::default();
    gaps.report(&found.missing);
    if found.failures.is_empty() && !exists {
        return Err(subject.unknown());
    }
    if found.omitted > 0 {
        eprintln!("warning: {} older failures are not listed: choose a time with --since and --until", found.omitted);
    }
    if flags.json {
        println!("{}", serde_json::to_string_pretty(&found)?);
    } else if found.failures.is_empty() {
        eprintln!("no failures were found");
    } else {
        let failures = if flags.all { found.failures } else { first_and_last(found.failures) };
        let is_terminal = std::io::stdout().is_terminal();
        print!("{}", failures.iter().map(|failure| show(failure, is_terminal)).collect::<Vec<_>>().join("\n"));
    }
    gaps.check()
}

/// The first failure of each kind counts those that are left out.
fn first_and_last(mut failures: Vec<Failure>) -> Vec<Failure> {
    let mut kinds = BTreeMap::<_, Vec<usize>>::new();
    failures.iter().enumerate().for_each(|(at, failure)| kinds.entry(failure.kind()).or_default().push(at));
    let mut is_shown = vec![true; failures.len()];
    for kind in kinds.into_values().collect::<Vec<_>>() {
        let [first, between @ .., _] = &kind[..] else { continue };
        for &at in between {
            failures[*first].repeats = failures[*first].repeats.saturating_add(failures[at].repeats).saturating_add(1);
            is_shown[at] = false;
        }
    }
    failures.into_iter().zip(is_shown).filter_map(|(failure, is_shown)| is_shown.then_some(failure)).collect()
}

fn show(failure: &Failure, is_terminal: bool) -> String {
    let Failure { origin, at, is_restart, lines, repeats, .. } = failure;
    let cause = failure.cause();
    let mut text = format!("{} {}: {}\n", local_time(at.0), label(origin), printable(&cause));
    let mut facts = vec![format!("image {}", printable(without_digest(&origin.image)))];
    facts.push(format!("version {}", origin.version));
    if *is_restart && failure.exit_code.is_some() {
        facts.push("restarted in place".to_owned());
    }
    if *repeats > 0 {
        facts.push(format!("{repeats} more like it are not listed"));
    }
    let _ = writeln!(text, "    {}", facts.join(", "));
    for line in failure.health_output.lines() {
        let _ = writeln!(text, "    health check: {}", printable(line));
    }
    for line in lines {
        let _ = writeln!(text, "    | {}", if is_terminal { for_terminal(line) } else { line.clone() });
    }
    text
}

#[cfg(test)]
mod tests {
    use skep_proto::model::Timestamp;
    use skep_proto::model::history::Origin;
    use skep_proto::model::status::Reason;

    use super::*;

    #[test]
    fn a_crash_loop_is_its_first_and_last_failure_with_cause_and_lines() {
        let failure = |at| Failure {
            origin: Origin { service: "web".into(), image: "web:1@sha256:0".into(), version: 7, ..Origin::default() },
            at: Timestamp(at),
            reason: Reason::Exited { exit_code: 137, is_out_of_memory: true, detail: String::new() },
            exit_code: Some(137),
            is_restart: false,
            health_output: String::new(),
            lines: vec!["loading\x1b[2J".into()],
            repeats: 0,
        };
        let shown = first_and_last((0..5).map(failure).collect());
        assert_eq!(shown.iter().map(|one| (one.at.0, one.repeats)).collect::<Vec<_>>(), [(0, 3), (4, 0)]);
        let expected = "web.0.@: out of memory (exit code 137)\n    image web:1, version 7, 3 more like it are not listed\n    \
                        | loading\\u{1b}[2J\n";
        assert_eq!(show(&shown[0], true).split_once(' ').unwrap().1, expected);
    }
}
