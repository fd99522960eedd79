//! Caches the digest of each tag for one apply, so that all its stages use the same image even if the tag is updated.

use std::collections::HashMap;
use std::sync::Arc;

use skep_backend::EngineError;
use skep_proto::reference::full_image;
use tokio::sync::{Mutex, OnceCell};

/// Digests by full reference.
#[derive(Default)]
pub struct ResolvedTags(Mutex<HashMap<String, Arc<OnceCell<String>>>>);

impl ResolvedTags {
    /// Awaits `resolve` unless the tag has a digest already. A failure is not kept: other credentials may succeed.
    pub(crate) async fn digest(
        &self,
        tag: &str,
        resolve: impl Future<Output = Result<String, EngineError>>,
    ) -> Result<String, EngineError> {
        let digest = Arc::clone(self.0.lock().await.entry(full_image(tag)).or_default());
        digest.get_or_try_init(|| resolve).await.cloned()
    }
}

#[cfg(test)]
mod tests {
    use std::future::ready;

    use super::*;

    #[tokio::test]
    async fn the_first_answer_counts_for_all_spellings_of_a_tag() {
        let tags = ResolvedTags::default();
        assert!(tags.digest("app", ready(Err(EngineError::Unsupported("down".into())))).await.is_err());
        let digest = async |tag, answer: &str| tags.digest(tag, ready(Ok(answer.to_owned()))).await.unwrap();
        assert_eq!(digest("app", "first").await, "first");
        assert_eq!(digest("docker.io/library/app:latest", "moved").await, "first");
        assert_eq!(digest("app:2", "other").await, "other");
    }
}
