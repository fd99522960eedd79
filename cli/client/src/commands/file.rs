//! `skep secret` and `skep config`.

use std::io::Read;
use std::path::{Path, PathBuf};

use anyhow::{Context, bail};
use base64::Engine;
use base64::prelude::BASE64_STANDARD;
use clap::Subcommand;
use jiff::Timestamp;
use skep_docker_json::types::CreatedId;
use skep_docker_json::types::service::Driver;
use skep_docker_json::types::swarm::{File, FileSpec};

use super::{inspect_each, pairs, remove_each};
use crate::client::{Client, parse};
use crate::output::format::Format;
use crate::output::human::ago;
use crate::output::table::Table;

/// Limit for reading a file, in bytes: above the cluster's own limit, so that the cluster refuses larger content.
const MAX_BYTES: u64 = 2 * 1024 * 1024;

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Kind {
    /// The API never returns its content.
    Secret,
    Config,
}

impl Kind {
    /// Path in the API.
    pub fn path(self) -> &'static str {
        match self {
            Self::Secret => "/secrets",
            Self::Config => "/configs",
        }
    }

    pub fn word(self) -> &'static str {
        match self {
            Self::Secret => "secret",
            Self::Config => "config",
        }
    }
}

#[derive(Debug, Subcommand)]
pub enum Action {
    /// Create a secret or config from a file
    Create {
        /// The name
        name: String,
        /// The file; - for standard input
        file: PathBuf,
        /// Label, KEY=VALUE; may be repeated
        #[arg(short, long)]
        label: Vec<String>,
        /// Template driver; `golang` expands placeholders for each task
        #[arg(long)]
        template_driver: Option<String>,
    },
    /// List secrets or configs
    #[command(alias = "list")]
    Ls {
        /// json, or a text with fields such as {{.Name}}
        #[arg(long)]
        format: Option<String>,
        /// Print only ids
        #[arg(short, long)]
        quiet: bool,
    },
    /// Show secrets or configs in full, as JSON
    Inspect {
        /// Names or ids
        #[arg(required = true)]
        names: Vec<String>,
    },
    /// Remove secrets or configs
    #[command(alias = "remove")]
    Rm {
        /// Names or ids
        #[arg(required = true)]
        names: Vec<String>,
    },
}

pub async fn run(kind: Kind, action: Action, client: &Client) -> anyhow::Result<()> {
    let root = kind.path();
    match action {
        Action::Create { name, file, label, template_driver } => {
            let request = FileSpec {
                name,
                labels: pairs(&label),
                data: BASE64_STANDARD.encode(content(&file)?),
                driver: None,
                templating: template_driver.map(|name| Driver { name, ..Driver::default() }),
            };
            let made: CreatedId = parse(&client.post(&format!("{root}/create"), &request).await?)?;
            println!("{}", made.id);
        }
        Action::Ls { format, quiet } => {
            let mut found: Vec<File> = client.get(root).await?;
            found.sort_by(|a, b| a.spec.name.cmp(&b.spec.name));
            if quiet {
                found.iter().for_each(|file| println!("{}", file.id));
                return Ok(());
            }
            let now = Timestamp::now();
            let mut table = Table::new(&["ID", "NAME", "CREATED", "UPDATED"]);
            for File { id, meta, spec } in found {
                table.row([id, spec.name, ago(&meta.created_at, now), ago(&meta.updated_at, now)]);
            }
            table.print_as(format.as_deref().map(Format::parse).transpose()?.as_ref())?;
        }
        Action::Inspect { names } => inspect_each(client, root, &names).await?,
        Action::Rm { names } => remove_each(client, root, &names).await?,
    }
    Ok(())
}

pub fn content(file: &Path) -> anyhow::Result<Vec<u8>> {
    let mut content = Vec::new();
    if file == Path::new("-") {
        std::io::stdin().lock().take(MAX_BYTES).read_to_end(&mut content).context("reading standard input")?;
    } else {
        let opened = std::fs::File::open(file).with_context(|| format!("opening {}", file.display()))?;
        opened.take(MAX_BYTES).read_to_end(&mut content).with_context(|| format!("reading {}", file.display()))?;
    }
    if content.is_empty() {
        bail!("{} is empty", file.display());
    }
    Ok(content)
}
