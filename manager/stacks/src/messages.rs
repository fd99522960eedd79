//! Requests and answers of `/skep/stacks/…`. Clients and daemons of neighbouring releases exchange them, so fields may
//! only be added.

use std::collections::{BTreeMap, BTreeSet};

use serde::{Deserialize, Serialize};
use skep_core::apply::{Accepted, Base64, FileContent};
use skep_docker_json::plan::Report;
use skep_docker_json::stack::WantedForm;
use skep_manifest::Stack;
use skep_proto::model::credentials::Credentials;
use skep_proto::model::stack::plan::{How, Loss, Refusal};
use skep_proto::model::stack::variables::VariableChanges;
use skep_proto::model::stack::wanted::{FileWanted, Wanted};

use crate::Revision;
use crate::files::{Need, Offers};

/// Among [`Progress::failures`] of an apply that a client has stopped.
pub const CANCELLED: &str = "the apply was cancelled";

/// Asks for the plan of a stack, and for its execution. It holds secrets, and so has no `Debug`.
#[derive(Clone, Default, Serialize, Deserialize)]
#[serde(default, deny_unknown_fields)]
pub struct Request {
    #[serde(with = "WantedForm")]
    pub wanted: Wanted,
    /// The content of [`Wanted::files`], by position; `None` for those that must exist.
    pub contents: Vec<Option<FileContent>>,
    /// Names of the files or the revision, for the history.
    pub source: String,
    /// The last revision when the client read its files, which refer to its objects; 0 for none.
    pub last_revision: u64,
    pub how: How,
    pub resolve: ResolveImage,
    /// Registry credentials from manifests by service, as values of `X-Registry-Config`.
    pub credentials: BTreeMap<String, String>,
    /// Those of the user, for images that have none above.
    pub user_credentials: String,
    /// For a deployment from git.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub unattended: Option<crate::Unattended>,
    /// Only return the plan.
    pub dry_run: bool,
    /// Only return the plan if it has [`Answer::doubts`], so that the client can ask its user.
    pub stop_at_doubts: bool,
    /// Accepted and ignored, like the next field: the client of 0.6.0 sends them.
    #[serde(skip_serializing)]
    pub needs_version_11: bool,
    #[serde(skip_serializing)]
    pub needs_version_16: bool,
    /// The files beside a Compose file.
    #[serde(skip_serializing_if = "Offers::is_empty")]
    pub offers: Offers,
    /// The names of the [losses](Loss) that the user accepts.
    #[serde(skip_serializing_if = "BTreeSet::is_empty")]
    pub accepted_losses: BTreeSet<String>,
    /// Of a restore: the one-offs that had completed when its data was saved.
    #[serde(skip)]
    pub completed: Option<BTreeSet<String>>,
    /// Of a restore under another name, which has the values of its backup.
    #[serde(skip)]
    pub is_copy: bool,
    /// See [`skep_core::apply::Proposal::earlier_values`]. The manager finds that out.
    #[serde(skip)]
    pub earlier_values: Option<VariableChanges>,
}

impl Request {
    pub fn of(stack: &Stack, source: String, last: Option<&Revision>) -> Self {
        let contents = stack.parts.files.iter().map(|file| {
            let data = Base64(file.content.as_ref()?.0.clone());
            Some(FileContent { labels: file.labels.clone(), template_driver: file.template_driver.clone(), data })
        });
        let credentials = stack.parts.services.iter().filter_map(|service| {
            let mut all = Credentials::default();
            for container in &service.spec.task.containers {
                if let Some(auth) = &container.registry_auth {
                    all.insert(&container.image, auth);
                }
            }
            (!all.is_empty()).then(|| (service.spec.annotations.name.clone(), all.header()))
        });
        Self {
            wanted: Wanted::from(stack),
            contents: contents.collect(),
            source,
            last_revision: last.map_or(0, |last| last.number),
            credentials: credentials.collect(),
            ..Self::default()
        }
    }

    pub(crate) fn is_restore(&self) -> bool {
        self.completed.is_some()
    }

    /// Keeps only these secrets and configs, with their contents.
    pub(crate) fn retain_files(&mut self, is_kept: impl Fn(&FileWanted) -> bool) {
        self.contents.resize(self.wanted.files.len(), None);
        let all = std::mem::take(&mut self.wanted.files).into_iter().zip(std::mem::take(&mut self.contents));
        for (file, content) in all.filter(|(file, _)| is_kept(file)) {
            self.wanted.files.push(file);
            self.contents.push(content);
        }
    }

    /// Returns to `revision`. It names secrets and configs by their names in the cluster, where they still exist.
    pub fn of_rollback(revision: &Revision, last: &Revision) -> Self {
        let used: BTreeSet<_> = revision.wanted.references().collect();
        let wanted = Wanted {
            files: used.iter().map(|(kind, name)| FileWanted::existing(*kind, name)).collect(),
            is_rollback: true,
            scope: revision.wanted.origins.values().flatten().cloned().collect(),
            ..revision.pinned()
        };
        Self { wanted, source: format!("revision {}", revision.number), last_revision: last.number, ..Self::default() }
    }
}

/// Which digests are looked up, as with `docker stack deploy --resolve-image`.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default, Serialize, Deserialize)]
#[serde(rename_all = "lowercase")]
pub enum ResolveImage {
    Always,
    /// Of images that were built or loaded in the cluster, and of new and changed services.
    #[default]
    Changed,
    Never,
}

#[derive(Debug, Clone, Default, Serialize, Deserialize)]
#[serde(default)]
pub struct Answer {
    pub plan: Report,
    /// The plan for people.
    pub text: String,
    /// If there are any, nothing is changed.
    pub refusals: Vec<Refusal>,
    pub allowances: skep_proto::model::stack::plan::LackingAllowances,
    /// What the refusals of an [unattended](Request::unattended) apply come to.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub cause: Option<skep_proto::model::follow::Cause>,
    /// For an unattended apply: the images with `pull_policy: always`, and their digests.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub pulled: Vec<String>,
    /// Services that may come from the given files or from others, and are kept.
    pub doubts: Vec<String>,
    pub warnings: Vec<String>,
    /// `None` if the plan was only returned.
    pub accepted: Option<Accepted>,
    /// By relative path. The client adds it to [`Request::offers`], and asks again.
    #[serde(skip_serializing_if = "BTreeMap::is_empty")]
    pub needs: BTreeMap<String, Need>,
}

impl Answer {
    /// The losses to ask the user about, if nothing else stands in the way.
    pub fn open_losses(&self) -> Vec<&Loss> {
        let open: Vec<_> = self.plan.losses.iter().filter(|loss| self.refusals.contains(&loss.refusal())).collect();
        if open.len() == self.refusals.len() { open } else { Vec::new() }
    }
}

/// How far the writes of a release are.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct Progress {
    pub apply: u64,
    pub steps: usize,
    pub pending: usize,
    pub has_ended: bool,
    pub failures: Vec<String>,
}

/// A client's own verdict on a revision.
#[derive(Debug, Clone, Copy, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct RevisionResult {
    pub failed: bool,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq, Default, Deserialize)]
#[serde(rename_all = "lowercase")]
pub enum ExportFormat {
    #[default]
    Compose,
    Kube,
}
