//! Secrets and configs of a Compose file: their declarations, and references of services.

use std::collections::BTreeMap;
use std::path::PathBuf;

use skep_proto::model::FileKind;
use skep_proto::model::container::{ConfigReference, FileTarget, SecretReference};
use skep_proto::model::{ConfigId, Labels, SecretId};

use super::interpolate::Variables;
use super::network::external;
use super::settings;
use crate::Problems;
use crate::decode::{entries, items, pairs, text, unknown_key};
use crate::problem::SourceLocation;
use crate::reader::Scope;
use crate::stack::STACK_LABEL;
use crate::stack::{Content, DeclaredFile};
use crate::yaml::{Entry, Node, Value};

/// Keys of a declaration. Only configs have `content` (Compose Specification, "Configs", "Secrets").
const KEYS: [&str; 7] = ["file", "environment", "external", "name", "labels", "template_driver", "content"];
const USE_KEYS: [&str; 5] = ["source", "target", "uid", "gid", "mode"];

#[derive(Debug)]
struct Declared {
    file: DeclaredFile,
    source: Source,
    is_used: bool,
    is_executable: bool,
}

/// The declared secrets and configs, by kind and key.
pub struct Files<'a> {
    declared: BTreeMap<(FileKind, String), Declared>,
    /// The caller's variables, which override those of `.env`.
    variables: &'a Variables,
}

impl<'a> Files<'a> {
    pub fn of(variables: &'a Variables) -> Self {
        Self { declared: BTreeMap::new(), variables }
    }

    /// The secrets and configs that services use: like `docker stack deploy`, creates only these. The content of others
    /// is not read.
    pub fn used(self, scope: &Scope<'_>, problems: &mut Problems) -> Vec<DeclaredFile> {
        let load = |Declared { mut file, source, .. }: Declared| {
            file.content = content(&file, source, self.variables, scope, problems);
            file
        };
        self.declared.into_values().filter(|d| d.is_used).map(load).collect()
    }

    /// Reads the top-level `secrets` or `configs`.
    pub fn declare(&mut self, kind: FileKind, declared: &[Entry], scope: &Scope<'_>, problems: &mut Problems) {
        for entry in declared {
            let declared = read_declared(kind, entry, scope, problems);
            self.declared.insert((kind, entry.key.clone()), declared);
        }
    }

    /// Reads `secrets` of a service. References have names instead of ids, which are not known yet.
    pub fn secrets(&mut self, node: &Node, problems: &mut Problems) -> Vec<SecretReference> {
        let used = self.used_in(FileKind::Secret, node, problems);
        used.into_iter().map(|(name, file)| SecretReference { id: SecretId(0), name, file: Some(file) }).collect()
    }

    /// Reads `configs` of a service.
    pub fn configs(&mut self, node: &Node, problems: &mut Problems) -> Vec<ConfigReference> {
        let used = self.used_in(FileKind::Config, node, problems);
        used.into_iter().map(|(name, file)| ConfigReference { id: ConfigId(0), name, file: Some(file) }).collect()
    }

    fn used_in(&mut self, kind: FileKind, node: &Node, problems: &mut Problems) -> Vec<(String, FileTarget)> {
        let mut used = Vec::new();
        for item in items(node, "secrets and configs of a service", problems) {
            let mut file = FileTarget { name: String::new(), uid: "0".into(), gid: "0".into(), mode: 0o444 };
            let mut source = String::new();
            if let Value::Mapping(_) = item.value {
                for field in entries(item, "a reference", problems) {
                    let value = &field.value;
                    match field.key.as_str() {
                        "source" => source = text(value, "source", problems),
                        "target" => file.name = text(value, "target", problems),
                        "uid" => file.uid = text(value, "uid", problems),
                        "gid" => file.gid = text(value, "gid", problems),
                        "mode" => file.mode = mode(value, problems),
                        _ => unknown_key(field, "a reference", &USE_KEYS, problems),
                    }
                }
            } else {
                source = text(item, "a reference", problems);
            }
            if item.get("mode").is_none()
                && self.declared.get(&(kind, source.clone())).is_some_and(|one| one.is_executable)
            {
                file.mode = 0o555;
            }
            if file.name.is_empty() {
                let root = if kind == FileKind::Config { "/" } else { "" };
                file.name = format!("{root}{source}");
            }
            used.extend(self.use_of(kind, &source, item.location, problems).map(|name| (name, file)));
        }
        used
    }

    fn use_of(
        &mut self,
        kind: FileKind,
        key: &str,
        location: SourceLocation,
        problems: &mut Problems,
    ) -> Option<String> {
        let Some(declared) = self.declared.get_mut(&(kind, key.to_owned())) else {
            let word = kind.word();
            problems.add(location, format!("the {word} {key} is not declared: add it under {word}s"));
            return None;
        };
        declared.is_used = true;
        Some(declared.file.name.clone())
    }
}

/// `0440`, `"0440"` and `0o440` are octal. Docker reads a bare number as decimal, and `docker stack config` writes it so.
/// But people mean `mode: 600` as octal, so that reading counts if the owner can read, and nobody can do more.
fn mode(node: &Node, problems: &mut Problems) -> u32 {
    let written = text(node, "mode", problems);
    let digits = written.trim_prefix("0o");
    let is_bare = !written.starts_with('0') && !matches!(node.value, crate::yaml::Value::Scalar { quoted: true, .. });
    let is_usual = |mode: &u32| mode & 0o400 != 0 && ((mode >> 3) | mode) & 7 & !(mode >> 6) == 0;
    let octal = u32::from_str_radix(digits, 8).ok();
    let mode = if is_bare { octal.filter(is_usual).or_else(|| written.parse().ok()) } else { octal };
    mode.filter(|mode| *mode <= 0o7777).unwrap_or_else(|| {
        problems.add(node.location, format!("a mode is octal, like 0440, not {written:?}"));
        0
    })
}

/// The source of the content, with its location. `Debug` does not print content.
enum Source {
    External,
    File(PathBuf, SourceLocation),
    Environment(String, SourceLocation),
    Content(String, SourceLocation),
}

impl std::fmt::Debug for Source {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        match self {
            Self::External => f.write_str("External"),
            Self::File(path, _) => write!(f, "File({})", path.display()),
            Self::Environment(name, _) => write!(f, "Environment({name})"),
            Self::Content(content, _) => write!(f, "Content({} bytes)", content.len()),
        }
    }
}

fn read_declared(kind: FileKind, entry: &Entry, scope: &Scope<'_>, problems: &mut Problems) -> Declared {
    let word = kind.word();
    let mut labels = Labels::from([(STACK_LABEL.to_owned(), scope.stack.to_owned())]);
    let mut name = None;
    let mut template_driver = None;
    let mut sources = Vec::new();
    for field in entries(&entry.value, "a secret or config", problems) {
        let value = &field.value;
        let location = field.value.location;
        match field.key.as_str() {
            "file" => {
                let path = scope.options.directory.join(text(value, "file", problems));
                sources.push(Source::File(path, location));
            }
            "environment" => sources.push(Source::Environment(text(value, "environment", problems), location)),
            "content" if kind == FileKind::Config => {
                sources.push(Source::Content(text(value, "content", problems), location));
            }
            "external" => {
                let is_external = external(value, &mut name, problems);
                if is_external {
                    sources.push(Source::External);
                }
            }
            "name" => name = Some(text(value, "name", problems)),
            "labels" => labels.extend(pairs(value, "labels", problems)),
            "template_driver" => {
                let driver = text(value, "template_driver", problems);
                if driver != skep_proto::model::secret::TEMPLATE_DRIVER {
                    problems.add(value.location, format!("the only template_driver is golang, not {driver:?}"));
                }
                template_driver = Some(driver);
            }
            key if key.starts_with("x-") => settings::foreign_extension(field, problems),
            _ => unknown_key(field, "a secret or config", &KEYS[..6 + usize::from(kind == FileKind::Config)], problems),
        }
    }
    settings::labels(&mut labels, skep_proto::settings::Object::SecretOrConfig, entry, problems);
    let choices = if kind == FileKind::Config {
        "file, environment, content or external"
    } else {
        "file, environment or external"
    };
    let complaint = match sources.len() {
        0 => Some("no content"),
        1 => None,
        _ => Some("several contents"),
    };
    if let Some(complaint) = complaint {
        problems.add(entry.location, format!("the {word} {} has {complaint}: give one of {choices}", entry.key));
    }
    let source = sources.pop().unwrap_or(Source::External);
    let is_named = name.is_some();
    let default = match source {
        Source::External => entry.key.clone(),
        _ => super::names::of_file(&format!("{}_{}", scope.stack, entry.key)),
    };
    let file = DeclaredFile {
        kind,
        key: entry.key.clone(),
        location: entry.location,
        name: name.unwrap_or(default),
        is_named,
        labels,
        template_driver,
        content: None,
    };
    let is_executable =
        !scope.options.is_swarm && matches!(&source, Source::File(path, _) if scope.disk.is_executable(path));
    Declared { file, source, is_used: false, is_executable }
}

/// Loads the content. Problems are reported at the location of its source.
fn content(
    file: &DeclaredFile,
    source: Source,
    variables: &Variables,
    scope: &Scope<'_>,
    problems: &mut Problems,
) -> Option<Content> {
    let word = file.kind.word();
    let limit = file.kind.limit();
    let key = &file.key;
    let (content, location) = match source {
        Source::External => return None,
        Source::Content(text, location) => (text.into_bytes(), location),
        Source::Environment(name, location) => match variables.get(&name) {
            Some(value) => {
                problems.references_at(location).add(&name, Some(value));
                (value.clone().into_bytes(), location)
            }
            None => {
                problems.add(location, format!("the {word} {key} is the variable {name}, which is not set: set it"));
                return None;
            }
        },
        Source::File(path, location) => match scope.disk.read(&path, limit) {
            Ok(content) => (content, location),
            Err(error) => {
                problems.add(location, format!("the {word} {key} cannot be read from {}: {error}", path.display()));
                return None;
            }
        },
    };
    if !problems.spend(content.len(), location) {
        return None;
    }
    // Compose mounts an empty file, as for a password that is not set.
    if (content.is_empty() && scope.options.is_swarm) || content.len() >= limit {
        let length = content.len();
        problems.add(
            location,
            format!("the {word} {key} has {length} bytes; it must have at least 1 and fewer than {limit}"),
        );
    }
    Some(Content(content))
}
