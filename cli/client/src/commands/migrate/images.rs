//! Images, as streams from one daemon to the other.

use std::io;

use bytes::Bytes;
use http::Method;
use http_body_util::BodyExt;
use serde_json::Value;

use super::{Item, Work};
use crate::client::{Client, encode, is_not_found, whole};
use crate::commands::image::pull::{Show, follow};
use crate::commands::text;
use crate::output::human::{short_id, size};

pub struct Image {
    id: String,
    tags: Vec<String>,
    /// A name that it has here, where only other names are missing.
    here: Option<String>,
}

/// Images with a name, and those that containers use.
pub async fn plan(docker: &Client, client: &Client, containers: &[Value]) -> anyhow::Result<Vec<Item>> {
    let mut items = Vec::new();
    let list: Vec<Value> = docker.get("/images/json").await?;
    for image in &list {
        let id = text(&image["Id"]);
        let tags = image["RepoTags"].as_array().into_iter().flatten().map(text);
        let tags: Vec<String> = tags.filter(|tag| !tag.contains("<none>")).collect();
        if tags.is_empty() && !containers.iter().any(|container| container["Image"] == id.as_str()) {
            continue;
        }
        let theirs = inspect(docker, &id).await?.unwrap_or_default();
        let mut here = inspect(client, &id).await?.filter(|ours| is_same(ours, &theirs)).map(|_| id.clone());
        let mut missing = Vec::new();
        let mut taken = Vec::new();
        for tag in &tags {
            match inspect(client, tag).await? {
                None => missing.push(tag.clone()),
                Some(ours) if is_same(&ours, &theirs) => here = Some(tag.clone()),
                Some(_) => taken.push(tag.clone()),
            }
        }
        let item = |name: String, about: String, work| Item { kind: "image", name, about, work };
        items.extend(taken.iter().map(|tag| {
            item(tag.clone(), "skep has another image of this name: remove one of them".to_owned(), Work::Left)
        }));
        if missing.is_empty() && (here.is_some() || !tags.is_empty()) {
            continue;
        }
        let name = if missing.is_empty() { short_id(&id, false) } else { missing.join(" ") };
        let about = if here.is_some() { "a name".to_owned() } else { size(image["Size"].as_u64().unwrap_or(0)) };
        items.push(item(name, about, Work::Image(Image { id, tags: missing, here })));
    }
    Ok(items)
}

async fn inspect(client: &Client, name: &str) -> anyhow::Result<Option<Value>> {
    match client.get(&format!("/images/{name}/json")).await {
        Ok(found) => Ok(Some(found)),
        Err(error) if is_not_found(&error) => Ok(None),
        Err(error) => Err(error),
    }
}

/// Ids cannot be compared: Docker's depend on its image store.
fn is_same(one: &Value, other: &Value) -> bool {
    let instant = |image: &Value| text(&image["Created"]).parse::<jiff::Timestamp>().ok();
    one["RootFS"]["Layers"] == other["RootFS"]["Layers"] && instant(one) == instant(other)
}

impl Image {
    pub async fn take(&self, docker: &Client, client: &Client) -> anyhow::Result<()> {
        if let Some(here) = &self.here {
            for tag in &self.tags {
                let (repository, tag) = tag.rsplit_once(':').unwrap_or((tag, "latest"));
                let path = format!("/images/{here}/tag?repo={}&tag={}", encode(repository), encode(tag));
                client.call(Method::POST, &path, None).await?;
            }
            return Ok(());
        }
        let names = if self.tags.is_empty() { std::slice::from_ref(&self.id) } else { &self.tags };
        let query: Vec<String> = names.iter().map(|name| format!("names={}", encode(name))).collect();
        let path = format!("/images/get?{}", query.join("&"));
        let archive = docker.open(Method::GET, &path, &[], whole(Bytes::new())).await?;
        let archive = archive.into_body().map_err(io::Error::other).boxed_unsync();
        let headers = [("Transfer-Encoding", "chunked")];
        let answer = client.open(Method::POST, "/images/load?quiet=1", &headers, archive).await?;
        follow(answer, Show::Nothing).await
    }
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    #[test]
    fn images_are_compared_by_their_layers_and_time() {
        let image = |layer: &str, created: &str| json!({"RootFS": {"Layers": [layer]}, "Created": created});
        let one = image("sha256:a", "2026-01-01T00:00:00Z");
        assert!(is_same(&one, &image("sha256:a", "2026-01-01T00:00:00.000Z")));
        assert!(!is_same(&one, &image("sha256:b", "2026-01-01T00:00:00Z")));
        assert!(!is_same(&one, &image("sha256:a", "2026-01-02T00:00:00Z")));
    }
}
