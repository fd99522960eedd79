//! The client's side of files that travel with an apply: it lists and uploads the paths that the manager asks for.

mod cache;
pub(super) mod digests;
mod scan;
#[cfg(test)]
mod tests;
mod tracking;
mod upload;

use std::collections::{BTreeMap, BTreeSet};
use std::path::{Path, PathBuf};

use anyhow::{Context, bail, ensure};
use clap::Args;
use skep_proto::model::sent_files::{Listing, Tracking};
use skep_proto::model::stack::wanted::checkout::Checkout;
use skep_proto::path::clean_absolute;
use skep_stack::files::{Need, Offers};
use skep_stack::{Answer, Request};

use self::scan::Budget;
pub use self::scan::Source;
use super::cluster;
use crate::client::Client;

/// Requests for one apply. Four are usual; more follow when the cluster changes between them.
const MAX_ROUNDS: usize = 10;

/// What to do with files that containers have changed
#[derive(Debug, Default, Args)]
pub struct FileFlags {
    /// Send your changes to this mounted path even if containers have changed files there; your versions win
    #[arg(long, value_name = "PATH")]
    pub(super) send_files: Vec<String>,
    /// Keep this mounted path as it is in the cluster, and send no more files to it
    #[arg(long, value_name = "PATH")]
    pub(super) keep_data: Vec<String>,
    /// From now on, keep this mounted path's files that git did not track, even if you lack them; send other changes
    #[arg(long, value_name = "PATH")]
    pub(super) keep_files: Vec<String>,
}

/// Whether git tracks the file `name` in a folder.
pub(super) fn is_tracked(folder: &Path, name: &str) -> bool {
    tracking::tracked(folder).is_some_and(|names| names.iter().any(|tracked| tracked == name.as_bytes()))
}

impl FileFlags {
    pub fn is_empty(&self) -> bool {
        self.send_files.is_empty() && self.keep_data.is_empty() && self.keep_files.is_empty()
    }

    /// # Errors
    /// For a path that no service mounts.
    pub fn offers(&self, checkout: Option<&Checkout>) -> anyhow::Result<Offers> {
        let find = |given: &[String]| -> anyhow::Result<BTreeSet<String>> {
            given.iter().map(|path| mounted(path, checkout.unwrap_or(&Checkout::default()))).collect()
        };
        let send = find(&self.send_files)?;
        let keep = find(&self.keep_data)?;
        if let Some(path) = send.intersection(&keep).next() {
            bail!("--send-files and --keep-data both name {path}: choose one");
        }
        if let Some(path) = send.iter().find(|path| checkout.is_some_and(|own| own.imports.contains(*path))) {
            bail!("--import takes the node's files of {path}: use --send-files in the next apply");
        }
        Ok(Offers { send, keep, keep_files: find(&self.keep_files)?, paths: BTreeMap::new() })
    }
}

/// The mounted path that a flag means: as the Compose file has it, or absolute, as after a shell has expanded `~`.
fn mounted(given: &str, checkout: &Checkout) -> anyhow::Result<String> {
    let absolute = clean_absolute(&Path::new(&checkout.directory).join(given).to_string_lossy());
    let found = checkout.paths.iter().find(|(path, on)| *path == given || on.absolute == absolute);
    found.map(|(path, _)| path.clone()).with_context(|| match checkout.paths.keys().cloned().collect::<Vec<_>>() {
        all if all.is_empty() => format!("no service mounts {given}, or any other relative path"),
        all => format!("no service mounts {given}: name one of {}", all.join(", ")),
    })
}

/// Submits a request, with as much of the files as the manager needs. The request keeps that for another call.
pub async fn submit(client: &Client, request: &mut Request, is_quiet: bool) -> anyhow::Result<Answer> {
    let mut sources = BTreeMap::<String, Source>::new();
    let mut listings = BTreeMap::<String, Listing>::new();
    let mut budget = Budget::default();
    for _ in 0..MAX_ROUNDS {
        let answer = cluster::submit(client, request).await?;
        if answer.needs.is_empty() {
            return Ok(answer);
        }
        let new = sources_of(request, &answer)?;
        sources.extend(new.iter().map(|source| (source.path.clone(), source.clone())));
        let scanning = skep_io::task::spawn_blocking(move || {
            let found = scan::scan(&new, &mut budget, cache::folder().as_deref());
            found.map(|found| (found, budget))
        });
        let (found, remaining) = scanning.await.context("reading the mounted files")??;
        budget = remaining;
        listings.extend(found);
        for (path, need) in answer.needs {
            let offer = request.offers.paths.entry(path.clone()).or_default();
            let listed = sources.get(&path).zip(listings.get_mut(&path));
            match (need, listed) {
                (Need::Id { .. }, listed) => {
                    offer.id = listed.map(|(_, all)| all.id().to_string()).unwrap_or_default();
                    offer.can_patch = true;
                    offer.has_history = true;
                }
                (Need::Tracked { base }, Some((source, listing))) => {
                    if request.wanted.checkout.as_ref().is_some_and(|checkout| checkout.is_commit) {
                        listing.0.values_mut().for_each(|entry| entry.tracking = Tracking::Tracked);
                    } else {
                        tracking::mark(listing, &source.root);
                    }
                    offer.patch = base.map(|(image, outline)| (image, outline.patch(listing)));
                    offer.listing = offer.patch.is_none().then(|| listing.clone());
                }
                (Need::History { files }, Some((source, _))) => {
                    offer.were_tracked = Some(tracking::were_deleted(&source.root, &files));
                }
                (Need::Upload { base, positions, changes }, Some((source, listing))) => {
                    let source = source.clone();
                    let listing = listing.clone();
                    let upload = upload::Upload { source, listing, base, changes, positions };
                    offer.image = upload.send(client, &request.wanted.name, is_quiet).await?;
                }
                // An earlier call has listed it: the manager asks again.
                (Need::Tracked { .. } | Need::History { .. } | Need::Upload { .. }, None) => {
                    drop(request.offers.paths.remove(&path))
                }
            }
        }
    }
    bail!("the stack changes while its files are sent; nothing was changed: apply again")
}

/// The paths that an apply of this request reads.
pub async fn watched(client: &Client, request: Request) -> anyhow::Result<Vec<Source>> {
    let request = Request { dry_run: true, ..request };
    if request.wanted.checkout.as_ref().is_none_or(|checkout| checkout.paths.is_empty()) {
        return Ok(Vec::new());
    }
    sources_of(&request, &cluster::submit(client, &request).await?)
}

/// A daemon gets only what the user's files mount.
fn sources_of(request: &Request, answer: &Answer) -> anyhow::Result<Vec<Source>> {
    let mut sources = Vec::new();
    for (path, need) in &answer.needs {
        let checkout = request.wanted.checkout.as_ref().filter(|checkout| checkout.paths.contains_key(path));
        let checkout = checkout.with_context(|| format!("the daemon asks for {path:?}, which no service mounts"))?;
        if let Need::Id { nested } = need {
            let root = PathBuf::from(&checkout.paths[path].absolute);
            ensure!(root.is_absolute(), "the place of {path} is not known");
            let project = PathBuf::from(&checkout.directory);
            let nested = nested.clone();
            let left_out = super::production_files::of(Some(checkout));
            sources.push(Source { path: path.clone(), root, project, nested, left_out });
        }
    }
    Ok(sources)
}
