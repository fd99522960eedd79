//! `x-protect`: the policy of the stack.

use skep_proto::model::stack::policy::{OPTIONS, Policy};

use crate::decode::{boolean, entries, nearest, text, texts, unknown_key};
use crate::problem::Problems;
use crate::yaml::{Node, Value};

/// `None` for a list or a mapping with no key like an option: files may have an anchor under this name.
pub fn read(node: &Node, problems: &mut Problems) -> Option<Policy> {
    let known: Vec<_> = OPTIONS.iter().map(|(option, _)| *option).chain(["exclude", "live"]).collect();
    if node.as_text().is_some() {
        return Some(Policy { is_on: boolean(node, "x-protect", problems), ..Policy::default() });
    }
    let Value::Mapping(fields) = &node.value else { return None };
    if !fields.is_empty()
        && fields.iter().all(|field| nearest(&field.key, &known).is_none() && !known.contains(&field.key.as_str()))
    {
        return None;
    }
    let mut policy = Policy { is_on: true, ..Policy::default() };
    for entry in entries(node, "x-protect", problems) {
        match (entry.key.as_str(), OPTIONS.iter().find(|(option, _)| *option == entry.key)) {
            (key, Some((_, label))) => {
                _ = policy.settings.insert((*label).to_owned(), text(&entry.value, key, problems))
            }
            ("exclude", None) => policy.exclude.extend(texts(&entry.value, "exclude", problems)),
            ("live", None) => policy.live.extend(texts(&entry.value, "live", problems)),
            (_, None) => unknown_key(entry, "x-protect", &known, problems),
        }
    }
    if let Err(why) = policy.check() {
        problems.add(node.location, why);
    }
    Some(policy)
}
