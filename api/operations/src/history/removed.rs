//! Nodes that were removed, and took their part of the history with them.

use skep_backend::events::{ChangeQuery, Event, EventKind};
use skep_proto::model::Timestamp;
use skep_proto::model::history::MissingNode;

use crate::Backend;

/// How long nodes keep their history by default.
const KEPT_MS: u64 = 7 * 24 * 3600 * 1000;

/// Those that were removed after `since`, which is in nanoseconds.
pub(super) async fn nodes(backend: Backend, since: Option<u64>) -> Vec<MissingNode> {
    let Ok(control) = backend.control() else { return Vec::new() };
    let since = since.map_or_else(|| (backend.clock)().0.saturating_sub(KEPT_MS), |nanos| nanos / 1_000_000);
    let query = ChangeQuery {
        since: Timestamp(since),
        until: Timestamp(u64::MAX),
        name: String::new(),
        kind: Some(EventKind::Node),
    };
    let missing = |mut event: Event| MissingNode {
        node: event.attributes.remove("name").unwrap_or_default(),
        node_id: event.id,
        lacks_tasks: false,
        detail: "it was removed from the cluster".into(),
    };
    match control.changes(query).await {
        Ok(events) => events.into_iter().filter(|event| event.action == "remove").map(missing).collect(),
        Err(error) => {
            let node = backend.node().map(|id| id.to_string()).unwrap_or_default();
            let detail = format!("it cannot read which nodes were removed: {error}");
            vec![MissingNode { node_id: node.clone(), node, lacks_tasks: false, detail }]
        }
    }
}
