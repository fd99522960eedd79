//! Previews: short-lived environments of a project, for its branches or for its CI.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use serde::{Deserialize, Serialize};

use crate::model::Timestamp;
use crate::model::document::{Kind, Stored};
use crate::model::repository::Confidential;

/// The name of the document in the namespace of production's stack.
pub const NAME: &str = "previews";
/// The name of each preview's environment begins with this.
pub const PREFIX: &str = "pr-";
/// All previews read the files of this environment, such as `compose.preview.yaml`, and have its key.
pub const FILES: &str = "preview";
const SEPARATOR: &str = "-pr-";

/// One document has all previews of a project, so that two clients cannot both take the last place.
#[derive(Debug, Clone, PartialEq, Eq, Default, Serialize, Deserialize)]
pub struct Previews {
    pub settings: Settings,
    /// The users of all routes, in the format of `htpasswd`; empty without a password.
    pub users: Confidential,
    /// By the name of the stack.
    pub stacks: BTreeMap<String, Preview>,
    /// The last commit of each branch that has been dealt with. A branch with another commit has been pushed to.
    /// `None` before the first look at the repository.
    pub heads: Option<BTreeMap<String, String>>,
    /// The pushed branches that have no preview.
    pub waiting: BTreeMap<String, Obstacle>,
    /// Why the branches cannot be listed.
    pub problem: Option<String>,
}

#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct Settings {
    /// Patterns with `*` and `?`. Without any, only clients create previews.
    pub branches: Vec<String>,
    /// The stack whose variables a new preview gets; empty for none.
    pub from: String,
    /// It also gets a copy of that stack's volumes.
    pub copies_data: bool,
    pub max: u64,
    /// Bytes for all containers of one preview.
    pub memory: u64,
    /// Seconds without a request after which a preview sleeps.
    pub idle: u64,
    /// Seconds without a deployment after which a preview ends.
    pub age: u64,
}

#[derive(Debug, Clone, PartialEq, Eq, Default, Serialize, Deserialize)]
pub struct Preview {
    /// `None` if a client has created it.
    pub branch: Option<String>,
    /// The beginning of its last deployment.
    pub renewed_at: Timestamp,
    /// It has its variables and its data, so it may be deployed.
    pub is_prepared: bool,
    /// The volumes that were copied for it. Its files need not mount them.
    pub copied: BTreeSet<String>,
    /// The leader removes it.
    pub is_ending: bool,
    /// Why the removal has not finished.
    pub remains: Option<String>,
}

/// Why no preview can begin.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize, thiserror::Error)]
#[serde(rename_all = "snake_case")]
pub enum Obstacle {
    #[error("the project has reached its limit of previews: remove one, or raise `skep preview set --max`")]
    Full,
    #[error("the preview's name is taken by a stack that is no preview")]
    NameTaken,
    #[error("the last preview of this name is still being removed")]
    Ending,
    #[error("a branch with #, &, ? or = in its name cannot be followed")]
    BranchName,
}

impl Default for Settings {
    fn default() -> Self {
        Self {
            branches: Vec::new(),
            from: String::new(),
            copies_data: false,
            max: 10,
            memory: 2 << 30,
            idle: 15 * 60,
            age: 7 * 86_400,
        }
    }
}

impl Stored for Previews {
    const KIND: Kind = Kind::Previews;
}

impl Previews {
    pub fn path(project: &str) -> String {
        Self::KIND.path(project, NAME)
    }

    pub fn ends_at(&self, preview: &Preview) -> Timestamp {
        preview.renewed_at.after(Duration::from_secs(self.settings.age))
    }
}

impl Settings {
    pub fn matches(&self, branch: &str) -> bool {
        self.branches.iter().any(|pattern| crate::text::matches(pattern.as_bytes(), branch.as_bytes()))
    }
}

/// The project to which a preview with this stack would belong. An ordinary stack may have such a name too.
pub fn project_of(stack: &str) -> Option<&str> {
    stack.split_once(SEPARATOR).map(|(project, _)| project)
}

/// `pr-12` for `shop-pr-12`.
pub fn environment_of(stack: &str) -> Option<&str> {
    stack.get(project_of(stack)?.len() + 1..)
}

pub fn stack_name(project: &str, name: &str) -> String {
    format!("{project}{SEPARATOR}{name}")
}

/// The project of a token's pattern, which is `PROJECT-pr-*`.
pub fn project_of_pattern(pattern: &str) -> Option<&str> {
    pattern.split_once(SEPARATOR).filter(|(_, rest)| *rest == "*").map(|(project, _)| project)
}
