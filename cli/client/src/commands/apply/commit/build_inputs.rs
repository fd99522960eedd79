//! A hash of what a build reads: its options, its Dockerfile, and the files that the Dockerfile copies or mounts.

use std::fs;
use std::os::unix::ffi::OsStrExt;
use std::os::unix::fs::PermissionsExt;
use std::path::{Path, PathBuf};

use anyhow::Context;
use skep_dockerfile::{Dockerfile, Kind, is_remote, paths_of};
use skep_manifest::stack::ImageBuild;
use skep_proto::digest::{Digest, Hasher};
use skep_proto::glob::{Glob, Ignore};
use skep_proto::model::stack::rights::{Right, RightKind, Rights};
use skep_proto::reference::Parts;

use crate::commands::build::ignored;

pub struct BuildInputs {
    /// The hash covers all that decides the image, except the content of base images.
    pub is_fixed: bool,
    /// What the build needs beyond the limit of a stack.
    pub rights: Rights,
    /// Of the options and the Dockerfile.
    recipe: Hasher,
    /// The words that may name an image.
    images: Vec<String>,
    /// `None` for a remote one.
    context: Option<(PathBuf, Ignore)>,
    /// See [`paths_of`].
    patterns: Vec<String>,
}

impl BuildInputs {
    /// `names` are those of the image.
    pub fn read(build: &ImageBuild, names: &[String]) -> anyhow::Result<Self> {
        #[rustfmt::skip]
        let ImageBuild {
            context, dockerfile, dockerfile_inline, args, labels, target, network, shm_size, hosts, no_cache, pull,
            platforms, contexts, tags: _, has_image: _,
        } = build;
        let mut this = Self {
            is_fixed: !(*no_cache || *pull || build.is_remote()),
            rights: Rights::new(),
            recipe: Hasher::default(),
            images: args.clone(),
            context: None,
            patterns: Vec::new(),
        };
        let options =
            serde_json::json!([names, context, dockerfile, args, labels, target, network, shm_size, hosts, platforms]);
        add(&mut this.recipe, options.to_string().as_bytes());
        this.add_network(network);
        if build.is_remote() || !hosts.is_empty() {
            this.rights.insert(Right::downloads());
        }
        if build.is_remote() {
            return Ok(this);
        }
        let folder = Path::new(context).canonicalize().with_context(|| format!("reading {context}"))?;
        let (text, ignore) = match dockerfile_inline {
            Some(text) => (text.clone().into_bytes(), ignored(&folder, "")?),
            None => read_dockerfile(&folder, dockerfile)?,
        };
        add(&mut this.recipe, &text);
        this.context = Some((folder, ignore));
        // The build reports a mistake in it.
        if let Ok(file) = Dockerfile::parse(&text) {
            this.add_instructions(&file);
        }
        let replacements: Vec<_> = contexts.iter().filter(|(name, _)| this.names(name)).collect();
        this.images.extend(replacements.into_iter().map(|(_, image)| image.clone()));
        Ok(this)
    }

    fn add_instructions(&mut self, file: &Dockerfile) {
        self.images.extend(file.arguments.iter().filter_map(|argument| argument.default.clone()));
        self.images.extend(file.stages.iter().map(|stage| stage.image.clone()));
        for instruction in file.stages.iter().flat_map(|stage| &stage.instructions) {
            self.patterns.extend(paths_of(&instruction.kind, file.escape));
            if let Kind::Run(run) = &instruction.kind {
                self.add_network(&run.network);
                self.images.extend(run.mounts.iter().cloned());
            }
            let Kind::Copy(copy) = &instruction.kind else { continue };
            self.images.push(copy.from.clone());
            if copy.is_add && copy.sources.iter().any(|source| is_remote(source)) {
                self.rights.insert(Right::downloads());
            }
            // A variable may be an address too.
            let may_download =
                copy.is_add && copy.sources.iter().any(|source| is_remote(source) || source.contains('$'));
            self.is_fixed &= !may_download || !copy.checksum.is_empty();
        }
    }

    fn add_network(&mut self, name: &str) {
        if !["", "default", "none"].contains(&name) {
            self.rights.insert(Right::new(RightKind::Network, name));
        }
    }

    /// Whether the build may begin with this image, or copy from it.
    pub fn names(&self, image: &str) -> bool {
        self.images.iter().any(|word| word.contains(Parts::of(image).name))
    }

    /// Whether the Dockerfile copies or mounts the file with this absolute path.
    pub fn reads(&self, file: &Path) -> bool {
        let Some((folder, ignore)) = &self.context else { return false };
        file.strip_prefix(folder).is_ok_and(|path| !ignore.excludes(path.as_os_str().as_bytes()) && self.may_read(path))
    }

    /// For a base image that the same commit builds.
    pub fn add_base(&mut self, inputs: Digest, is_fixed: bool) {
        add(&mut self.recipe, inputs.as_bytes());
        self.is_fixed &= is_fixed;
    }

    /// With `is_whole` it covers every file of the context. Times and owners do not count: git records neither.
    pub fn hash(&self, is_whole: bool) -> anyhow::Result<Digest> {
        let mut hasher = self.recipe.clone();
        let Some((folder, ignore)) = &self.context else { return Ok(hasher.finish()) };
        let mut entries = entries(folder, ignore).with_context(|| format!("reading {}", folder.display()))?;
        // A source may lead through a link to any other file.
        let has_link = entries.iter().any(|(path, found)| found.is_symlink() && self.may_read(path));
        entries.retain(|(path, _)| is_whole || has_link || self.may_read(path));
        for (path, found) in entries {
            let whole = folder.join(&path);
            add(&mut hasher, path.as_os_str().as_bytes());
            add(&mut hasher, &found.permissions().mode().to_be_bytes());
            if found.is_symlink() {
                add(&mut hasher, whole.read_link()?.as_os_str().as_bytes());
            } else if found.is_file() {
                hasher.update(&found.len().to_be_bytes());
                std::io::copy(&mut fs::File::open(&whole)?, &mut hasher)?;
            }
        }
        Ok(hasher.finish())
    }

    /// Whether a pattern selects the path, or something above or below it.
    fn may_read(&self, path: &Path) -> bool {
        self.patterns.iter().any(|pattern| {
            let parts = pattern.split_terminator('/').take_while(|part| !part.contains("**"));
            parts.zip(path).all(|(part, name)| {
                let matches = || Glob::new(part).ok().is_none_or(|glob| glob.is_match(name.as_bytes()));
                name == part || (Glob::has_wildcard(part) && matches())
            })
        })
    }
}

/// The text, and the patterns that its build ignores.
fn read_dockerfile(folder: &Path, name: &str) -> anyhow::Result<(Vec<u8>, Ignore)> {
    let path = match name {
        "" if folder.join("Dockerfile").exists() => folder.join("Dockerfile"),
        "" => folder.join("dockerfile"),
        name => folder.join(name).canonicalize().with_context(|| format!("reading {name}"))?,
    };
    let inside = path.strip_prefix(folder).ok().and_then(Path::to_str).unwrap_or_default();
    Ok((fs::read(&path).with_context(|| format!("reading {}", path.display()))?, ignored(folder, inside)?))
}

/// What is not ignored, by its relative path and in order.
fn entries(folder: &Path, ignore: &Ignore) -> std::io::Result<Vec<(PathBuf, fs::Metadata)>> {
    let mut all = Vec::new();
    let mut open = vec![PathBuf::new()];
    while let Some(directory) = open.pop() {
        for entry in fs::read_dir(folder.join(&directory))? {
            let entry = entry?;
            let path = directory.join(entry.file_name());
            let found = entry.metadata()?;
            if found.is_dir() {
                open.push(path.clone());
            }
            if !ignore.excludes(path.as_os_str().as_bytes()) {
                all.push((path, found));
            }
        }
    }
    all.sort_by(|a, b| a.0.cmp(&b.0));
    Ok(all)
}

/// With its length, so that no two lists of parts have the same bytes.
fn add(hasher: &mut Hasher, part: &[u8]) {
    hasher.update(&(part.len() as u64).to_be_bytes());
    hasher.update(part);
}

#[cfg(test)]
mod tests {
    use super::*;

    const FILES: [&str; 4] = ["README", "a.json", "src/main", "src/ignored"];

    fn read(folder: &Path, instruction: &str) -> BuildInputs {
        fs::write(folder.join("Dockerfile"), format!("FROM base\n{instruction}\n")).unwrap();
        BuildInputs::read(&ImageBuild { context: folder.display().to_string(), ..ImageBuild::default() }, &[]).unwrap()
    }

    #[test]
    fn only_the_files_that_a_build_may_read_change_its_hash() {
        for (instruction, is_whole, expected) in [
            ("COPY ./src/ /", false, "src/main"),
            ("COPY *.json /", false, "a.json"),
            ("RUN --mount=source=src,target=/s true", false, "src/main"),
            ("COPY --from=other /src /", false, ""),
            ("COPY . /", false, "README a.json src/main"),
            ("COPY $A /", false, "README a.json src/main"),
            ("COPY link/main /", false, "README a.json src/main"),
            ("RUN true", true, "README a.json src/main"),
        ] {
            let folder = tempfile::tempdir().unwrap();
            let write = |name: &str, text: &str| fs::write(folder.path().join(name), text).unwrap();
            fs::create_dir(folder.path().join("src")).unwrap();
            std::os::unix::fs::symlink("src", folder.path().join("link")).unwrap();
            write(".dockerignore", "src/ignored");
            FILES.iter().for_each(|name| write(name, "1"));
            let hash = || read(folder.path(), instruction).hash(is_whole).unwrap();
            let counts = |name: &&str| {
                let before = hash();
                write(name, "2");
                hash() != before
            };
            assert_eq!(FILES.into_iter().filter(counts).collect::<Vec<_>>().join(" "), expected, "{instruction}");
        }
    }

    #[test]
    fn a_download_needs_a_right_and_is_repeated() {
        let folder = tempfile::tempdir().unwrap();
        let [local, remote] = ["ADD a.tar /", "ADD https://a.test/a.tar /"].map(|line| read(folder.path(), line));
        assert_ne!(local.hash(false).unwrap(), remote.hash(false).unwrap());
        assert_eq!((local.is_fixed, local.rights), (true, [].into()));
        assert_eq!((remote.is_fixed, remote.rights), (false, [Right::downloads()].into()));
    }
}
