//! Deletes connections to removed tasks in the background: searching the connections of a busy node takes long, and
//! nobody needs to wait for it.

use std::collections::BTreeSet;
use std::net::IpAddr;
use std::sync::Arc;
use std::time::Duration;

use parking_lot::Mutex;
use tokio::sync::Notify;
use tokio::time::Instant;

use crate::error::{NetworkError, Step};
use crate::kernel::conntrack::{self, Selection};
use crate::kernel::state::Record;
use crate::kernel::{Inner, blocking};
use crate::plan::released_addresses::{self, TaskAddresses};
use crate::spec::{LinkKind, SandboxLink};

/// Time that a draining task has to answer a new connection. After that the first packet is considered lost. The client
/// sends it again after 1 s at the earliest (RFC 6298 section 2), and the retry is routed to another task.
const ANSWER_TIME: Duration = Duration::from_millis(300);
/// A search walks the kernel's whole table, for one address as for many. So after each one, requests are collected for
/// a multiple of the time that it took, but for less than a client waits after [`ANSWER_TIME`].
const PAUSE_FACTOR: u32 = 9;
const MAX_PAUSE: Duration = Duration::from_millis(250);

/// Connections to delete, collected until the background task handles them.
#[derive(Debug, Default)]
pub struct Cleanup {
    pending: Mutex<Pending>,
    added: Notify,
}

#[derive(Debug, Default)]
struct Pending {
    now: CleanupRequest,
    /// Half-open connections, with the time from which on they may be deleted.
    later: Vec<(Instant, TaskAddresses)>,
    is_running: bool,
}

/// Connections to delete now.
#[derive(Debug, Default, Clone)]
pub struct CleanupRequest {
    /// All connections to these addresses.
    pub gone: TaskAddresses,
    /// Unanswered connections to these addresses.
    pub half_open: TaskAddresses,
    /// Untranslated connections to these UDP ports.
    pub opened: BTreeSet<u16>,
}

impl CleanupRequest {
    fn is_empty(&self) -> bool {
        self.gone.is_empty() && self.half_open.is_empty() && self.opened.is_empty()
    }
}

#[derive(Debug)]
enum Next {
    Delete(CleanupRequest),
    Wait(Instant),
    Nothing,
}

impl Pending {
    fn next(&mut self, now: Instant) -> Next {
        let due = self.later.extract_if(.., |(from, _)| *from <= now).collect::<Vec<_>>();
        for (_, addresses) in due {
            self.now.half_open.add(addresses);
        }
        if !self.now.is_empty() {
            return Next::Delete(std::mem::take(&mut self.now));
        }
        match self.later.iter().map(|(from, _)| *from).min() {
            Some(from) => Next::Wait(from),
            None => {
                self.is_running = false;
                Next::Nothing
            }
        }
    }
}

impl Inner {
    /// Deletes connections in the background: those in `due` at once, and unanswered ones to `drained` after
    /// [`ANSWER_TIME`].
    pub(crate) fn delete_connections_later(self: &Arc<Self>, due: CleanupRequest, drained: TaskAddresses) {
        if due.is_empty() && drained.is_empty() {
            return;
        }
        let mut pending = self.cleanup.pending.lock();
        pending.now.gone.add(due.gone);
        pending.now.half_open.add(due.half_open);
        pending.now.opened.extend(due.opened);
        if !drained.is_empty() {
            pending.later.push((Instant::now() + ANSWER_TIME, drained));
        }
        self.cleanup.added.notify_one();
        if !std::mem::replace(&mut pending.is_running, true) {
            skep_io::task::spawn(self.clone().run_cleanup());
        }
    }

    async fn run_cleanup(self: Arc<Self>) {
        loop {
            let next = self.cleanup.pending.lock().next(Instant::now());
            match next {
                Next::Delete(due) => {
                    let began = Instant::now();
                    if let Err(error) = self.delete_stale_connections(due).await {
                        tracing::warn!(%error, "connections to removed tasks may hang until they time out");
                    }
                    tokio::time::sleep(MAX_PAUSE.min(began.elapsed() * PAUSE_FACTOR)).await;
                }
                Next::Wait(until) => tokio::select! {
                    () = tokio::time::sleep_until(until) => {}
                    () = self.cleanup.added.notified() => {}
                },
                Next::Nothing => return,
            }
        }
    }

    /// Deletes connections, except to addresses that another task has taken over in the meantime, whether it serves in
    /// the view or was created on this node. Tries all of them, and returns the first error.
    async fn delete_stale_connections(self: &Arc<Self>, due: CleanupRequest) -> Result<(), NetworkError> {
        let due = {
            let state = self.state();
            let serving = released_addresses::serving(&state.view, &[&due.gone, &due.half_open]);
            let local = state.records.values().flat_map(node_addresses).collect();
            let local = TaskAddresses { node: local, ..TaskAddresses::default() };
            CleanupRequest {
                gone: due.gone.without(&serving).without(&local),
                half_open: due.half_open.without(&serving),
                ..due
            }
        };
        self.delete_connections(due).await
    }

    /// Deletes connections in the node's namespace and in the sandboxes. Tries all of them, and returns the first
    /// error.
    pub(crate) async fn delete_connections(self: &Arc<Self>, due: CleanupRequest) -> Result<(), NetworkError> {
        // Overlays are not routed through the node's namespace. There, the same address is that of another host.
        let node = Selection { gone: due.gone.node.clone(), half_open: due.half_open.node.clone(), opened: due.opened };
        let inner = self.clone();
        let step = "delete connections to removed tasks";
        let mut result = blocking(move || conntrack::delete_connections(&inner.netns, &node).step(step)).await;
        if due.gone.overlay.is_empty() && due.half_open.overlay.is_empty() {
            return result;
        }
        for (id, cell) in self.live.all() {
            let Some(networks) = self.state().records.get(&id).map(Record::networks) else { continue };
            let gone = due.gone.on(&networks);
            let half_open = due.half_open.on(&networks);
            let selection = Selection { gone, half_open, opened: BTreeSet::new() };
            if selection.is_empty() {
                continue;
            }
            // The socket is opened under the lock; the search takes long and runs without it, so that others can change
            // the sandbox.
            let opened = match cell.lock_owned().await.as_ref() {
                Some(live) => conntrack::open(&live.netns).step(step),
                None => continue,
            };
            result = result.and(match opened {
                Ok(connections) => blocking(move || connections.delete(&selection).step(step)).await,
                Err(error) => Err(error),
            });
        }
        result
    }
}

/// Addresses of a sandbox to which only its node has connections.
pub fn node_addresses(record: &Record) -> impl Iterator<Item = IpAddr> + '_ {
    let own = |kind: &LinkKind| !matches!(kind, LinkKind::Overlay(_));
    record.links.iter().filter(move |link| own(&link.kind)).flat_map(SandboxLink::addresses)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn half_open_connections_are_deleted_after_a_delay_and_others_at_once() {
        let now = Instant::now();
        let address =
            |last| TaskAddresses { node: [IpAddr::from([100, 64, 0, last])].into(), ..TaskAddresses::default() };
        let mut pending = Pending { is_running: true, ..Pending::default() };
        pending.later = vec![(now + ANSWER_TIME, address(1)), (now + ANSWER_TIME * 2, address(2))];
        assert!(matches!(pending.next(now), Next::Wait(until) if until == now + ANSWER_TIME));
        pending.now.gone = address(3);
        assert!(matches!(pending.next(now), Next::Delete(due) if due.gone == address(3) && due.half_open.is_empty()));
        let later = now + ANSWER_TIME;
        assert!(matches!(pending.next(later), Next::Delete(due) if due.half_open == address(1) && due.gone.is_empty()));
        assert!(matches!(pending.next(later), Next::Wait(_)) && pending.is_running);
        assert!(matches!(pending.next(later + ANSWER_TIME), Next::Delete(_)));
        assert!(matches!(pending.next(later), Next::Nothing) && !pending.is_running);
    }
}
