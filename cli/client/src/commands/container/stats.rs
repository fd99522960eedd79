//! `skep stats`.

use std::io::Write;
use std::sync::Arc;
use std::time::Duration;

use clap::Args;
use parking_lot::Mutex;
use serde_json::{Value, json};
use skep_docker_json::types::container::ContainerSummary;
use skep_docker_json::types::stats::{Memory, Stats};
use tokio::task::{AbortHandle, JoinSet};

use crate::client::{Client, encode};
use crate::commands::text;
use crate::output::format::Format;
use crate::output::human::{binary_size, short_id, size};
use crate::output::table::Table;

/// Time between two tables on a terminal, as with Docker's client.
const REFRESH: Duration = Duration::from_millis(500);
/// Time between two looks for new containers.
const SEARCH: Duration = Duration::from_secs(1);

const HEADINGS: [&str; 8] =
    ["CONTAINER ID", "NAME", "CPU %", "MEM USAGE / LIMIT", "MEM %", "NET I/O", "BLOCK I/O", "PIDS"];

/// Show the resource usage of running containers
#[derive(Debug, Args)]
pub struct StatsFlags {
    /// Also show stopped containers
    #[arg(short, long)]
    all: bool,
    /// json, or a text with fields such as {{.CPUPerc}}
    #[arg(long)]
    format: Option<String>,
    /// Print one measurement and exit
    #[arg(long)]
    no_stream: bool,
    /// Print complete ids
    #[arg(long)]
    no_trunc: bool,
    /// The containers [default: all running containers]
    #[arg(value_name = "CONTAINER")]
    containers: Vec<String>,
}

pub async fn run(flags: StatsFlags, client: &Client) -> anyhow::Result<()> {
    let format = flags.format.as_deref().map(Format::parse).transpose()?;
    let is_for_all = flags.containers.is_empty();
    let names = if is_for_all { running(&flags, client).await? } else { flags.containers.clone() };
    if flags.no_stream {
        let answers = names.iter().map(|name| once(name, client));
        let answers = futures_util::future::try_join_all(answers).await?;
        print!("{}", render(&answers, &flags, format.as_ref())?);
        return Ok(());
    }
    for name in &flags.containers {
        // A wrong name is an error before the first table.
        client.get::<Value>(&format!("/containers/{}/json", encode(name))).await?;
    }
    let mut watchers = Watchers::default();
    watchers.follow(&names, client);
    let mut refresh = tokio::time::interval(REFRESH);
    let mut search = tokio::time::interval(SEARCH);
    loop {
        tokio::select! {
            _ = refresh.tick() => {
                let table = render(&watchers.answers(), &flags, format.as_ref())?;
                // Clears the rest of each line, and the screen below the table: that does not flicker.
                print!("\x1b[H{}\x1b[J", table.replace('\n', "\x1b[K\n"));
                std::io::stdout().flush()?;
            }
            _ = search.tick(), if is_for_all => {
                let names = running(&flags, client).await?;
                watchers.forget_all_but(&names);
                watchers.follow(&names, client);
            }
            Some(_) = watchers.tasks.join_next() => {
                if !is_for_all && watchers.tasks.is_empty() {
                    return Ok(());
                }
            }
        }
    }
}

async fn running(flags: &StatsFlags, client: &Client) -> anyhow::Result<Vec<String>> {
    let found: Vec<ContainerSummary> = client.get(&format!("/containers/json?all={}", u8::from(flags.all))).await?;
    Ok(found.into_iter().map(|container| container.id).collect())
}

async fn once(name: &str, client: &Client) -> anyhow::Result<Arc<Stats>> {
    client.get(&format!("/containers/{}/stats?stream=false", encode(name))).await.map(Arc::new)
}

/// Streams of measurements, one for each container.
#[derive(Default)]
struct Watchers {
    tasks: JoinSet<()>,
    /// In the order of the table.
    watched: Vec<Watched>,
}

struct Watched {
    name: String,
    /// `None` until the first answer, and after the container was removed.
    latest: Arc<Mutex<Option<Arc<Stats>>>>,
    task: AbortHandle,
}

impl Watchers {
    /// Follows the containers that are not followed yet.
    fn follow(&mut self, names: &[String], client: &Client) {
        for name in names {
            if self.watched.iter().any(|watched| watched.name == *name) {
                continue;
            }
            let latest: Arc<Mutex<Option<Arc<Stats>>>> = Arc::default();
            let client = client.clone();
            let path = format!("/containers/{}/stats", encode(name));
            let shown = latest.clone();
            let task = self.tasks.spawn(async move {
                let put = |answer| *shown.lock() = Some(Arc::new(answer));
                // An error means that the container or the daemon has gone, which the table shows.
                let _ = client.follow(&path, put).await;
                *shown.lock() = None;
            });
            self.watched.push(Watched { name: name.clone(), latest, task });
        }
    }

    fn forget_all_but(&mut self, names: &[String]) {
        self.watched.retain(|watched| {
            let is_kept = names.contains(&watched.name);
            if !is_kept {
                watched.task.abort();
            }
            is_kept
        });
    }

    fn answers(&self) -> Vec<Arc<Stats>> {
        let latest = |watched: &Watched| watched.latest.lock().clone();
        self.watched.iter().filter_map(latest).collect()
    }
}

fn render(answers: &[Arc<Stats>], flags: &StatsFlags, format: Option<&Format>) -> anyhow::Result<String> {
    let rows = answers.iter().map(|answer| fields(answer, flags.no_trunc));
    if let Some(format) = format {
        return rows.map(|row| Ok(format.render(&row)? + "\n")).collect();
    }
    let mut table = Table::new(&HEADINGS);
    for row in rows {
        let keys = ["ID", "Name", "CPUPerc", "MemUsage", "MemPerc", "NetIO", "BlockIO", "PIDs"];
        table.row(keys.map(|key| text(&row[key])));
    }
    Ok(table.render())
}

/// Fields for formats, by Docker's names (docker/cli `container/formatter_stats.go`).
fn fields(stats: &Stats, whole: bool) -> Value {
    let used = memory(&stats.memory_stats);
    let limit = stats.memory_stats.limit;
    let received = stats.networks.values().map(|network| network.rx_bytes).sum();
    let sent = stats.networks.values().map(|network| network.tx_bytes).sum();
    let bytes = |letter: char| -> u64 {
        let entries = stats.blkio_stats.io_service_bytes_recursive.iter().flatten();
        entries.filter(|entry| entry.op.to_ascii_lowercase().starts_with(letter)).map(|entry| entry.value).sum()
    };
    json!({
        "BlockIO": format!("{} / {}", size(bytes('r')), size(bytes('w'))),
        "CPUPerc": format!("{:.2}%", cpu_percent(stats)),
        "Container": short_id(&stats.id, whole),
        "ID": short_id(&stats.id, whole),
        "MemPerc": format!("{:.2}%", percent(used, limit)),
        "MemUsage": format!("{} / {}", binary_size(used), binary_size(limit)),
        "Name": stats.name.trim_start_matches('/'),
        "NetIO": format!("{} / {}", size(received), size(sent)),
        "PIDs": stats.pids_stats.current.to_string(),
    })
}

/// The memory in use, without the files that the kernel can drop.
fn memory(memory: &Memory) -> u64 {
    let files = ["total_inactive_file", "inactive_file"].iter().find_map(|key| memory.stats.get(*key));
    memory.usage - files.filter(|files| **files < memory.usage).unwrap_or(&0)
}

#[expect(clippy::cast_precision_loss, reason = "two digits are shown")]
fn percent(part: u64, whole: u64) -> f64 {
    if whole == 0 { 0.0 } else { part as f64 / whole as f64 * 100.0 }
}

/// 100 % is one CPU.
fn cpu_percent(stats: &Stats) -> f64 {
    let now = &stats.cpu_stats;
    let before = &stats.precpu_stats;
    let used = now.cpu_usage.total_usage.saturating_sub(before.cpu_usage.total_usage);
    percent(used * u64::from(now.online_cpus.max(1)), now.system_cpu_usage.saturating_sub(before.system_cpu_usage))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn rows_have_the_values_of_dockers_client() {
        let answer = json!({
            "name": "/web", "id": "0123456789abcdef",
            "cpu_stats": {"cpu_usage": {"total_usage": 700_000_000}, "system_cpu_usage": 8_000_000_000_u64, "online_cpus": 4},
            "precpu_stats": {"cpu_usage": {"total_usage": 200_000_000}, "system_cpu_usage": 4_000_000_000_u64},
            "memory_stats": {"usage": 3 << 20, "limit": 64 << 20, "stats": {"total_inactive_file": 1 << 20}},
            "networks": {"eth0": {"rx_bytes": 1500, "tx_bytes": 10}, "eth1": {"rx_bytes": 500, "tx_bytes": 0}},
            "blkio_stats": {"io_service_bytes_recursive": [{"op": "Read", "value": 4096}, {"op": "write", "value": 1}]},
            "pids_stats": {"current": 2},
        });
        let row = fields(&serde_json::from_value(answer).unwrap(), false);
        let shown =
            ["ID", "Name", "CPUPerc", "MemUsage", "MemPerc", "NetIO", "BlockIO", "PIDs"].map(|key| text(&row[key]));
        let wanted = ["0123456789ab", "web", "50.00%", "2MiB / 64MiB", "3.12%", "2kB / 10B", "4.1kB / 1B", "2"];
        assert_eq!(shown, wanted);
    }

    #[test]
    fn a_container_that_does_not_run_uses_nothing() {
        let row = fields(&Stats::default(), false);
        assert_eq!((&row["CPUPerc"], &row["MemUsage"]), (&json!("0.00%"), &json!("0B / 0B")));
    }
}
