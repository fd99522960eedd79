//! Which stored documents cannot be read, which objects wait for a finalizer, and which call webhooks.

use std::collections::HashMap;
use std::sync::Arc;

use serde::Deserialize;
use skep_core::view::View;
use skep_proto::model::document::Cause;
use skep_proto::model::{Document, DocumentId, Timestamp};

use crate::findings::webhooks::{self, Webhook};

#[derive(Debug, Clone, Default)]
pub struct DocumentChecks {
    /// By path.
    pub unreadable: Vec<(Arc<Document>, Cause)>,
    pub terminating: Vec<(Arc<Document>, Arc<Deletion>)>,
    pub webhooks: Vec<(Arc<Document>, Arc<Webhook>)>,
    /// The others, with their versions. Helm's releases alone can be many megabytes.
    readable: HashMap<(DocumentId, u64), Extract>,
}

/// What findings need of a document.
#[derive(Debug, Clone)]
struct Extract {
    deletion: Option<Arc<Deletion>>,
    webhooks: Vec<Arc<Webhook>>,
}

impl Extract {
    fn of(document: &Document) -> Self {
        let webhooks = webhooks::of(document).into_iter().map(Arc::new).collect();
        Self { deletion: Deletion::of(document).map(Arc::new), webhooks }
    }
}

/// A deletion that has begun.
#[derive(Debug)]
pub struct Deletion {
    pub since: Timestamp,
    /// Those of controllers. Kubernetes' own only wait for other objects.
    pub finalizers: Vec<String>,
}

impl DocumentChecks {
    pub(super) fn new(state: &View, earlier: Option<&Self>) -> Self {
        let mut checks = Self::default();
        for document in state.documents("") {
            let key = (document.id, document.meta.version.0);
            let known = earlier.and_then(|earlier| earlier.readable.get(&key)).cloned();
            match known.map_or_else(|| document.check().map(|()| Extract::of(&document)), Ok) {
                Ok(extract) => {
                    checks.webhooks.extend(extract.webhooks.iter().map(|one| (Arc::clone(&document), Arc::clone(one))));
                    checks.terminating.extend(extract.deletion.clone().map(|deletion| (document, deletion)));
                    checks.readable.insert(key, extract);
                }
                Err(error) => checks.unreadable.push((document, error.cause)),
            }
        }
        checks
    }
}

impl Deletion {
    fn of(document: &Document) -> Option<Self> {
        const BUILT_IN: [&str; 3] = ["foregroundDeletion", "orphan", "customresourcecleanup.apiextensions.k8s.io"];
        #[derive(Deserialize)]
        struct Object {
            metadata: Metadata,
        }
        #[derive(Deserialize)]
        #[serde(rename_all = "camelCase")]
        struct Metadata {
            deletion_timestamp: String,
            finalizers: Vec<String>,
        }
        let Metadata { deletion_timestamp, mut finalizers } =
            serde_json::from_slice::<Object>(&document.content.0).ok()?.metadata;
        finalizers.retain(|name| !BUILT_IN.contains(&name.as_str()));
        let since = u64::try_from(deletion_timestamp.parse::<jiff::Timestamp>().ok()?.as_millisecond()).ok()?;
        (!finalizers.is_empty()).then_some(Self { since: Timestamp(since), finalizers })
    }
}
