//! `skep ps`.

use clap::Args;
use jiff::Timestamp;
use serde_json::{Value, json};
use skep_docker_json::types::container::{ContainerSummary, Port};

use crate::client::Client;
use crate::commands::{filter_pairs, filters};
use crate::output::format::Format;
use crate::output::human::{duration, short_id, size};
use crate::output::table::Table;

/// List containers of this node
#[derive(Debug, Args)]
#[allow(clippy::struct_excessive_bools, reason = "Docker's flags")]
pub struct PsCommand {
    /// Also list stopped containers
    #[arg(short, long)]
    all: bool,
    /// Filter, KEY=VALUE; may be repeated
    #[arg(short, long)]
    filter: Vec<String>,
    /// json, or a text with fields such as {{.Names}}
    #[arg(long)]
    format: Option<String>,
    /// Number of containers to list, the newest first; -1 for all
    #[arg(short = 'n', long, default_value_t = -1, allow_hyphen_values = true)]
    last: i64,
    /// Only list the newest container
    #[arg(short, long)]
    latest: bool,
    /// Print complete ids and commands
    #[arg(long)]
    no_trunc: bool,
    /// Print only ids
    #[arg(short, long)]
    quiet: bool,
    /// Print sizes
    #[arg(short, long)]
    size: bool,
}

pub async fn list(command: PsCommand, client: &Client) -> anyhow::Result<()> {
    let format = command.format.as_deref().map(Format::parse).transpose()?;
    let wanted = filter_pairs(&command.filter)?;
    let limit = if command.latest { 1 } else { command.last.max(0) };
    let path = format!(
        "/containers/json?all={}&limit={limit}&size={}&filters={}",
        u8::from(command.all),
        u8::from(command.size),
        filters(&wanted)
    );
    let containers: Vec<ContainerSummary> = client.get(&path).await?;
    let now = Timestamp::now().as_second();
    let mut headings = vec!["CONTAINER ID", "IMAGE", "COMMAND", "CREATED", "STATUS", "PORTS", "NAMES"];
    if command.size {
        headings.push("SIZE");
    }
    let mut table = Table::new(&headings);
    for container in &containers {
        let row = Row::new(container, command.no_trunc, now);
        if command.quiet {
            println!("{}", row.id);
        } else if let Some(format) = &format {
            println!("{}", format.render(&row.fields(container))?);
        } else {
            let size = command.size.then(|| row.size.clone());
            table.row(row.cells().into_iter().chain(size));
        }
    }
    if !command.quiet && format.is_none() {
        table.print();
    }
    Ok(())
}

/// The columns of one container.
struct Row {
    id: String,
    image: String,
    command: String,
    running_for: String,
    status: String,
    ports: String,
    names: String,
    size: String,
}

impl Row {
    fn new(container: &ContainerSummary, whole: bool, now: i64) -> Self {
        let mut line = container.command.clone();
        if !whole && line.chars().count() > 20 {
            line = line.chars().take(19).chain(['…']).collect();
        }
        let names = container.names.iter().map(|name| name.trim_start_matches('/').to_owned());
        // As Docker's client: names by which others link to it are long.
        let names: Vec<String> = names.filter(|name| whole || !name.contains('/')).collect();
        let image_size = size(container.size_root_fs.unwrap_or(0));
        Self {
            id: short_id(&container.id, whole),
            image: container.image.clone(),
            command: format!("\"{line}\""),
            running_for: format!("{} ago", duration(now - container.created)),
            status: container.status.clone(),
            ports: container.ports.iter().map(port).collect::<Vec<_>>().join(", "),
            names: names.join(","),
            size: format!("{} (virtual {image_size})", size(container.size_rw.unwrap_or(0).max(0).unsigned_abs())),
        }
    }

    fn cells(&self) -> Vec<String> {
        [&self.id, &self.image, &self.command, &self.running_for, &self.status, &self.ports, &self.names]
            .map(Clone::clone)
            .to_vec()
    }

    /// Fields for formats, by Docker's names.
    fn fields(&self, container: &ContainerSummary) -> Value {
        let created = Timestamp::from_second(container.created).ok();
        let networks: Vec<&str> = container.network_settings.networks.keys().map(String::as_str).collect();
        let labels: Vec<String> = container.labels.iter().map(|(key, value)| format!("{key}={value}")).collect();
        json!({
            "Command": self.command,
            "CreatedAt": created.map(|at| at.strftime("%Y-%m-%d %H:%M:%S +0000 UTC").to_string()).unwrap_or_default(),
            "ID": self.id,
            "Image": self.image,
            "Labels": labels.join(","),
            "Names": self.names,
            "Networks": networks.join(","),
            "Ports": self.ports,
            "RunningFor": self.running_for,
            "Size": self.size,
            "State": container.state,
            "Status": self.status,
        })
    }
}

fn port(port: &Port) -> String {
    let private = format!("{}/{}", port.private_port, port.kind);
    match port.public_port {
        0 => private,
        public if port.ip.contains(':') => format!("[{}]:{public}->{private}", port.ip),
        public => format!("{}:{public}->{private}", port.ip),
    }
}
