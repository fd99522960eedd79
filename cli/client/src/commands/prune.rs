//! The commands that remove unused objects of a node.

use clap::Args;
use http::Method;
use serde::de::DeserializeOwned;
use skep_docker_json::types::container::ContainersPruned;
use skep_docker_json::types::image::{ImageDeleted, ImagesPruned};
use skep_docker_json::types::network::NetworksPruned;
use skep_docker_json::types::system::BuildsPruned;
use skep_docker_json::types::volume::VolumesPruned;

use super::{confirm, filter_pairs, filters};
use crate::client::{Client, parse};
use crate::output::human::size;

#[derive(Debug, Args)]
pub struct PruneFlags {
    /// Filter, label=KEY[=VALUE]; may be repeated
    #[arg(long)]
    filter: Vec<String>,
    /// Do not ask for confirmation
    #[arg(short, long, visible_alias = "yes", short_alias = 'y')]
    force: bool,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Unused {
    Containers,
    Networks,
    Volumes { all: bool },
    Images { all: bool },
    BuildCache { all: bool },
}

struct Removed {
    heading: &'static str,
    deleted: Option<Vec<String>>,
    bytes: u64,
}

impl PruneFlags {
    pub async fn run(&self, client: &Client, kinds: &[Unused]) -> anyhow::Result<()> {
        let what = match kinds {
            [only] => format!(" {}.", only.describe()),
            _ => kinds.iter().fold(":".to_owned(), |list, kind| format!("{list}\n  - {}", kind.describe())),
        };
        if !self.force && !confirm(&format!("WARNING! This will remove{what}"))? {
            return Ok(());
        }
        let mut total = 0;
        for kind in kinds {
            let Removed { heading, deleted, bytes } = self.remove(client, *kind).await?;
            if let Some(lines @ [_, ..]) = deleted.as_deref() {
                println!("Deleted {heading}:\n{}\n", lines.join("\n"));
            }
            total += bytes;
        }
        if kinds != [Unused::Networks] {
            println!("Total reclaimed space: {}", size(total));
        }
        Ok(())
    }

    async fn remove(&self, client: &Client, kind: Unused) -> anyhow::Result<Removed> {
        Ok(match kind {
            Unused::Containers => {
                let pruned: ContainersPruned = self.post(client, "/containers/prune?", None).await?;
                Removed { heading: "Containers", deleted: pruned.containers_deleted, bytes: pruned.space_reclaimed }
            }
            Unused::Networks => {
                let pruned: NetworksPruned = self.post(client, "/networks/prune?", None).await?;
                Removed { heading: "Networks", deleted: pruned.networks_deleted, bytes: 0 }
            }
            Unused::Volumes { all } => {
                let pruned: VolumesPruned = self.post(client, "/volumes/prune?", all.then_some(("all", true))).await?;
                Removed { heading: "Volumes", deleted: pruned.volumes_deleted, bytes: pruned.space_reclaimed }
            }
            Unused::Images { all } => {
                let pruned: ImagesPruned = self.post(client, "/images/prune?", Some(("dangling", !all))).await?;
                let line = |deleted| match deleted {
                    ImageDeleted::Untagged(name) => format!("untagged: {name}"),
                    ImageDeleted::Deleted(id) => format!("deleted: {id}"),
                };
                let deleted = pruned.images_deleted.map(|all| all.into_iter().map(line).collect());
                Removed { heading: "Images", deleted, bytes: pruned.space_reclaimed }
            }
            Unused::BuildCache { all } => {
                let pruned: BuildsPruned = self.post(client, &format!("/build/prune?all={all}&"), None).await?;
                Removed {
                    heading: "build cache objects",
                    deleted: pruned.caches_deleted,
                    bytes: pruned.space_reclaimed,
                }
            }
        })
    }

    async fn post<T: DeserializeOwned>(
        &self,
        client: &Client,
        route: &str,
        filter: Option<(&str, bool)>,
    ) -> anyhow::Result<T> {
        let mut wanted = filter_pairs(&self.filter)?;
        wanted.extend(filter.map(|(key, value)| (key.to_owned(), vec![value.to_string()])));
        parse(&client.call(Method::POST, &format!("{route}filters={}", filters(&wanted)), None).await?)
    }
}

impl Unused {
    fn describe(self) -> &'static str {
        match self {
            Self::Containers => "all stopped containers",
            Self::Networks => "all networks that no container or service uses",
            Self::Volumes { all: true } => "all volumes that no container or service uses, with their data",
            Self::Volumes { all: false } => "all anonymous volumes that no container uses, with their data",
            Self::Images { all: true } => "all images without at least one container associated to them",
            Self::Images { all: false } => "all dangling images",
            Self::BuildCache { all: true } => "all build cache",
            Self::BuildCache { all: false } => "unused build cache",
        }
    }
}
