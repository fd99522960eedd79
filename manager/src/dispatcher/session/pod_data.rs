//! The ConfigMaps, Secrets and identities that one node has been sent for its live pods. Pure.
//!
//! Unlike secrets and configs they change, and are then sent again.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use bytes::Bytes;
use skep_proto::model::document::Unreadable;
use skep_proto::model::kube::details::PodDetails;
use skep_proto::model::kube::{data, token};
use skep_proto::model::session::{AssignedFile, AssignedSpec, AssignmentChange, FileContent, FileId};
use skep_proto::model::{TaskId, Version};

use super::files::SET_BYTES;
use crate::store::State;

/// What the tasks of a spec read.
#[derive(Debug, Default, PartialEq, Eq)]
pub struct Needs {
    documents: BTreeSet<String>,
    identity: bool,
}

impl Needs {
    pub fn of(spec: &AssignedSpec) -> Option<Arc<Self>> {
        let all = spec.task.containers.iter().filter_map(PodDetails::of);
        let needs = Self {
            documents: all.clone().flat_map(PodDetails::documents).collect(),
            identity: all.clone().any(PodDetails::needs_identity),
        };
        (needs != Self::default()).then(|| Arc::new(needs))
    }
}

#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord)]
enum Source {
    Document(String),
    Identity(TaskId),
}

#[derive(Debug, Default)]
pub struct SentData {
    /// By position of the node's own tasks.
    used: BTreeMap<u32, (TaskId, Arc<Needs>)>,
    /// The version of the document, or of the cluster's record; `None` for a missing one.
    sent: BTreeMap<Source, Option<Version>>,
    is_dirty: bool,
}

impl SentData {
    /// Records what the task at a position reads; `None` when it needs nothing any longer.
    pub fn used_by(&mut self, handle: u32, needs: Option<(TaskId, Arc<Needs>)>) {
        let before = match &needs {
            Some(needs) => self.used.insert(handle, needs.clone()),
            None => self.used.remove(&handle),
        };
        self.is_dirty |= before != needs;
    }

    /// A document or the cluster's record may have changed.
    pub fn touch(&mut self) {
        self.is_dirty |= !self.used.is_empty();
    }

    /// What to send next: as much as fits into one set.
    pub fn diff(&mut self, view: &State, out: &mut Vec<AssignmentChange>) {
        if !self.is_dirty {
            return;
        }
        let mut needed = BTreeSet::new();
        for (task, needs) in self.used.values() {
            needed.extend(needs.documents.iter().cloned().map(Source::Document));
            if needs.identity {
                needed.insert(Source::Identity(*task));
            }
        }
        let unused = self.sent.extract_if(.., |source, _| !needed.contains(source));
        out.extend(unused.map(|(source, _)| AssignmentChange::RemoveFile(source.id())));
        let mut bytes = 0;
        for source in needed {
            let version = source.version(view);
            if self.sent.get(&source) == Some(&version) {
                continue;
            }
            if bytes > SET_BYTES {
                return;
            }
            // The node keeps the values that it has, or its pods wait. As missing, an optional source would be empty.
            let Ok(content) = source.content(view) else { continue };
            bytes += content.as_ref().map_or(0, |content| content.data.0.len());
            out.push(AssignmentChange::PutFile(AssignedFile { id: source.id(), content }));
            self.sent.insert(source, version);
        }
        self.is_dirty = false;
    }
}

impl Source {
    fn id(&self) -> FileId {
        match self {
            Self::Document(path) => data::id(path),
            Self::Identity(task) => FileId::Identity(*task),
        }
    }

    fn version(&self, view: &State) -> Option<Version> {
        match self {
            Self::Document(path) => view.documents().named(path).map(|document| document.meta.version),
            Self::Identity(_) => view.cluster().map(|cluster| cluster.meta.version),
        }
    }

    /// `None` for a missing one.
    fn content(&self, view: &State) -> Result<Option<FileContent>, Unreadable> {
        let values = match self {
            Self::Document(path) => {
                let read = if data::is_pod(path) { data::of_pod } else { data::of_document };
                view.documents().named(path).map(|document| read(document)).transpose()?
            }
            Self::Identity(task) => view.cluster().and_then(|cluster| {
                let key = Bytes::copy_from_slice(&token::keys(cluster, *task).next()?);
                Some(
                    [(data::TOKEN_KEY.to_owned(), key), (data::ROOTS.to_owned(), cluster.trusted_roots().into())]
                        .into(),
                )
            }),
        };
        Ok(values.map(skep_wire::convert::encode_values))
    }
}

#[cfg(test)]
mod tests {
    use skep_core::world::World;
    use skep_proto::model::secret::SecretData;

    use super::*;

    #[test]
    fn values_that_cannot_be_read_are_sent_neither_as_empty_nor_as_missing() {
        let mut world = World::new();
        let mut sent = SentData::default();
        let path = "configmaps/shop/settings";
        sent.used_by(0, Some((TaskId(1), Arc::new(Needs { documents: [path.into()].into(), identity: false }))));
        for (content, changes) in [("{", 0), (r#"{"data":{"a":"1"}}"#, 1), (r#"{"data":[]}"#, 0), ("{}", 1)] {
            world.put_document(path, SecretData(content.into()));
            let mut out = Vec::new();
            sent.touch();
            sent.diff(&world.view(), &mut out);
            assert_eq!(out.len(), changes, "{content}");
        }
    }
}
