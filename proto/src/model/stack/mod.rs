//! An application: what outlives its services and its releases.

pub mod environment;
pub mod files;
pub mod packed;
pub mod plan;
pub mod points;
pub mod policy;
pub mod previews;
pub mod release;
pub mod revision;
pub mod rights;
pub mod storage;
pub mod variables;
pub mod wanted;

use serde::{Deserialize, Serialize};

use self::environment::EnvironmentRecord;
use self::policy::Policy;
use self::rights::{PROXY_LABELS, Right, RightKind, Rights};
use self::storage::StackStorage;
use self::variables::{VariableChanges, Variables};
use super::document::{Kind, Stored};

/// The name of the document in the stack's namespace.
pub const NAME: &str = "stack";

#[derive(Debug, Clone, PartialEq, Eq, Default, Serialize, Deserialize)]
pub struct Stack {
    pub name: String,
    /// Like the variables, it outlives `stack rm` while the stack has data.
    #[serde(default, skip_serializing_if = "is_default")]
    pub environment: EnvironmentRecord,
    #[serde(default, skip_serializing_if = "is_default")]
    pub storage: StackStorage,
    #[serde(default, skip_serializing_if = "is_default")]
    pub variables: Variables,
    #[serde(default, skip_serializing_if = "is_default")]
    pub rights: Rights,
    /// The rights that an admin has taken away. No restore brings them back, also after `stack rm`.
    #[serde(default, skip_serializing_if = "is_default")]
    pub revoked: Rights,
    /// `None` for the cluster's default. Like the record of the storage, it outlives `stack rm`.
    #[serde(default, skip_serializing_if = "is_default")]
    pub protection: Option<Policy>,
    /// The last `x-protect`. Only another one replaces what a command has set since.
    #[serde(default, skip_serializing_if = "is_default")]
    pub protection_in_file: Option<Policy>,
    /// The index of the log at which a user last emptied some of its storage; 0 for never.
    #[serde(default, skip_serializing_if = "is_default")]
    pub emptied_at: u64,
    /// A limited token or a repository has chosen its images, or they are those of the stack that it is a copy of. That
    /// outlasts the token, because its images do.
    #[serde(default, skip_serializing_if = "is_default")]
    pub has_foreign_images: bool,
}

/// The parts of a [`Stack`] that an apply replaces.
#[derive(Debug, Clone, PartialEq, Eq, Default, Serialize, Deserialize)]
#[serde(default)]
pub struct StackChange {
    pub storage: Option<StackStorage>,
    #[serde(skip_serializing_if = "is_default")]
    pub environment: Option<EnvironmentRecord>,
    #[serde(skip_serializing_if = "is_default")]
    pub protection: Option<Policy>,
    #[serde(skip_serializing_if = "is_default")]
    pub variables: VariableChanges,
}

impl Stored for Stack {
    const KIND: Kind = Kind::Stack;
}

impl Stack {
    /// Whether the work that the present tasks of a service have done once may be gone.
    pub fn was_emptied_after(&self, service: &super::Service) -> bool {
        service.spec_version < self.emptied_at
    }

    /// Whether its containers must not inherit the labels of their images that reach outside of them.
    pub fn distrusts_images(&self) -> bool {
        self.has_foreign_images && !Right::new(RightKind::Label, PROXY_LABELS).is_in(&self.rights)
    }

    /// The text with `${NAME}` in place of each stored value. The stack's name is no secret, and advice needs it.
    pub fn conceal(&self, text: &str) -> String {
        let all = self.variables.iter().map(|(name, value)| (name, &value.0));
        variables::concealed(text, all.filter(|(_, value)| **value != self.name))
    }

    pub fn new(name: &str) -> Self {
        Self { name: name.to_owned(), ..Self::default() }
    }

    pub fn path(name: &str) -> String {
        Kind::Stack.path(name, NAME)
    }

    /// Takes from a backup what the stack lacks. It keeps the variables, rights and policy that it has now.
    #[must_use]
    pub fn restored_from(mut self, saved: &Self) -> Self {
        if self.variables.is_empty() && self.rights.is_empty() {
            self.rights = &saved.rights - &self.revoked;
        }
        for (name, value) in &saved.variables {
            self.variables.entry(name.clone()).or_insert_with(|| value.clone());
        }
        if self.environment.production.is_empty() {
            self.environment = saved.environment.clone();
        }
        self.has_foreign_images |= saved.has_foreign_images;
        if self.protection.is_none() {
            self.protection = saved.protection.clone();
            self.protection_in_file = saved.protection_in_file.clone();
        }
        self
    }

    #[must_use]
    pub fn with(mut self, change: StackChange) -> Self {
        if let Some(storage) = change.storage {
            self.storage = storage;
        }
        if let Some(environment) = change.environment {
            self.environment = environment;
        }
        if change.protection.is_some() && change.protection != self.protection_in_file {
            self.protection = change.protection.clone();
            self.protection_in_file = change.protection;
        }
        for (name, value) in change.variables {
            match value {
                Some(value) => self.variables.insert(name, value),
                None => self.variables.remove(&name),
            };
        }
        self
    }
}

fn is_default<T: Default + PartialEq>(value: &T) -> bool {
    *value == T::default()
}
