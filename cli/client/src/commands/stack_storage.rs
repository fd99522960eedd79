//! `skep stack storage`.

use clap::Subcommand;
use http::Method;
use skep_proto::model::stack::storage::{Origin, Storage, StorageKind};
use skep_stack::inventory::Listed;

use crate::client::{Client, encode};
use crate::commands::project::StackName;
use crate::output::format::Format;
use crate::output::table::Table;

#[derive(Debug, Subcommand)]
pub enum StorageAction {
    /// List the volumes, folders and paths of a stack, also after `skep stack rm`
    #[command(alias = "list")]
    Ls {
        #[command(flatten)]
        stack: StackName,
        /// json, or a text with fields such as {{.Name}}
        #[arg(long)]
        format: Option<String>,
    },
    /// Delete storage that no service mounts, with its data; for a node's path or an external volume, only skep's
    /// record of it is deleted
    #[command(alias = "remove")]
    Rm {
        /// The stack
        stack: String,
        /// Names of the storage, as `skep stack storage ls` lists them
        #[arg(required = true)]
        names: Vec<String>,
    },
}

pub async fn run(action: StorageAction, client: &Client) -> anyhow::Result<()> {
    let route = |stack: &str| format!("/skep/stacks/{}/storage", encode(stack));
    match action {
        StorageAction::Ls { stack, format } => {
            let mut table = Table::new(&["NAME", "KIND", "SOURCE", "NODE", "ORIGIN", "SERVICES"]);
            client.get::<Vec<Listed>>(&route(&stack.get()?)).await?.into_iter().for_each(|one| table.row(row(one)));
            table.print_as(format.as_deref().map(Format::parse).transpose()?.as_ref())?;
        }
        StorageAction::Rm { stack, names } => {
            for name in names {
                client.call(Method::DELETE, &format!("{}?storage={}", route(&stack), encode(&name)), None).await?;
                println!("{name}");
            }
        }
    }
    Ok(())
}

fn row(Listed { storage: Storage { name, kind, origin, .. }, nodes, services, .. }: Listed) -> [String; 6] {
    let (kind, source) = match kind {
        StorageKind::Volume(volume) => ("volume", volume),
        StorageKind::Folder(volume) => ("folder", volume),
        StorageKind::Copy => ("copy", String::new()),
        StorageKind::NodePath { path, .. } => ("path", path),
        StorageKind::Anonymous(volume) => ("anonymous", volume),
    };
    let origin = match origin {
        Origin::Containers => "containers".to_owned(),
        Origin::SentFiles => "sent files".to_owned(),
        Origin::Import(path) => format!("import of {path}"),
        Origin::Project(directory) => format!("project in {directory}"),
        Origin::External => "external".to_owned(),
    };
    [name, kind.to_owned(), source, nodes.join(", "), origin, services.join(", ")]
}
