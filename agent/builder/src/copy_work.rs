//! The work of `COPY` and `ADD` on files. Blocking.

use std::fs::{self, File, FileTimes};
use std::io;
use std::os::unix::fs::PermissionsExt;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::{Duration, UNIX_EPOCH};

use skep_archive::{ArchiveError, Node, open_folder};
use skep_backend::build::{BuildError, BuildErrorKind};
use skep_engine::runtime::merged::Merged;
use skep_engine::runtime::rootfs::OverlayApi;
use skep_proto::glob::Ignore;

use super::errors;
use super::state::Layers;
use super::work_dir::WorkDir;
use crate::files::{
    Copy, CopyTarget, Filter, Fingerprint, KnownFiles, Source, Unkeyed, Wildcards, digest, find, is_archive, owner,
};

/// Where sources are, in a form that blocking work takes along.
#[derive(Clone, Hash)]
pub enum Root {
    /// With what it has but does not offer. Only the digest of its files identifies a folder.
    Folder(Unkeyed<(PathBuf, Ignore)>),
    Layers(Layers),
}

/// Opened for the time of one blocking work.
enum Opened {
    Folder(Node),
    Layers(Merged),
}

impl Opened {
    fn node(&self) -> &Node {
        match self {
            Self::Folder(node) => node,
            Self::Layers(merged) => &merged.root,
        }
    }
}

/// Sources of one `COPY` with the place that they are in.
#[derive(Clone, Hash)]
pub struct Input {
    pub root: Root,
    pub patterns: Vec<String>,
}

impl Input {
    /// All files of a folder that the build has filled.
    pub fn folder(path: PathBuf, patterns: Vec<String>) -> Self {
        Self { root: Root::Folder(Unkeyed((path, Ignore::default()))), patterns }
    }

    fn ignore(&self) -> Ignore {
        match &self.root {
            Root::Folder(Unkeyed((_, ignore))) => ignore.clone(),
            Root::Layers(_) => Ignore::default(),
        }
    }

    fn open(&self, mount_point: &Path) -> Result<Opened, ArchiveError> {
        Ok(match &self.root {
            Root::Folder(Unkeyed((path, _))) => Opened::Folder(open_folder(path)?),
            Root::Layers(layers) => {
                Opened::Layers(Merged::open(&layers.folders.0, mount_point, OverlayApi::default())?)
            }
        })
    }

    /// The sources, in the order in which they are named.
    fn find(&self, opened: &Opened, wildcards: Wildcards) -> Result<Vec<Source>, BuildError> {
        let mut all = Vec::new();
        for pattern in &self.patterns {
            let found = find(opened.node(), pattern, wildcards, &self.ignore()).map_err(|error| match &error {
                ArchiveError::Io(cause) if cause.kind() == io::ErrorKind::NotFound => {
                    let shown = pattern.trim_start_matches('/');
                    let hint = match self.root {
                        Root::Folder(_) => "file does not exist in the build context, or .dockerignore excludes it",
                        Root::Layers(_) => "no such file or directory",
                    };
                    BuildError::new(BuildErrorKind::NotFound, format!("\"/{shown}\": not found: {hint}"))
                }
                error => errors::archive(error),
            })?;
            all.extend(found);
        }
        Ok(all)
    }
}

/// Stops blocking work when its caller is cancelled.
pub struct Cancel(pub Arc<AtomicBool>);

impl Drop for Cancel {
    fn drop(&mut self) {
        self.0.store(true, Ordering::Relaxed);
    }
}

fn go_on(is_cancelled: &AtomicBool) -> io::Result<()> {
    match is_cancelled.load(Ordering::Relaxed) {
        true => Err(io::Error::other("the build was canceled")),
        false => Ok(()),
    }
}

/// Sets mode and time of change, in seconds since the Unix epoch.
pub fn finish_file(path: &Path, mode: u32, modified: i64) -> io::Result<()> {
    let file = File::options().write(true).open(path)?;
    let at = UNIX_EPOCH + Duration::from_secs(u64::try_from(modified).unwrap_or_default());
    file.set_times(FileTimes::new().set_modified(at))?;
    file.set_permissions(fs::Permissions::from_mode(mode))
}

/// The digest of a file as `--checksum` has it.
pub fn sha256(path: &Path) -> io::Result<String> {
    let mut hasher = skep_proto::digest::Hasher::default();
    io::copy(&mut File::open(path)?, &mut hasher)?;
    Ok(hasher.finish().to_string())
}

/// What a `COPY` or `ADD` does with its sources, with all variables replaced. All of it is in the keys of its layer.
#[derive(Clone, Hash)]
#[expect(clippy::struct_excessive_bools, reason = "each is an option of the instruction")]
pub struct CopyStep {
    /// Empty with `--link`.
    pub below: Layers,
    /// Absolute.
    pub target: String,
    /// It was written as a directory.
    pub is_directory: bool,
    /// Empty without the option, as is the next one.
    pub chown: String,
    pub chmod: String,
    pub exclude: Vec<String>,
    pub parents: bool,
    /// Without `--chown`, files of images keep their owners, and those of clients belong to root.
    pub keeps_owner: bool,
    /// Archives become their files.
    pub unpacks: bool,
    /// Docker's classic builder refuses no source, and several for a target without a slash. With the instruction's name.
    pub classic: Option<&'static str>,
    /// `SOURCE_DATE_EPOCH`.
    pub latest: Option<i64>,
}

/// Everything that writing a layer needs. What decides its content belongs in `step` or `inputs`.
#[derive(Clone)]
pub struct CopyWork {
    pub step: CopyStep,
    pub inputs: Vec<Input>,
    pub mount_point: PathBuf,
    /// An empty directory.
    pub work: PathBuf,
    /// Files of contexts that earlier builds read.
    pub known: Arc<KnownFiles>,
    /// Keeps `work`.
    pub _held: Arc<WorkDir>,
}

pub enum Failure {
    Archive(ArchiveError),
    Build(BuildError),
}

impl From<ArchiveError> for Failure {
    fn from(error: ArchiveError) -> Self {
        Self::Archive(error)
    }
}

impl CopyStep {
    fn wildcards(&self) -> Wildcards {
        if self.parents { Wildcards::Paths } else { Wildcards::Names }
    }

    fn filter(&self, input: Option<&Input>) -> Result<Filter, BuildError> {
        let exclude = Ignore::new(&self.exclude).map_err(|error| errors::invalid(error.to_string()))?;
        Ok(Filter { ignore: input.map(Input::ignore).unwrap_or_default(), exclude })
    }

    fn check_count(&self, sources: usize) -> Result<(), BuildError> {
        match self.classic {
            Some(name) if sources == 0 => {
                Err(BuildError::new(BuildErrorKind::NotFound, format!("{name} failed: no source files were specified")))
            }
            Some(name) if sources > 1 && !self.is_directory => Err(errors::invalid(format!(
                "When using {name} with more than one source file, the destination must be a directory and end with a /"
            ))),
            Some(_) | None => Ok(()),
        }
    }
}

impl CopyWork {
    /// The key that needs no look at the files, if all of them are in layers.
    pub fn key_by_definition(&self) -> Option<String> {
        let is_known = self.inputs.iter().all(|input| matches!(input.root, Root::Layers(_)));
        is_known.then(|| Fingerprint::of("copy.definition", &(&self.step, &self.inputs)).finish())
    }

    /// The key by the digest of all sources.
    pub fn key_by_content(&self, is_cancelled: &AtomicBool) -> Result<String, BuildError> {
        let step = &self.step;
        let mut count = 0;
        let mut key = Fingerprint::of("copy.content", step);
        // Only the first input, the context or a stage, has something of its own to leave out.
        let filter = step.filter(self.inputs.first())?;
        for input in &self.inputs {
            let opened = input.open(&self.mount_point).map_err(|error| errors::archive(&error))?;
            let sources = input.find(&opened, step.wildcards())?;
            count += sources.len();
            // Mounted layers have other devices and inodes each time.
            let known = matches!(input.root, Root::Folder(_)).then_some(&*self.known);
            let found = digest(&sources, &filter, step.keeps_owner, known, &|| go_on(is_cancelled));
            key.add(found.map_err(|error| errors::archive(&error))?.as_bytes());
        }
        step.check_count(count)?;
        Ok(key.finish())
    }

    /// Writes the layer.
    pub fn write(&self, out: &mut dyn io::Write, is_cancelled: &AtomicBool) -> Result<(), Failure> {
        let CopyStep {
            below,
            target,
            is_directory,
            chown,
            chmod,
            exclude: _,
            parents,
            keeps_owner,
            unpacks,
            classic: _,
            latest,
        } = &self.step;
        let invalid = |text: String| Failure::Build(errors::invalid(text));
        let lower =
            Merged::open(&below.folders.0, &self.mount_point, OverlayApi::default()).map_err(ArchiveError::from)?;
        let target = CopyTarget {
            path: target.clone(),
            is_directory: *is_directory,
            owner: (!chown.is_empty()).then(|| owner(&lower, chown)).transpose().map_err(invalid)?,
            keeps_owner: *keeps_owner,
            mode: (!chmod.is_empty()).then(|| chmod.parse()).transpose().map_err(invalid)?,
            parents: *parents,
            filter: self.step.filter(self.inputs.first()).map_err(Failure::Build)?,
            latest: *latest,
        };
        let opened: Vec<Opened> =
            self.inputs.iter().map(|input| input.open(&self.mount_point)).collect::<Result<_, _>>()?;
        let mut sources = Vec::new();
        for (input, opened) in self.inputs.iter().zip(&opened) {
            sources.extend(input.find(opened, self.step.wildcards()).map_err(Failure::Build)?);
        }
        let copy = Copy { lower: &lower, target: &target, go_on: &|| go_on(is_cancelled) };
        if *unpacks && sources.iter().any(|source| is_archive(&source.node)) {
            return Ok(copy.unpack(&sources, &below.folders.0, &self.work, out)?);
        }
        Ok(copy.write(&sources, out)?)
    }
}
