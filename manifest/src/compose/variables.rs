//! The one way by which variables are read from files, and the record of those that a project uses.

use std::io;
use std::path::Path;

use skep_proto::model::stack::wanted::variables::{Part, Respelt, VariableUse};
use skep_proto::text::decode;

use super::dotenv;
use super::interpolate::Variables;
use crate::problem::{Problems, SourceLocation};
use crate::reader::{Disk, Options, VariableFile};
use crate::sources::Need;
use crate::stack::StackService;
use crate::yaml::{Entry, Node, Value};

pub struct EnvFile<'a> {
    pub path: &'a Path,
    /// See [`dotenv::read_raw`].
    pub is_raw: bool,
    pub named_at: SourceLocation,
}

impl EnvFile<'_> {
    /// Adds its variables to `into`. Its references use `outer` first.
    ///
    /// # Errors
    /// When it cannot be read. Mistakes in it are `problems`.
    pub fn read(
        &self,
        disk: &dyn Disk,
        outer: &Variables,
        into: &mut Variables,
        problems: &mut Problems,
    ) -> io::Result<()> {
        self.parse(|| disk.read_variables(self.path), outer, into, problems)
    }

    /// The same for a project. Its `.env` has the stored variables as its last lines, and so need not exist.
    pub(super) fn read_in(
        &self,
        options: &Options,
        disk: &dyn Disk,
        outer: &Variables,
        into: &mut Variables,
        problems: &mut Problems,
    ) -> io::Result<()> {
        if self.path != options.dotenv() {
            return self.read(disk, outer, into, problems);
        }
        let has_stand_in = options.earlier_dotenv.is_some() || !options.stored.is_empty();
        let content = || match disk.read_variables(self.path) {
            Err(error) if error.kind() == io::ErrorKind::NotFound && has_stand_in => Ok(VariableFile {
                content: options.earlier_dotenv.clone().unwrap_or_default().into(),
                is_secret: false,
            }),
            found => found,
        };
        self.parse(content, outer, into, problems)?;
        let bytes = options.stored.iter().map(|(name, value)| name.len() + value.len()).sum();
        if self.is_named() && problems.spend(bytes, self.named_at) {
            into.extend(options.stored.clone());
        }
        Ok(())
    }

    /// Whether a service names it, and so gets all its variables.
    fn is_named(&self) -> bool {
        self.named_at != SourceLocation::default()
    }

    fn parse(
        &self,
        content: impl FnOnce() -> io::Result<VariableFile>,
        outer: &Variables,
        into: &mut Variables,
        problems: &mut Problems,
    ) -> io::Result<()> {
        // An exceeded budget is a problem already, and no further file is read.
        if !problems.spend(0, self.named_at) {
            return Ok(());
        }
        let VariableFile { content, is_secret } = content()?;
        let text = dotenv::with_line_feeds(decode(&content).map_err(io::Error::other)?);
        if !problems.spend(text.len(), self.named_at) {
            return Ok(());
        }
        let read = if self.is_raw { dotenv::read_raw } else { dotenv::read };
        let file = problems.file(&self.path.display().to_string(), if is_secret { "" } else { &text });
        problems.keep(file, &text, if self.is_named() { Need::Whole } else { Need::UsedVariables });
        if is_secret {
            // Messages quote their lines, and what follows a `$` may be a part of a password.
            let mut own = Problems::new();
            let budget = own.budget();
            read(file, &text, outer, into, &mut own);
            for problem in own.all() {
                problems.add(problem.location, "this line of the encrypted file is not a valid NAME=VALUE");
            }
            for warning in own.all_warnings() {
                problems.warn(warning.location, "this line of the encrypted file refers to a variable that is not set");
            }
            _ = problems.spend(budget - own.budget(), self.named_at);
        } else {
            read(file, &text, outer, into, problems);
        }
        Ok(())
    }
}

/// The value for a name that stands alone.
pub(super) fn value_of(
    name: &str,
    variables: &Variables,
    at: SourceLocation,
    problems: &mut Problems,
) -> Option<String> {
    let value = variables.get(name);
    problems.references_at(at).add(name, value);
    value.filter(|value| problems.spend(value.len(), at)).cloned()
}

/// `services` belong to `declared`, by position.
pub(super) fn used(declared: &[Entry], services: &[StackService], problems: &Problems) -> VariableUse {
    let mut used = VariableUse::default();
    let references = problems.references();
    for found in references.values() {
        used.set.extend(found.set.iter().cloned());
        used.unset.extend(found.valueless.iter().map(|name| (name.clone(), [].into())));
    }
    // `A=${A:-1}` in `.env` is a default too.
    used.set.retain(|name| !used.unset.contains_key(name));
    for (entry, service) in declared.iter().zip(services) {
        let service = &service.spec.annotations.name;
        walk(&entry.value, &mut Vec::new(), &mut |path, location| {
            let Some(found) = references.get(&location) else { return };
            for name in &found.valueless {
                used.unset.entry(name.clone()).or_default().insert((service.clone(), part(path)));
            }
            used.empty_in_files.extend(found.empty_in_files.iter().map(|name| (service.clone(), name.clone())));
            if let (Some(written), Part::Environment(name)) = (found.respelt.clone(), part(path)) {
                used.respelt.insert(Respelt { service: service.clone(), name, written });
            }
            if found.lacks_file {
                used.lacking_files.insert(service.clone());
            }
        });
    }
    used
}

/// Visits the location of each key and value with its path. An item `NAME=VALUE` of a list is under its name.
fn walk<'a>(node: &'a Node, path: &mut Vec<&'a str>, visit: &mut impl FnMut(&[&str], SourceLocation)) {
    visit(path, node.location);
    match &node.value {
        Value::Scalar { .. } => {}
        Value::Sequence(items) => {
            for item in items {
                path.push(item.as_text().and_then(|text| text.split('=').next()).unwrap_or_default());
                walk(item, path, visit);
                path.pop();
            }
        }
        Value::Mapping(entries) => {
            for entry in entries {
                path.push(&entry.key);
                visit(path, entry.location);
                walk(&entry.value, path, visit);
                path.pop();
            }
        }
    }
}

fn part(path: &[&str]) -> Part {
    match path {
        ["environment", name] => Part::Environment((*name).to_owned()),
        ["labels", key] | ["deploy", "labels", key] => Part::Label((*key).to_owned()),
        ["image"] => Part::Image,
        ["command" | "entrypoint", ..] => Part::Command,
        ["user"] => Part::User,
        ["ports", ..] => Part::Ports,
        ["x-route", ..] => Part::Routes,
        _ => Part::Other,
    }
}
