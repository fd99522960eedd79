//! `skep stack files`.

use anyhow::{Context, ensure};
use clap::{Args, Subcommand};
use http::Method;
use rustix::fs::FileType;
use skep_archive::unpack::extract_own;
use skep_proto::model::stack::files::FileEntry;

use super::container::copy;
use super::project;
use crate::client::{Client, encode, whole};
use crate::output::format::Format;
use crate::output::human;
use crate::output::table::Table;

#[derive(Debug, Subcommand)]
pub enum FilesAction {
    /// List a folder, with modes and owners
    #[command(alias = "list")]
    Ls {
        #[command(flatten)]
        file: File,
        /// json, or a text with fields such as {{.Name}}
        #[arg(long)]
        format: Option<String>,
    },
    /// Copy a file, or the content of a folder, to this machine
    Get {
        #[command(flatten)]
        file: File,
        /// A path of this machine, or - for a tar archive to standard output
        local: String,
    },
    /// Copy a file, or the content of a folder, from this machine; other files stay
    Put {
        /// A path of this machine
        local: String,
        #[command(flatten)]
        file: File,
        /// Keep the owners that the files have on this machine [default: the owner of the replaced file, or of the
        /// folder]
        #[arg(short, long)]
        archive: bool,
    },
    /// Change the owner of a file or folder
    Chown {
        /// UID, UID:GID or :GID, as numbers
        #[arg(value_parser = owner_query)]
        owner: String,
        #[command(flatten)]
        file: File,
        /// Also change the owner of everything in the folder
        #[arg(short = 'R', long)]
        recursive: bool,
    },
    /// Delete what containers have written to a path; their next start finds only the files that an apply has sent
    Reset {
        #[command(flatten)]
        file: File,
        /// Also delete the sent files
        #[arg(long)]
        empty: bool,
        /// Do not ask
        #[arg(short, long, visible_alias = "yes", short_alias = 'y')]
        force: bool,
    },
}

#[derive(Debug, Args)]
pub struct File {
    /// A folder or volume as the Compose file names it, or a path in one: ./config/app.ini
    path: String,
    #[command(flatten)]
    stack: project::StackFlag,
    /// The node, if each node has its own copy of the storage
    #[arg(long)]
    node: Option<String>,
}

pub async fn run(action: FilesAction, client: &Client) -> anyhow::Result<()> {
    use FilesAction::{Chown, Get, Ls, Put, Reset};
    let (Ls { file, .. } | Get { file, .. } | Put { file, .. } | Chown { file, .. } | Reset { file, .. }) = &action;
    let stack = file.stack.clone().get()?;
    let path = &file.path;
    let node = file.node.as_ref().map(|node| format!("&node={}", encode(node))).unwrap_or_default();
    let route = |end: &str, query: &str| {
        format!("/skep/stacks/{}/storage/{end}?path={}{node}{query}", encode(&stack), encode(path))
    };
    // A mounted file has another name in its volume.
    let name = std::path::Path::new(path).file_name().map(|name| name.to_string_lossy().into_owned());
    let result = match &action {
        Ls { format, .. } => list(client, &route("files", ""), name, format.as_deref()).await,
        Get { local, .. } => {
            // A container's devices and set-id programs would be root's on this machine.
            let route = route("archive", "");
            let to = (local != "-").then_some(local.as_str());
            copy::download(client, &route, name, to, |source, dir, options| extract_own(source, dir, options))
                .await
                .map(drop)
        }
        Put { local, archive, .. } => {
            let (node, name) = copy::local_source(local, true)?;
            if path.ends_with('/') && !node.is_dir() {
                // Otherwise the file would get the name of a folder that is missing.
                client.open(Method::GET, &route("files", ""), &[], whole("")).await.with_context(|| path.clone())?;
            }
            let name = if node.is_dir() { "folder".to_owned() } else { name };
            let route = route("archive", &format!("&owners={archive}"));
            client
                .open(Method::PUT, &route, &[("Transfer-Encoding", "chunked")], copy::pack(node, name))
                .await
                .map(drop)
        }
        Chown { owner, recursive, .. } => {
            client.call(Method::POST, &route("owner", &format!("{owner}&recursive={recursive}")), None).await.map(drop)
        }
        Reset { empty, force, .. } => {
            let warning = format!("This deletes the data in {path} of the stack {stack}.");
            let is_confirmed = *force || (crate::terminal::can_ask() && super::confirm(&warning)?);
            ensure!(is_confirmed, "nothing was deleted; --force deletes the data in {path} without asking");
            client.call(Method::DELETE, &route("files", &format!("&empty={empty}")), None).await.map(drop)
        }
    };
    result.with_context(|| path.clone())
}

fn owner_query(text: &str) -> anyhow::Result<String> {
    const ADVICE: &str = "write numbers, such as 472:472; `skep service run SERVICE id` shows those of a service";
    let (user, group) = text.split_once(':').unwrap_or((text, ""));
    let given = [("uid", user), ("gid", group)].into_iter().filter(|(_, number)| !number.is_empty());
    let query: Option<String> =
        given.map(|(key, number)| Some(format!("&{key}={}", number.parse::<u32>().ok()?))).collect();
    query.filter(|query| !query.is_empty()).context(ADVICE)
}

async fn list(client: &Client, route: &str, name: Option<String>, format: Option<&str>) -> anyhow::Result<()> {
    let mut table = Table::new(&["MODE", "OWNER", "SIZE", "MODIFIED", "NAME"]);
    let mut entries: Vec<FileEntry> = client.get(route).await?;
    if let ([file], Some(name)) = (&mut entries[..], name)
        && file.name != "."
    {
        file.name = name;
    }
    for FileEntry { name, mode, uid, gid, size, modified, target } in entries {
        let name = match target {
            Some(target) => format!("{name} -> {target}"),
            None if FileType::from_raw_mode(mode as _) == FileType::Directory => format!("{name}/"),
            None => name,
        };
        let modified =
            jiff::Timestamp::from_second(modified).map_or_else(|_| modified.to_string(), |at| at.to_string());
        table.row([format!("{:04o}", mode & 0o7777), format!("{uid}:{gid}"), human::size(size), modified, name]);
    }
    table.print_as(format.map(Format::parse).transpose()?.as_ref())
}
