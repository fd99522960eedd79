//! Fetches a blob from several nodes at once.

use std::collections::HashMap;
use std::sync::Arc;
use std::time::Duration;

use futures_util::future::BoxFuture;
use futures_util::stream::FuturesUnordered;
use futures_util::{FutureExt, StreamExt};
use parking_lot::Mutex;
use rand::rngs::StdRng;
use skep_proto::digest::Digest;
use tokio::time::Instant;

use super::PeerNode;
use super::arriving::ArrivingBlob;
use super::choose::{Candidate, PartChoice, choose};
use super::parts::{self, PartSet};
use super::sharing::Arriving;
use crate::images::Images;
use crate::images::document::Descriptor;
use crate::images::error::{ImageError, blocking};

/// Parts that are requested at a time, from all nodes together.
const REQUESTS: usize = 8;
/// How often a node that fetches the blob itself is asked what it has by now.
const INTERVAL: Duration = Duration::from_millis(250);
/// After this time a part is requested from another node as well, if nothing else is left to request.
const LATE: Duration = Duration::from_secs(5);
/// How long to wait for parts that no node has at present.
const TIMEOUT: Duration = Duration::from_secs(10);
/// Failures after which a node is no longer asked.
const FAILURES: u32 = 3;

/// A node, and what is known of it.
struct Peer {
    node: Arc<dyn PeerNode>,
    parts: PartSet,
    /// Requests for parts that it has not answered yet.
    running: usize,
    failures: u32,
    /// When it is asked for its parts; `None` while it is, and once it has them all.
    ask_at: Option<Instant>,
}

/// What a node answered, by its position in the list.
enum Answer {
    Parts(usize, Result<PartSet, ImageError>),
    Part(usize, usize, Result<(), ImageError>),
}

struct Swarm {
    blob: Arc<ArrivingBlob>,
    digest: Digest,
    count: usize,
    peers: Vec<Peer>,
    /// Parts on their way, with the time of the request.
    requested: HashMap<usize, Instant>,
    answers: FuturesUnordered<BoxFuture<'static, Answer>>,
    rng: StdRng,
    progress: Arc<Progress>,
}

/// When the last part of an image arrived. Its layers share it, because a node that pulls the image from a registry begins
/// with the last ones late.
pub struct Progress(Mutex<Instant>);

impl Progress {
    pub fn new() -> Arc<Self> {
        Arc::new(Self(Mutex::new(Instant::now())))
    }

    fn note(&self, now: Instant) {
        *self.0.lock() = now;
    }

    fn at(&self) -> Instant {
        *self.0.lock()
    }
}

impl Images {
    /// Fetches a blob; false when the nodes do not have all of it. What has arrived is kept.
    ///
    /// # Errors
    /// [`ImageError::WrongDigest`], [`ImageError::Storage`].
    pub(super) async fn fetch_parts(
        &self,
        nodes: &[Arc<dyn PeerNode>],
        blob: &Descriptor,
        progress: &Arc<Progress>,
    ) -> Result<bool, ImageError> {
        let inner = self.0.clone();
        let digest = blob.digest;
        let size = blob.size;
        let arriving = Arc::new(blocking(move || ArrivingBlob::open(&inner.content, digest, size)).await?);
        self.0.sharing.show(digest, &arriving);
        if !Swarm::new(nodes, arriving.clone(), digest, progress.clone()).run().await? {
            return Ok(false);
        }
        blocking(move || arriving.commit()).await.map(|()| true)
    }
}

impl Swarm {
    fn new(nodes: &[Arc<dyn PeerNode>], blob: Arc<ArrivingBlob>, digest: Digest, progress: Arc<Progress>) -> Self {
        let count = parts::count(blob.size());
        let now = Instant::now();
        let peer = |node: &Arc<dyn PeerNode>| Peer {
            node: node.clone(),
            parts: PartSet::none(count),
            running: 0,
            failures: 0,
            ask_at: Some(now),
        };
        let peers = nodes.iter().map(peer).collect();
        let answers = FuturesUnordered::new();
        let rng = rand::make_rng::<StdRng>();
        Self { blob, digest, count, peers, requested: HashMap::new(), answers, rng, progress }
    }

    /// Requests parts until all are here; false when no node has the missing ones.
    async fn run(&mut self) -> Result<bool, ImageError> {
        loop {
            let here = self.blob.parts();
            if here.is_all() {
                return Ok(true);
            }
            let now = Instant::now();
            self.ask_for_parts(now);
            self.request(&here, now);
            let is_waiting = self.requested.is_empty() && now.duration_since(self.progress.at()) > TIMEOUT;
            if is_waiting || self.peers.iter().all(|peer| peer.failures >= FAILURES) {
                return Ok(false);
            }
            let asks = self.peers.iter().filter_map(|peer| peer.ask_at);
            let late = self.requested.values().map(|at| *at + LATE).filter(|at| *at > now);
            let next = asks.chain(late).min().unwrap_or(now + TIMEOUT).min(now + TIMEOUT);
            tokio::select! {
                Some(answer) = self.answers.next(), if !self.answers.is_empty() => self.take(answer)?,
                () = tokio::time::sleep_until(next) => {}
            }
        }
    }

    fn ask_for_parts(&mut self, now: Instant) {
        for (at, peer) in self.peers.iter_mut().enumerate().filter(|(_, peer)| peer.ask_at.is_some_and(|at| at <= now))
        {
            peer.ask_at = None;
            let node = peer.node.clone();
            let digest = self.digest;
            let count = self.count;
            self.answers.push(async move { Answer::Parts(at, node.parts(&digest, count).await) }.boxed());
        }
    }

    fn request(&mut self, here: &PartSet, now: Instant) {
        while self.peers.iter().map(|peer| peer.running).sum::<usize>() < REQUESTS {
            let mut wanted: Vec<usize> = here.missing().filter(|part| !self.requested.contains_key(part)).collect();
            if wanted.is_empty() {
                let late = self.requested.iter().filter(|(_, at)| now.duration_since(**at) >= LATE);
                wanted.extend(late.map(|(part, _)| *part));
            }
            let candidates: Vec<Candidate<'_>> =
                self.peers.iter().map(|peer| Candidate { parts: &peer.parts, running: peer.running }).collect();
            let Some(PartChoice { node: at, part }) = choose(&wanted, &candidates, &mut self.rng) else { return };
            self.requested.insert(part, now);
            self.peers[at].running += 1;
            let node = self.peers[at].node.clone();
            let digest = self.digest;
            let blob = self.blob.clone();
            let fetch = async move {
                let bytes = node.part(&digest, part).await?;
                blocking(move || blob.write(part, &bytes)).await
            };
            self.answers.push(async move { Answer::Part(at, part, fetch.await) }.boxed());
        }
    }

    fn take(&mut self, answer: Answer) -> Result<(), ImageError> {
        let now = Instant::now();
        let (at, failure) = match answer {
            Answer::Parts(at, Ok(parts)) => {
                let peer = &mut self.peers[at];
                peer.ask_at = (!parts.is_all()).then_some(now + INTERVAL);
                peer.parts = parts;
                return Ok(());
            }
            Answer::Part(at, part, result) => {
                self.requested.remove(&part);
                self.peers[at].running -= 1;
                match result {
                    Ok(()) => {
                        self.progress.note(now);
                        self.peers[at].failures = 0;
                        return Ok(());
                    }
                    Err(error @ ImageError::Storage { .. }) => return Err(error),
                    Err(error) => (at, error),
                }
            }
            Answer::Parts(at, Err(error)) => (at, error),
        };
        let peer = &mut self.peers[at];
        tracing::debug!(peer = peer.node.name(), digest = %self.digest, error = %failure, "a node sends no content");
        peer.failures += 1;
        // It is asked again what it has before anything is requested from it.
        peer.parts = PartSet::none(self.count);
        peer.ask_at = (peer.failures < FAILURES).then(|| now + INTERVAL * peer.failures);
        Ok(())
    }
}
