//! `skep service logs`: lines of all tasks, each with the name of its task and node.
//!
//! It searches the nodes' history. Docker's route serves what only that has: attributes, a tail of each task, the end of
//! one task's log, and daemons without a history.

use std::collections::BTreeMap;

use anyhow::Context;
use bytes::Bytes;
use clap::Args;
use futures_util::TryStreamExt;
use http::Method;
use serde::de::DeserializeOwned;
use skep_docker_json::types::service::Service;
use skep_docker_json::types::swarm::Node;
use skep_docker_json::types::task::Task;
use skep_proto::labels::{NODE_ID_LABEL, SERVICE_ID_LABEL, TASK_ID_LABEL};
use skep_proto::model::history::Origin;
use skep_proto::text::printable;

use crate::client::output::{of_body, own};
use crate::client::{Client, encode, is_not_found, whole};
use crate::commands::container::LogFlags;
use crate::commands::history::logs::{Search, Style, print};
use crate::commands::history::{Subject, TimeFlags};
use crate::output::advise;
use crate::output::human::short_id;

/// The keys in a line's details that name its origin (swarmkit).
const ORIGIN: [&str; 3] = [SERVICE_ID_LABEL, TASK_ID_LABEL, NODE_ID_LABEL];

/// Print the logs of a service's present and past tasks, or of one task
#[derive(Debug, Args)]
#[allow(clippy::struct_excessive_bools, reason = "Docker's flags")]
pub struct LogsFlags {
    #[command(flatten)]
    lines: LogFlags,
    /// Only lines before a time, or before a relative time like 42m
    #[arg(long, default_value = "", hide_default_value = true)]
    until: String,
    /// Only lines that match a regular expression; (?i) before it ignores case
    #[arg(long, value_name = "PATTERN", allow_hyphen_values = true, conflicts_with = "details")]
    grep: Option<String>,
    /// Print ids instead of names
    #[arg(long)]
    no_resolve: bool,
    /// Omit the ids of tasks
    #[arg(long)]
    no_task_ids: bool,
    /// Print complete ids
    #[arg(long)]
    no_trunc: bool,
    /// Print only the output of the containers
    #[arg(long)]
    raw: bool,
    /// The service or task
    pub(super) service: String,
}

impl LogsFlags {
    pub fn new(service: String, lines: LogFlags, until: String, grep: Option<String>) -> Self {
        Self { lines, until, grep, no_resolve: false, no_task_ids: false, no_trunc: false, raw: false, service }
    }
}

/// What the argument names.
struct LogSource {
    subject: Subject,
    /// Docker's route for its log; `None` if it no longer exists.
    path: Option<String>,
    raw: bool,
    /// Number of digits of the largest slot.
    digits: usize,
}

pub async fn run(flags: LogsFlags, client: &Client) -> anyhow::Result<()> {
    let LogSource { subject, path, raw, digits } = find(&flags, client).await?;
    let LogFlags { details, follow, ref since, ref tail, timestamps } = flags.lines;
    let has_tail_of_each = tail != "all" && flags.grep.is_none() && flags.until.is_empty();
    // Following it ends with its container.
    let is_whole_task = matches!(subject, Subject::Task(_)) && flags.grep.is_none();
    if let Some(path) = path.as_ref()
        && (details || has_tail_of_each || is_whole_task)
    {
        if has_tail_of_each && !is_whole_task {
            advise(
                "as with Docker, --tail counts for each listed task. With `--grep .` it counts in the whole history.",
            );
        }
        return print_existing(&flags, client, path, raw, digits).await;
    }
    anyhow::ensure!(!details, "no such task or service: {}; --details needs one that exists", flags.service);
    let times = TimeFlags { since: since.clone(), until: flags.until.clone() };
    let search = Search { subject, times, grep: flags.grep.clone(), follow, tail: tail.clone() };
    let label = |origin: &Origin| label(&flags, digits, origin);
    let style = Style { timestamps, label: if raw { None } else { Some(&label) }, separates_streams: true };
    print(client, &search, &style).await
}

async fn find(flags: &LogsFlags, client: &Client) -> anyhow::Result<LogSource> {
    let id = encode(&flags.service);
    let mut subject = Subject::Service(flags.service.clone());
    let (path, spec, replicas) = match client.get::<Service>(&format!("/services/{id}")).await {
        Ok(Service { spec, .. }) => {
            (format!("/services/{id}/logs"), spec.task_template, spec.mode.replicated.and_then(|mode| mode.replicas))
        }
        Err(error) if is_not_found(&error) => match client.get::<Task>(&format!("/tasks/{id}")).await {
            Ok(task) => {
                subject = Subject::Task(task.id);
                (format!("/tasks/{id}/logs"), task.spec, None)
            }
            Err(error) if is_not_found(&error) => {
                return Ok(LogSource { subject, path: None, raw: flags.raw, digits: 1 });
            }
            Err(error) => return Err(error),
        },
        Err(error) => return Err(error),
    };
    let raw = flags.raw || spec.container_spec.is_some_and(|container| container.tty);
    Ok(LogSource { subject, path: Some(path), raw, digits: replicas.map_or(1, |count| count.to_string().len()) })
}

/// As [`Names::find`], from what the history says.
fn label(flags: &LogsFlags, digits: usize, origin: &Origin) -> String {
    let name = |name: &str, id: &str| if flags.no_resolve { short_id(id, flags.no_trunc) } else { name.to_owned() };
    let slot = origin.slot.to_string();
    let mut parts = vec![name(&origin.service, &origin.service_id), slot.clone()];
    if !flags.no_task_ids {
        parts.push(short_id(&origin.task_id, flags.no_trunc));
    }
    if !origin.container.is_empty() {
        parts.push(origin.container.clone());
    }
    let padding = " ".repeat(digits.saturating_sub(slot.len()));
    printable(&format!("{}@{}{padding}", parts.join("."), name(&origin.node, &origin.node_id))).into_owned()
}

/// The logs of the tasks that the managers still know.
async fn print_existing(
    flags: &LogsFlags,
    client: &Client,
    path: &str,
    raw: bool,
    digits: usize,
) -> anyhow::Result<()> {
    // The details name the origin of a line.
    let query = flags.lines.query(&flags.until, !raw || flags.lines.details)?;
    let response = client.open(Method::GET, &format!("{path}?{query}"), &[], whole(Bytes::new())).await?;
    let mut names = Names { client, flags, digits, tasks: BTreeMap::new() };
    let mut lines = of_body(response);
    let mut sinks = own()?;
    while let Some(line) = lines.try_next().await? {
        let text = if raw { line.bytes.to_vec() } else { names.label(&line.bytes).await? };
        sinks.write(line.stream, &text).await?;
    }
    Ok(())
}

/// Looks up the names of tasks and nodes, each once.
struct Names<'a> {
    client: &'a Client,
    flags: &'a LogsFlags,
    /// Number of digits of the largest slot.
    digits: usize,
    /// Labels by task.
    tasks: BTreeMap<String, String>,
}

impl Names<'_> {
    /// Converts `[TIME ]DETAILS TEXT` to `[TIME ]LABEL    | [DETAILS ]TEXT`.
    async fn label(&mut self, line: &[u8]) -> anyhow::Result<Vec<u8>> {
        let SplitLine { word: time, rest } =
            if self.flags.lines.timestamps { split(line)? } else { SplitLine { word: &[], rest: line } };
        let SplitLine { word: details, rest: message } = split(rest)?;
        let mut details =
            read_details(std::str::from_utf8(details).context("the details of a log line are not UTF-8")?);
        let [service, task, node] = ORIGIN.map(|key| details.remove(key).unwrap_or_default());
        let label = match self.tasks.get(&task) {
            Some(label) => label.clone(),
            None => {
                let label = self.find(&service, &task, &node).await;
                self.tasks.insert(task, label.clone());
                label
            }
        };
        let mut out = Vec::with_capacity(line.len() + label.len());
        if !time.is_empty() {
            out.extend_from_slice(time);
            out.push(b' ');
        }
        out.extend_from_slice(label.as_bytes());
        out.extend_from_slice(b"    | ");
        if self.flags.lines.details {
            let shown: Vec<String> = details.iter().map(|(key, value)| format!("{key}={value}")).collect();
            out.extend_from_slice(shown.join(",").as_bytes());
            out.push(b' ');
        }
        out.extend_from_slice(message);
        Ok(out)
    }

    /// Returns `SERVICE.SLOT.TASK@NODE`. A removed object is named by its id.
    async fn find(&self, service: &str, task: &str, node: &str) -> String {
        let found: Task = self.client.get(&format!("/tasks/{task}")).await.unwrap_or_default();
        let slot = found.slot.to_string();
        let mut label = format!("{}.{slot}", self.name("services", service, |found: Service| found.spec.name).await);
        if !self.flags.no_task_ids {
            label.push('.');
            label.push_str(&short_id(task, self.flags.no_trunc));
        }
        let node = self.name("nodes", node, |found: Node| found.description.hostname).await;
        let padding = " ".repeat(self.digits.saturating_sub(slot.len()));
        format!("{label}@{node}{padding}")
    }

    async fn name<T: DeserializeOwned>(&self, kind: &str, id: &str, name_of: fn(T) -> String) -> String {
        if !self.flags.no_resolve {
            let name = self.client.get(&format!("/{kind}/{id}")).await.map(name_of).unwrap_or_default();
            if !name.is_empty() {
                return name;
            }
        }
        short_id(id, self.flags.no_trunc || !self.flags.no_resolve)
    }
}

struct SplitLine<'a> {
    word: &'a [u8],
    rest: &'a [u8],
}

/// Splits a line after its first word.
fn split(line: &[u8]) -> anyhow::Result<SplitLine<'_>> {
    let end = line.iter().position(|b| *b == b' ').context("a log line does not name its origin")?;
    Ok(SplitLine { word: &line[..end], rest: &line[end + 1..] })
}

/// Parses `a=b,c=d`.
fn read_details(text: &str) -> BTreeMap<String, String> {
    text.split(',').filter_map(|pair| pair.split_once('=')).map(|(k, v)| (k.to_owned(), v.to_owned())).collect()
}
