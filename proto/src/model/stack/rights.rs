//! What an admin has allowed the repository of a stack, beyond what a token for the stack may do.

use std::collections::BTreeSet;
use std::fmt;
use std::str::FromStr;

use serde::{Deserialize, Serialize};

use crate::command_line::quote;

/// The subject of the right to labels that a Traefik of another stack reads.
pub const PROXY_LABELS: &str = "traefik.*";

pub type Rights = BTreeSet<Right>;

/// Written as `KIND:SUBJECT`. It holds for exactly that subject.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
#[serde(try_from = "String", into = "String")]
pub struct Right {
    pub kind: RightKind,
    pub subject: String,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub enum RightKind {
    Port,
    /// The host name of a route.
    Host,
    /// A path of a node, mounted read-only.
    Read,
    Write,
    Volume,
    Network,
    Secret,
    Config,
    /// The name of a built image, without its tag.
    Image,
    Capability,
    Device,
    Sysctl,
    Ulimit,
    Label,
    LogDriver,
    /// Any other setting, by its key in a Compose file.
    Option,
}

const KINDS: [(&str, RightKind); 16] = [
    ("port", RightKind::Port),
    ("host", RightKind::Host),
    ("read", RightKind::Read),
    ("write", RightKind::Write),
    ("volume", RightKind::Volume),
    ("network", RightKind::Network),
    ("secret", RightKind::Secret),
    ("config", RightKind::Config),
    ("image", RightKind::Image),
    ("capability", RightKind::Capability),
    ("device", RightKind::Device),
    ("sysctl", RightKind::Sysctl),
    ("ulimit", RightKind::Ulimit),
    ("label", RightKind::Label),
    ("log-driver", RightKind::LogDriver),
    ("option", RightKind::Option),
];

impl Right {
    pub fn new(kind: RightKind, subject: impl Into<String>) -> Self {
        Self { kind, subject: subject.into() }
    }

    pub fn host_network() -> Self {
        Self::new(RightKind::Network, "host")
    }

    /// Builds with a remote context, an `ADD` of an address, or extra hosts.
    pub fn downloads() -> Self {
        Self::new(RightKind::Option, "build.downloads")
    }

    pub fn is_in(&self, rights: &Rights) -> bool {
        rights.contains(self)
            || (self.kind == RightKind::Read && rights.contains(&Self::new(RightKind::Write, &self.subject)))
    }
}

/// `--allow RIGHT …` for a shell. Whoever can push writes the subjects.
pub fn flags(rights: &Rights) -> String {
    rights.iter().map(|right| format!("--allow {}", quote(&right.to_string()))).collect::<Vec<_>>().join(" ")
}

impl fmt::Display for Right {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let word = KINDS.iter().find(|(_, kind)| *kind == self.kind).map_or("", |(word, _)| word);
        write!(f, "{word}:{}", self.subject)
    }
}

#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum ParseRightError {
    #[error("a right is KIND:SUBJECT, like port:8080; the kinds are {}", KINDS.map(|(word, _)| word).join(", "))]
    UnknownKind,
}

impl FromStr for Right {
    type Err = ParseRightError;

    fn from_str(text: &str) -> Result<Self, ParseRightError> {
        let read =
            |(word, kind): &(&str, RightKind)| Some(Self::new(*kind, text.strip_prefix(word)?.strip_prefix(':')?));
        KINDS.iter().find_map(read).ok_or(ParseRightError::UnknownKind)
    }
}

impl TryFrom<String> for Right {
    type Error = ParseRightError;

    fn try_from(text: String) -> Result<Self, ParseRightError> {
        text.parse()
    }
}

impl From<Right> for String {
    fn from(right: Right) -> Self {
        right.to_string()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_printed_flags_give_the_same_rights_through_a_shell() {
        let rights = Rights::from(KINDS.map(|(_, kind)| Right::new(kind, "a:b '$(c)")));
        let words = crate::command_line::split(&flags(&rights)).unwrap();
        assert_eq!(Rights::from_iter(words.chunks(2).map(|pair| pair[1].parse().unwrap())), rights);
        assert!("ports:80".parse::<Right>().is_err());
    }
}
