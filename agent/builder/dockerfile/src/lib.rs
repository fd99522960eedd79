//! Dockerfiles (Dockerfile reference), without any I/O.

mod checks;
mod exercise;
mod expand;
mod flags;
mod instruction;
mod lines;
mod mount;
mod ports;
mod sources;
mod stages;
mod words;

pub use checks::{BaseImage, Surroundings};
pub use exercise::exercise;
pub use expand::{ExpandError, Expander, Variables};
pub use instruction::{Command, Copy, Instruction, Kind, Run, parse_instruction};
pub use lines::{Heredoc, Line};
pub use mount::{Mount, MountError, MountType, Sharing};
pub use ports::{ExposedPorts, ParsePortsError};
pub use sources::{is_remote, paths_of};
pub use stages::{Base, Dockerfile, GlobalArgument, Stage, platform_arguments};

/// Limit on the size of a Dockerfile in bytes. Generated ones of some 100 KB exist.
pub const MAX_SIZE: usize = 4 << 20;

/// Lines of a Dockerfile: first and last, from 1.
pub type Lines = (u32, u32);

/// What is wrong with a Dockerfile, and where.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
#[error("{text}")]
pub struct Error {
    pub text: String,
    pub lines: Lines,
}

impl Error {
    pub fn new(lines: Lines, text: impl ToString) -> Self {
        Self { text: text.to_string(), lines }
    }
}

/// A finding of one of BuildKit's checks.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Warning {
    /// Such as `StageNameCasing`.
    pub rule: &'static str,
    /// What BuildKit's manual says of the rule.
    pub description: &'static str,
    pub text: String,
    pub lines: Lines,
}

impl Warning {
    /// Where BuildKit's manual explains the rule; empty for the findings that it has no page for.
    pub fn url(&self) -> String {
        let mut path = String::new();
        for (at, c) in self.rule.char_indices() {
            // `JSONArgsRecommended` is `json-args-recommended`.
            let follows_lower = at > 0 && self.rule[..at].ends_with(|c: char| c.is_ascii_lowercase());
            let starts_word = at > 0 && self.rule[at + 1..].starts_with(|c: char| c.is_ascii_lowercase());
            if c.is_ascii_uppercase() && (follows_lower || starts_word) {
                path.push('-');
            }
            path.push(c.to_ascii_lowercase());
        }
        format!("https://docs.docker.com/go/dockerfile/rule/{path}/")
    }
}
