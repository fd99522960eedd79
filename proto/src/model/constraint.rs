//! Placement constraints: `node.role==worker`, `node.labels.zone!=a`.

use std::net::IpAddr;

use ipnet::IpNet;

use super::task::Placement;
use super::{Node, NodeRole};
use crate::labels::POOL_LABEL;
use crate::platform::is_same_architecture;

#[derive(Debug, Clone, PartialEq, Eq, Hash)]
pub struct Constraint {
    key: Key,
    is_equal: bool,
    value: String,
}

#[derive(Debug, Clone, PartialEq, Eq, Hash)]
enum Key {
    Id,
    Hostname,
    Ip,
    Role,
    Os,
    Arch,
    Label(String),
    EngineLabel(String),
}

/// A text is no valid constraint (swarmkit's texts).
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum ParseConstraintError {
    /// It contains neither `==` nor `!=`.
    #[error("constraint expected one operator from ==, !=: {0:?}")]
    NoOperator(String),
    #[error(
        "constraint key {0:?} is not known: node.id, node.hostname, node.ip, node.role, node.platform.os, \
         node.platform.arch, node.labels.NAME and engine.labels.NAME are"
    )]
    UnknownKey(String),
    #[error("value {0:?} of a constraint is invalid")]
    Value(String),
}

/// Parses a constraint.
///
/// # Errors
/// [`ParseConstraintError`].
pub fn parse(text: &str) -> Result<Constraint, ParseConstraintError> {
    let equal = text.split_once("==").map(|(k, v)| (k, v, true));
    let (key, value, is_equal) = text
        .split_once("!=")
        .map(|(k, v)| (k, v, false))
        .filter(|(k, ..)| !k.contains("=="))
        .or(equal)
        .ok_or_else(|| ParseConstraintError::NoOperator(text.to_owned()))?;
    let key = key.trim();
    let value = value.trim();
    if value.is_empty() || !value.chars().all(|c| c.is_ascii_graphic() || c == ' ') || value.contains('=') {
        return Err(ParseConstraintError::Value(value.to_owned()));
    }
    let unknown = || ParseConstraintError::UnknownKey(key.to_owned());
    let lower = key.to_ascii_lowercase();
    // Keys are case-insensitive, names of labels are not (swarmkit).
    let label = |prefix: &str| {
        lower.starts_with(prefix).then(|| key[prefix.len()..].to_owned()).filter(|name| !name.is_empty())
    };
    let key = match lower.as_str() {
        "node.id" => Key::Id,
        "node.hostname" => Key::Hostname,
        "node.ip" => Key::Ip,
        "node.role" => Key::Role,
        "node.platform.os" => Key::Os,
        "node.platform.arch" => Key::Arch,
        _ => match (label("node.labels."), label("engine.labels.")) {
            (Some(name), _) => Key::Label(name),
            (None, Some(name)) => Key::EngineLabel(name),
            (None, None) => return Err(unknown()),
        },
    };
    Ok(Constraint { key, is_equal, value: value.to_owned() })
}

impl Placement {
    /// Whether the node satisfies all constraints. None satisfies one that cannot be read.
    pub fn allows(&self, node: &Node) -> bool {
        self.constraints.iter().all(|text| parse(text).is_ok_and(|constraint| constraint.matches(node)))
    }
}

impl Constraint {
    /// Whether it is about the node's pool, or names one node. Either admits a task to a pool.
    pub fn asks_for_pool(&self) -> bool {
        match &self.key {
            Key::Label(name) => name == POOL_LABEL,
            Key::Id | Key::Hostname => self.is_equal,
            Key::Ip | Key::Role | Key::Os | Key::Arch | Key::EngineLabel(_) => false,
        }
    }

    /// Whether a node satisfies the constraint. A label that a node lacks is unequal to every value.
    pub fn matches(&self, node: &Node) -> bool {
        let same = |text: &str| text.eq_ignore_ascii_case(&self.value);
        let is = match &self.key {
            Key::Id => same(&node.id.to_string()),
            Key::Hostname => same(&node.description.hostname),
            Key::Ip => node.address.is_some_and(|address| is_address(&self.value, address)),
            Key::Role => match node.spec.role {
                NodeRole::Worker => same("worker"),
                NodeRole::Manager => same("manager"),
            },
            Key::Os => same(&node.description.platform.os),
            Key::Arch => is_same_architecture(&self.value, &node.description.platform.architecture),
            Key::Label(name) => node.spec.annotations.labels.get(name).is_some_and(|v| same(v)),
            Key::EngineLabel(name) => node.description.engine_labels.get(name).is_some_and(|v| same(v)),
        };
        is == self.is_equal
    }
}

/// Whether the text is the address, or a subnet that contains it.
fn is_address(text: &str, address: IpAddr) -> bool {
    text.parse::<IpAddr>().is_ok_and(|a| a == address) || text.parse::<IpNet>().is_ok_and(|net| net.contains(&address))
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    #[test]
    fn constraints_may_contain_blanks_and_have_any_case() {
        assert_eq!(parse("Node.Role == worker").unwrap(), parse("node.role==worker").unwrap());
        assert_eq!(parse("node.labels.Zone!=a").unwrap().key, Key::Label("Zone".into()));
        for wrong in
            ["", "node.role", "node.role=worker", "node.roll==worker", "node.labels.==x", "node.id==", "a!=b==c"]
        {
            assert!(parse(wrong).is_err(), "{wrong}");
        }
    }

    proptest! {
        #[test]
        fn arbitrary_text_never_panics(text in ".{0,40}") {
            let _ = parse(&text);
        }
    }
}
