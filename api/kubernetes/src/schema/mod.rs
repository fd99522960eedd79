//! The fields of all objects that are served: one table, `fields.txt`, from which come the OpenAPI documents, the check of
//! what clients send, and the reading of protobuf.
//!
//! A line is a message: `APIVERSION.KIND [+]NAME=NUMBER[*|%]TYPE …`, where `*` is a list and `%` a map with text as keys. The
//! names and numbers are those of the public API types of Kubernetes (`k8s.io/api`, struct tags). Viewers and operators see only
//! the fields with `+`. The first line names the version of those types; `scripts/update-fields` writes the table.
//!
//! | type | is |
//! |---|---|
//! | `s i l b d` | text, whole number of 32 or 64 bits, boolean, number; in protobuf, the empty value means that the field is absent |
//! | `S I L B D` | the same as a pointer in Go: the empty value is a value |
//! | `y` | bytes, in base64 |
//! | `T U` | a time with seconds or microseconds |
//! | `Q` | a quantity |
//! | `o O` | a whole number or text, as above |
//! | `R` | any JSON |
//! | `N` | a duration |
//! | `A P` | a JSON schema, or else a list or a boolean |
//! | other | a message |
//!
//! The fields of a message with the name `~` are those of its parent in JSON. Marks after the type say how it is merged:
//!
//! | mark | means |
//! |---|---|
//! | `!` | an apply replaces the value as a whole, or each item of a list |
//! | `[KEY,…]` | an apply merges the list by these keys; `[]` is a set |
//! | `@KEY` | a strategic merge patch merges the list by this key; `@` is a set |

pub mod check;
mod defaults;
pub mod openapi;
pub mod protobuf;
pub mod rules;

use std::collections::{BTreeMap, HashMap, HashSet};
use std::fmt;
use std::sync::LazyLock;

pub use defaults::complete;

/// The message that the types `A` and `P` may be.
const JSON_SCHEMA: &str = "apiextensions.k8s.io/v1.JSONSchemaProps";
pub const METADATA: &str = "meta.ObjectMeta";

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
    /// Of the fields that have any.
    pub marks: HashMap<&'static str, Marks>,
}

/// How a field is merged. A list without keys is replaced, and one with an empty list of keys is a set.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct Marks {
    pub is_atomic: bool,
    pub apply_keys: Option<Vec<String>>,
    pub patch_keys: Option<Vec<String>>,
}

static MESSAGES: LazyLock<BTreeMap<&'static str, Message>> = LazyLock::new(|| {
    let lines = include_str!("fields.txt").lines().filter(|line| !line.starts_with('#'));
    let lines = lines.filter_map(|line| line.split_once(' ').or(Some((line, ""))));
    let read: BTreeMap<&str, Vec<Field>> =
        lines.map(|(name, fields)| (name, fields.split(' ').filter_map(Field::read).collect())).collect();
    let message = |name: &&'static str| {
        let mut flat = Vec::new();
        flatten(&read[name], &read, &mut flat);
        let marked = flat.iter().filter(|field| field.marks != Marks::default());
        let message = Message {
            numbers: read[name].iter().map(|field| (field.number, (field.name, field.shape.clone()))).collect(),
            names: flat.iter().map(|field| (field.name, field.shape.clone())).collect(),
            visible: flat.iter().filter(|field| field.is_visible).map(|field| field.name).collect(),
            marks: marked.map(|field| (field.name, field.marks.clone())).collect(),
        };
        (*name, message)
    };
    read.keys().map(message).collect()
});

struct Field {
    name: &'static str,
    is_visible: bool,
    number: u64,
    shape: Shape,
    marks: Marks,
}

fn flatten<'a>(fields: &'a [Field], all: &'a BTreeMap<&str, Vec<Field>>, into: &mut Vec<&'a Field>) {
    for field in fields {
        match field.shape {
            Shape::Message(inner) if field.name == "~" => flatten(all.get(inner).map_or(&[], Vec::as_slice), all, into),
            _ => into.push(field),
        }
    }
}

impl Field {
    fn read(word: &'static str) -> Option<Self> {
        let (name, rest) = word.split_once('=')?;
        let (number, rest) = rest.split_at(rest.find(|c: char| !c.is_ascii_digit())?);
        let split = |text: &'static str, mark: char| match text.split_once(mark) {
            Some((rest, keys)) => {
                (rest, Some(keys.split([',', ']']).filter(|key| !key.is_empty()).map(str::to_owned).collect()))
            }
            None => (text, None),
        };
        let (rest, patch_keys) = split(rest, '@');
        let (rest, apply_keys) = split(rest, '[');
        Some(Self {
            name: name.trim_start_matches('+'),
            is_visible: name.starts_with('+'),
            number: number.parse().ok()?,
            shape: shape(rest.trim_end_matches('!')),
            marks: Marks { is_atomic: rest.ends_with('!'), apply_keys, patch_keys },
        })
    }
}

fn shape(text: &'static str) -> Shape {
    match (text.strip_prefix('*'), text.strip_prefix('%'), text.chars().next()) {
        (Some(items), _, _) => Shape::List(Box::new(shape(items))),
        (_, Some(values), _) => Shape::Map(Box::new(shape(values))),
        (_, _, Some(letter)) if text.len() == 1 => Shape::Plain(letter),
        _ => Shape::Message(text),
    }
}

/// The key of a message as the table has it; empty for an unknown one.
pub fn key(name: &str) -> &'static str {
    MESSAGES.get_key_value(name).map_or("", |(key, _)| key)
}

pub fn message(name: &str) -> Option<&'static Message> {
    MESSAGES.get(name)
}

/// Where a value is in its object. It is written out only for a finding.
#[derive(Debug, Clone, Copy)]
pub enum Path<'a> {
    Root,
    Field(&'a Self, &'a str),
    Item(&'a Self, usize),
}

impl fmt::Display for Path<'_> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Root => Ok(()),
            Self::Field(Self::Root, name) => f.write_str(name),
            Self::Field(parent, name) => write!(f, "{parent}.{name}"),
            Self::Item(parent, position) => write!(f, "{parent}[{position}]"),
        }
    }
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
            KINDS.iter().filter(|kind| message(kind.schema()).is_none()).map(|kind| kind.resource()).collect();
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
