//! Variables and labels of a service, and the files that contain more of them.

use std::collections::BTreeMap;
use std::path::Path;

use skep_proto::model::{Annotations, ContainerSpec};
use skep_proto::template::task;

use crate::Problems;
use crate::compose::variables::{EnvFile, value_of};
use crate::compose::{Names, scalar};
use crate::decode::{boolean, entries, text, unknown_key};
use crate::problem::SourceLocation;
use crate::yaml::{Node, Value};

/// `NAME=VALUE` lines sorted by name, like `docker stack deploy` sends them. `environment` overrides files, and later
/// files override earlier ones.
pub fn lines(
    files: Option<&Node>,
    environment: Option<&Node>,
    names: &Names<'_>,
    problems: &mut Problems,
) -> Vec<String> {
    let mut variables = files.map(|node| from_files(node, names, problems)).unwrap_or_default();
    if let Some(node) = files
        && variables.is_empty()
    {
        problems.references_at(node.location).lacks_file = true;
    }
    let mut locations = BTreeMap::new();
    if let Some(node) = environment {
        for Assignment { name, value, location } in assignments(node, problems) {
            locations.insert(name.clone(), location);
            match value.or_else(|| value_of(&name, names.variables, location, problems)) {
                Some(value) => drop(variables.insert(name, value)),
                None => {
                    let message =
                        format!("{name} has no value here and is not set where this is run: containers do not get it");
                    problems.warn(location, message);
                    variables.remove(&name);
                }
            }
        }
    }
    let of_files = files.map(|node| node.location).unwrap_or_default();
    for (name, _) in variables.iter().filter(|(name, value)| value.is_empty() && !locations.contains_key(*name)) {
        problems.references_at(of_files).empty_in_files.insert(name.clone());
    }
    let with_braces: Vec<_> = names.scope.options.stored.values().filter(|value| task::is_template(value)).collect();
    let line = |(name, value): (String, String)| {
        // A stored value is literal.
        if with_braces.iter().any(|stored| value.contains(*stored)) {
            return as_text(&format!("{name}={value}"));
        }
        let location = locations.get(&name).copied().unwrap_or(of_files);
        braces(format!("{name}={value}"), location, problems)
    };
    variables.into_iter().map(line).collect()
}

/// Escapes braces that are not placeholders of the cluster: like in Compose, they are plain text.
fn braces(line: String, location: SourceLocation, problems: &mut Problems) -> String {
    if !task::is_template(&line) {
        return line;
    }
    let container = ContainerSpec { env: vec![line], ..ContainerSpec::default() };
    let checked = task::check(&Annotations::default(), std::slice::from_ref(&container));
    let line = container.env.into_iter().next().unwrap_or_default();
    let Err(error) = checked else { return line };
    let name = line.split('=').next().unwrap_or_default();
    if [".Service", ".Node", ".Task"].iter().any(|root| line.contains(root)) {
        let text = format!("{error}; in {name}, write literal braces as {{{{\"{{{{\"}}}}");
        problems.add(location, text);
    } else {
        let text = format!("the braces of {name} are text: placeholders name .Service, .Node or .Task");
        problems.warn(location, text);
    }
    as_text(&line)
}

fn as_text(line: &str) -> String {
    line.replace("{{", "{{\"{{\"}}")
}

struct Assignment {
    name: String,
    value: Option<String>,
    location: SourceLocation,
}

fn assignments(node: &Node, problems: &mut Problems) -> Vec<Assignment> {
    match &node.value {
        Value::Sequence(list) => {
            let item = |item: &std::rc::Rc<Node>, problems: &mut Problems| {
                let line = text(item, "environment", problems);
                let (name, value) = line.split_once('=').map_or((line.as_str(), None), |(n, v)| (n, Some(v)));
                Assignment { name: name.to_owned(), value: value.map(str::to_owned), location: item.location }
            };
            list.iter().map(|i| item(i, problems)).collect()
        }
        _ => entries(node, "environment", problems)
            .iter()
            .map(|e| {
                let value = (!e.value.is_null()).then(|| scalar::value(&e.value, "a variable", problems));
                Assignment { name: e.key.clone(), value, location: e.location }
            })
            .collect(),
    }
}

/// A path, or a list of paths or mappings (Compose Specification, `env_file`).
fn from_files(node: &Node, names: &Names<'_>, problems: &mut Problems) -> BTreeMap<String, String> {
    let mut variables = BTreeMap::new();
    let single = [std::rc::Rc::new(node.clone())];
    let list = if let Value::Sequence(list) = &node.value { list.as_slice() } else { &single };
    for item in list {
        let mut path = String::new();
        let mut is_required = true;
        let mut is_raw = false;
        if let Value::Mapping(_) = item.value {
            for field in entries(item, "env_file", problems) {
                match field.key.as_str() {
                    "path" => path = text(&field.value, "path", problems),
                    "required" => is_required = boolean(&field.value, "required", problems),
                    "format" => match text(&field.value, "format", problems).as_str() {
                        "raw" => is_raw = true,
                        other => {
                            problems.add(field.value.location, format!("a format is raw or absent, not {other:?}"))
                        }
                    },
                    _ => unknown_key(field, "env_file", &["path", "required", "format"], problems),
                }
            }
        } else {
            path = text(item, "env_file", problems);
        }
        if path.is_empty() {
            problems.add(item.location, "env_file needs the path of a file");
            continue;
        }
        let file = EnvFile { path: Path::new(&path), is_raw, named_at: item.location };
        match file.read_in(names.scope.options, names.scope.disk, names.variables, &mut variables, problems) {
            Ok(()) => {}
            Err(error) if !is_required && error.kind() == std::io::ErrorKind::NotFound => {
                problems.references_at(item.location).lacks_file = true;
            }
            Err(error) => problems.add(item.location, format!("the file {path} cannot be read: {error}")),
        }
    }
    variables
}

/// Reads `label_file`.
pub fn labels_of_files(node: &Node, names: &Names<'_>, problems: &mut Problems) -> BTreeMap<String, String> {
    from_files(node, names, problems)
}
