//! The fields of all objects that are served: one table, `fields.txt`, from which come the OpenAPI documents, the check of
//! what clients send, and the reading of protobuf.
//!
//! A line is a message: `APIVERSION.KIND [+]NAME=NUMBER[*|%]TYPE …`, where `*` is a list and `%` a map with text as keys. The
//! names and numbers are those of the public API types of Kubernetes (`k8s.io/api`, struct tags). Viewers and operators see only
//! the fields with `+`. The first line names the version of those types; `scripts/update-fields` writes the table.
//!
//! | type | is |
//! |---|---|
//! | `s i b d` | text, whole number, boolean, number; in protobuf, the empty value means that the field is absent |
//! | `S I B D` | the same as a pointer in Go: the empty value is a value |
//! | `y` | bytes, in base64 |
//! | `T U` | a time with seconds or microseconds |
//! | `Q` | a quantity |
//! | `o O` | a whole number or text, as above |
//! | `R` | any JSON |
//! | `N` | a duration |
//! | other | a message |
//!
//! The fields of a message with the name `~` are those of its parent in JSON.

pub mod check;
pub mod openapi;
pub mod protobuf;

use std::collections::{BTreeMap, HashMap, HashSet};
use std::sync::LazyLock;

#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Shape {
    List(Box<Self>),
    Map(Box<Self>),
    /// A letter of the table above.
    Plain(char),
    Message(&'static str),
}

#[derive(Debug)]
pub struct Message {
    /// By number, as in protobuf.
    pub numbers: HashMap<u64, (&'static str, Shape)>,
    /// By name, as in JSON.
    pub names: BTreeMap<&'static str, Shape>,
    /// The names that roles below admin see.
    pub visible: HashSet<&'static str>,
}

static MESSAGES: LazyLock<BTreeMap<&'static str, Message>> = LazyLock::new(|| {
    let lines = include_str!("fields.txt").lines().filter(|line| !line.starts_with('#'));
    let lines = lines.filter_map(|line| line.split_once(' ').or(Some((line, ""))));
    let read: BTreeMap<&str, Vec<(&str, u64, Shape)>> =
        lines.map(|(name, fields)| (name, fields.split(' ').filter_map(field).collect())).collect();
    let message = |name: &&'static str| {
        let fields = &read[name];
        let numbers = fields
            .iter()
            .map(|(name, number, shape)| (*number, (name.trim_start_matches('+'), shape.clone())))
            .collect();
        let mut names = BTreeMap::new();
        flatten(fields, &read, &mut names);
        let visible = names.keys().filter_map(|name| name.strip_prefix('+')).collect();
        let names = names.into_iter().map(|(name, shape)| (name.trim_start_matches('+'), shape)).collect();
        (*name, Message { numbers, names, visible })
    };
    read.keys().map(message).collect()
});

type Fields = Vec<(&'static str, u64, Shape)>;

fn flatten(fields: &Fields, all: &BTreeMap<&str, Fields>, into: &mut BTreeMap<&'static str, Shape>) {
    for (name, _, shape) in fields {
        match shape {
            Shape::Message(inner) if *name == "~" => {
                if let Some(inner) = all.get(inner) {
                    flatten(inner, all, into);
                }
            }
            shape => drop(into.insert(name, shape.clone())),
        }
    }
}

fn field(word: &'static str) -> Option<(&'static str, u64, Shape)> {
    let (name, rest) = word.split_once('=')?;
    let end = rest.find(|c: char| !c.is_ascii_digit())?;
    Some((name, rest[..end].parse().ok()?, shape(&rest[end..])))
}

fn shape(text: &'static str) -> Shape {
    match (text.strip_prefix('*'), text.strip_prefix('%'), text.chars().next()) {
        (Some(items), _, _) => Shape::List(Box::new(shape(items))),
        (_, Some(values), _) => Shape::Map(Box::new(shape(values))),
        (_, _, Some(letter)) if text.len() == 1 => Shape::Plain(letter),
        _ => Shape::Message(text),
    }
}

pub fn message(name: &str) -> Option<&'static Message> {
    MESSAGES.get(name)
}

/// What skep does with the fields that people use most, for `kubectl explain`: `MESSAGE[.FIELD] TEXT`.
static DESCRIPTIONS: LazyLock<HashMap<&'static str, &'static str>> =
    LazyLock::new(|| include_str!("descriptions.txt").lines().filter_map(|line| line.split_once(' ')).collect());

pub fn description(path: &str) -> Option<&'static str> {
    DESCRIPTIONS.get(path).copied()
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::kinds::KINDS;

    #[test]
    fn every_kind_and_every_message_that_is_named_exists() {
        let missing: Vec<String> =
            KINDS.iter().map(|kind| kind.schema()).filter(|name| message(name).is_none()).collect();
        assert_eq!(missing, Vec::<String>::new());
        fn names(shape: &Shape) -> Option<&'static str> {
            match shape {
                Shape::List(inner) | Shape::Map(inner) => names(inner),
                Shape::Message(name) => Some(name),
                Shape::Plain(_) => None,
            }
        }
        let shapes = MESSAGES.values().flat_map(|message| message.numbers.values());
        let unknown: Vec<&str> =
            shapes.filter_map(|(_, shape)| names(shape)).filter(|n| message(n).is_none()).collect();
        assert_eq!(unknown, Vec::<&str>::new());
    }

    #[test]
    fn every_description_belongs_to_a_field() {
        for path in DESCRIPTIONS.keys() {
            let is_message = message(path).is_some();
            let of_field =
                path.rsplit_once('.').and_then(|(name, field)| Some(message(name)?.names.contains_key(field)));
            assert!(is_message || of_field == Some(true), "{path}");
        }
    }
}
