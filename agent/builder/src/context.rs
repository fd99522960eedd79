//! The places that a build reads files from: the client's folders, stages, images and web servers.

use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};

use bytes::Bytes;
use skep_archive::{feed, open_folder};
use skep_backend::build::{
    BuildError, BuildErrorKind, BuildRequest, ClientFiles, Context, ContextKey, NoCache, Selection,
};
use skep_backend::image_transfer::Archive;
use skep_dockerfile::{Dockerfile, Kind, MAX_SIZE, paths_of};
use skep_engine::images::{Platform, Reference};
use skep_proto::git::GitAddress;
use skep_proto::glob::Ignore;
use skep_proto::text::decode;

use super::errors::invalid;
use super::kept_context::KeptContext;
use super::repository::{self, Repository};
use super::stage::Build;
use super::state::State;
use super::work_dir::WorkDir;
use super::{blocking, errors};
use crate::files::{Cache, Folder, is_archive, unpack_context};
use crate::web::download;

/// Limit on a `.dockerignore` in bytes.
const MAX_IGNORE: usize = 1 << 20;
/// Bytes between two reports of the progress.
const REPORTED: u64 = 1 << 20;
/// BuildKit's name of the progress.
const TRANSFER: &str = "transferring context:";
/// Kind of the records of client folders in the cache.
pub const LOCAL: &str = "source.local";
/// Build argument that leaves `.git` in a context from a repository, as with BuildKit.
const KEEP_GIT: &str = "BUILDKIT_CONTEXT_KEEP_GIT_DIR";

/// Files that `COPY` and mounts take.
#[derive(Clone)]
pub enum Files {
    Folder(Arc<ContextFolder>),
    /// A stage, an image, or the result of another build.
    Layers(Arc<State>),
}

/// A folder on this node.
pub struct ContextFolder {
    pub path: PathBuf,
    /// What is left out though it is there.
    pub ignore: Ignore,
    /// Keeps a folder of the cache.
    _kept: Option<Folder>,
}

impl ContextFolder {
    fn plain(path: PathBuf) -> Arc<Self> {
        Arc::new(Self { path, ignore: Ignore::default(), _kept: None })
    }
}

/// The main context, as far as it was received.
#[derive(Default)]
pub struct Received {
    folder: Option<Arc<ContextFolder>>,
    /// Sorted; empty for everything.
    include: Vec<String>,
}

/// The Dockerfile with what belongs to it.
pub struct Definition {
    pub name: String,
    pub source: Bytes,
    /// Lines of the `.dockerignore`.
    pub exclude: Vec<String>,
    /// The context that was fetched to find the Dockerfile in it.
    pub fetched: Option<Arc<ContextFolder>>,
}

/// Finds the Dockerfile and the `.dockerignore`.
pub async fn definition(request: &BuildRequest, work: &Path) -> Result<Definition, BuildError> {
    let BuildRequest { dockerfile: wanted, dockerfile_source: source, context, .. } = request;
    let mut fetched = None;
    let files = match (source, context) {
        (Some(files), _) | (None, Context::Client(files)) => files.clone(),
        (None, Context::Url(url)) => {
            let folder = fetch_context(request, url, &work.join("remote")).await?;
            let files: Arc<dyn ClientFiles> = Arc::new(LocalFolder { path: folder.path.clone(), owner: Owner::Build });
            fetched = Some(folder);
            files
        }
        _ => return Err(invalid("no Dockerfile: the build has neither a context nor a Dockerfile of its own")),
    };
    let names = if wanted.is_empty() { vec!["Dockerfile", "dockerfile"] } else { vec![wanted.as_str()] };
    for name in &names {
        let Some(source) = files.read(name, MAX_SIZE).await? else { continue };
        let mut ignore_name = format!("{name}.dockerignore");
        let mut exclude = files.read(&ignore_name, MAX_IGNORE).await?;
        if let (None, Context::Client(files)) = (&exclude, context) {
            ignore_name = ".dockerignore".to_owned();
            exclude = files.read(&ignore_name, MAX_IGNORE).await?;
        }
        let exclude = patterns(&ignore_name, &exclude.unwrap_or_default())?;
        return Ok(Definition { name: (*name).to_owned(), source, exclude, fetched });
    }
    let text = format!("failed to read dockerfile: open {}: no such file or directory", names[0]);
    Err(BuildError::new(BuildErrorKind::NotFound, text))
}

/// The patterns in the ignore file with this name.
fn patterns(name: &str, content: &[u8]) -> Result<Vec<String>, BuildError> {
    let text = decode(content).map_err(|why| invalid(format!("{name}: {why}")))?;
    Ok(Ignore::lines(&text))
}

/// Unpacks the archive of a client's folder.
pub async fn receive(root: &Path, archive: Archive) -> Result<Arc<dyn ClientFiles>, BuildError> {
    let failed = |error| errors::io("making a directory for the context", &error);
    let work = Arc::new(WorkDir::new(root).map_err(failed)?);
    let folder = work.folder("fs").map_err(failed)?;
    unpack(archive, folder, Owner::Work { _dir: work }).await
}

/// Unpacks it into the cache, unless another build uses the copy there.
pub async fn keep(
    root: &Path,
    cache: &Cache,
    archive: Archive,
    key: &ContextKey,
) -> Result<Arc<dyn ClientFiles>, BuildError> {
    let Some(kept) = open_kept(root, cache, key).await? else { return receive(root, archive).await };
    let failed = |error| errors::io("keeping the context", &error);
    kept.clear().map_err(failed)?;
    let files = unpack(archive, kept.files(), Owner::Cache(kept.clone())).await?;
    kept.confirm(key).map_err(failed)?;
    Ok(files)
}

pub async fn kept(root: &Path, cache: &Cache, key: &ContextKey) -> Result<Option<Arc<dyn ClientFiles>>, BuildError> {
    let Some(kept) = open_kept(root, cache, key).await?.filter(|kept| kept.has(key)) else { return Ok(None) };
    Ok(Some(Arc::new(LocalFolder { path: kept.files(), owner: Owner::Cache(kept) })))
}

async fn open_kept(root: &Path, cache: &Cache, key: &ContextKey) -> Result<Option<Arc<KeptContext>>, BuildError> {
    let root = root.to_owned();
    let cache = cache.clone();
    let key = key.clone();
    let failed = |error| errors::io("making the folder of the context", &error);
    Ok(blocking(move || KeptContext::open(&root, &cache, &key).map_err(failed)).await?.map(Arc::new))
}

async fn unpack(archive: Archive, folder: PathBuf, owner: Owner) -> Result<Arc<dyn ClientFiles>, BuildError> {
    let into = folder.clone();
    let held = owner.clone();
    let unpacked = feed(archive, |reader| {
        blocking(move || {
            let unpacked = unpack_context(reader, &into).map_err(|error| errors::archive(&error));
            // Released only now if the client has left.
            drop(held);
            unpacked
        })
    });
    unpacked.await?;
    Ok(Arc::new(LocalFolder { path: folder, owner }))
}

/// A folder of this node as a client's.
struct LocalFolder {
    path: PathBuf,
    owner: Owner,
}

/// What keeps a folder.
#[derive(Clone)]
enum Owner {
    Build,
    Work { _dir: Arc<WorkDir> },
    Cache(Arc<KeptContext>),
}

#[async_trait::async_trait]
impl ClientFiles for LocalFolder {
    async fn read(&self, path: &str, limit: usize) -> Result<Option<Bytes>, BuildError> {
        let root = self.path.clone();
        let path = path.to_owned();
        blocking(move || {
            let failed = |error| errors::io(&format!("reading {path}"), &error);
            let place = skep_archive::resolve(&open_folder(&root).map_err(failed)?, path.as_bytes());
            let Some(node) = place.map_err(failed)?.node else { return Ok(None) };
            if usize::try_from(node.stat().st_size).unwrap_or(usize::MAX) > limit {
                return Err(invalid(format!("{path} is larger than {} KiB", limit >> 10)));
            }
            let mut text = Vec::new();
            let mut file = node.read().map_err(failed)?;
            std::io::Read::read_to_end(&mut file, &mut text).map_err(failed)?;
            Ok(Some(text.into()))
        })
        .await
    }

    async fn copy(
        &self,
        _selected: &Selection,
        _into: &Path,
        _received: &(dyn Fn(u64) + Send + Sync),
    ) -> Result<(), BuildError> {
        Err(BuildError::new(BuildErrorKind::Internal, "a folder of this node is not copied"))
    }

    fn folder(&self) -> Option<PathBuf> {
        Some(self.path.clone())
    }

    fn note_whole_use(&self) {
        if let Owner::Cache(kept) = &self.owner {
            kept.note_whole_use();
        }
    }
}

/// What the stages that are built take from the context: sources of `COPY`, `ADD` and mounts. Empty for everything.
pub fn wanted_paths(file: &Dockerfile, stages: &[usize]) -> Vec<String> {
    let mut paths = Vec::new();
    for instruction in stages.iter().flat_map(|stage| &file.stages[*stage].instructions) {
        paths.extend(paths_of(&instruction.kind, file.escape));
    }
    paths.sort_unstable();
    paths.dedup();
    if paths.iter().any(String::is_empty) { Vec::new() } else { paths }
}

/// The name of a stage or image as contexts are compared: without the default registry and tag.
fn context_name(name: &str) -> String {
    let familiar =
        name.parse::<Reference>().map_or_else(|_| name.to_ascii_lowercase(), |reference| reference.familiar());
    familiar.trim_suffix(":latest").to_owned()
}

impl Build<'_> {
    /// The files that `--from=NAME` means; empty for the context.
    pub async fn files(&self, from: &str, stage: usize, lines: (u32, u32), kind: &Kind) -> Result<Files, BuildError> {
        if from.is_empty() {
            return self.main_context(paths_of(kind, self.file.escape)).await.map(Files::Folder);
        }
        if let Some(found) = self.named(from, "").await? {
            return Ok(found);
        }
        if let Some(found) = self.file.source(from, stage, lines).map_err(|error| self.at(error))? {
            return Ok(Files::Layers(self.stage(found).await?));
        }
        self.image(from, "").await.map(|state| Files::Layers(Arc::new(state)))
    }

    /// The `--build-context` of this name, with its key. One for the platform comes before one for all.
    pub fn context_for(&self, name: &str, platform: &str) -> Option<(&String, &Context)> {
        let name = context_name(name);
        let wanted = self.platform(platform).ok();
        let ranked = self.request.contexts.iter().filter_map(|(key, context)| {
            let (known, only) = key.split_once("::").map_or((&key[..], None), |(known, only)| (known, Some(only)));
            let fits = only.is_none_or(|only| only.parse::<Platform>().ok() == wanted);
            (fits && context_name(known) == name).then_some((only.is_some(), (key, context)))
        });
        ranked.max_by_key(|(is_specific, _)| *is_specific).map(|(_, found)| found)
    }

    /// What `--build-context` gives this name. `platform` is that of `FROM`, or empty.
    pub async fn named(&self, name: &str, platform: &str) -> Result<Option<Files>, BuildError> {
        let Some((key, context)) = self.context_for(name, platform) else { return Ok(None) };
        let key = (key.clone(), platform.to_owned());
        let cell = self.named.lock().entry(key).or_default().clone();
        let found = cell.get_or_try_init(|| async {
            Ok::<_, BuildError>(match context {
                Context::Empty => Files::Folder(ContextFolder::plain(self.folder("empty")?)),
                Context::Client(files) => {
                    let ignore = files.read(".dockerignore", MAX_IGNORE).await?;
                    let exclude =
                        patterns(&format!(".dockerignore of the context {name}"), &ignore.unwrap_or_default())?;
                    let title = format!("[context {name}] load from client");
                    Files::Folder(self.receive(files, &title, self.selection(Vec::new(), exclude)).await?)
                }
                Context::Url(url) => Files::Folder(fetch_context(&self.request, url, &self.unique("named")?).await?),
                Context::Image(reference) => {
                    let reference = reference.trim_prefix("docker-image://");
                    Files::Layers(Arc::new(self.image(reference, platform).await?))
                }
                Context::Built(all) => {
                    let wanted = self.platform(platform)?;
                    let exact =
                        all.iter().find(|built| built.platform.parse::<Platform>().is_ok_and(|has| has == wanted));
                    let built = if all.len() == 1 { all.first() } else { exact };
                    let missing =
                        || invalid(format!("the target that is the context {name} is not built for {wanted}"));
                    Files::Layers(super::result::state_of(built.ok_or_else(missing)?)?)
                }
            })
        });
        found.await.cloned().map(Some)
    }

    fn selection(&self, include: Vec<String>, exclude: Vec<String>) -> Selection {
        Selection { include, exclude, is_fresh: self.request.no_cache != NoCache::No }
    }

    /// The context with at least these paths.
    async fn main_context(&self, paths: Vec<String>) -> Result<Arc<ContextFolder>, BuildError> {
        let mut received = self.received.lock().await;
        let is_covered =
            received.include.is_empty() || paths.iter().all(|path| received.include.binary_search(path).is_ok());
        if is_covered && let Some(folder) = received.folder.as_ref() {
            return Ok(folder.clone());
        }
        let mut include = self.wanted.clone();
        if received.folder.is_some() || paths.iter().any(|path| include.binary_search(path).is_err()) {
            // An instruction of the base image.
            include.clear();
        }
        let selection = self.selection(include.clone(), self.exclude.clone());
        let folder = match &self.request.context {
            Context::Client(files) => self.receive(files, "[internal] load build context", selection).await?,
            Context::Url(url) => match &self.fetched {
                Some(folder) => folder.clone(),
                None => fetch_context(&self.request, url, &self.unique("remote")?).await?,
            },
            Context::Empty => ContextFolder::plain(self.folder("empty")?),
            Context::Image(_) | Context::Built(_) => {
                return Err(invalid("an image cannot be the main context: give it a name with --build-context"));
            }
        };
        *received = Received { folder: Some(folder.clone()), include };
        Ok(folder)
    }

    /// Gets the selected files of the client.
    async fn receive(
        &self,
        files: &Arc<dyn ClientFiles>,
        title: &str,
        selection: Selection,
    ) -> Result<Arc<ContextFolder>, BuildError> {
        if let Some(path) = files.folder() {
            if selection.include.is_empty() {
                files.note_whole_use();
            }
            // The client has applied the patterns, but always sends the two files that it needs itself.
            let all = Ignore::new(&selection.exclude).map_err(|error| invalid(format!(".dockerignore: {error}")))?;
            let own = [".dockerignore".to_owned(), self.name.clone()];
            let excluded: Vec<String> = own.into_iter().filter(|name| all.excludes(name.as_bytes())).collect();
            let ignore = Ignore::new(&excluded).map_err(|error| invalid(error.to_string()))?;
            return Ok(Arc::new(ContextFolder { path, ignore, _kept: None }));
        }
        let step = self.reporter.step(title, Vec::new());
        let kept = match files.identity() {
            Some(identity) => {
                let cache = self.builder.cache().clone();
                let found = blocking(move || {
                    let found = cache.folder(LOCAL, &identity, "local source for context");
                    found.map_err(|error| errors::io("making the folder of the context", &error))
                });
                // Another build may be changing it.
                Some(found.await?).filter(|(_, is_shared)| !is_shared).map(|(folder, _)| folder)
            }
            None => None,
        };
        let path = match &kept {
            Some(folder) => folder.path.clone(),
            None => self.unique("context")?,
        };
        let total = AtomicU64::new(0);
        let received = |bytes| {
            let before = total.fetch_add(bytes, Ordering::Relaxed);
            if before / REPORTED != (before + bytes) / REPORTED {
                step.progress(TRANSFER, before + bytes, false);
            }
        };
        let copied = files.copy(&selection, &path, &received).await;
        step.progress(TRANSFER, total.load(Ordering::Relaxed), true);
        step.end_with(copied)?;
        Ok(Arc::new(ContextFolder { path, ignore: Ignore::default(), _kept: kept }))
    }

    /// A new directory of this build.
    pub fn unique(&self, name: &str) -> Result<PathBuf, BuildError> {
        let number = self.numbers.fetch_add(1, Ordering::Relaxed);
        self.folder(&format!("{name}-{number}"))
    }

    pub fn folder(&self, name: &str) -> Result<PathBuf, BuildError> {
        self.work.folder(name).map_err(|error| errors::io("making a directory of the build", &error))
    }
}

/// Fetches a context: a git repository, an archive, or a text that is the Dockerfile.
async fn fetch_context(request: &BuildRequest, url: &str, into: &Path) -> Result<Arc<ContextFolder>, BuildError> {
    if GitAddress::is_git(url) {
        let keeps_git = request.is_set(KEEP_GIT);
        let wanted = Repository { url, commit: "", keeps_git };
        return repository::fetch(&request.client, &wanted, into).await.map(ContextFolder::plain);
    }
    let (file, _) = download(url, into).await?;
    let into = into.to_owned();
    blocking(move || {
        let failed = |error| errors::io("reading the downloaded context", &error);
        let folder = into.join("fs");
        std::fs::create_dir(&folder).map_err(failed)?;
        let node = open_folder(&into).map_err(failed)?;
        let name = file.file_name().unwrap_or_default().as_encoded_bytes().to_vec();
        let found = skep_archive::Node::open(&node, &name).map_err(|error| failed(error.into()))?;
        if is_archive(&found) {
            let content = std::io::BufReader::new(found.read().map_err(failed)?);
            unpack_context(content, &folder).map_err(|error| errors::archive(&error))?;
        } else {
            std::fs::rename(&file, folder.join("Dockerfile")).map_err(failed)?;
        }
        Ok(ContextFolder::plain(folder))
    })
    .await
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_client_is_asked_for_what_the_instructions_read() {
        let wanted =
            |lines: &str| wanted_paths(&Dockerfile::parse(format!("FROM a\n{lines}").as_bytes()).unwrap(), &[0]);
        assert_eq!(wanted("COPY \"a\" ./b/../c* /\nRUN --mount=source=app/[id],target=/m x"), ["a", "app", "c*"]);
        assert_eq!(wanted("COPY a $B /"), Vec::<String>::new());
    }

    #[test]
    fn names_of_contexts_are_compared_as_references() {
        assert_eq!(["docker.io/library/busybox:latest", "busybox", "BusyBox"].map(context_name), ["busybox"; 3]);
        assert_eq!(context_name("docker.io/team/app:1"), "team/app:1");
    }
}
