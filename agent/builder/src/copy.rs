//! `COPY`, `ADD` and `WORKDIR`.

use std::fs;
use std::io;
use std::path::Path;
use std::sync::Arc;
use std::sync::atomic::AtomicBool;

use parking_lot::Mutex;
use skep_archive::ArchiveError;
use skep_backend::build::{BuildError, BuildErrorKind};
use skep_dockerfile::{Copy, Heredoc, Instruction, is_remote};
use skep_engine::images::LayerWriter;
use skep_engine::runtime::merged::Merged;
use skep_engine::runtime::rootfs::OverlayApi;
use skep_proto::git::GitAddress;

use super::context::Files;
use super::copy_work::{Cancel, CopyStep, CopyWork, Failure, Input, Root, finish_file, sha256};
use super::errors::invalid;
use super::repository::{self, Repository};
use super::stage::Build;
use super::state::{Layers, State};
use super::step::Made;
use super::work_dir::mount_point;
use super::{blocking, errors};
use crate::files::{Fingerprint, Unkeyed, fixed_owner, make_directories, owner};
use crate::web::download;

impl Build<'_> {
    /// `COPY` and `ADD`.
    pub(super) async fn copy(
        &self,
        state: &State,
        stage: usize,
        instruction: &Instruction,
        copy: &Copy,
    ) -> Result<Made, BuildError> {
        let expand = |text: &str| self.expander.word(text, &|name: &str| state.value(name)).map_err(invalid);
        let exclude = copy.exclude.iter().map(|pattern| expand(pattern)).collect::<Result<Vec<_>, _>>()?;
        let path = expand(&copy.target)?;
        let chown = expand(&copy.chown)?;
        let chmod = expand(&copy.chmod)?;
        let checksum = expand(&copy.checksum)?;
        let is_heredoc = |word: &&String| copy.heredocs.iter().any(|heredoc| heredoc.word == **word);
        let mut patterns = Vec::new();
        for source in copy.sources.iter().filter(|source| !is_heredoc(source)) {
            patterns.push(expand(source)?);
        }
        let urls = patterns.extract_if(.., |path| copy.is_add && is_remote(path));
        let (repositories, urls): (Vec<String>, Vec<String>) = urls.partition(|url| GitAddress::is_git(url));
        if !checksum.is_empty() && urls.len() + repositories.len() != 1 {
            return Err(invalid("checksum requires a single source with a URL"));
        }
        let images = self.builder.images();
        let mut inputs = Vec::new();
        if !patterns.is_empty() {
            let root = match self.files(&copy.from, stage, instruction.lines, &instruction.kind).await? {
                Files::Folder(folder) => Root::Folder(Unkeyed((folder.path.clone(), folder.ignore.clone()))),
                Files::Layers(other) => Root::Layers(other.layers(images)),
            };
            inputs.push(Input { root, patterns });
        }
        if self.request.steps.forbids_downloads && !(urls.is_empty() && repositories.is_empty()) {
            return Err(errors::invalid("this client's ADD takes no addresses: download with RUN"));
        }
        for url in &repositories {
            let wanted = Repository { url, commit: &checksum, keeps_git: copy.keep_git_dir };
            let tree = repository::fetch(&self.request.client, &wanted, &self.unique("repository")?).await?;
            inputs.push(Input::folder(tree, vec!["/".to_owned()]));
        }
        if !copy.heredocs.is_empty() || !urls.is_empty() {
            let folder = self.unique("sources")?;
            for heredoc in &copy.heredocs {
                self.write_heredoc(state, heredoc, &folder).await?;
            }
            for url in &urls {
                self.fetch(url, &checksum, &folder).await?;
            }
            inputs.push(Input::folder(folder, vec!["*".to_owned()]));
        }
        // Names of users are in the layers below.
        let is_linked = copy.link && (chown.is_empty() || fixed_owner(&chown).is_some());
        let step = CopyStep {
            below: if is_linked { Layers::default() } else { state.layers(images) },
            target: state.absolute(&path),
            is_directory: matches!(path.rsplit('/').next(), Some("" | ".")),
            chown,
            chmod,
            exclude,
            parents: copy.parents,
            keeps_owner: inputs.iter().any(|input| matches!(input.root, Root::Layers(_))),
            // Downloaded archives are unpacked only on request.
            unpacks: copy.is_add && copy.unpack.unwrap_or(urls.is_empty() && repositories.is_empty()),
            classic: self.request.client.is_classic().then_some(if copy.is_add { "ADD" } else { "COPY" }),
            latest: self.latest,
        };
        let work = CopyWork {
            step,
            inputs,
            mount_point: mount_point(&self.builder.builds.0.root),
            work: self.unique("layer")?,
            known: self.builder.builds.0.known.clone(),
            _held: self.work.clone(),
        };
        self.copy_cached(state, &instruction.text, work).await
    }

    /// Finds the layer in the cache, first by what the instruction says and then by the content of its sources, or makes
    /// it.
    async fn copy_cached(&self, state: &State, text: &str, work: CopyWork) -> Result<Made, BuildError> {
        let mut keys: Vec<String> = work.key_by_definition().into_iter().collect();
        if let Some(found) = self.cached(state, &keys).await {
            return Ok(found);
        }
        let is_cancelled = Arc::new(AtomicBool::new(false));
        let _cancel = Cancel(is_cancelled.clone());
        let reading = work.clone();
        let cancelled = is_cancelled.clone();
        keys.push(blocking(move || reading.key_by_content(&cancelled)).await?);
        let _alone = self.builder.builds.0.steps.lock(keys[keys.len() - 1].clone()).await;
        if let Some(found) = self.cached(state, &keys).await {
            return Ok(found);
        }
        let failure = Arc::new(Mutex::new(None));
        let reported = failure.clone();
        let writer: LayerWriter = Box::new(move |out| {
            work.write(out, &is_cancelled).map_err(|error| match error {
                Failure::Archive(error) => error,
                Failure::Build(error) => {
                    let text = error.text.clone();
                    *reported.lock() = Some(error);
                    ArchiveError::Io(io::Error::other(text))
                }
            })
        });
        let made = self.add_layer(state, keys, text, writer).await;
        let failure = failure.lock().take();
        made.map_err(|error| failure.unwrap_or(error))
    }

    /// Makes directories that belong to `user`; `None` if all of them exist.
    pub(super) async fn make_directories(
        &self,
        state: &State,
        paths: Vec<String>,
        user: String,
        text: &str,
    ) -> Result<Option<Made>, BuildError> {
        let step = (state.layers(self.builder.images()), paths, user, self.latest);
        let key = Fingerprint::of("directories", &step).finish();
        if let Some(found) = self.cached(state, std::slice::from_ref(&key)).await {
            return Ok(Some(found));
        }
        let (below, paths, user, _) = step;
        let at = self.now();
        let mount_point = mount_point(&self.builder.builds.0.root);
        let known = below.clone();
        let given = paths.clone();
        let place = mount_point.clone();
        let exists = blocking(move || {
            let lower = Merged::open(&known.folders.0, &place, OverlayApi::default());
            let lower = lower.map_err(|error| errors::io("opening the layers", &error))?;
            let mut places = given.iter().map(|path| skep_archive::resolve(&lower.root, path.as_bytes()));
            Ok::<_, BuildError>(
                places.all(|place| place.is_ok_and(|place| place.node.is_some_and(|node| node.is_dir()))),
            )
        });
        if exists.await? {
            return Ok(None);
        }
        let writer: LayerWriter = Box::new(move |out| {
            let lower = Merged::open(&below.folders.0, &mount_point, OverlayApi::default())?;
            let owner = (!user.is_empty()).then(|| owner(&lower, &user).unwrap_or_default());
            make_directories(&lower, &paths, owner, at, out)
        });
        self.add_layer(state, vec![key], text, writer).await.map(Some)
    }

    async fn write_heredoc(&self, state: &State, heredoc: &Heredoc, folder: &Path) -> Result<(), BuildError> {
        let mut text = heredoc.text();
        if heredoc.is_expanded {
            let expanded = self.expander.text(&text, &|name: &str| state.value(name));
            text = expanded.map_err(invalid)?;
        }
        if heredoc.name.contains('/') || matches!(heredoc.name.as_str(), "." | "..") {
            let text = format!("{:?} cannot be the name of a file", heredoc.name);
            return Err(BuildError::new(BuildErrorKind::Invalid, text));
        }
        let path = folder.join(&heredoc.name);
        let at = self.now();
        blocking(move || {
            let written = fs::write(&path, text).and_then(|()| finish_file(&path, 0o644, at));
            written.map_err(|error| errors::io("writing a heredoc", &error))
        })
        .await
    }

    async fn fetch(&self, url: &str, checksum: &str, folder: &Path) -> Result<(), BuildError> {
        let (path, modified) = download(url, folder).await?;
        let checksum = checksum.to_owned();
        let url = url.to_owned();
        blocking(move || {
            let failed = |error| errors::io("reading a download", &error);
            if !checksum.is_empty() {
                let found = sha256(&path).map_err(failed)?;
                if checksum != found {
                    let text = format!("digest mismatch for {url}: {found}, expected: {checksum}");
                    return Err(BuildError::new(BuildErrorKind::Invalid, text));
                }
            }
            finish_file(&path, 0o600, modified).map_err(failed)
        })
        .await
    }
}
