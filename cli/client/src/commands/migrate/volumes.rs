//! Volumes: their folders are copied while nothing writes to them.
//!
//! A file beside the content says whether the copy is complete; if it is not, the next run makes it again.

use std::fs;
use std::io;
use std::path::{Path, PathBuf};

use anyhow::{Context, ensure};
use serde_json::{Value, json};
use tokio::process::Command;

use super::{Item, Work};
use crate::client::{Client, is_not_found};
use crate::commands::text;
use crate::output::human::size;

const INCOMPLETE: &str = "importing";
const COMPLETE: &str = "imported";

pub struct Volume {
    name: String,
    request: Value,
    /// `None` where the content is elsewhere, as with NFS.
    source: Option<PathBuf>,
}

pub async fn plan(docker: &Client, client: &Client, containers: &[Value]) -> anyhow::Result<Vec<Item>> {
    let mut items = Vec::new();
    let list: Value = docker.get("/volumes").await?;
    // Docker adds up the files for this, which it may refuse while it is busy.
    let usage: Value = docker.get("/system/df").await.unwrap_or_default();
    for volume in list["Volumes"].as_array().into_iter().flatten() {
        let name = text(&volume["Name"]);
        if is_complete(client, &name).await? {
            continue;
        }
        let item = |about: String, work| Item { kind: "volume", name: name.clone(), about, work };
        if volume["Driver"] != "local" {
            items.push(item(format!("skep has no volume driver {}", text(&volume["Driver"])), Work::Left));
            continue;
        }
        if let Some(writer) = containers.iter().find(|container| is_running(container) && uses(container, &name)) {
            let writer = text(&writer["Name"]);
            let writer = writer.trim_start_matches('/');
            items.push(item(format!("{writer} writes to it: docker stop {writer}"), Work::Left));
            continue;
        }
        let options = volume["Options"].as_object().filter(|options| !options.is_empty());
        let source = options.is_none().then(|| PathBuf::from(text(&volume["Mountpoint"])));
        let request = json!({
            "Name": name, "Driver": "local", "DriverOpts": volume["Options"], "Labels": labels_of(volume),
        });
        let mut sizes = usage["Volumes"].as_array().into_iter().flatten().filter(|used| used["Name"] == name.as_str());
        let bytes = sizes.next().and_then(|used| used["UsageData"]["Size"].as_u64());
        let about = if source.is_none() { "its options".to_owned() } else { bytes.map(size).unwrap_or_default() };
        items.push(item(about, Work::Volume(Volume { name: name.clone(), request, source })));
    }
    Ok(items)
}

/// Whether skep has the volume. An empty one without a mark does not count: a run may have ended before it wrote one.
async fn is_complete(client: &Client, name: &str) -> anyhow::Result<bool> {
    let volume: Value = match client.get(&format!("/volumes/{name}")).await {
        Err(error) if is_not_found(&error) => return Ok(false),
        found => found?,
    };
    if volume["Options"].as_object().is_some_and(|options| !options.is_empty()) {
        return Ok(true);
    }
    let content = PathBuf::from(text(&volume["Mountpoint"]));
    let folder = content.parent().context("a volume has a folder")?;
    let is_empty = fs::read_dir(&content).with_context(|| format!("reading {}", content.display()))?.next().is_none();
    Ok(folder.join(COMPLETE).exists() || !is_empty && !folder.join(INCOMPLETE).exists())
}

/// Without those that count only on the mount of a service, and would be refused.
fn labels_of(volume: &Value) -> Value {
    let mut labels = volume["Labels"].clone();
    let is_refused = |key: &str| skep_proto::settings::mistakes::of_plain_volume("", key).is_some();
    if let Some(all) = labels.as_object_mut() {
        all.retain(|key, _| !is_refused(key));
    }
    labels
}

fn is_running(container: &Value) -> bool {
    container["State"]["Running"] == true
}

pub fn uses(container: &Value, volume: &str) -> bool {
    let mut mounts = container["Mounts"].as_array().into_iter().flatten();
    mounts.any(|mount| mount["Type"] == "volume" && mount["Name"] == volume)
}

impl Volume {
    pub async fn take(&self, client: &Client) -> anyhow::Result<()> {
        let made: Value = serde_json::from_slice(&client.post("/volumes/create", &self.request).await?)?;
        let Some(source) = &self.source else { return Ok(()) };
        let content = PathBuf::from(text(&made["Mountpoint"]));
        let folder = content.parent().context("a volume has a folder")?;
        let mark = folder.join(INCOMPLETE);
        fs::write(&mark, "").with_context(|| format!("writing {}", mark.display()))?;
        empty(&content).with_context(|| format!("emptying {}", content.display()))?;
        // Keeps owners, modes, times, attributes, links and holes, and shares the blocks where the file system can.
        let copy = Command::new("cp")
            .args(["--archive", "--sparse=auto", "--reflink=auto", "--"])
            .args([&source.join("."), &content])
            .output();
        let copy = copy.await.context("starting cp")?;
        ensure!(copy.status.success(), "copying {}: {}", self.name, String::from_utf8_lossy(&copy.stderr).trim());
        // Otherwise a power cut could leave empty files in a copy that counts as complete. `sync` is used because the
        // client also runs on systems without syncfs(2).
        let flush = Command::new("sync").arg("--file-system").arg(&content).output().await.context("starting sync")?;
        ensure!(flush.status.success(), "flushing {}: {}", self.name, String::from_utf8_lossy(&flush.stderr).trim());
        fs::rename(&mark, folder.join(COMPLETE)).with_context(|| format!("renaming {}", mark.display()))?;
        skep_io::file::flush_name(&mark).with_context(|| format!("flushing {}", folder.display()))
    }
}

/// Removes what an interrupted copy left.
fn empty(folder: &Path) -> io::Result<()> {
    for entry in fs::read_dir(folder)? {
        let entry = entry?;
        if entry.file_type()?.is_dir() { fs::remove_dir_all(entry.path())? } else { fs::remove_file(entry.path())? }
    }
    Ok(())
}
