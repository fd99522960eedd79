//! `skep image ls --cluster`: the images of all nodes.

use serde_json::json;
use skep_proto::model::storage::{ClusterImages, PlacedImage};
use skep_proto::reference::Parts;

use crate::client::Client;
use crate::output::format::Format;
use crate::output::human::{short_id, size};
use crate::output::table::Table;

/// What to print, and how.
pub struct Show<'a> {
    /// `REPOSITORY[:TAG]`.
    pub repository: Option<&'a str>,
    pub format: Option<Format>,
    pub has_long_ids: bool,
    pub only_ids: bool,
}

pub async fn list(client: &Client, show: Show<'_>) -> anyhow::Result<()> {
    let ClusterImages { images, missing } = client.get("/skep/images").await?;
    let mut table = Table::new(&["REPOSITORY", "TAG", "IMAGE ID", "SIZE", "NODES"]);
    for PlacedImage { id, name, size: bytes, nodes } in images {
        let Parts { name: repository, tag, .. } = Parts::of(&name);
        let tag = tag.unwrap_or_default();
        if show.repository.is_some_and(|wanted| wanted != repository && wanted != name) {
            continue;
        }
        let or_none = |text: &str| if text.is_empty() { "<none>".to_owned() } else { text.to_owned() };
        let id = if show.has_long_ids { id } else { short_id(&id, false) };
        let repository = or_none(repository);
        let tag = or_none(tag);
        let size = size(bytes);
        let nodes = nodes.join(",");
        if show.only_ids {
            println!("{id}");
        } else if let Some(format) = &show.format {
            let fields = json!({"Repository": repository, "Tag": tag, "ID": id, "Size": size, "Nodes": nodes});
            println!("{}", format.render(&fields)?);
        } else {
            table.row([repository, tag, id, size, nodes]);
        }
    }
    if !show.only_ids && show.format.is_none() {
        table.print();
    }
    missing.iter().for_each(|node| eprintln!("warning: {} is missing: {}", node.name, node.reason));
    Ok(())
}
