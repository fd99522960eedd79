//! Reads typed values from a tree. Collects problems instead of stopping at the first.

use std::collections::BTreeMap;
use std::rc::Rc;
use std::str::FromStr;
use std::time::Duration;

use skep_proto::command_line;
use skep_proto::text::distance;
use skep_proto::units::{parse_duration, parse_flag, parse_size};

use crate::problem::Problems;
use crate::yaml::{Entry, Node, Value};

/// The entries of a mapping; none for an absent value.
pub fn entries<'a>(node: &'a Node, what: &str, problems: &mut Problems) -> &'a [Entry] {
    match &node.value {
        Value::Mapping(entries) => entries,
        _ if node.is_null() => &[],
        _ => {
            problems.add(node.location, format!("{what} is a mapping, not {}", node.kind()));
            &[]
        }
    }
}

/// The items of a list; none for an absent value.
pub fn items<'a>(node: &'a Node, what: &str, problems: &mut Problems) -> &'a [Rc<Node>] {
    match &node.value {
        Value::Sequence(items) => items,
        _ if node.is_null() => &[],
        _ => {
            problems.add(node.location, format!("{what} is a list, not {}", node.kind()));
            &[]
        }
    }
}

/// The text of a scalar; empty for an absent value.
pub fn text(node: &Node, what: &str, problems: &mut Problems) -> String {
    match &node.value {
        _ if node.is_null() => String::new(),
        Value::Scalar { text, .. } => text.clone(),
        _ => {
            problems.add(node.location, format!("{what} is a single value, not {}", node.kind()));
            String::new()
        }
    }
}

/// A scalar of any type that can be parsed from text.
pub fn parsed<T: FromStr>(node: &Node, what: &str, expected: &str, problems: &mut Problems) -> Option<T> {
    let text = text(node, what, problems);
    let value = text.parse().ok();
    if value.is_none() {
        problems.add(node.location, format!("{what} is {expected}, not {text:?}"));
    }
    value
}

pub fn boolean(node: &Node, what: &str, problems: &mut Problems) -> bool {
    let text = text(node, what, problems).to_ascii_lowercase();
    parse_flag(&text).unwrap_or_else(|| {
        problems.add(node.location, format!("{what} is true or false, not {text:?}"));
        false
    })
}

/// A list of texts, or a single text.
pub fn texts(node: &Node, what: &str, problems: &mut Problems) -> Vec<String> {
    match &node.value {
        Value::Scalar { .. } if !node.is_null() => vec![text(node, what, problems)],
        _ => items(node, what, problems).iter().map(|item| text(item, what, problems)).collect(),
    }
}

/// A command: a list of words, or one line that is split like in a shell.
pub fn command(node: &Node, what: &str, problems: &mut Problems) -> Vec<String> {
    match &node.value {
        Value::Scalar { .. } if !node.is_null() => {
            let line = text(node, what, problems);
            command_line::split(&line).unwrap_or_else(|| {
                problems.add(node.location, format!("a quotation mark of {what} is not closed"));
                Vec::new()
            })
        }
        _ => items(node, what, problems).iter().map(|item| text(item, what, problems)).collect(),
    }
}

/// A list of `KEY=VALUE`, or a mapping.
pub fn pairs(node: &Node, what: &str, problems: &mut Problems) -> BTreeMap<String, String> {
    match &node.value {
        Value::Sequence(items) => items
            .iter()
            .map(|item| {
                let text = text(item, what, problems);
                let (key, value) = text.split_once('=').unwrap_or((&text, ""));
                (key.to_owned(), value.to_owned())
            })
            .collect(),
        _ => text_map(node, what, problems),
    }
}

/// A mapping of texts.
pub fn text_map(node: &Node, what: &str, problems: &mut Problems) -> BTreeMap<String, String> {
    entries(node, what, problems)
        .iter()
        .map(|e| (e.key.clone(), if e.value.is_null() { String::new() } else { text(&e.value, what, problems) }))
        .collect()
}

/// A duration in Compose's format: `1m30s`, `500ms`. A number without a unit is refused.
pub fn duration(node: &Node, what: &str, problems: &mut Problems) -> Option<Duration> {
    let text = text(node, what, problems);
    let value = parse_duration(&text);
    if value.is_none() {
        problems.add(node.location, format!("{what} is a duration like 10s or 1m30s, not {text:?}"));
    }
    value
}

/// A size in Compose's format: `512M`, `1.5gb`. Units are powers of 1024.
pub fn bytes(node: &Node, what: &str, problems: &mut Problems) -> i64 {
    let text = text(node, what, problems);
    parse_size(&text).and_then(|bytes| i64::try_from(bytes).ok()).unwrap_or_else(|| {
        problems.add(node.location, format!("{what} is a size like 512M or 2GB, not {text:?}"));
        0
    })
}

/// Adds a problem for an unknown key, with the most similar known key.
pub fn unknown_key(entry: &Entry, inside: &str, known: &[&str], problems: &mut Problems) {
    let hint = nearest(&entry.key, known).map(|key| format!("; did you mean {key}?")).unwrap_or_default();
    problems.add(entry.location, format!("{inside} has no key {:?} that skep supports{hint}", entry.key));
}

/// The most similar known word, if it is similar enough to be meant.
pub fn nearest<'a>(word: &str, known: &[&'a str]) -> Option<&'a str> {
    let candidates = known.iter().filter(|key| key.len().abs_diff(word.len()) <= 8);
    candidates.map(|k| (distance(k, word), *k)).min().filter(|(d, _)| *d <= 2).map(|(_, key)| key)
}
