//! What Kubernetes requires of the values of built-in kinds. `rules.txt` has the rules of single fields; those that
//! relate several are in `related.rs`. Whether skep can run an object is checked later, by the reader of manifests.

mod related;

use std::collections::{HashMap, HashSet};
use std::fmt::Display;
use std::sync::LazyLock;

use serde_json::Value;
use skep_manifest::kube::quantity;

use super::check::MAX_FINDINGS;
use super::{Path, Shape, message};
use crate::names::{is_label, is_label_value, is_qualified};

/// Bytes of all annotations of an object.
const MAX_ANNOTATIONS: usize = 256 << 10;

/// The invalid fields of an object, each with the reason.
#[derive(Debug, Default, PartialEq, Eq)]
pub struct Causes(pub Vec<(String, String)>);

#[derive(Debug)]
enum Rule {
    Required,
    Natural,
    Positive,
    Port,
    /// A number or a percentage.
    Share,
    Label,
    PortName,
    Qualified,
    OneOf(Vec<&'static str>),
    /// Items of a list differ in their names.
    Unique,
    Labels,
    Annotations,
    /// Keys that can be names of files.
    Keys,
    Amounts,
    /// A selector that is not empty.
    Selective,
}

/// By message: its fields, each with a rule.
static RULES: LazyLock<HashMap<&'static str, Vec<(&'static str, Rule)>>> = LazyLock::new(|| {
    let mut all: HashMap<_, Vec<_>> = HashMap::new();
    for (path, words) in include_str!("rules.txt").lines().filter_map(|line| line.split_once(' ')) {
        let (name, field) = path.rsplit_once('.').expect("a test reads the table");
        all.entry(name).or_default().extend(words.split(' ').map(|word| (field, Rule::named(word))));
    }
    all
});

/// Checks a value that has its defaults.
pub fn validate(schema: &'static str, value: &Value, path: &Path<'_>, causes: &mut Causes) {
    visit(&Shape::Message(schema), value, path, causes);
}

fn visit(shape: &Shape, value: &Value, path: &Path<'_>, causes: &mut Causes) {
    match (shape, value) {
        (Shape::List(inner), Value::Array(items)) => {
            items.iter().enumerate().for_each(|(at, item)| visit(inner, item, &Path::Item(path, at), causes));
        }
        (Shape::Message(name), Value::Object(object)) => {
            for (field, rule) in RULES.get(name).into_iter().flatten() {
                rule.check(&value[field], &Path::Field(path, field), causes);
            }
            related::check(name, value, path, causes);
            for (key, value) in object.iter().filter(|(key, _)| *key != "status") {
                let shape = message(name).and_then(|known| known.names.get(key.as_str()));
                shape.inspect(|shape| visit(shape, value, &Path::Field(path, key), causes));
            }
        }
        _ => {}
    }
}

impl Causes {
    pub fn add(&mut self, path: impl Display, text: impl Display) {
        if self.0.len() < MAX_FINDINGS {
            self.0.push((path.to_string(), text.to_string()));
        }
    }

    pub fn invalid(&mut self, path: impl Display, value: &Value, why: impl Display) {
        self.add(path, format_args!("Invalid value: {}: {why}", brief(value)));
    }

    pub fn required(&mut self, path: impl Display) {
        self.add(path, "Required value");
    }

    pub fn unsupported(&mut self, path: impl Display, value: &Value, supported: impl Iterator<Item = Value>) {
        let supported = supported.map(|one| one.to_string()).collect::<Vec<_>>().join(", ");
        self.add(path, format_args!("Unsupported value: {}: supported values: {supported}", brief(value)));
    }
}

/// A value as errors quote it.
pub fn brief(value: &Value) -> String {
    match value {
        Value::Object(_) => r#""object""#.to_owned(),
        Value::Array(_) => r#""array""#.to_owned(),
        plain => plain.to_string().chars().take(300).collect(),
    }
}

const LABEL: &str = "a lowercase RFC 1123 label has at most 63 lower case letters, digits or '-', and starts and ends with a letter or digit";
const QUALIFIED: &str = "a name has at most 63 letters, digits, '-', '_' or '.', and starts and ends with a letter or digit; a DNS subdomain and '/' may precede it";
const LABEL_VALUE: &str = "a valid label is empty, or has at most 63 letters, digits, '-', '_' or '.' and starts and ends with a letter or digit; use an annotation for other text";

impl Rule {
    fn named(word: &'static str) -> Self {
        match word {
            "required" => Self::Required,
            "natural" => Self::Natural,
            "positive" => Self::Positive,
            "port" => Self::Port,
            "share" => Self::Share,
            "label" => Self::Label,
            "port-name" => Self::PortName,
            "qualified" => Self::Qualified,
            "unique" => Self::Unique,
            "labels" => Self::Labels,
            "annotations" => Self::Annotations,
            "keys" => Self::Keys,
            "amounts" => Self::Amounts,
            "selective" => Self::Selective,
            other => Self::OneOf(other.strip_prefix('=').expect("a test reads the table").split(',').collect()),
        }
    }

    fn check(&self, value: &Value, path: &Path<'_>, causes: &mut Causes) {
        match (self, value) {
            (Self::Required, _) if value.is_null() || *value == "" => causes.required(path),
            (Self::Required, _) | (_, Value::Null) => {}
            (Self::Unique, Value::Array(items)) => {
                let mut seen = HashSet::new();
                for (at, name) in items.iter().map(|item| &item["name"]).enumerate() {
                    if name.as_str().is_some_and(|name| !name.is_empty() && !seen.insert(name)) {
                        causes.add(format_args!("{path}[{at}].name"), format_args!("Duplicate value: {name}"));
                    }
                }
            }
            (_, Value::Array(items)) => {
                items.iter().enumerate().for_each(|(at, item)| self.check(item, &Path::Item(path, at), causes));
            }
            (Self::OneOf(known), Value::String(text)) if !text.is_empty() && !known.contains(&text.as_str()) => {
                causes.unsupported(path, value, known.iter().map(|word| Value::from(*word)));
            }
            (Self::Selective, Value::Object(terms)) if terms.is_empty() => {
                causes.invalid(path, value, "empty selector is invalid")
            }
            (_, Value::Object(pairs)) => {
                for (key, value) in pairs {
                    self.check_pair(key, value, path, causes);
                }
                let bytes =
                    || pairs.iter().map(|(key, value)| key.len() + value.as_str().map_or(0, str::len)).sum::<usize>();
                if matches!(self, Self::Annotations) && bytes() > MAX_ANNOTATIONS {
                    causes.add(path, format_args!("Too long: may not be more than {MAX_ANNOTATIONS} bytes; for a large object use kubectl apply --server-side"));
                }
            }
            _ => {
                if let Some(why) = self.problem(value) {
                    causes.invalid(path, value, why);
                }
            }
        }
    }

    fn check_pair(&self, key: &str, value: &Value, path: &Path<'_>, causes: &mut Causes) {
        let is_file = || {
            (1..=253).contains(&key.len())
                && key != "."
                && !key.starts_with("..")
                && key.chars().all(|c| c.is_ascii_alphanumeric() || "-_.".contains(c))
        };
        match self {
            Self::Labels if !is_qualified(key) => causes.invalid(path, &key.into(), QUALIFIED),
            Self::Labels if !value.as_str().is_none_or(is_label_value) => causes.invalid(path, value, LABEL_VALUE),
            Self::Annotations if !is_qualified(&key.to_lowercase()) => causes.invalid(path, &key.into(), QUALIFIED),
            Self::Keys if !is_file() => {
                causes.invalid(
                    format_args!("{path}[{key}]"),
                    &key.into(),
                    "a valid config key has only letters, digits, '-', '_' or '.'",
                );
            }
            Self::Amounts if quantity::amount(value).is_some_and(|amount| amount < 0) => {
                causes.invalid(format_args!("{path}[{key}]"), value, "must be greater than or equal to 0");
            }
            _ => {}
        }
    }

    /// What is wrong with a number or a text. Go's clients send an empty text, or port 0, for none.
    fn problem(&self, value: &Value) -> Option<&'static str> {
        let is_percentage = |text: &str| text.strip_suffix('%').is_some_and(|digits| digits.parse::<u32>().is_ok());
        let is_port_name = |text: &str| {
            is_label(text)
                && text.len() <= 15
                && !text.contains("--")
                && text.contains(|c: char| c.is_ascii_lowercase())
        };
        match (self, value.as_i64(), value.as_str().filter(|text| !text.is_empty())) {
            (Self::Natural | Self::Share, Some(..0), _) => Some("must be greater than or equal to 0"),
            (Self::Positive, Some(..1), _) => Some("must be greater than 0"),
            (Self::Port, Some(..0 | 65_536..), _) => Some("must be between 1 and 65535, inclusive"),
            (Self::Share, _, Some(text)) if !is_percentage(text) => {
                Some("must be a whole number, or a percentage such as 25%")
            }
            (Self::Label, _, Some(text)) if !is_label(text) => Some(LABEL),
            (Self::PortName, _, Some(text)) if !is_port_name(text) => {
                Some("must have at most 15 lower case letters, digits or single '-', and at least one letter")
            }
            (Self::Qualified, _, Some(text)) if !is_qualified(text) => Some(QUALIFIED),
            _ => None,
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn each_rule_is_about_a_field() {
        for (name, rules) in &*RULES {
            for (field, _) in rules {
                assert!(message(name).is_some_and(|known| known.names.contains_key(field)), "{name}.{field}");
            }
        }
    }
}
