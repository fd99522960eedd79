//! The table of `service ps`, `node ps` and `stack ps`.

use std::collections::BTreeMap;

use clap::Args;
use jiff::Timestamp;
use skep_docker_json::types::service::{PortConfig, Service};
use skep_docker_json::types::swarm::Node;
use skep_docker_json::types::task::Task;
use skep_proto::reference::without_digest;

use super::{capitalized, filter_pairs, filters};
use crate::client::Client;
use crate::output::format::Format;
use crate::output::human::{ago, short_id};
use crate::output::table::Table;

/// Flags of lists of tasks.
#[derive(Debug, Args)]
#[allow(clippy::struct_excessive_bools, reason = "Docker's flags")]
pub struct TaskFlags {
    /// Filter, KEY=VALUE; may be repeated
    #[arg(short, long)]
    filter: Vec<String>,
    /// json, or a text with fields such as {{.Name}}
    #[arg(long)]
    format: Option<String>,
    /// Print ids of services and nodes instead of names
    #[arg(long)]
    no_resolve: bool,
    /// Print complete ids and errors
    #[arg(long)]
    no_trunc: bool,
    /// Print only ids
    #[arg(short, long)]
    quiet: bool,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum TasksOf {
    Nodes,
    Services,
    /// The services of a stack. Their past tasks would hide what runs, so those come last.
    Stack,
}

impl TaskFlags {
    /// Prints the tasks of these objects.
    pub async fn print(&self, client: &Client, of: TasksOf, ids: Vec<String>) -> anyhow::Result<()> {
        let key = if of == TasksOf::Nodes { "node" } else { "service" };
        let format = self.format.as_deref().map(Format::parse).transpose()?;
        let mut wanted = filter_pairs(&self.filter)?;
        wanted.push((key.to_owned(), ids));
        let tasks: Vec<Task> = client.get(&format!("/tasks?filters={}", filters(&wanted))).await?;
        if self.quiet {
            tasks.iter().for_each(|task| println!("{}", task.id));
            return Ok(());
        }
        let mut names = BTreeMap::new();
        if !self.no_resolve {
            let services: Vec<Service> = client.get("/services").await?;
            let nodes: Vec<Node> = client.get("/nodes").await?;
            names.extend(services.into_iter().map(|service| (service.id, service.spec.name)));
            names.extend(nodes.into_iter().map(|node| (node.id, node.description.hostname)));
        }
        table(&tasks, &names, self.no_trunc, format.is_none().then_some(of)).print_as(format.as_ref())
    }
}

/// The newest task of each slot comes first, and older ones follow it. `layout` is `None` for a format, which indents
/// nothing. `names` are those of services and nodes by id; an object without one is shown by its id.
fn table(tasks: &[Task], names: &BTreeMap<String, String>, whole: bool, layout: Option<TasksOf>) -> Table {
    let now = Timestamp::now();
    let named = |id: &String| names.get(id).unwrap_or(id).clone();
    let name_of = |task: &Task| match task.slot {
        0 => format!("{}.{}", named(&task.service_id), task.node_id),
        slot => format!("{}.{slot}", named(&task.service_id)),
    };
    let mut rows: Vec<(String, &Task)> = tasks.iter().map(|task| (name_of(task), task)).collect();
    rows.sort_by(|(a, x), (b, y)| a.cmp(b).then_with(|| y.meta.created_at.cmp(&x.meta.created_at)));
    if layout == Some(TasksOf::Stack) {
        rows.sort_by_key(|(_, task)| {
            (task.desired_state == "shutdown", task.status.state != "running" || task.status.stopped)
        });
    }
    let mut table = Table::new(&["ID", "NAME", "IMAGE", "NODE", "DESIRED STATE", "CURRENT STATE", "ERROR", "PORTS"]);
    let mut above = String::new();
    for (name, task) in rows {
        let status = &task.status;
        let image = task.spec.image();
        let error = match (status.err.is_empty(), whole || status.err.chars().count() <= 30) {
            (true, _) => String::new(),
            (false, true) => format!("\"{}\"", status.err),
            (false, false) => format!("\"{}…\"", status.err.chars().take(29).collect::<String>()),
        };
        table.row([
            short_id(&task.id, whole),
            if layout.is_some() && name == above { format!(" \\_ {name}") } else { name.clone() },
            if whole { image } else { without_digest(image) }.to_owned(),
            named(&task.node_id),
            capitalized(&task.desired_state),
            match status.stopped {
                true => format!("Stopped {}", ago(&task.meta.updated_at, now)),
                false => format!("{} {}", capitalized(&status.state), ago(&status.timestamp, now)),
            },
            error,
            status.port_status.ports.iter().map(port_text).collect::<Vec<_>>().join(","),
        ]);
        above = name;
    }
    table
}

/// `*:8080->80/tcp`, `127.0.0.1:8080->80/tcp`.
pub fn port_text(port: &PortConfig) -> String {
    let address = match port.host_ip.as_str() {
        "" => "*".to_owned(),
        v6 if v6.contains(':') => format!("[{v6}]"),
        v4 => v4.to_owned(),
    };
    format!("{address}:{}->{}/{}", port.published_port, port.target_port, port.protocol)
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    #[test]
    fn older_tasks_follow_the_newest_of_their_slot() {
        let task = |id: &str, at: &str| json!({"ID": id, "ServiceID": "s", "Slot": 1, "CreatedAt": at});
        let tasks = json!([task("a", "2026-01-01T00:00:00Z"), task("b", "2026-01-02T00:00:00Z")]);
        let tasks: Vec<Task> = serde_json::from_value(tasks).unwrap();
        let names = BTreeMap::from([("s".to_owned(), "web".to_owned())]);
        let rendered = table(&tasks, &names, true, Some(TasksOf::Services)).render();
        let rows: Vec<Vec<&str>> = rendered.lines().skip(1).map(|row| row.split_whitespace().collect()).collect();
        assert_eq!(rows, [vec!["b", "web.1"], vec!["a", "\\_", "web.1"]]);
    }

    #[test]
    fn a_stack_shows_what_runs_then_what_should_run_then_the_past() {
        let task = |id: &str, desired: &str, state: &str| json!({"ID": id, "ServiceID": id, "Slot": 1, "DesiredState": desired, "Status": {"State": state}});
        let tasks = [task("a", "shutdown", "failed"), task("b", "running", "pending"), task("c", "running", "running")];
        let tasks: Vec<Task> = serde_json::from_value(json!(tasks)).unwrap();
        let order = |layout| {
            let rendered = table(&tasks, &BTreeMap::new(), true, layout).render();
            rendered.lines().skip(1).map(|row| &row[..1]).collect::<String>()
        };
        assert_eq!([order(Some(TasksOf::Stack)), order(None)], ["cba", "abc"]);
    }
}
