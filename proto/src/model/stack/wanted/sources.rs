//! The Compose files of a release as they were written, so that a variable can change without a checkout.

use std::collections::{BTreeMap, BTreeSet};

use serde::{Deserialize, Serialize};

use crate::model::stack::previews;

pub type Variables = BTreeMap<String, String>;

/// All that their reading depended on, except for the content of secrets and configs. Paths are the client's.
#[derive(Clone, PartialEq, Eq, Default, Serialize, Deserialize)]
#[serde(default)]
pub struct Sources {
    /// The name of the stack, without that of its environment.
    pub project: String,
    pub environment: Option<Environment>,
    /// For an environment, the paths of the files with production's values. Production's `.env` may name them, and is
    /// not kept.
    #[serde(skip_serializing_if = "BTreeSet::is_empty")]
    pub production_files: BTreeSet<String>,
    pub directory: String,
    pub inputs: Vec<SourceFile>,
    /// Those of `--env-file`.
    pub env_files: Option<Vec<String>>,
    /// The included and extended files and the files of variables, by path. A file of variables that no `env_file` names
    /// has only the lines that were used.
    pub files: BTreeMap<String, String>,
    /// The variables of the client's shell that were used.
    pub shell: Variables,
    /// The variables that the stack had stored.
    pub stored: Variables,
    pub profiles: Vec<String>,
    pub is_swarm: bool,
    pub domain: String,
    /// A limited token or a repository has sent them. Nobody has checked what they say for other values.
    pub is_limited: bool,
}

#[derive(Clone, PartialEq, Eq, Default, Serialize, Deserialize)]
#[serde(default)]
pub struct SourceFile {
    pub name: String,
    pub text: String,
    pub directory: String,
}

/// An environment other than production.
#[derive(Debug, Clone, PartialEq, Eq, Default, Serialize, Deserialize)]
#[serde(default)]
pub struct Environment {
    pub name: String,
    /// The last input is its own file, such as `compose.staging.yaml`.
    pub has_override: bool,
}

/// They hold passwords.
impl std::fmt::Debug for Sources {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        write!(f, "Sources({} files)", self.inputs.len() + self.files.len())
    }
}

impl Sources {
    /// The `.env` of the project, or of its environment.
    pub fn dotenv(&self) -> Option<&String> {
        let path = std::path::Path::new(&self.directory).join(Environment::dotenv(self.environment.as_ref()));
        self.files.get(path.to_str()?)
    }
}

impl Environment {
    pub fn stack(&self, project: &str) -> String {
        format!("{project}-{}", self.name)
    }

    pub fn is_preview(&self) -> bool {
        self.name.starts_with(previews::PREFIX)
    }

    /// The part that the names of its own files have. All previews share theirs.
    pub fn suffix(&self) -> &str {
        if self.is_preview() { previews::FILES } else { &self.name }
    }

    /// The name of the file with the variables; `None` is production.
    pub fn dotenv(environment: Option<&Self>) -> String {
        environment.map_or_else(|| ".env".to_owned(), |own| own.file(".env"))
    }

    /// The environment's own file in place of one with production's values: `db.env.staging` for `db.env`.
    pub fn file(&self, path: &str) -> String {
        let plain = path.trim_suffix(".age");
        format!("{plain}.{}{}", self.suffix(), &path[plain.len()..])
    }
}
