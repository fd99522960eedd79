//! Commands that read what has happened: logs, failures and load of present and past tasks, and changes.

pub mod changes;
pub mod failures;
pub mod load;
pub mod logs;

use anyhow::ensure;
use clap::Args;
use http::StatusCode;
use jiff::Timestamp;
use serde::de::{DeserializeOwned, IgnoredAny};
use skep_proto::labels::STACK_LABEL;
use skep_proto::model::history::{MissingNode, Origin};
use skep_proto::text::printable;

use super::container::api_time;
use super::filters;
use crate::client::{ApiError, Client, encode, is_not_found};
use crate::output::human::short_id;

/// Whose history is read.
#[derive(Debug, Clone)]
pub enum Subject {
    Stack(String),
    /// By name, id or a prefix of the id. Only the name finds one that was removed.
    Service(String),
    /// By its complete id.
    Task(String),
}

#[derive(Debug, Args)]
pub struct TimeFlags {
    /// Only after a time, or after a relative time like 42m or 3d
    #[arg(long, default_value = "", hide_default_value = true)]
    pub since: String,
    /// Only before a time, or before a relative time
    #[arg(long, default_value = "", hide_default_value = true)]
    pub until: String,
}

impl TimeFlags {
    fn query(&self) -> anyhow::Result<String> {
        let now = Timestamp::now();
        Ok(format!("since={}&until={}", api_time("--since", &self.since, now)?, api_time("--until", &self.until, now)?))
    }
}

impl Subject {
    /// Its parameter of a query, and whether it exists now. Without a leader it is taken by its name: the history is
    /// needed most when the cluster is in trouble.
    async fn find(&self, client: &Client) -> anyhow::Result<(String, bool)> {
        use skep_docker_json::types::service::Service;
        let is_unavailable = |error: &anyhow::Error| status_of(error).is_some_and(|status| status.is_server_error());
        Ok(match self {
            Self::Task(id) => (format!("task={}", encode(id)), true),
            Self::Stack(name) => {
                let path = format!("/services?filters={}", filters(&[("label", &[format!("{STACK_LABEL}={name}")])]));
                let exists = match client.get::<Vec<IgnoredAny>>(&path).await {
                    Err(error) if is_unavailable(&error) => true,
                    services => !services?.is_empty(),
                };
                (format!("stack={}", encode(name)), exists)
            }
            Self::Service(name) => match client.get::<Service>(&format!("/services/{}", encode(name))).await {
                Ok(service) => (format!("service={}", encode(&service.spec.name)), true),
                Err(error) if is_not_found(&error) || is_unavailable(&error) => {
                    (format!("service={}", encode(name)), !is_not_found(&error))
                }
                Err(error) => return Err(error),
            },
        })
    }

    /// For a subject that does not exist, and of which nothing was found.
    fn unknown(&self) -> anyhow::Error {
        let what = match self {
            Self::Stack(name) => format!("no such stack: {name}"),
            Self::Service(name) | Self::Task(name) => format!("no such task or service: {name}"),
        };
        anyhow::anyhow!("{what}; the nodes also keep no matching history of an earlier one of that name")
    }
}

fn status_of(error: &anyhow::Error) -> Option<StatusCode> {
    error.downcast_ref::<ApiError>().map(|error| error.status)
}

/// Reads an answer of skep's own form, in which no key stands for another.
async fn get<T: DeserializeOwned>(client: &Client, path: &str) -> anyhow::Result<T> {
    Ok(serde_json::from_slice(&client.call(http::Method::GET, path, None).await?)?)
}

/// `SERVICE.SLOT.TASK@NODE`, with the name of a pod's container before the `@`.
fn label(origin: &Origin) -> String {
    let Origin { service, slot, task_id, container, node, .. } = origin;
    let container = if container.is_empty() { String::new() } else { format!(".{container}") };
    printable(&format!("{service}.{slot}.{}{container}@{node}", short_id(task_id, false))).into_owned()
}

/// In the local time zone, with its offset.
fn local_time(millis: u64) -> String {
    let at = i64::try_from(millis).ok().and_then(|millis| Timestamp::from_millisecond(millis).ok());
    at.unwrap_or(Timestamp::MAX)
        .to_zoned_datetime(jiff::tz::TimeZone::system())
        .strftime("%Y-%m-%dT%H:%M:%S%:z")
        .to_string()
}

/// The nodes that were named as missing.
#[derive(Default)]
struct Gaps {
    /// Those that have tasks of the subject.
    with_tasks: Vec<String>,
}

impl Gaps {
    fn report(&mut self, missing: &[MissingNode]) {
        for MissingNode { node, lacks_tasks, detail, .. } in missing {
            let node = printable(node).into_owned();
            eprintln!("warning: the part of node {node} is missing or incomplete: {}", printable(detail));
            if *lacks_tasks && !self.with_tasks.contains(&node) {
                self.with_tasks.push(node);
            }
        }
    }

    fn check(&self) -> anyhow::Result<()> {
        let nodes = self.with_tasks.join(", ");
        ensure!(
            nodes.is_empty(),
            "the output lacks the tasks on {nodes}: `skep doctor` says why a node does not answer"
        );
        Ok(())
    }
}
