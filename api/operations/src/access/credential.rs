//! Ends uploads and open streams with the token or session that began them.

use std::error::Error;
use std::io;
use std::sync::Arc;
use std::time::Duration;

use futures_util::{Stream, StreamExt};
use skep_control::Swarm;
use skep_core::view::View;
use skep_proto::model::{DocumentId, Timestamp};

use crate::Backend;

/// Interval at which a silent stream checks its credential.
const CHECK: Duration = Duration::from_millis(250);

/// What a client was admitted with. It is valid until it expires, one of its documents is removed or replaced, or this node
/// is no longer a manager of the cluster. It also ends when the manager cannot [confirm its state](super::confirmed_state).
#[derive(Clone)]
pub struct Credential {
    holds: Arc<dyn Fn() -> bool + Send + Sync>,
    /// `None` if it needs no leader.
    confirmed_by: Option<Arc<dyn Swarm>>,
}

impl Credential {
    /// `state` is the version in which the client was authenticated.
    pub fn new(backend: &Backend, state: &View, paths: &[&str], expires: Option<Timestamp>) -> Self {
        let swarm = Arc::clone(&backend.swarm);
        let clock = Arc::clone(&backend.clock);
        let terms = Terms::new(state, paths, expires);
        let holds = Arc::new(move || swarm.control().is_ok_and(|control| terms.hold(&control.state(), clock())));
        Self { holds, confirmed_by: Some(Arc::clone(&backend.swarm)) }
    }

    /// Also ends when the state no longer meets a condition.
    #[must_use]
    pub fn and(self, backend: &Backend, holds: impl Fn(&View) -> bool + Send + Sync + 'static) -> Self {
        let swarm = Arc::clone(&backend.swarm);
        let first = self.holds;
        let holds = Arc::new(move || first() && swarm.control().is_ok_and(|control| holds(&control.state())));
        Self { holds, confirmed_by: self.confirmed_by }
    }

    /// For a client that has come through the node's own socket, which works without a leader.
    #[must_use]
    pub fn without_leader(self) -> Self {
        Self { confirmed_by: None, ..self }
    }

    /// By this manager's state.
    pub fn is_valid(&self) -> bool {
        (self.holds)()
    }

    /// Waits until it is no longer valid, or cannot be confirmed.
    pub async fn ended(self) {
        while self.is_valid() && self.is_confirmed().await {
            tokio::time::sleep(CHECK).await;
        }
    }

    async fn is_confirmed(&self) -> bool {
        let Some(swarm) = &self.confirmed_by else { return true };
        let Ok(control) = swarm.control() else { return false };
        super::confirmed_state(&*control).await.is_ok()
    }

    /// The items that `stream` yields while this is valid, then an error: the stream must not look complete.
    pub fn limit<T, E>(self, stream: impl Stream<Item = Result<T, E>>) -> impl Stream<Item = io::Result<T>>
    where
        E: Error + Send + Sync + 'static,
    {
        let start = (Box::pin(self.clone().ended()), self, Box::pin(stream));
        futures_util::stream::try_unfold(start, |(mut end, credential, mut stream)| async {
            let ended = || io::Error::other("the token has expired or was removed, or the manager has no leader");
            let item = tokio::select! {
                biased;
                () = &mut end => return Err(ended()),
                item = stream.next() => item,
            };
            if item.is_some() && !credential.is_valid() {
                return Err(ended());
            }
            Ok(item.transpose().map_err(io::Error::other)?.map(|item| (item, (end, credential, stream))))
        })
    }
}

struct Terms {
    documents: Vec<(String, Option<DocumentId>)>,
    expires: Option<Timestamp>,
}

impl Terms {
    fn new(state: &View, paths: &[&str], expires: Option<Timestamp>) -> Self {
        let with_id = |path: &&str| ((*path).to_owned(), state.document(path).map(|document| document.id));
        Self { documents: paths.iter().map(with_id).collect(), expires }
    }

    fn hold(&self, state: &View, now: Timestamp) -> bool {
        self.expires.is_none_or(|expires| now < expires)
            && self.documents.iter().all(|(path, id)| state.document(path).is_some_and(|found| Some(found.id) == *id))
    }
}

#[cfg(test)]
mod tests {
    use std::sync::atomic::{AtomicBool, Ordering};

    use futures_util::stream;

    use super::*;
    use skep_core::stacks::Draft;
    use skep_core::world::sample::Sample;
    use skep_proto::model::secret::SecretData;

    #[test]
    fn a_credential_ends_with_its_time_and_its_document() {
        let with_token = || {
            let mut world = Sample::new(&["m1"]);
            world.documents.push(Arc::new(
                Draft::new(None, "tokens.skep//ci".into(), SecretData::default()).into_document(&mut rand::rng()),
            ));
            world.state()
        };
        let world = with_token();
        let terms = Terms::new(&world, &["tokens.skep//ci"], Some(Timestamp(100)));
        assert!(terms.hold(&world, Timestamp(99)) && !terms.hold(&world, Timestamp(100)));
        assert!(!terms.hold(&Sample::new(&["m1"]).state(), Timestamp(0)), "removed");
        assert!(!terms.hold(&with_token(), Timestamp(0)), "another token has its name");
    }

    #[tokio::test]
    async fn a_stream_ends_with_an_error_even_if_it_is_silent() {
        let is_valid = Arc::new(AtomicBool::new(true));
        let shared = Arc::clone(&is_valid);
        let credential = Credential { holds: Arc::new(move || shared.load(Ordering::SeqCst)), confirmed_by: None };
        let one = || stream::iter([io::Result::Ok(1)]);
        let mut streams = [one().chain(one()).boxed(), one().chain(stream::pending()).boxed()]
            .map(|stream| Box::pin(credential.clone().limit(stream).map(Result::ok)));
        for stream in &mut streams {
            assert_eq!(stream.next().await, Some(Some(1)));
        }
        is_valid.store(false, Ordering::SeqCst);
        for stream in streams {
            assert_eq!(stream.collect::<Vec<_>>().await, [None]);
        }
    }
}
