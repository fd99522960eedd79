//! Reads files into one stack. Each document goes to the reader of its format.

use std::collections::{BTreeMap, BTreeSet};
use std::io;
use std::path::{Path, PathBuf};
use std::rc::Rc;

use skep_proto::model::stack::wanted::DECLARATION;
use skep_proto::model::stack::wanted::sources::Environment;

use super::kube::known::{ClusterContext, StackContext};
use super::problem::{FileId, Problems, SourceLocation};
use super::stack::{Object, Parts, Stack, covers, origin_key};
use super::yaml::{self, Node, Value};
use super::{check, compose, kube};

/// Access to files that the user's files refer to. Paths are absolute.
pub trait Disk {
    /// # Errors
    /// Those of the file system, and [`io::ErrorKind::FileTooLarge`] for more than `max` bytes.
    fn read(&self, path: &Path, most: usize) -> io::Result<Vec<u8>>;

    /// Reads `.env`, an `env_file` or a `label_file`.
    ///
    /// # Errors
    /// As [`Self::read`].
    fn read_variables(&self, path: &Path) -> io::Result<VariableFile> {
        Ok(VariableFile { content: self.read(path, compose::dotenv::MAX_BYTES)?, ..VariableFile::default() })
    }

    fn is_executable(&self, _path: &Path) -> bool {
        false
    }

    /// Whether the path is a regular file.
    fn is_file(&self, path: &Path) -> bool {
        match self.read(path, 0) {
            Ok(_) => true,
            Err(error) => error.kind() == io::ErrorKind::FileTooLarge,
        }
    }
}

#[derive(Default)]
pub struct VariableFile {
    pub content: Vec<u8>,
    /// It was encrypted, so no message may quote it.
    pub is_secret: bool,
}

/// For texts that refer to no files.
pub(crate) struct NoDisk;

impl Disk for NoDisk {
    fn read(&self, _: &Path, _: usize) -> io::Result<Vec<u8>> {
        Err(io::ErrorKind::NotFound.into())
    }
}

/// For a text that comes without the files that it may refer to.
pub struct Isolated;

impl Disk for Isolated {
    fn read(&self, _: &Path, _: usize) -> io::Result<Vec<u8>> {
        Err(io::Error::other("other files cannot be read here: run `skep apply` where they are"))
    }
}

/// A file that the user gave.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Input {
    /// As the user wrote it.
    pub name: String,
    pub text: String,
    /// The file's directory, absolute.
    pub directory: PathBuf,
}

impl Input {
    /// The file's path, which identifies it in later applies; empty for streams such as standard input.
    fn origin(&self) -> String {
        let is_stream =
            self.name == STANDARD_INPUT || self.name.starts_with("/dev/") || self.name.starts_with("/proc/");
        match Path::new(&self.name).file_name() {
            Some(name) if !is_stream => self.directory.join(name).display().to_string(),
            _ => String::new(),
        }
    }
}

/// The name of the input from standard input.
pub const STANDARD_INPUT: &str = "standard input";

/// Settings of the user besides the files.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct Options {
    /// The stack's name; wins over the files.
    pub stack: Option<String>,
    /// The directory for relative paths, absolute. Its name is the default name of the stack.
    pub directory: PathBuf,
    /// Directories that were given as a whole, absolute. The stack loses the objects of files that were deleted from
    /// them.
    pub folders: Vec<PathBuf>,
    /// Files with variables in place of `.env`, absolute.
    pub env_files: Option<Vec<PathBuf>>,
    /// The environment of the caller; wins over the files with variables.
    pub environment: BTreeMap<String, String>,
    /// Active profiles.
    pub profiles: Vec<String>,
    /// Compose files mean what they mean to `docker stack deploy`, and not to `docker compose up`.
    pub is_swarm: bool,
    /// The variables that the stack stores. They win over the files with variables, but not over the caller's.
    pub stored: BTreeMap<String, String>,
    /// Stands in for a missing `.env`.
    pub earlier_dotenv: Option<String>,
    /// The cluster's base domain; empty without one.
    pub domain: String,
    /// `None` for production.
    pub own_environment: Option<Environment>,
    /// The files with production's values that an earlier reading of the same files has found.
    pub production_files: BTreeSet<String>,
}

impl Options {
    /// The `.env` of the project, or that of its environment.
    pub fn dotenv(&self) -> PathBuf {
        self.directory.join(Environment::dotenv(self.own_environment.as_ref()))
    }
}

/// What readers of documents can access.
pub struct Scope<'a> {
    pub stack: &'a str,
    pub options: &'a Options,
    pub disk: &'a dyn Disk,
    /// The files and folders that were given.
    pub given: &'a [String],
    /// The paths of the files.
    pub origins: &'a BTreeMap<FileId, String>,
}

impl Scope<'_> {
    /// Whether the file was given, or is in a folder that was given.
    pub fn covers(&self, file: &str) -> bool {
        covers(self.given, file)
    }
}

/// A document, and the directory for its relative paths.
#[derive(Clone)]
pub struct Document {
    pub node: Rc<Node>,
    /// Absolute.
    pub directory: PathBuf,
}

/// Maximum number of files in one stack.
pub const MOST_FILES: usize = 1000;
/// Maximum number of values in all files. Values behind an alias count each time.
pub const MAX_VALUES: usize = 1_000_000;

/// Reads files as one stack.
///
/// # Errors
/// The problems of all files.
pub fn read(inputs: &[Input], options: &Options, disk: &dyn Disk) -> Result<Stack, Problems> {
    open(inputs, options, disk).read(&[])
}

/// Parsed files. The stack's name is known, but the documents are not interpreted yet.
pub struct Opened<'a> {
    inputs: &'a [Input],
    options: &'a Options,
    disk: &'a dyn Disk,
    pub name: String,
    /// The files are YAML, and the name is valid. A variable may still lack its value.
    pub is_named: bool,
    project: compose::Project,
    kubes: Vec<Rc<Node>>,
    /// The paths of all files, and of those with Compose documents.
    origins: BTreeMap<FileId, String>,
    composes: BTreeSet<String>,
    /// By a service's name in the files, the path of the first file that has it.
    declarations: BTreeMap<String, String>,
    /// The cluster already has the stack, so its rules need no check.
    is_made: bool,
    cluster: StackContext,
    problems: Problems,
}

/// Parses files.
pub fn open<'a>(inputs: &'a [Input], options: &'a Options, disk: &'a dyn Disk) -> Opened<'a> {
    let mut problems = Problems::new();
    let mut documents = Vec::new();
    let mut kubes = Vec::new();
    let mut weight = 0_usize;
    let mut origins = BTreeMap::new();
    let mut composes = BTreeSet::new();
    let mut declarations = BTreeMap::new();
    for input in inputs.iter().take(MOST_FILES) {
        let file = problems.file(&input.name, &input.text);
        origins.insert(file, input.origin());
        let nodes = yaml::parse(file, &input.text, &mut problems);
        weight = nodes.iter().fold(weight, |sum, node| sum.saturating_add(node.weight()));
        if weight > MAX_VALUES {
            let message =
                format!("up to here, the files have more than {MAX_VALUES} values together: apply them in parts");
            problems.add(SourceLocation { file, line: 1, column: 1 }, message);
            break;
        }
        for node in nodes {
            if kube::is_kube(&node) {
                kubes.push(node);
            } else if !node.is_null() {
                composes.insert(input.origin());
                if let Some(Value::Mapping(services)) = node.get("services").map(|services| &services.value) {
                    for service in services {
                        declarations.entry(service.key.clone()).or_insert_with(|| input.origin());
                    }
                }
                documents.push(Document { node, directory: input.directory.clone() });
            }
        }
    }
    let whole = SourceLocation::default();
    if inputs.len() > MOST_FILES {
        problems.add(whole, format!("{} files are given; at most {MOST_FILES} are read together", inputs.len()));
    }
    if documents.is_empty() && kubes.is_empty() && problems.count() == 0 {
        problems.add(
            SourceLocation { line: 1, column: 1, ..whole },
            "there is nothing in the file: a Compose file has services, a Kubernetes manifest has objects",
        );
    }
    if options.own_environment.is_some() && !kubes.is_empty() {
        problems
            .add(whole, "environments are for Compose files: give manifests of Kubernetes a namespace of their own");
    }
    let is_parsed = problems.count() == 0;
    let project = compose::load(documents, options, disk, &mut problems);
    let name = project.name.clone();
    if !is_stack_name(&name) {
        let location = if options.stack.is_some() { whole } else { project.name_location.unwrap_or(whole) };
        let rule = "lower-case letters, digits, - and _, starting with a letter or digit";
        problems
            .add(location, format!("{name:?} is not a valid name of a stack: use {rule}; --stack sets another name"));
    }
    Opened {
        inputs,
        options,
        disk,
        is_named: is_parsed && is_stack_name(&name),
        name,
        project,
        kubes,
        origins,
        composes,
        declarations,
        is_made: false,
        cluster: StackContext::default(),
        problems,
    }
}

impl Opened<'_> {
    /// Whether the files had no problems so far.
    pub fn is_sound(&self) -> bool {
        self.problems.count() == 0
    }

    /// Skips the check against the cluster's rules, for a stack that the cluster already has.
    #[must_use]
    pub fn of_cluster(self) -> Self {
        Self { is_made: true, ..self }
    }

    /// Whether reading needs [`Self::within`]. `earlier` is as for [`Self::read`].
    pub fn has_manifests(&self, earlier: &[Object]) -> bool {
        !(self.kubes.is_empty() && earlier.is_empty())
    }

    /// Reads manifests for this cluster, and not for one of an earlier release.
    #[must_use]
    pub fn within(self, cluster: StackContext) -> Self {
        Self { cluster, ..self }
    }

    /// Interprets the documents. `earlier` has the Kubernetes objects of the stack's last revision.
    ///
    /// # Errors
    /// The problems of all files.
    pub fn read(mut self, earlier: &[Object]) -> Result<Stack, Problems> {
        if self.project.is_incomplete {
            self.problems.conceal(&self.options.stored);
            return Err(self.problems.into_error());
        }
        let files: Vec<String> = self.origins.values().cloned().collect();
        let folders = self.options.folders.iter().map(|folder| format!("{}/", folder.display()));
        let scope: Vec<String> = files.into_iter().chain(folders).collect();
        let problems = &mut self.problems;
        let given =
            Scope { stack: &self.name, options: self.options, disk: self.disk, given: &scope, origins: &self.origins };
        let mut parts = compose::read(&self.project, &given, problems);
        let composes: Vec<String> = self.composes.into_iter().collect();
        let mut origins: BTreeMap<String, Vec<String>> = BTreeMap::new();
        for key in keys_of(&parts) {
            origins.insert(key, composes.clone());
        }
        for service in &parts.services {
            if composes.len() > 1
                && let Some(file) = self.declarations.remove(&service.key)
            {
                origins.insert(origin_key(DECLARATION, &service.spec.annotations.name), vec![file]);
            }
        }
        let cluster = ClusterContext::of_stack(&self.cluster, !parts.services.is_empty());
        let of_kube = kube::earlier::read(&self.kubes, earlier, &cluster, &given, problems);
        let kubes: BTreeSet<String> =
            self.kubes.iter().filter_map(|node| self.origins.get(&node.location.file)).cloned().collect();
        for service in &of_kube.parts.services {
            let file = self.origins.get(&service.location.file).cloned().unwrap_or_default();
            origins.insert(origin_key("service", &service.spec.annotations.name), vec![file]);
        }
        for key in keys_of(&of_kube.parts) {
            origins.entry(key).or_insert_with(|| kubes.iter().cloned().collect());
        }
        parts.absorb(of_kube.parts, problems);
        if !self.is_made {
            check::stack(&parts, problems);
        }
        problems.conceal(&self.options.stored);
        if problems.count() > 0 {
            return Err(self.problems.into_error());
        }
        let keep = || crate::sources::keep(&self.project, self.inputs, self.options, &self.problems);
        Ok(Stack {
            kept: self.kubes.is_empty().then(keep).flatten(),
            name: self.name,
            checkout: parts.checkout.take(),
            parts,
            followers: of_kube.followers,
            objects: of_kube.objects,
            namespaces: of_kube.namespaces,
            origins,
            scope,
            warnings: self.problems.warnings(),
            sources: self.problems,
        })
    }
}

fn keys_of(parts: &Parts) -> Vec<String> {
    let services = parts.services.iter().map(|service| origin_key("service", &service.spec.annotations.name));
    services.chain(parts.networks.iter().map(|network| origin_key("network", &network.annotations.name))).collect()
}

pub fn is_stack_name(name: &str) -> bool {
    name.starts_with(|c: char| c.is_ascii_lowercase() || c.is_ascii_digit())
        && name.len() <= 63
        && name.chars().all(|c| c.is_ascii_lowercase() || c.is_ascii_digit() || "-_".contains(c))
}
