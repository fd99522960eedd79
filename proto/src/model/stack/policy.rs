//! How a stack is protected. The cluster's default comes first, then the stack's policy, then the labels of a volume.

use std::collections::BTreeSet;
use std::sync::Arc;

use serde::{Deserialize, Serialize};

use super::{Stack, is_default};
use crate::labels::{
    BACKUP_KEEP_LABEL, BACKUP_LABEL, BACKUP_TARGET_LABEL, BACKUP_ZONE_LABEL, FAILOVER_LABEL, MAX_LOSS_LABEL,
    MAX_PAUSE_LABEL, STANDBY_INTERVAL_LABEL, STANDBY_LABEL,
};
use crate::model::document::{Kind, Stored, Unreadable};
use crate::model::kube::namespace;
use crate::model::protection::{LabelError, Protection, check};
use crate::model::{Document, Labels};

/// The name of the document with the cluster's default.
pub const DEFAULT: &str = "default";

/// The options of `x-protect` and of `skep stack protect`, each with the label of a volume that means the same.
pub const OPTIONS: [(&str, &str); 9] = [
    ("standbys", STANDBY_LABEL),
    ("every", STANDBY_INTERVAL_LABEL),
    ("failover", FAILOVER_LABEL),
    ("max-loss", MAX_LOSS_LABEL),
    ("max-pause", MAX_PAUSE_LABEL),
    ("backup", BACKUP_LABEL),
    ("timezone", BACKUP_ZONE_LABEL),
    ("target", BACKUP_TARGET_LABEL),
    ("keep", BACKUP_KEEP_LABEL),
];
const DEFAULTS: [(&str, &str); 5] = [
    (STANDBY_LABEL, "1"),
    (STANDBY_INTERVAL_LABEL, "10s"),
    (FAILOVER_LABEL, "auto"),
    (BACKUP_LABEL, "0 3 * * *"),
    (BACKUP_KEEP_LABEL, "daily=7,weekly=4,monthly=6"),
];
/// Of all values and names. The stack's document must keep room for the record of its storage.
const MAX_BYTES: usize = 32 << 10;

#[derive(Debug, Clone, PartialEq, Eq, Default, Serialize, Deserialize)]
pub struct Policy {
    /// Otherwise protection is declined, and nothing warns of data with one copy.
    pub is_on: bool,
    /// By the labels of [`OPTIONS`].
    #[serde(default, skip_serializing_if = "is_default")]
    pub settings: Labels,
    /// Storage that is not copied at all, by its name in the file.
    #[serde(default, skip_serializing_if = "is_default")]
    pub exclude: BTreeSet<String>,
    /// Storage that backups read while it changes, without a local copy.
    #[serde(default, skip_serializing_if = "is_default")]
    pub live: BTreeSet<String>,
    /// Of the default. One that was set up to release 0.5.0 left the namespaces of kubectl out, and still does.
    #[serde(default, skip_serializing_if = "is_default")]
    pub covers_namespaces: bool,
}

impl Stored for Policy {
    const KIND: Kind = Kind::Policy;
}

#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum PolicyError {
    #[error("{key:?} is no setting of a stack's protection")]
    UnknownSetting { key: String },
    #[error("the settings of a stack's protection may have {MAX_BYTES} bytes")]
    TooLarge,
    #[error("{}", in_terms_of_options(.0))]
    Option(LabelError),
}

/// A policy is stored as labels of volumes, but its user writes options.
fn in_terms_of_options(error: &LabelError) -> String {
    OPTIONS.iter().fold(error.to_string(), |text, (option, label)| {
        text.replace(&format!("the label {label} of a volume"), &format!("the option {option}"))
    })
}

impl Policy {
    pub fn default_path() -> String {
        Kind::Policy.path("", DEFAULT)
    }

    /// `None` if nobody has decided. The default applies to namespaces, and to stacks with a document, which `skep apply`
    /// writes. `find` returns the document at a path.
    ///
    /// # Errors
    /// [`Unreadable`].
    pub fn in_force(stack: &str, find: impl Fn(&str) -> Option<Arc<Document>>) -> Result<Option<Self>, Unreadable> {
        let stored = find(&Stack::path(stack));
        if stored.is_none() && !namespace::exists(stack, &find) {
            return Ok(None);
        }
        let default = find(&Self::default_path()).map(|default| default.read::<Self>()).transpose()?;
        let default = default.filter(|default| stored.is_some() || default.covers_namespaces);
        let own = stored.map(|stored| stored.read::<Stack>()).transpose()?.and_then(|stack| stack.protection);
        let Some(own) = own else { return Ok(default.map(|default| Self { covers_namespaces: false, ..default })) };
        let settings = default.into_iter().flat_map(|default| default.settings).chain(own.settings).collect();
        Ok(Some(Self { settings, ..own }))
    }

    /// # Errors
    /// The invalid option, and what it may be.
    pub fn check(&self) -> Result<(), PolicyError> {
        if let Some(key) = self.settings.keys().find(|key| OPTIONS.iter().all(|(_, label)| label != key)) {
            return Err(PolicyError::UnknownSetting { key: key.clone() });
        }
        if self.settings.values().chain(&self.exclude).chain(&self.live).map(String::len).sum::<usize>() > MAX_BYTES {
            return Err(PolicyError::TooLarge);
        }
        check::read(&self.labels()).map(drop).map_err(PolicyError::Option)
    }

    pub fn protection(&self) -> Protection {
        Protection::of(&self.labels())
    }

    /// What the stack's volumes inherit. Their backups are parts of its recovery points, and have no schedule of their own.
    pub fn for_volumes(&self) -> Labels {
        self.labels().into_iter().filter(|(key, _)| !key.starts_with(BACKUP_LABEL)).collect()
    }

    fn labels(&self) -> Labels {
        let mut labels = Labels::from(DEFAULTS.map(|(key, value)| (key.to_owned(), value.to_owned())));
        labels.extend(self.settings.clone());
        if Protection::of(&labels).standbys == 0 {
            labels.remove(FAILOVER_LABEL);
        }
        labels
    }
}
