//! Merges several files (Compose Specification, "Merge"). Mappings are merged by key, lists are appended, and later
//! scalars win. Items of some lists have a key (ports, volumes), some lists are replaced (commands), and values that
//! can be a list or a mapping are merged as a mapping. `!reset` removes a value, `!override` replaces it.

use std::rc::Rc;

use skep_proto::path::clean_absolute;

use crate::problem::Problems;
use crate::yaml::{Entry, Node, Tag, Value};

/// Merges the tree of a file into that of the files before it.
pub fn merge(base: &Rc<Node>, over: &Rc<Node>, problems: &mut Problems) -> Rc<Node> {
    merge_at(base, over, &mut Vec::new(), problems)
}

/// Like [`merge`], for two services.
pub fn merge_services(base: &Rc<Node>, over: &Rc<Node>, problems: &mut Problems) -> Rc<Node> {
    merge_at(base, over, &mut vec!["services".into(), "*".into()], problems)
}

/// Removes the values with `!reset`.
pub fn without_resets(node: &Rc<Node>) -> Rc<Node> {
    let value = match &node.value {
        Value::Scalar { .. } => return node.clone(),
        Value::Sequence(items) => {
            Value::Sequence(items.iter().filter(|i| i.tag != Some(Tag::Reset)).map(without_resets).collect())
        }
        Value::Mapping(entries) => {
            let kept = entries.iter().filter(|e| e.value.tag != Some(Tag::Reset));
            Value::Mapping(kept.map(|e| Entry { value: without_resets(&e.value), ..e.clone() }).collect())
        }
    };
    Rc::new(Node::new(node.location, value, None))
}

/// How the values of a path are merged.
#[derive(Clone, Copy)]
enum Rule {
    Usual,
    /// The later value wins.
    Replace,
    /// A list of `KEY=VALUE` becomes a mapping.
    Pairs,
    /// A list of keys becomes a mapping without values.
    Keys,
    /// A scalar becomes a list with one item.
    List,
    /// Items with the same key replace each other.
    Keyed(fn(&Node) -> Option<String>),
    /// Options are merged if both have the same driver.
    Logging,
}

fn rule(path: &[String]) -> Rule {
    let path: Vec<&str> = path.iter().map(String::as_str).collect();
    let [section, _, rest @ ..] = path.as_slice() else { return Rule::Usual };
    match (*section, rest) {
        ("services", ["command" | "entrypoint"] | ["healthcheck", "test"]) => Rule::Replace,
        (
            "services",
            ["environment" | "labels" | "annotations" | "sysctls"]
            | ["deploy", "labels"]
            | ["build", "args" | "labels"],
        )
        | (_, ["labels" | "driver_opts"]) => Rule::Pairs,
        ("services", ["depends_on" | "networks" | "models"]) => Rule::Keys,
        ("services", ["dns" | "dns_search" | "dns_opt" | "env_file" | "label_file" | "tmpfs"]) => Rule::List,
        ("services", ["ports"]) => Rule::Keyed(port_key),
        ("services", ["volumes"]) => Rule::Keyed(volume_key),
        ("services", ["secrets" | "configs"]) => Rule::Keyed(file_key),
        ("services", ["devices"]) => Rule::Keyed(volume_key),
        ("services", ["logging"]) => Rule::Logging,
        ("services", ["ulimits", _]) => Rule::Replace,
        (
            "services",
            [
                "cap_add" | "cap_drop" | "expose" | "group_add" | "profiles" | "security_opt" | "volumes_from"
                | "links" | "external_links" | "extra_hosts",
            ],
        ) => Rule::Keyed(|node| node.as_text().map(str::to_owned)),
        _ => Rule::Usual,
    }
}

fn merge_at(base: &Rc<Node>, over: &Rc<Node>, path: &mut Vec<String>, problems: &mut Problems) -> Rc<Node> {
    if over.tag.is_some() {
        return over.clone();
    }
    let rule = rule(path);
    if matches!(rule, Rule::Replace) || base.is_null() || base.tag == Some(Tag::Reset) {
        return over.clone();
    }
    if over.is_null() && !matches!(base.value, Value::Scalar { .. }) {
        return base.clone();
    }
    let (base, over) = match rule {
        Rule::Pairs => (as_mapping(base, true), as_mapping(over, true)),
        Rule::Keys => (as_mapping(base, false), as_mapping(over, false)),
        Rule::List => (as_list(base), as_list(over)),
        Rule::Logging
            if base.get("driver").and_then(|d| d.as_text()) != over.get("driver").and_then(|d| d.as_text())
                && over.get("driver").is_some()
                && base.get("driver").is_some() =>
        {
            return over.clone();
        }
        _ => (base.clone(), over.clone()),
    };
    let value = match (&base.value, &over.value) {
        (Value::Mapping(b), Value::Mapping(o)) => Value::Mapping(mappings(b, o, path, problems)),
        (Value::Sequence(b), Value::Sequence(o)) => Value::Sequence(match rule {
            Rule::Keyed(key) => keyed(b, o, key),
            _ => b.iter().chain(o).cloned().collect(),
        }),
        (Value::Scalar { .. }, Value::Scalar { .. }) => return over,
        // Short and long forms of the same key, for example of `build`, `external` or a network.
        (Value::Scalar { .. }, _) | (_, Value::Scalar { .. }) if path.len() > 2 => return over,
        _ => {
            let message = format!("this is {}, but in the files before it is {}", over.kind(), base.kind());
            problems.add(over.location, message);
            return base;
        }
    };
    Rc::new(Node::new(over.location, value, base.tag))
}

fn mappings(base: &[Entry], over: &[Entry], path: &mut Vec<String>, problems: &mut Problems) -> Vec<Entry> {
    let mut merged = base.to_vec();
    let index: std::collections::HashMap<String, usize> =
        base.iter().enumerate().map(|(i, e)| (e.key.clone(), i)).collect();
    for entry in over {
        let Some(&at) = index.get(&entry.key) else {
            merged.push(entry.clone());
            continue;
        };
        path.push(entry.key.clone());
        let value = merge_at(&merged[at].value, &entry.value, path, problems);
        path.pop();
        merged[at] = Entry { key: entry.key.clone(), location: entry.location, value };
    }
    merged
}

fn keyed(base: &[Rc<Node>], over: &[Rc<Node>], key: fn(&Node) -> Option<String>) -> Vec<Rc<Node>> {
    let mut merged = base.to_vec();
    let mut index: std::collections::HashMap<String, usize> =
        base.iter().enumerate().filter_map(|(i, n)| Some((key(n)?, i))).collect();
    for item in over {
        match key(item) {
            Some(key) => match index.get(&key) {
                Some(&at) => merged[at] = item.clone(),
                None => {
                    index.insert(key, merged.len());
                    merged.push(item.clone());
                }
            },
            None => merged.push(item.clone()),
        }
    }
    merged
}

/// Converts a list of `KEY=VALUE` or of keys to a mapping; later items win. Returns other values unchanged.
fn as_mapping(node: &Rc<Node>, are_pairs: bool) -> Rc<Node> {
    let Value::Sequence(items) = &node.value else { return node.clone() };
    let mut entries: Vec<Entry> = Vec::new();
    let mut index = std::collections::HashMap::new();
    for item in items {
        let Value::Scalar { text, .. } = &item.value else { return node.clone() };
        let pair = if are_pairs { text.split_once('=') } else { None };
        let (key, value, quoted) = pair.map_or((text.as_str(), "", false), |(k, v)| (k, v, true));
        let value = Rc::new(Node::new(item.location, Value::Scalar { text: value.to_owned(), quoted }, None));
        let entry = Entry { key: key.to_owned(), location: item.location, value };
        match index.get(key) {
            Some(&at) => entries[at] = entry,
            None => {
                index.insert(key.to_owned(), entries.len());
                entries.push(entry);
            }
        }
    }
    Rc::new(Node::new(node.location, Value::Mapping(entries), node.tag))
}

fn as_list(node: &Rc<Node>) -> Rc<Node> {
    match &node.value {
        Value::Sequence(_) => node.clone(),
        _ => Rc::new(Node::new(node.location, Value::Sequence(vec![node.clone()]), None)),
    }
}

fn field(node: &Node, name: &str) -> String {
    node.get(name).and_then(|n| n.as_text()).unwrap_or_default().to_owned()
}

/// Host address, published port, target port and protocol.
fn port_key(node: &Node) -> Option<String> {
    if let Value::Mapping(_) = node.value {
        let protocol = Some(field(node, "protocol")).filter(|p| !p.is_empty()).unwrap_or_else(|| "tcp".to_owned());
        return Some(format!(
            "{}:{}:{}/{protocol}",
            field(node, "host_ip"),
            field(node, "published"),
            field(node, "target")
        ));
    }
    let text = node.as_text()?;
    let (ports, protocol) = text.split_once('/').unwrap_or((text, "tcp"));
    let mut parts = ports.rsplitn(3, ':');
    let target = parts.next()?;
    let published = parts.next().unwrap_or("");
    let ip = parts.next().unwrap_or("");
    Some(format!("{ip}:{published}:{target}/{protocol}"))
}

/// The path in the container.
fn volume_key(node: &Node) -> Option<String> {
    if let Value::Mapping(_) = node.value {
        return Some(clean_absolute(&field(node, "target")));
    }
    let mut parts = node.as_text()?.split(':');
    let first = parts.next()?;
    Some(clean_absolute(parts.next().unwrap_or(first)))
}

/// The path in the container, or the name when there is no path.
fn file_key(node: &Node) -> Option<String> {
    if let Value::Mapping(_) = node.value {
        let target = field(node, "target");
        return Some(if target.is_empty() { field(node, "source") } else { target });
    }
    node.as_text().map(str::to_owned)
}
