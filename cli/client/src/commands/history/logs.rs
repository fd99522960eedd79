//! `skep stack logs`, and the search of `skep service logs`.

use std::io::{IsTerminal, Write};

use anyhow::{Context, ensure};
use bytes::Bytes;
use clap::Args;
use http::Method;
use skep_docker_json::time::log_timestamp;
use skep_proto::model::history::{LogBatch, Origin};
use skep_proto::text::is_unprintable;

use super::{Gaps, Subject, TimeFlags, label};
use crate::client::{Client, encode, for_each_line, whole};
use crate::commands::container::LogFlags;
use crate::commands::project::StackName;
use crate::output::broken_pipe;

/// Print the logs of a stack's present and past tasks, sorted by time
#[derive(Debug, Args)]
pub struct StackLogsFlags {
    #[command(flatten)]
    times: TimeFlags,
    /// Only lines that match a regular expression; (?i) before it ignores case
    #[arg(long, value_name = "PATTERN", allow_hyphen_values = true)]
    grep: Option<String>,
    /// Keep printing new lines
    #[arg(short, long)]
    follow: bool,
    /// Number of lines from the end, of all tasks together
    #[arg(short = 'n', long, default_value = "all")]
    tail: String,
    /// Print the time of each line
    #[arg(short, long)]
    timestamps: bool,
    /// Print only the output of the containers
    #[arg(long)]
    raw: bool,
    #[command(flatten)]
    stack: StackName,
}

impl StackLogsFlags {
    pub fn new(stack: StackName, lines: LogFlags, until: String, grep: Option<String>) -> Self {
        let LogFlags { follow, since, tail, timestamps, .. } = lines;
        Self { times: TimeFlags { since, until }, grep, follow, tail, timestamps, raw: false, stack }
    }
}

pub struct Search {
    pub subject: Subject,
    pub times: TimeFlags,
    pub grep: Option<String>,
    pub follow: bool,
    /// A number, or `all`.
    pub tail: String,
}

pub struct Style<'a> {
    pub timestamps: bool,
    /// `None` for the text alone.
    pub label: Option<&'a (dyn Fn(&Origin) -> String + Sync)>,
    /// Lines of a container's standard error go to this program's.
    pub separates_streams: bool,
}

pub async fn run(flags: StackLogsFlags, client: &Client) -> anyhow::Result<()> {
    let StackLogsFlags { times, grep, follow, tail, timestamps, raw, stack } = flags;
    let style = Style { timestamps, label: if raw { None } else { Some(&label) }, separates_streams: false };
    print(client, &Search { subject: Subject::Stack(stack.get()?), times, grep, follow, tail }, &style).await
}

pub async fn print(client: &Client, search: &Search, style: &Style<'_>) -> anyhow::Result<()> {
    let mut query = search.times.query()?;
    if search.tail != "all" {
        let tail: usize =
            search.tail.parse().ok().with_context(|| format!("--tail {}: write a number, or all", search.tail))?;
        query += &format!("&tail={tail}");
    }
    query.extend(search.grep.iter().map(|pattern| format!("&grep={}", encode(pattern))));
    let (subject, exists) = search.subject.find(client).await?;
    let path = format!("/skep/logs?{subject}&{query}&follow={}", search.follow && exists);
    let answer = client.open(Method::GET, &path, &[], whole(Bytes::new())).await?;
    let mut gaps = Gaps::default();
    let mut is_complete = false;
    let mut has_lines = false;
    let printed = for_each_line(answer, |line| {
        let batch: LogBatch = serde_json::from_slice(line).context("the daemon sent invalid lines")?;
        ensure!(batch.is_valid(), "the daemon sent a line without its origin");
        gaps.report(&batch.missing);
        is_complete = is_complete || batch.is_caught_up;
        has_lines = has_lines || !batch.lines.is_empty();
        Ok(write(&batch, style).map_err(broken_pipe::mark)?)
    });
    printed.await?;
    ensure!(is_complete, "the daemon broke off before the last line");
    if exists || has_lines { gaps.check() } else { Err(search.subject.unknown()) }
}

fn write(batch: &LogBatch, style: &Style<'_>) -> std::io::Result<()> {
    let labels: Vec<_> = batch.origins.iter().map(|origin| style.label.map(|label| label(origin))).collect();
    for run in batch.lines.chunk_by(|a, b| !style.separates_streams || a.is_stderr == b.is_stderr) {
        let (mut to, is_terminal): (Box<dyn Write>, _) = match style.separates_streams && run[0].is_stderr {
            true => (Box::new(std::io::stderr().lock()), std::io::stderr().is_terminal()),
            false => (Box::new(std::io::stdout().lock()), std::io::stdout().is_terminal()),
        };
        let mut text = Vec::new();
        for line in run {
            if style.timestamps {
                write!(text, "{} ", log_timestamp(line.at))?;
            }
            let label = &labels[line.origin];
            if let Some(label) = label {
                write!(text, "{label}    | ")?;
            }
            match is_terminal {
                true => text.extend(for_terminal(&line.text).bytes()),
                false => text.extend_from_slice(&line.bytes()),
            }
            // The next line may be of another task.
            if label.is_some() && !line.text.ends_with('\n') {
                text.push(b'\n');
            }
        }
        to.write_all(&text)?;
        to.flush()?;
    }
    Ok(())
}

/// Keeps tabs and colours, which end with the line. Other control characters are written as escapes.
pub fn for_terminal(line: &str) -> String {
    let (mut rest, end) = line.strip_suffix('\n').map_or((line, ""), |text| (text.trim_end_matches('\r'), "\n"));
    let mut shown = String::with_capacity(line.len());
    let mut reset = "";
    while let Some(next) = rest.chars().next() {
        // Select Graphic Rendition (ECMA-48, 8.3.117).
        let after =
            rest.strip_prefix("\x1b[").map(|codes| codes.trim_start_matches(|c: char| c.is_ascii_digit() || c == ';'));
        if let Some(after) = after.and_then(|after| after.strip_prefix('m')) {
            shown.push_str(&rest[..rest.len() - after.len()]);
            rest = after;
            reset = "\x1b[0m";
            continue;
        }
        match next != '\t' && is_unprintable(next) {
            true => shown.extend(next.escape_unicode()),
            false => shown.push(next),
        }
        rest = &rest[next.len_utf8()..];
    }
    shown + reset + end
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_terminal_gets_colours_and_no_other_control() {
        assert_eq!(for_terminal("\x1b[1;31mfatal\té\r\n"), "\x1b[1;31mfatal\té\x1b[0m\n");
        assert_eq!(for_terminal("a\rb\x1b[2J\x1b]0;x\x07\x1b["), r"a\u{d}b\u{1b}[2J\u{1b}]0;x\u{7}\u{1b}[");
    }
}
