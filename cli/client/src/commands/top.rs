//! `skep top` without a container: the cluster's problems, services and nodes, renewed every two seconds.

use std::io::{IsTerminal, Write};
use std::time::Duration;

use skep_proto::model::doctor::Outcome;
use skep_proto::model::finding::Finding;
use skep_proto::model::top::{Top, TopNode, TopService};
use skep_proto::quantity::bytes;
use skep_proto::text::printable;

use crate::client::Client;
use crate::output::table::Table;

const INTERVAL: Duration = Duration::from_secs(2);
/// Lines of the screen if the terminal does not report its size.
const LINES: usize = 24;

/// Prints once where the output is no terminal.
///
/// # Errors
/// When the daemon is no manager or does not answer.
pub async fn run(client: &Client) -> anyhow::Result<()> {
    let client = client.clone().with_version(None);
    loop {
        let top: Top = client.get("/skep/top").await?;
        let lines = render(&top);
        if !std::io::stdout().is_terminal() {
            println!("{}", lines.join("\n"));
            return Ok(());
        }
        let size = rustix::termios::tcgetwinsize(std::io::stdout()).ok();
        let (rows, columns) = size.map_or((LINES, 80), |size| (size.ws_row.into(), size.ws_col.into()));
        let mut screen = String::from("\x1b[H");
        for line in lines.iter().take(usize::max(rows, 2) - 1) {
            // Clears the rest of the old line.
            screen += &format!("{}\x1b[K\n", line.chars().take(columns).collect::<String>());
        }
        screen += "\x1b[J";
        std::io::stdout().write_all(screen.as_bytes())?;
        std::io::stdout().flush()?;
        tokio::time::sleep(INTERVAL).await;
    }
}

fn render(top: &Top) -> Vec<String> {
    let mut lines = vec![top.summary.clone()];
    lines.extend(top.findings.iter().flat_map(finding));
    let mut services = Table::new(&["SERVICE", "TASKS", "STATE", "CPU", "MEMORY", "IMAGE"]);
    for service in &top.services {
        let TopService { name, condition, running, desired, unknown, completed, image, cpu, memory } = service;
        let used = |text: String| if *memory == 0 { "-".to_owned() } else { text };
        // The desired tasks of a job are those that may run at once.
        let (tasks, all) =
            if condition == "completed" { (completed, desired.max(completed)) } else { (running, desired) };
        let cells = [
            name.clone(),
            if *unknown == 0 { format!("{tasks}/{all}") } else { format!("{tasks}/{all} ({unknown} unknown)") },
            condition.clone(),
            used(percent(*cpu)),
            used(bytes(*memory)),
            image.clone(),
        ];
        services.row(cells);
    }
    let mut nodes = Table::new(&["NODE", "ROLE", "STATE", "TASKS", "CPU", "MEMORY", "RESERVED"]);
    for node in &top.nodes {
        nodes.row(node_cells(node));
    }
    for table in [services, nodes] {
        lines.push(String::new());
        lines.extend(table.render().lines().map(|line| line.trim_end().to_owned()));
    }
    lines
}

/// A problem, its first advice, and the first command that may help.
fn finding(finding: &Finding) -> Vec<String> {
    let word = if finding.outcome == Outcome::Failed { "FAILED " } else { "warning" };
    let mut lines = vec![format!("{word} {}", finding.headline())];
    lines.extend(finding.output.last().map(|line| format!("        {line}")));
    let advice = finding.advice.iter().find(|advice| !advice.command.is_empty());
    let first = finding.advice.first().filter(|first| first.command.is_empty());
    lines.extend(first.map(|advice| format!("        {}", advice.text)));
    lines.extend(advice.map(|advice| format!("        {}: {}", advice.text, advice.command)));
    // The manager may run a release that does not do this.
    lines.iter().map(|line| printable(line).into_owned()).collect()
}

fn node_cells(node: &TopNode) -> [String; 7] {
    let of = |used: Option<String>, whole: String| {
        used.map_or_else(|| format!("- / {whole}"), |used| format!("{used} / {whole}"))
    };
    let reserved = match (node.reserved_cpus, node.reserved_memory) {
        (0, 0) => "-".to_owned(),
        (0, memory) => bytes(memory),
        (cpus, 0) => percent(cpus),
        (cpus, memory) => format!("{}, {}", percent(cpus), bytes(memory)),
    };
    [
        node.name.clone(),
        node.role.clone(),
        node.state.clone(),
        node.tasks.to_string(),
        of(node.cpu.map(percent), percent(node.cpus)),
        of(node.memory_used.map(bytes), bytes(node.memory)),
        reserved,
    ]
}

/// Thousandths of a CPU as Docker shows them: 100 % is one CPU.
fn percent(cpu: u64) -> String {
    format!("{}%", cpu / 10)
}

#[cfg(test)]
mod tests {
    use skep_proto::model::finding::{Advice, Code, Object};

    use super::*;

    #[test]
    fn a_completed_job_counts_all_its_tasks() {
        // A global job, and a replicated one with two tasks at once.
        for desired in [0, 2] {
            let job = TopService { condition: "completed".into(), desired, completed: 4, ..TopService::default() };
            let top = Top { summary: String::new(), findings: Vec::new(), services: vec![job], nodes: Vec::new() };
            assert!(render(&top)[3].contains(" 4/4 "), "{:?}", render(&top));
        }
    }

    #[test]
    fn problems_come_first_with_a_command() {
        let problem = Finding {
            outcome: Outcome::Failed,
            problem: "web keeps crashing: exit code 1, 4 times in the last minute".into(),
            output: vec!["no database".into()],
            advice: vec![Advice::command("Read its logs", "skep service logs web")],
            ..Finding::new(Code::ServiceCrashing, Object::Service("web".into()))
        };
        let service =
            TopService { name: "web".into(), condition: "failing".into(), desired: 1, ..TopService::default() };
        let top = Top {
            summary: "1 of 1 service needs attention".into(),
            findings: vec![problem],
            services: vec![service],
            nodes: Vec::new(),
        };
        let lines = render(&top);
        assert_eq!(
            lines[..4],
            [
                "1 of 1 service needs attention",
                "FAILED  web keeps crashing: exit code 1, 4 times in the last minute [ServiceCrashing]",
                "        no database",
                "        Read its logs: skep service logs web"
            ]
        );
        assert!(lines.iter().any(|line| line.starts_with("web") && line.contains("0/1")), "{lines:?}");
    }

    #[test]
    fn tasks_of_a_silent_node_are_not_shown_as_stopped() {
        let services = vec![TopService { desired: 2, unknown: 2, ..TopService::default() }];
        assert!(render(&Top { services, ..Top::default() }).concat().contains("0/2 (2 unknown)"));
    }
}
