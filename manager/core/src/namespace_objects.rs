//! The contract between recovery points and the Kubernetes API, which alone interprets the objects of a namespace.

use std::collections::BTreeSet;
use std::sync::Arc;

use serde::{Deserialize, Serialize};
use skep_proto::ControlError;
use skep_proto::model::Timestamp;

use crate::stacks::Step;
use crate::view::View;

/// Decides without I/O.
pub trait NamespaceObjects: Send + Sync + 'static {
    /// Whether a backup should wait, because a client is in the middle of a release.
    fn is_changing(&self, state: &Arc<View>, namespace: &str) -> bool;

    /// `None` if kubectl has stored nothing for the namespace.
    ///
    /// # Errors
    /// While the namespace is being deleted, and for an object that cannot be read.
    fn save(&self, state: &Arc<View>, namespace: &str) -> Result<Option<SavedObjects>, ControlError>;

    /// Whether a release came between the first state and `moment`, at which the volumes were captured.
    fn has_changed(&self, states: [&Arc<View>; 2], namespace: &str, moment: Timestamp) -> bool;

    /// Says whether a restore can succeed, before anything is stopped.
    ///
    /// # Errors
    /// While the namespace is being deleted, and for a saved object that cannot be read or is forbidden today.
    fn check(&self, state: &Arc<View>, saved: &SavedObjects) -> Result<(), ControlError>;

    /// Decides what a restore leaves alone, just before its first write.
    ///
    /// # Errors
    /// Those of [`Self::check`].
    fn review(&self, state: &Arc<View>, saved: &SavedObjects) -> Result<Review, ControlError>;

    /// The writes that bring the objects back, in order. The paths in `kept` keep their content.
    ///
    /// # Errors
    /// For a saved object that cannot be read.
    fn restore(
        &self,
        state: &Arc<View>,
        saved: &SavedObjects,
        kept: &BTreeSet<String>,
    ) -> Result<Vec<Step>, ControlError>;

    /// Whether the planner of the namespace has nothing left to do.
    fn is_planned(&self, state: &Arc<View>, namespace: &str) -> bool;
}

/// A part of the format of recovery points. It has Secrets, and so no `Debug`.
#[derive(Clone, Default, Serialize, Deserialize)]
pub struct SavedObjects {
    pub namespace: String,
    /// Its own, and those outside of namespaces that they need.
    pub objects: Vec<SavedObject>,
    /// The uids of the Jobs and pods that had finished. The Jobs are among the objects with their status, and the pods
    /// are not, so that neither runs again.
    pub finished: BTreeSet<String>,
}

#[derive(Clone, Serialize, Deserialize)]
pub struct SavedObject {
    /// Of its document.
    pub path: String,
    pub uid: String,
    /// JSON as text, because an object may be nested as deeply as a parser allows.
    pub content: String,
}

#[derive(Debug, Default)]
pub struct Review {
    /// The paths that are neither written nor removed.
    pub kept: BTreeSet<String>,
    /// For the user.
    pub notes: Vec<String>,
}
