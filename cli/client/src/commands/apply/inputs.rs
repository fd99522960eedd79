//! Reads the files that the user names: files, directories, patterns, standard input.

use std::collections::BTreeMap;
use std::io::Read;
use std::path::{Path, PathBuf};

use anyhow::{Context, bail, ensure};
use clap::Args;
use serde::de::IgnoredAny;
use skep_manifest::compose::dotenv;
use skep_manifest::compose::variables::EnvFile;
use skep_manifest::reader::{MOST_FILES, STANDARD_INPUT, VariableFile};
use skep_manifest::{Disk, Input, Opened, Options, Problems, yaml};
use skep_proto::model::stack::wanted::sources::{Environment, Sources};
use skep_proto::text::{decode, matches};
use skep_stack::sealed::{Vault, is_encrypted};
use skep_stack::settings::Values;

use crate::commands::project::EnvironmentFlag;

mod compose_variables;

/// Flags that choose the files of a stack
#[derive(Debug, Clone, Default, Args)]
pub struct InputFlags {
    /// Files, as with --file
    #[arg(value_name = "FILE")]
    files: Vec<PathBuf>,
    /// A file, a directory, a pattern like 'dir/*.yml', or - for standard input; may be repeated, later files override
    /// earlier ones [default: COMPOSE_FILE, else the Compose file in the current directory]
    #[arg(short, long)]
    file: Vec<PathBuf>,
    /// Name of the stack [default: COMPOSE_PROJECT_NAME, else name: in the file, else the name of its directory]
    #[arg(long)]
    stack: Option<String>,
    #[command(flatten)]
    pub environment: EnvironmentFlag,
    /// File of variables, instead of .env beside the first file; may be repeated
    #[arg(long)]
    env_file: Vec<PathBuf>,
    /// Include services of this profile; may be repeated, '*' for all
    #[arg(long)]
    pub(super) profile: Vec<String>,
    /// Create or update only this service and its dependencies; may be repeated
    #[arg(long)]
    pub(super) service: Vec<String>,
    /// Copy this relative path's folder on a node into the stack's storage; may be repeated
    #[arg(long, value_name = "PATH[=NODE:/FOLDER]")]
    pub(super) import: Vec<String>,
    /// Look up all image tags in their registries again; a tag that has moved counts as a change
    #[arg(long)]
    pub(super) pull: bool,
    #[arg(skip)]
    is_swarm: bool,
    #[arg(skip)]
    vault: Option<Vault>,
    /// The id of the commit that a deployment from git reads.
    #[arg(skip)]
    pub(super) commit: Option<String>,
}

/// Limit for all files together, in bytes.
const MAX_BYTES: usize = 8 * yaml::MOST_BYTES;

/// The real file system.
#[derive(Default)]
struct RealDisk {
    /// With the project's directory. Only a deployment from git has it.
    vault: Option<(Vault, PathBuf)>,
}

impl Disk for RealDisk {
    fn read_variables(&self, path: &Path) -> std::io::Result<VariableFile> {
        if let Some((vault, project)) = &self.vault {
            return vault.read(self, path, project);
        }
        let content = self.read(path, dotenv::MAX_BYTES)?;
        if is_encrypted(&content) {
            return Err(std::io::Error::other(
                "it is encrypted, and only a deployment from git opens it: use its original here",
            ));
        }
        Ok(VariableFile { content, ..VariableFile::default() })
    }

    fn is_executable(&self, path: &Path) -> bool {
        path.metadata().is_ok_and(|found| std::os::unix::fs::MetadataExt::mode(&found) & 0o100 != 0)
    }

    fn is_file(&self, path: &Path) -> bool {
        path.is_file()
    }

    fn read(&self, path: &Path, most: usize) -> std::io::Result<Vec<u8>> {
        if is_named_pipe(path) {
            return Err(std::io::Error::other("it is a pipe, and reading it could block forever"));
        }
        let limit = u64::try_from(most).unwrap_or(u64::MAX).saturating_add(1);
        let mut content = Vec::new();
        open(path)?.take(limit).read_to_end(&mut content)?;
        if content.len() > most { Err(std::io::ErrorKind::FileTooLarge.into()) } else { Ok(content) }
    }
}

/// The text of the files, and the options for reading them.
pub struct InputFiles {
    inputs: Vec<Input>,
    options: Options,
    disk: RealDisk,
}

impl InputFiles {
    /// Determines the name of the stack.
    pub fn open(&self) -> Opened<'_> {
        skep_manifest::open(&self.inputs, &self.options, &self.disk)
    }

    /// Adds what the cluster has for the stack. `last` are the files of its last release, whose `.env` a clone lacks.
    pub fn complete(&mut self, Values { variables, domain }: Values, last: Option<&Sources>) {
        self.options.stored = variables;
        self.options.domain = domain;
        let path = self.options.dotenv();
        let has_encrypted = self.disk.vault.is_some() && path.with_added_extension("age").exists();
        let is_missing = self.options.env_files.is_none() && !has_encrypted && path.symlink_metadata().is_err();
        self.options.earlier_dotenv =
            last.and_then(Sources::dotenv).filter(|text| is_missing && !text.is_empty()).cloned();
        if self.options.earlier_dotenv.is_some() {
            let name = Environment::dotenv(self.options.own_environment.as_ref());
            eprintln!("note: there is no {name} here, so the one of the last release is used; an empty file drops it");
        }
    }

    /// The name of production's stack, if the files are read for another environment.
    pub fn production(&self, stack: &str) -> Option<String> {
        Some(stack.strip_suffix(&self.options.own_environment.as_ref()?.name)?.strip_suffix('-')?.to_owned())
    }
}

#[derive(Debug, thiserror::Error)]
#[error("{} problem{}; nothing was changed\n{}", .0.count(), if .0.count() == 1 { "" } else { "s" }, .0)]
pub struct ReadingError(pub Problems);

/// The error for problems in files.
pub fn reading_error(problems: &Problems) -> anyhow::Error {
    ReadingError(problems.clone()).into()
}

/// The variables of files as `--env-file` reads them; later ones win.
///
/// # Errors
/// When a file cannot be read, or has mistakes.
pub fn read_variables(paths: &[PathBuf]) -> anyhow::Result<BTreeMap<String, String>> {
    let mut variables = BTreeMap::new();
    let mut problems = Problems::new();
    for path in paths {
        let file = EnvFile { path, is_raw: false, named_at: Default::default() };
        let read = file.read(&RealDisk::default(), &environment(), &mut variables, &mut problems);
        read.with_context(|| format!("reading {}", path.display()))?;
    }
    problems.warnings().iter().for_each(|line| eprintln!("warning: {line}"));
    problems.finish(variables).map_err(|problems| reading_error(&problems))
}

impl InputFlags {
    /// The flags of `docker stack deploy`.
    pub fn of_stack(stack: String, file: Vec<PathBuf>) -> Self {
        Self { file, stack: Some(stack), is_swarm: true, ..Self::default() }
    }

    /// `environment` is empty for production.
    pub fn of_repository(stack: &str, environment: &str, file: Vec<PathBuf>, vault: Vault) -> Self {
        let (stack, environment) = match stack.strip_suffix(&format!("-{environment}")) {
            Some(project) if !environment.is_empty() => (project, Some(environment.to_owned())),
            Some(_) | None => (stack, None),
        };
        let stack = Some(stack.to_owned());
        let environment = EnvironmentFlag { environment };
        Self { file, stack, environment, vault: Some(vault), ..Self::default() }
    }

    /// The flags with `-e`, if these name the stack of an environment without it. `last` is that stack's last release.
    pub(super) fn for_environment_of(&self, last: &Sources) -> Option<Self> {
        let name = last.environment.as_ref()?.name.clone();
        if self.is_swarm || self.environment.name().is_some() {
            return None;
        }
        let environment = EnvironmentFlag { environment: Some(name) };
        Some(Self { stack: Some(last.project.clone()), environment, ..self.clone() })
    }

    /// No node has the files of a repository.
    pub(super) fn is_of_repository(&self) -> bool {
        self.vault.is_some()
    }

    /// The project in the current directory.
    pub fn of_directory(environment: EnvironmentFlag) -> Self {
        Self { environment, ..Self::default() }
    }

    /// Whether the user has left it to Compose's rules which files of a directory are read.
    pub(super) fn takes_default_files(&self) -> bool {
        let Ok(shared) = self.shared() else { return false };
        match &shared[..] {
            [directory] if directory.is_dir() => true,
            _ => self.files.is_empty() && self.file.is_empty() && shared == compose_files(Path::new(".")),
        }
    }

    /// The files that all environments share, and then that of the chosen one.
    fn all(&self) -> anyhow::Result<Vec<PathBuf>> {
        let mut files = self.shared()?;
        if let Some(own) = self.own_file(&files) {
            files.retain(|file| !file.canonicalize().is_ok_and(|file| own.canonicalize().is_ok_and(|own| own == file)));
            files.push(own);
        }
        Ok(files)
    }

    /// `compose.staging.yaml` beside the first file.
    fn own_file(&self, files: &[PathBuf]) -> Option<PathBuf> {
        let environment = self.environment.own()?;
        let first = files.first()?;
        let directory = if first.is_dir() { first } else { first.parent()? };
        compose_file(directory, &format!(".{}", environment.suffix()))
    }

    /// The named files, or else those of the project in the current directory.
    fn shared(&self) -> anyhow::Result<Vec<PathBuf>> {
        let given: Vec<PathBuf> = self.files.iter().chain(&self.file).cloned().collect();
        let mut environment = self.environment();
        match &given[..] {
            [] => self.files_of_project(Path::new("."), &environment),
            [directory] if !self.is_swarm && !compose_files(directory).is_empty() => {
                if directory != Path::new(".") {
                    environment.remove("COMPOSE_FILE");
                }
                let files = self.files_of_project(directory, &environment)?;
                Ok(if files == compose_files(directory) { given } else { files })
            }
            _ => Ok(given),
        }
    }

    fn environment(&self) -> BTreeMap<String, String> {
        match &self.vault {
            Some(vault) => vault.variables.clone(),
            None => environment(),
        }
    }

    fn disk(&self, project: &Path) -> RealDisk {
        RealDisk { vault: self.vault.clone().map(|vault| (vault, project.to_owned())) }
    }

    /// # Errors
    /// When a file cannot be read, or a limit is exceeded.
    pub fn gather(&self) -> anyhow::Result<InputFiles> {
        let here = std::env::current_dir().context("finding the current directory")?;
        let mut inputs = Vec::new();
        let mut bytes = 0;
        let mut directories = Vec::new();
        for file in self.all()? {
            let is_directory = file.is_dir();
            if is_directory {
                directories.push(file.canonicalize().with_context(|| format!("reading {}", file.display()))?);
            }
            let before = inputs.len();
            for path in expand(&file)? {
                let input = read(&path, &here)?;
                // A directory of manifests may hold other files.
                if is_directory && !is_manifest(&input.text) {
                    eprintln!("warning: {} is ignored: it is not a manifest", input.name);
                    continue;
                }
                bytes += input.text.len();
                inputs.push(input);
                ensure!(bytes <= MAX_BYTES, "the files have more than {MAX_BYTES} bytes in total: apply them in parts");
                ensure!(inputs.len() <= MOST_FILES, "more than {MOST_FILES} files are given: apply them in parts");
            }
            ensure!(
                inputs.len() > before,
                "{} has no manifest: none of its files has services or kinds",
                file.display()
            );
        }
        let first = inputs.first().context("there is no file to apply")?;
        let environment = self.environment();
        let has_override = self.own_file(&self.shared()?).is_some();
        let mut options = Options {
            stack: self.stack.clone(),
            directory: first.directory.clone(),
            folders: directories,
            env_files: self.variable_files(&here, &first.directory, &environment),
            // A repository's variables come as stored ones.
            environment: if self.vault.is_some() { BTreeMap::new() } else { environment },
            profiles: self.profile.clone(),
            is_swarm: self.is_swarm,
            own_environment: self.environment.name().map(|name| Environment { name: name.to_owned(), has_override }),
            ..Options::default()
        };
        self.add_commit(&inputs, &mut options);
        let disk = self.disk(&options.directory);
        Ok(InputFiles { inputs, options, disk })
    }

    /// The files that are read, with those of variables; `-` for standard input.
    pub fn paths(&self) -> anyhow::Result<Vec<PathBuf>> {
        let mut paths = self.env_file.clone();
        for file in self.all()? {
            paths.extend(expand(&file)?);
        }
        let beside = paths.last().and_then(|path| path.parent()).map(|folder| folder.join(self.environment.dotenv()));
        paths.extend(beside);
        Ok(paths)
    }

    /// The names of the files, for the history.
    pub fn names(&self) -> Vec<String> {
        self.all().unwrap_or_default().iter().map(|f| f.display().to_string()).collect()
    }
}

/// A Compose file has at least one of these keys.
const COMPOSE_KEYS: [&str; 6] = ["services", "include", "networks", "volumes", "secrets", "configs"];

/// Whether a text looks like a manifest. Malformed text does, so that its errors are reported.
fn is_manifest(text: &str) -> bool {
    let keys: Vec<String> = match serde_json::from_str::<BTreeMap<String, IgnoredAny>>(text) {
        Ok(json) => json.into_keys().collect(),
        Err(_) if text.trim_start().starts_with('{') || serde_json::from_str::<IgnoredAny>(text).is_ok() => {
            return true;
        }
        Err(_) => {
            let top = text.lines().filter(|line| !line.starts_with([' ', '\t', '-', '#']));
            top.filter_map(|line| Some(line.split_once(':')?.0.trim_matches(['"', '\'']).to_owned())).collect()
        }
    };
    let has = |key: &str| keys.iter().any(|known| known == key);
    // A kustomization only lists manifests, which are in the same directory.
    let is_list_of_files = text.lines().any(|line| line.trim_end() == "kind: Kustomization");
    let is_kube = has("apiVersion") && has("kind") && !is_list_of_files;
    keys.is_empty() || is_kube || COMPOSE_KEYS.iter().any(|key| has(key))
}

/// The environment, without variables that are not UTF-8.
fn environment() -> BTreeMap<String, String> {
    std::env::vars_os().filter_map(|(k, v)| Some((k.into_string().ok()?, v.into_string().ok()?))).collect()
}

fn read(path: &Path, here: &Path) -> anyhow::Result<Input> {
    let (name, directory, bytes) = if path == Path::new("-") {
        (
            STANDARD_INPUT.to_owned(),
            here.to_owned(),
            read_limited(std::io::stdin().lock()).context("reading standard input")?,
        )
    } else {
        let name = path.display().to_string();
        ensure!(
            !is_named_pipe(path),
            "{name} is a pipe, and reading it could block forever: use skep apply -f - < {name}"
        );
        let file = open(path).with_context(|| format!("reading {name}"))?;
        let bytes = read_limited(file).with_context(|| format!("reading {name}"))?;
        // The path that a shell passes for `<(command)` is in no real directory.
        let whole = path.canonicalize().ok().filter(|whole| whole.is_file());
        (name, whole.and_then(|w| w.parent().map(Path::to_owned)).unwrap_or_else(|| here.to_owned()), bytes)
    };
    let text = text(&bytes).map_err(|problem| anyhow::anyhow!("{name}: {problem}"))?;
    Ok(Input { name, text, directory })
}

/// "No such file" would puzzle somebody who sees the link.
fn open(path: &Path) -> std::io::Result<std::fs::File> {
    std::fs::File::open(path).map_err(|error| match path.read_link() {
        Ok(target) if error.kind() == std::io::ErrorKind::NotFound => std::io::Error::new(
            error.kind(),
            format!("it is a link to {}, which is missing or out of reach", target.display()),
        ),
        _ => error,
    })
}

/// Whether a path is a named pipe: opening it blocks until somebody writes. The pipe of `<(command)` has a writer
/// already.
fn is_named_pipe(path: &Path) -> bool {
    use std::os::unix::fs::FileTypeExt;
    path.canonicalize().and_then(|whole| whole.metadata()).is_ok_and(|found| found.file_type().is_fifo())
}

/// Reads at most one byte more than a manifest may have.
fn read_limited(source: impl Read) -> anyhow::Result<Vec<u8>> {
    let mut bytes = Vec::new();
    source.take(u64::try_from(yaml::MOST_BYTES + 1)?).read_to_end(&mut bytes)?;
    Ok(bytes)
}

fn text(bytes: &[u8]) -> Result<String, String> {
    if bytes.len() > yaml::MOST_BYTES {
        return Err(format!("the file has more than {} bytes: split it", yaml::MOST_BYTES));
    }
    decode(bytes).map_err(|error| error.to_string())
}

/// The Compose file of a directory and its override file (Compose Specification, "Compose file").
fn compose_files(directory: &Path) -> Vec<PathBuf> {
    let Some(own) = compose_file(directory, "") else { return Vec::new() };
    std::iter::once(own).chain(compose_file(directory, ".override")).collect()
}

/// `rest` follows the stem of its name.
pub fn compose_file(directory: &Path, rest: &str) -> Option<PathBuf> {
    let names = ["compose", "docker-compose"].map(|stem| ["yaml", "yml"].map(|end| format!("{stem}{rest}.{end}")));
    names.as_flattened().iter().map(|name| directory.join(name)).find(|path| path.is_file())
}

/// Expands a directory to its Compose file, or else to all its manifests, and a pattern to the matching files.
/// Compose's default names come first, then their overrides.
fn expand(given: &Path) -> anyhow::Result<Vec<PathBuf>> {
    if given == Path::new("-") || given.is_file() {
        return Ok(vec![given.to_owned()]);
    }
    let name = given.file_name().map(|n| n.to_string_lossy().into_owned()).unwrap_or_default();
    let is_pattern = name.contains(['*', '?']);
    if given.is_dir() {
        let own = compose_files(given);
        if !own.is_empty() {
            return Ok(own);
        }
    }
    let directory = match (given.is_dir(), is_pattern) {
        (true, _) => given,
        (false, true) => given.parent().filter(|p| !p.is_empty()).unwrap_or(Path::new(".")),
        // Reading it reports that it does not exist.
        (false, false) => return Ok(vec![given.to_owned()]),
    };
    let is_wanted = |file: &str| {
        let is_manifest = [".yml", ".yaml", ".json"].iter().any(|end| file.ends_with(end)) && !file.starts_with('.');
        if is_pattern && !given.is_dir() { matches(name.as_bytes(), file.as_bytes()) } else { is_manifest }
    };
    let mut found = Vec::new();
    for entry in std::fs::read_dir(directory).with_context(|| format!("reading {}", directory.display()))? {
        let entry = entry.with_context(|| format!("reading {}", directory.display()))?;
        if entry.path().is_file() && is_wanted(&entry.file_name().to_string_lossy()) {
            found.push(entry.path());
        }
        if found.len() > MOST_FILES {
            bail!("{} has more than {} manifests", directory.display(), MOST_FILES);
        }
    }
    ensure!(!found.is_empty(), "{} has no manifest: files end in .yml, .yaml or .json", given.display());
    found.sort_by_key(|path| (rank(path), path.clone()));
    Ok(found)
}

fn rank(path: &Path) -> u8 {
    match path.file_stem().and_then(|s| s.to_str()).unwrap_or_default() {
        "compose" | "docker-compose" => 0,
        "compose.override" | "docker-compose.override" => 1,
        _ => 2,
    }
}

#[cfg(test)]
mod tests;
