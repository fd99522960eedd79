//! Loads Compose files into one tree: interpolates variables, follows `include` and `extends`, makes paths absolute,
//! merges the files, and removes services without an active profile.

use std::collections::{BTreeMap, BTreeSet};
use std::path::{Path, PathBuf};
use std::rc::Rc;

use skep_proto::model::stack::wanted::sources::Environment;
use skep_proto::text::{decode, listed};

use super::interpolate::{Interpolation, Variables};
use super::merge::{merge, merge_services, without_resets};
use super::paths::{self, Base};
use super::variables::EnvFile;
use super::{Project, addresses, environment, production_files};
use crate::decode::{entries, items, text as one_text, texts, unknown_key};
use crate::problem::{Problems, SourceLocation};
use crate::reader::{Disk, Document, MOST_FILES, Options};
use crate::sources::Need;
use crate::yaml::{self, Entry, Node, Value};

/// Maximum number of values that are included and extended.
const MAX_VALUES: usize = 1_000_000;
/// Maximum length of a chain of `extends`.
const MAX_EXTENDS: usize = 50;

pub fn load(documents: Vec<Document>, options: &Options, disk: &dyn Disk, problems: &mut Problems) -> Project {
    let mut loader = Loader::new(options, disk, problems);
    let variables = if documents.is_empty() {
        options.environment.clone()
    } else {
        loader.project_variables(host_for_dotenv(&documents, options, disk))
    };
    if loader.is_incomplete {
        // Only the name is of use. Further problems may just follow from the missing variables.
        let project = load_with(documents, variables, options, disk, &mut Problems::new());
        return Project { is_incomplete: true, ..project };
    }
    load_with(documents, variables, options, disk, problems)
}

/// The value of [`HOST`], if a file of variables refers to it. It follows from the stack's name, which those files may
/// set, so they are read once without it.
fn host_for_dotenv(documents: &[Document], options: &Options, disk: &dyn Disk) -> Option<String> {
    if options.domain.is_empty() {
        return None;
    }
    let mut problems = Problems::new();
    let variables = Loader::new(options, disk, &mut problems).project_variables(None);
    if variables.contains_key(HOST) || !problems.references().values().any(|found| found.valueless.contains(HOST)) {
        return None;
    }
    let name = load_with(documents.to_vec(), variables, options, disk, &mut problems).name;
    Some(addresses::host(&name, &options.domain))
}

fn load_with(
    documents: Vec<Document>,
    mut variables: Variables,
    options: &Options,
    disk: &dyn Disk,
    problems: &mut Problems,
) -> Project {
    // The name has selected the stored variables, so they cannot change it. Nor can those of an environment.
    let of_production = || {
        let env_files = if options.own_environment.is_some() { None } else { options.env_files.clone() };
        let options = Options { own_environment: None, env_files, stored: Variables::new(), ..options.clone() };
        Loader::new(&options, disk, &mut Problems::new()).project_variables(None)
    };
    let Some(environment) = &options.own_environment else {
        let naming = if options.stored.is_empty() { variables.clone() } else { of_production() };
        let (name, name_location) = name(&documents, options, &naming, problems);
        return Project { name_location, ..Loader::new(options, disk, problems).project(name, &documents, variables) };
    };
    let own = documents
        .last()
        .map(|last| last.node.location.file)
        .filter(|file| environment.has_override && documents.iter().any(|other| other.node.location.file != *file));
    let shared = &documents[..documents.iter().take_while(|one| Some(one.node.location.file) != own).count()];
    let (project, name_location) = name(shared, options, &of_production(), &mut Problems::new());
    let mut paths = options.environment.clone();
    paths.retain(|name, _| ["HOME", "PWD"].contains(&name.as_str()));
    paths.insert("COMPOSE_PROFILES".to_owned(), "*".to_owned());
    let mut production_files = files_of_production(shared, &project, &paths, options, disk);
    let all_profiles = Options { profiles: Vec::new(), domain: String::new(), ..options.clone() };
    let defaults = Loader::new(&all_profiles, disk, &mut Problems::new()).project(project.clone(), shared, paths);
    variables.insert(ENVIRONMENT.to_owned(), environment.name.clone());
    let mut loaded = Loader::new(options, disk, problems).project(environment.stack(&project), &documents, variables);
    if let Some((tree, defaults)) = loaded.tree.as_mut().zip(defaults.tree.as_ref()) {
        production_files.extend(production_files::named_by(defaults));
        production_files.retain(|path| !path.trim_suffix(".age").ends_with(&environment.file("")));
        *tree = production_files::replace(tree, &production_files, environment);
        *tree = environment::own_objects(tree, defaults, environment, problems);
    }
    let mut own_texts = Vec::new();
    for document in &documents[shared.len()..] {
        environment::add_texts(&document.node, &mut own_texts);
    }
    let defaults = Some(Box::new(defaults));
    Project { production: project, name_location, defaults, production_files, own_texts, ..loaded }
}

/// The files from which production reads values here, with the paths that its own `.env` gives them. Of the caller's
/// variables it gets only `shell`, because the others are meant for the environment.
fn files_of_production(
    documents: &[Document],
    project: &str,
    shell: &Variables,
    options: &Options,
    disk: &dyn Disk,
) -> BTreeSet<String> {
    let mut files = options.production_files.clone();
    let options = Options { directory: options.directory.clone(), environment: shell.clone(), ..Options::default() };
    let mut problems = Problems::new();
    let mut loader = Loader::new(&options, disk, &mut problems);
    let variables = loader.project_variables(None);
    if let Some(tree) = loader.project(project.to_owned(), documents, variables).tree {
        files.extend(production_files::named_by(&tree));
    }
    let of_variables = problems.kept().into_iter().filter(|(_, (_, need))| *need == Need::UsedVariables);
    files.extend(of_variables.map(|(path, _)| path.clone()));
    files
}

/// The variable with the name of an environment other than production.
const ENVIRONMENT: &str = "SKEP_ENVIRONMENT";
/// The variable with the stack's name below the base domain.
const HOST: &str = "SKEP_HOST";
/// The variable with the stack's name.
const PROJECT_NAME: &str = "COMPOSE_PROJECT_NAME";

/// The stack's name, and its location in the files. The first of: the user's option, the variable, the last file with a
/// name, the directory's name (Compose Specification, "Version and name").
fn name(
    documents: &[Document],
    options: &Options,
    variables: &Variables,
    problems: &mut Problems,
) -> (String, Option<SourceLocation>) {
    let said = options.stack.as_ref().or_else(|| variables.get(PROJECT_NAME).filter(|name| !name.is_empty()));
    if let Some(name) = said {
        return (name.clone(), None);
    }
    let of_file = documents.iter().rev().find_map(|document| document.node.get("name").filter(|name| !name.is_null()));
    if let Some(node) = of_file {
        let node = Interpolation::new(variables).tree(node, problems);
        return (node.as_text().unwrap_or_default().to_owned(), Some(node.location));
    }
    // Like Compose, drops characters that are not allowed.
    let name = options.directory.file_name().map(|n| n.to_string_lossy().to_ascii_lowercase()).unwrap_or_default();
    let allowed = name.chars().filter(|c| c.is_ascii_lowercase() || c.is_ascii_digit() || "-_".contains(*c));
    (allowed.skip_while(|c| "-_".contains(*c)).take(63).collect(), None)
}

fn profiles(options: &Options, variables: &Variables) -> Vec<String> {
    let listed = if options.profiles.is_empty() { variables.get("COMPOSE_PROFILES") } else { None };
    let listed = listed.into_iter().flat_map(|v| v.split(',')).map(|p| p.trim().to_owned()).filter(|p| !p.is_empty());
    options.profiles.iter().cloned().chain(listed).collect()
}

/// Removes services whose profiles are not active (Compose Specification, "Profiles").
fn in_profiles(tree: &Rc<Node>, profiles: &[String], inactive: &mut Vec<String>, problems: &mut Problems) -> Rc<Node> {
    let Value::Mapping(top) = &tree.value else { return tree.clone() };
    let is_in_force = |service: &Entry, problems: &mut Problems| {
        let Some(node) = service.value.get("profiles") else { return true };
        let wanted = texts(node, "profiles", problems);
        // For Compose, no choice is the choice of the empty name.
        let is_chosen = |p: &String| profiles.contains(p) || (p.is_empty() && profiles.is_empty());
        wanted.is_empty() || wanted.iter().any(is_chosen) || profiles.iter().any(|p| p == "*")
    };
    let mut keep = |entry: &Entry, problems: &mut Problems| match &entry.value.value {
        Value::Mapping(services) if entry.key == "services" => {
            let (kept, others): (Vec<_>, Vec<_>) = services.iter().cloned().partition(|s| is_in_force(s, problems));
            inactive.extend(others.into_iter().map(|service| service.key));
            Entry { value: Rc::new(Node::new(entry.value.location, Value::Mapping(kept), None)), ..entry.clone() }
        }
        _ => entry.clone(),
    };
    let top = top.iter().map(|entry| keep(entry, problems)).collect();
    Rc::new(Node::new(tree.location, Value::Mapping(top), None))
}

struct Loader<'a> {
    options: &'a Options,
    disk: &'a dyn Disk,
    problems: &'a mut Problems,
    /// Number of included files.
    files: usize,
    /// Number of values from `include` and `extends`.
    weight: usize,
    /// Parsed files before interpolation.
    cache: BTreeMap<PathBuf, Option<Rc<Node>>>,
    /// The chain of files that are currently included, outermost first.
    including: Vec<PathBuf>,
    /// See [`Project::is_incomplete`].
    is_incomplete: bool,
}

impl<'a> Loader<'a> {
    fn new(options: &'a Options, disk: &'a dyn Disk, problems: &'a mut Problems) -> Self {
        Self {
            options,
            disk,
            problems,
            files: 0,
            weight: 0,
            cache: BTreeMap::new(),
            including: Vec::new(),
            is_incomplete: false,
        }
    }

    fn project(mut self, name: String, documents: &[Document], mut variables: Variables) -> Project {
        let options = self.options;
        // Files may use the variable, and containers receive it (Compose Specification, "Version and name").
        variables.insert(PROJECT_NAME.to_owned(), name.clone());
        if !options.domain.is_empty() {
            variables.entry(HOST.to_owned()).or_insert_with(|| addresses::host(&name, &options.domain));
        }
        let documents = documents.iter().map(|one| (one.node.clone(), one.directory.clone())).collect();
        let tree = self.merged(documents, &options.directory, &variables).map(|tree| without_resets(&tree));
        let tree = tree.map(|tree| addresses::complete(&tree, &name, options, self.problems));
        let mut inactive = Vec::new();
        let tree = tree.map(|tree| in_profiles(&tree, &profiles(options, &variables), &mut inactive, self.problems));
        let is_incomplete = self.is_incomplete;
        Project { production: name.clone(), name, tree, inactive, variables, is_incomplete, ..Project::default() }
    }

    /// The caller's override the stored ones, and those the files'. A warning names each that is overridden.
    fn project_variables(&mut self, host: Option<String>) -> Variables {
        let Options { directory, env_files, environment, stored, .. } = self.options;
        let mut outer = stored.clone();
        outer.extend(environment.clone());
        outer.extend(host.map(|host| (HOST.to_owned(), host)));
        let mut variables = self.of_files(directory, env_files.as_deref(), &outer);
        let is_cloned = self.options.earlier_dotenv.is_some();
        let others = |given: &Variables| {
            let differ = stored.iter().filter(|(name, value)| given.get(*name).is_some_and(|own| own != *value));
            Some(listed(&differ.map(|(name, _)| name.clone()).collect::<Vec<_>>(), "and"))
                .filter(|names| !names.is_empty())
        };
        if let (Some(names), false) = (others(&variables), is_cloned) {
            let text = format!("the stored value of {names} wins over the file's; `skep env unset` removes it");
            self.problems.warn(SourceLocation::default(), text);
        }
        if let Some(names) = others(environment) {
            self.problems.warn(SourceLocation::default(), format!("your shell's {names} wins over the stored value"));
        }
        variables.extend(outer);
        variables
    }

    /// The variables of an included project: those of the caller override those of the files.
    fn variables(&mut self, directory: &Path, files: Option<&[PathBuf]>, outer: &Variables) -> Variables {
        let mut variables = self.of_files(directory, files, outer);
        variables.extend(outer.clone());
        variables
    }

    fn of_files(&mut self, directory: &Path, files: Option<&[PathBuf]>, outer: &Variables) -> Variables {
        let mut variables = Variables::new();
        let default = [directory.join(Environment::dotenv(self.options.own_environment.as_ref()))];
        for path in files.unwrap_or(&default) {
            let file = EnvFile { path, is_raw: false, named_at: SourceLocation::default() };
            match file.read_in(self.options, self.disk, outer, &mut variables, self.problems) {
                Ok(()) => {}
                Err(error) if files.is_none() && error.kind() == std::io::ErrorKind::NotFound => {}
                // Like Compose, ignores a directory with this name.
                Err(error) if files.is_none() && error.kind() == std::io::ErrorKind::IsADirectory => {}
                Err(error) => {
                    self.is_incomplete = true;
                    let file = self.problems.file(&path.display().to_string(), "");
                    self.problems.add(
                        SourceLocation { file, ..SourceLocation::default() },
                        format!("variables cannot be read: {error}"),
                    );
                }
            }
        }
        variables
    }

    /// Merges documents; later ones win.
    fn merged(
        &mut self,
        documents: Vec<(Rc<Node>, PathBuf)>,
        project: &Path,
        variables: &Variables,
    ) -> Option<Rc<Node>> {
        let interpolation = Interpolation::new(variables);
        let mut whole: Option<Rc<Node>> = None;
        for (node, directory) in documents {
            let tree = interpolation.tree(&node, self.problems);
            let tree = self.extended(&tree, &directory, variables);
            // Like in Compose, paths in all files are relative to the project directory, which is that of the first
            // file.
            let tree = paths::absolute(&tree, &self.base(project));
            let tree = self.with_includes(&tree, project, variables);
            whole = Some(match whole {
                Some(base) => merge(&base, &tree, self.problems),
                None => tree,
            });
        }
        whole.map(|tree| paths::with_default_contexts(&tree, &self.base(project)))
    }

    fn base<'b>(&'b self, directory: &'b Path) -> Base<'b> {
        Base { directory, home: self.options.environment.get("HOME").map(String::as_str) }
    }

    /// Adds the included files (Compose Specification, "Include").
    fn with_includes(&mut self, tree: &Rc<Node>, project: &Path, variables: &Variables) -> Rc<Node> {
        let Some(list) = tree.get("include").cloned() else { return tree.clone() };
        let mut whole = without(tree, "include");
        let items: Vec<Rc<Node>> = items(&list, "include", self.problems).to_vec();
        for item in items {
            if let Some(included) = self.included(&item, project, variables) {
                whole = self.join(&whole, &included);
            }
        }
        whole
    }

    fn included(&mut self, item: &Rc<Node>, project: &Path, outer: &Variables) -> Option<Rc<Node>> {
        let mut files = Vec::new();
        let mut directory = None;
        let mut env_files = None;
        if let Value::Mapping(_) = item.value {
            for field in entries(item, "an entry of include", self.problems) {
                match field.key.as_str() {
                    "path" => files = texts(&field.value, "path", self.problems),
                    "project_directory" => directory = Some(one_text(&field.value, "project_directory", self.problems)),
                    "env_file" => env_files = Some(texts(&field.value, "env_file", self.problems)),
                    _ => unknown_key(
                        field,
                        "an entry of include",
                        &["path", "project_directory", "env_file"],
                        self.problems,
                    ),
                }
            }
        } else {
            files.push(one_text(item, "an entry of include", self.problems));
        }
        let path = |file: &str, loader: &Self| PathBuf::from(paths::join(file, &loader.base(project)));
        let paths: Vec<PathBuf> = files.iter().filter(|f| !f.is_empty()).map(|f| path(f, self)).collect();
        let Some(first) = paths.first().cloned() else {
            self.problems.add(item.location, "an entry of include has the path of a Compose file");
            return None;
        };
        if self.including.contains(&first) {
            self.problems
                .add(item.location, format!("{} includes itself: remove one of the includes", first.display()));
            return None;
        }
        let own = match directory {
            Some(directory) => path(&directory, self),
            None => first.parent().map(Path::to_owned).unwrap_or_default(),
        };
        let own_file = |file: &String| self.options.own_environment.as_ref().map_or(file.clone(), |own| own.file(file));
        let env_files: Option<Vec<PathBuf>> =
            env_files.map(|all| all.iter().map(|f| path(&own_file(f), self)).collect());
        self.files += 1;
        if self.files > MOST_FILES {
            self.problems.add(item.location, format!("more than {MOST_FILES} files are included"));
            return None;
        }
        let variables = self.variables(&own, env_files.as_deref(), outer);
        let mut documents = Vec::new();
        for path in paths {
            let directory = path.parent().map(Path::to_owned).unwrap_or_default();
            let node = self.file(&path, item.location)?;
            if !self.count_values(node.weight(), item.location) {
                return None;
            }
            documents.push((node, directory));
        }
        self.including.push(first);
        let tree = self.merged(documents, &own, &variables);
        self.including.pop();
        tree
    }

    /// Adds the included objects to the file's own. An object that both declare must be equal in both.
    fn join(&mut self, tree: &Rc<Node>, included: &Rc<Node>) -> Rc<Node> {
        let (Value::Mapping(own), Value::Mapping(theirs)) = (&tree.value, &included.value) else { return tree.clone() };
        let mut joined = own.clone();
        for section in
            theirs.iter().filter(|s| !matches!(s.key.as_str(), "name" | "version") && !s.key.starts_with("x-"))
        {
            let Some(at) = joined.iter().position(|s| s.key == section.key) else {
                joined.push(section.clone());
                continue;
            };
            let (Value::Mapping(ours), Value::Mapping(new)) = (&joined[at].value.value, &section.value.value) else {
                continue;
            };
            let mut all = ours.clone();
            for entry in new {
                match ours.iter().find(|e| e.key == entry.key) {
                    None => all.push(entry.clone()),
                    Some(same) if is_equal(&same.value, &entry.value) => {}
                    Some(other) => {
                        let file = self.problems.name(entry.location.file).to_owned();
                        let message = format!(
                            "{} of {} is also in the included file {file}:{}: override it in a file that is given with another -f",
                            entry.key, section.key, entry.location.line
                        );
                        self.problems.add(other.location, message);
                    }
                }
            }
            joined[at].value = Rc::new(Node::new(joined[at].value.location, Value::Mapping(all), None));
        }
        Rc::new(Node::new(tree.location, Value::Mapping(joined), tree.tag))
    }

    /// Counts included and extended values, to limit the cost of files that refer to each other.
    fn count_values(&mut self, weight: usize, location: SourceLocation) -> bool {
        self.weight = self.weight.saturating_add(weight);
        if self.weight > MAX_VALUES {
            let message = format!("there are more than {MAX_VALUES} values, including included and extended files");
            self.problems.add(location, message);
        }
        self.weight <= MAX_VALUES
    }

    /// The first document of a file. A problem is reported at `location`, which refers to the file.
    fn file(&mut self, path: &Path, location: SourceLocation) -> Option<Rc<Node>> {
        if let Some(known) = self.cache.get(path).cloned() {
            return known;
        }
        let content =
            self.disk.read(path, yaml::MOST_BYTES).and_then(|bytes| decode(&bytes).map_err(std::io::Error::other));
        let node = match content {
            Ok(content) => {
                let file = self.problems.file(&path.display().to_string(), &content);
                self.problems.keep(file, &content, Need::Whole);
                let documents = yaml::parse(file, &content, self.problems);
                documents.into_iter().next()
            }
            Err(error) => {
                self.is_incomplete = true;
                self.problems.add(location, format!("{} cannot be read: {error}", path.display()));
                None
            }
        };
        self.cache.insert(path.to_owned(), node.clone());
        node
    }

    /// Resolves `extends` of all services (Compose Specification, "extends").
    fn extended(&mut self, tree: &Rc<Node>, directory: &Path, variables: &Variables) -> Rc<Node> {
        let services = tree.get("services").map(|s| s.value.clone());
        let (Value::Mapping(top), Some(Value::Mapping(services))) = (&tree.value, services) else {
            return tree.clone();
        };
        if !services.iter().any(|s| s.value.get("extends").is_some()) {
            return tree.clone();
        }
        let extend = |entry: &Entry, loader: &mut Self| {
            let mut seen = vec![(PathBuf::new(), entry.key.clone())];
            let value = loader.service(tree, &entry.value, directory, Path::new(""), variables, &mut seen);
            Entry { value, ..entry.clone() }
        };
        let services: Vec<Entry> = services.iter().map(|entry| extend(entry, self)).collect();
        let top = top.iter().map(|entry| {
            if entry.key != "services" {
                return entry.clone();
            }
            let value = Rc::new(Node::new(entry.value.location, Value::Mapping(services.clone()), entry.value.tag));
            Entry { value, ..entry.clone() }
        });
        Rc::new(Node::new(tree.location, Value::Mapping(top.collect()), tree.tag))
    }

    /// Merges a service with the one it extends. `seen` is the chain of extended services, by file and name.
    fn service(
        &mut self,
        tree: &Rc<Node>,
        service: &Rc<Node>,
        directory: &Path,
        file: &Path,
        variables: &Variables,
        seen: &mut Vec<(PathBuf, String)>,
    ) -> Rc<Node> {
        let Some(extends) = service.get("extends").cloned() else { return service.clone() };
        let own = without(service, "extends");
        let mut name = String::new();
        let mut other = None;
        if let Value::Mapping(_) = extends.value {
            for field in entries(&extends, "extends", self.problems) {
                match field.key.as_str() {
                    "service" => name = one_text(&field.value, "service", self.problems),
                    "file" => other = Some(one_text(&field.value, "file", self.problems)),
                    _ => unknown_key(field, "extends", &["service", "file"], self.problems),
                }
            }
        } else {
            name = one_text(&extends, "extends", self.problems);
        }
        let other = other.map(|path| PathBuf::from(paths::join(&path, &self.base(directory))));
        let step = (other.clone().unwrap_or_else(|| file.to_owned()), name.clone());
        if seen.len() > MAX_EXTENDS {
            self.problems.add(extends.location, format!("more than {MAX_EXTENDS} services extend each other"));
            return own;
        }
        if seen.contains(&step) {
            self.is_incomplete = true;
            self.problems
                .add(extends.location, format!("the service {name} extends itself: remove one of the extends"));
            return own;
        }
        seen.push(step);
        let (tree, directory, file) = match other {
            None => (tree.clone(), directory.to_owned(), file.to_owned()),
            Some(path) => {
                let Some(node) = self.file(&path, extends.location) else { return own };
                (node, path.parent().map(Path::to_owned).unwrap_or_default(), path)
            }
        };
        let Some(found) = tree.get("services").and_then(|s| s.get(&name)).cloned() else {
            self.is_incomplete = true;
            self.problems.add(extends.location, format!("there is no service {name} to extend in that file"));
            return own;
        };
        if !self.count_values(found.weight(), extends.location) {
            return own;
        }
        // The main tree is already interpolated; other files are not.
        let is_read = file.is_empty();
        let found = if is_read { found } else { Interpolation::new(variables).tree(&found, self.problems) };
        let base = self.service(&tree, &found, &directory, &file, variables, seen);
        let base = paths::of_service(&base, &self.base(&directory));
        merge_services(&base, &own, self.problems)
    }
}

fn without(node: &Rc<Node>, key: &str) -> Rc<Node> {
    let Value::Mapping(entries) = &node.value else { return node.clone() };
    let kept = entries.iter().filter(|e| e.key != key).cloned().collect();
    Rc::new(Node::new(node.location, Value::Mapping(kept), node.tag))
}

/// Whether the values are equal, regardless of their locations.
pub(super) fn is_equal(a: &Node, b: &Node) -> bool {
    match (&a.value, &b.value) {
        (Value::Sequence(a), Value::Sequence(b)) => a.len() == b.len() && a.iter().zip(b).all(|(a, b)| is_equal(a, b)),
        (Value::Mapping(a), Value::Mapping(b)) => {
            a.len() == b.len() && a.iter().zip(b).all(|(a, b)| a.key == b.key && is_equal(&a.value, &b.value))
        }
        (a, b) => a == b,
    }
}
