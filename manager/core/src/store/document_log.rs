//! The latest changes of Kubernetes' objects, from which watches are served.
//!
//! The log is not part of snapshots or of the digest. A manager that restores a snapshot begins with an empty log.

use std::sync::Arc;

use imbl::Vector;
use skep_proto::model::Document;

/// The limits of the log. The byte limit counts the replaced versions of documents, which only the log may still keep
/// in memory.
const MAX_CHANGES: usize = 10_000;
const MAX_BYTES: usize = 8 << 20;

/// One write or removal of a document.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct DocumentChange {
    /// Changes of one Raft entry have the same.
    pub version: u64,
    pub before: Option<Arc<Document>>,
    pub after: Option<Arc<Document>>,
}

impl DocumentChange {
    /// The later of the two versions that exists.
    pub fn document(&self) -> Option<&Arc<Document>> {
        self.after.as_ref().or(self.before.as_ref())
    }
}

#[derive(Clone, Default)]
pub(super) struct DocumentLog {
    changes: Vector<DocumentChange>,
    /// `changes` has every change after this version.
    complete_after: u64,
    bytes: usize,
}

impl DocumentLog {
    pub(super) fn after(version: u64) -> Self {
        Self { complete_after: version, ..Self::default() }
    }

    pub(super) fn push(&mut self, change: DocumentChange) {
        if change.document().is_none_or(|document| document.is_own()) {
            return;
        }
        self.bytes += size(&change);
        self.changes.push_back(change);
        while self.changes.len() > MAX_CHANGES || self.bytes > MAX_BYTES {
            let Some(oldest) = self.changes.pop_front() else { break };
            self.bytes -= size(&oldest);
            self.complete_after = oldest.version;
        }
    }

    pub(super) fn since(&self, version: u64) -> Option<Vec<DocumentChange>> {
        let later = self.changes.iter().rev().take_while(|change| change.version > version);
        let mut changes: Vec<_> = (version >= self.complete_after).then(|| later.cloned().collect())?;
        changes.reverse();
        Some(changes)
    }
}

fn size(change: &DocumentChange) -> usize {
    change.before.as_ref().map_or(0, |document| document.content.0.len())
}

#[cfg(test)]
mod tests {
    use std::sync::Arc;

    use skep_proto::model::secret::SecretData;
    use skep_proto::model::{Document, DocumentId, Meta};

    use super::*;

    fn removal(version: u64, path: &str, bytes: usize) -> DocumentChange {
        let content = SecretData(vec![0; bytes].into());
        let document = Document { id: DocumentId(1), meta: Meta::default(), path: path.into(), content };
        DocumentChange { version, before: Some(Arc::new(document)), after: None }
    }

    #[test]
    fn a_reader_gets_all_later_changes_or_none() {
        let mut log = DocumentLog::after(4);
        let versions =
            |log: &DocumentLog, after| Some(log.since(after)?.iter().map(|one| one.version).collect::<Vec<_>>());
        log.push(removal(5, "secrets/a/b", MAX_BYTES / 2));
        log.push(removal(6, "tokens.skep//a", MAX_BYTES));
        log.push(removal(7, "secrets/a/b", MAX_BYTES / 2));
        assert_eq!([3, 4, 5, 7].map(|at| versions(&log, at)), [None, Some(vec![5, 7]), Some(vec![7]), Some(vec![])]);
        log.push(removal(8, "secrets/a/b", 1));
        assert_eq!([4, 5].map(|at| versions(&log, at)), [None, Some(vec![7, 8])]);
    }
}
