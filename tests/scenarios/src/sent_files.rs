//! Sent files: the client's answers to what the manager needs, and the images that hold the uploads.

use std::collections::BTreeMap;

use anyhow::Context;
use async_trait::async_trait;
use parking_lot::Mutex;
use skep_control::Documents;
use skep_proto::digest::Digest;
use skep_proto::model::sent_files::{Ask, Content, Entry, Listing, Tracking, VolumeAnswer, repository};
use skep_proto::model::stack::wanted::checkout::{Checkout, PathKind};
use skep_stack::files::{Need, Nodes, Tree};
use skep_stack::{Answer, Request, StackError};

use crate::shell::{Output, Shell};

/// Requests for one apply, as the client allows them.
const MAX_ROUNDS: usize = 10;

/// The text of each file by its name below a mounted path. A mounted file has the empty name.
type Texts = BTreeMap<String, String>;

/// The uploads by their images. Every node has all of them.
#[derive(Default)]
pub struct Uploads(Mutex<BTreeMap<String, Upload>>);

struct Upload {
    listing: Listing,
    texts: Texts,
}

#[async_trait]
impl Nodes for Uploads {
    /// The volumes of a scenario hold no files, so the manager compares with what was sent last.
    async fn ask(&self, _: &Tree, _: &Ask) -> Vec<Result<VolumeAnswer, String>> {
        Vec::new()
    }

    async fn fetch(&self, image: &str) -> bool {
        self.0.lock().contains_key(image)
    }

    async fn listing(&self, image: &str) -> Option<Listing> {
        self.0.lock().get(image).map(|upload| upload.listing.clone())
    }

    async fn replicate(&self, _: &str) -> Result<(), String> {
        Ok(())
    }
}

impl Shell {
    /// Notes which of the mounted paths exist.
    pub fn find_paths(&self, checkout: &mut Checkout) {
        for (path, found) in &mut checkout.paths {
            let texts = self.texts_at(path);
            if texts.contains_key("") {
                found.kind = PathKind::File;
            } else if !texts.is_empty() {
                found.kind = PathKind::Directory;
            }
        }
    }

    /// Repeats a request until the manager needs nothing more of its files.
    pub async fn submit(&self, mut request: Request) -> Result<Answer, StackError> {
        let is_commit = request.wanted.checkout.as_ref().is_some_and(|checkout| checkout.is_commit);
        let tracking = if is_commit { Tracking::Tracked } else { Tracking::Untracked };
        let mut read = BTreeMap::<String, Texts>::new();
        for _ in 0..MAX_ROUNDS {
            let answer = self.stacks.apply(request.clone()).await?;
            if answer.needs.is_empty() {
                return Ok(answer);
            }
            for (path, need) in answer.needs {
                let texts = read.entry(path.clone()).or_insert_with(|| self.texts_at(&path));
                if let Need::Id { nested } = &need {
                    texts.retain(|name, _| nested.iter().all(|other| below(other, name).is_none()));
                }
                let listing = listing_of(texts, tracking);
                let offer = request.offers.paths.entry(path).or_default();
                match need {
                    Need::Id { .. } => offer.id = listing.id().to_string(),
                    Need::Tracked { .. } => offer.listing = Some(listing),
                    Need::History { .. } => offer.were_tracked = Some(false),
                    Need::Upload { .. } => {
                        offer.image = format!("{}@{}", repository(&self.stack()), Digest::of(&listing.encode()));
                        self.uploads.0.lock().insert(offer.image.clone(), Upload { listing, texts: texts.clone() });
                    }
                }
            }
        }
        Err(StackError::Invalid("the manager keeps asking for files".into()))
    }

    /// The files that were sent for a ready task, by their paths in its container.
    pub fn sent_to(&self, service: &str) -> anyhow::Result<Output> {
        let state = self.cluster.state();
        let tasks = state.tasks_of(state.service_named(service).context("there is no such service")?.id);
        let task = tasks.iter().find(|task| task.is_ready()).context("it has no ready task")?;
        let uploads = self.uploads.0.lock();
        let mut lines = Vec::new();
        for mount in &task.spec.containers[0].mounts {
            let Some(files) = mount.sent_files() else { continue };
            for part in files.parts.iter().filter(|part| !part.image.is_empty()) {
                let upload = uploads.get(&part.image).with_context(|| format!("{} was not uploaded", part.path))?;
                for (name, text) in &upload.texts {
                    let mut segments = vec![mount.target.as_str(), part.at.as_str(), name.as_str()];
                    segments.retain(|segment| !segment.is_empty());
                    lines.push(format!("{}: {}", segments.join("/"), text.trim_end()));
                }
            }
        }
        Ok(lines)
    }

    fn texts_at(&self, path: &str) -> Texts {
        if path == "." {
            return self.files.clone();
        }
        let root = path.strip_prefix("./").unwrap_or(path);
        self.files.iter().filter_map(|(name, text)| Some((below(root, name)?.to_owned(), text.clone()))).collect()
    }
}

/// The rest of `name` below `root`, which is empty for `root` itself.
fn below<'a>(root: &str, name: &'a str) -> Option<&'a str> {
    let rest = name.strip_prefix(root)?;
    if rest.is_empty() { Some(rest) } else { rest.strip_prefix('/') }
}

fn listing_of(texts: &Texts, tracking: Tracking) -> Listing {
    let entry = |content, mode| Entry { content, mode, uid: 0, gid: 0, mtime: 0, tracking };
    let mut entries = BTreeMap::from([(Vec::new(), entry(Content::Directory, 0o755))]);
    for (name, text) in texts {
        for (end, _) in name.match_indices('/') {
            entries.insert(name.as_bytes()[..end].to_vec(), entry(Content::Directory, 0o755));
        }
        let content = Content::File { size: text.len() as u64, digest: Digest::of(text.as_bytes()) };
        entries.insert(name.clone().into_bytes(), entry(content, 0o644));
    }
    Listing(entries)
}
