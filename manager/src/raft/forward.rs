//! Forwards a follower's entries to the leader, on one stream as long as it leads.

use std::collections::HashMap;
use std::sync::Arc;

use bytes::Bytes;
use skep_wire::raft as pb;
use tokio::sync::{Mutex, mpsc, oneshot};
use tokio_stream::wrappers::ReceiverStream;

use super::leadership::Leader;
use super::node::{Deadline, Outcome, Shared};
use super::types::Peer;

/// Entries queued on the stream. The proposer keeps fewer in flight.
const QUEUE: usize = 64;

type Pending = Arc<parking_lot::Mutex<HashMap<u64, oneshot::Sender<Outcome>>>>;

#[derive(Clone)]
struct Open {
    leader: Leader,
    requests: mpsc::Sender<pb::ProposeRequest>,
    pending: Pending,
}

/// The stream to the present leader, opened when there is an entry to forward.
pub(super) struct Forwarder {
    shared: Arc<Shared>,
    // An async mutex, because it is held while the stream is opened, and only one may be opened.
    state: Mutex<State>,
}

#[derive(Default)]
struct State {
    open: Option<Open>,
    next: u64,
}

impl Forwarder {
    pub(super) fn new(shared: Arc<Shared>) -> Self {
        Self { shared, state: Mutex::default() }
    }

    /// Sends `entry` to `leader` and waits for its answer until another member leads. A disconnected leader never
    /// answers, and would delay entries that the next leader could accept.
    pub(super) async fn forward(&self, leader: &Leader, entry: Bytes, deadline: Deadline) -> Outcome {
        let mut known = self.shared.leader.clone();
        let replaced = known.wait_for(|now| now.as_ref().is_some_and(|now| now.term > leader.term));
        tokio::pin!(replaced);
        let sent = tokio::select! {
            biased;
            sent = self.shared.until(deadline, self.send(leader, entry)) => sent.flatten(),
            _ = &mut replaced => None,
        };
        // If the request was not put on the stream, the entry is in no log.
        let Some(answer) = sent else { return Outcome::NotLeader(None) };
        tokio::select! {
            biased;
            answered = self.shared.until(deadline, answer) => answered.and_then(Result::ok).unwrap_or(Outcome::Unknown),
            _ = replaced => Outcome::Unknown,
        }
    }

    /// Puts the entry on the stream. `None` if no stream can be opened.
    async fn send(&self, leader: &Leader, entry: Bytes) -> Option<oneshot::Receiver<Outcome>> {
        let mut state = self.state.lock().await;
        let usable = state.open.as_ref().filter(|open| open.leader == *leader && !open.requests.is_closed()).cloned();
        let open = match usable {
            Some(open) => open,
            None => state.open.insert(self.open(leader).await?).clone(),
        };
        state.next += 1;
        let request = state.next;
        let permit = open.requests.reserve().await.ok()?;
        let (answer, rx) = oneshot::channel();
        open.pending.lock().insert(request, answer);
        permit.send(pb::ProposeRequest { request, entry });
        Some(rx)
    }

    async fn open(&self, leader: &Leader) -> Option<Open> {
        let mut client = self.shared.links.client(leader.id, &leader.peer).ok()?;
        let (requests, rx) = mpsc::channel(QUEUE);
        // The stream is opened without a request, so nothing was sent if that fails.
        let call = client.propose(self.shared.links.request(leader.id, ReceiverStream::new(rx)));
        let opened = tokio::time::timeout(self.shared.patience(), call).await.ok()?;
        let mut answers =
            opened.inspect_err(|status| tracing::debug!(%status, "no stream to the leader")).ok()?.into_inner();

        let pending = Pending::default();
        let waiting = Arc::clone(&pending);
        let sender = requests.downgrade();
        self.shared.runtime.spawn(async move {
            while let Ok(Some(answer)) = answers.message().await {
                let waiter = waiting.lock().remove(&answer.request);
                if let Some(waiter) = waiter {
                    // The caller may no longer be waiting.
                    let _ = waiter.send(outcome(answer.result));
                }
            }
            // The stream has ended. No further requests can be sent, and the leader may or may not have accepted the
            // pending ones.
            drop(answers);
            if let Some(sender) = sender.upgrade() {
                sender.closed().await;
            }
            waiting.lock().clear();
        });
        Some(Open { leader: leader.clone(), requests, pending })
    }
}

fn outcome(result: Option<pb::propose_response::Result>) -> Outcome {
    use pb::propose_response::Result as R;
    match result {
        Some(R::Applied(applied)) => Outcome::Applied { index: applied.index, reply: applied.reply },
        Some(R::NotLeader(other)) => {
            let known = !other.address.is_empty();
            Outcome::NotLeader(known.then(|| (other.id, Peer { address: other.address, node_id: String::new() })))
        }
        Some(R::Unknown(_)) | None => Outcome::Unknown,
    }
}
