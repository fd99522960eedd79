//! The documents that registries have sent last, for images that were looked up but not pulled.

use std::collections::VecDeque;

use bytes::Bytes;
use parking_lot::Mutex;
use skep_proto::digest::Digest;

/// Enough for a hundred images, each with an index, a manifest and a configuration of usual size.
const MAX_BYTES: usize = 2 << 20;
const MAX_DOCUMENTS: usize = 1000;

/// The oldest comes first.
#[derive(Debug, Default)]
pub struct RecentDocuments(Mutex<VecDeque<(Digest, Bytes)>>);

impl RecentDocuments {
    pub fn get(&self, digest: Digest) -> Option<Bytes> {
        self.0.lock().iter().find(|(known, _)| *known == digest).map(|(_, bytes)| bytes.clone())
    }

    pub fn add(&self, digest: Digest, bytes: Bytes) {
        let mut all = self.0.lock();
        all.retain(|(known, _)| *known != digest);
        all.push_back((digest, bytes));
        while all.len() > MAX_DOCUMENTS || all.iter().map(|(_, bytes)| bytes.len()).sum::<usize>() > MAX_BYTES {
            all.pop_front();
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_oldest_documents_make_room() {
        let recent = RecentDocuments::default();
        let digests = [b"a", b"b", b"c"].map(|name| Digest::of(name));
        for digest in digests {
            recent.add(digest, vec![0; MAX_BYTES / 2].into());
        }
        assert_eq!(digests.map(|digest| recent.get(digest).is_some()), [false, true, true]);
    }
}
