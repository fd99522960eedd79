//! Names the client in the changes that it makes, so that the events of every manager name it.

use std::sync::Arc;

use async_trait::async_trait;
use skep_proto::model::document::Kind as DocumentKind;
use skep_wire::convert;

use crate::store::{Change, Group, Kind, Object, Outcome, Propose, ProposeError, State, Store, Table};

/// A removed object up to this size is written once more, for its author. Others are removed without one.
const MAX_REWRITTEN: usize = 64 << 10;

/// Proposes changes of one client.
pub struct Signed {
    pub proposer: Arc<dyn Propose>,
    pub store: Arc<Store>,
    pub author: Arc<str>,
}

#[async_trait]
impl Propose for Signed {
    async fn propose(&self, group: Group) -> Result<Outcome, ProposeError> {
        let signed = sign(&group, &self.store.view(), &self.author);
        let has_more = signed.changes.len() > group.changes.len();
        match self.proposer.propose(signed).await? {
            // The object may have changed since this manager's view of it, which is no reason against its removal.
            Outcome::Refused(_) if has_more => self.proposer.propose(group).await,
            outcome => Ok(outcome),
        }
    }
}

/// The author is in the object that a change writes. A removal writes none, so the object is written before it.
pub(super) fn sign(group: &Group, state: &State, author: &str) -> Group {
    let mut changes = Vec::with_capacity(group.changes.len());
    for change in &group.changes {
        match change {
            Change::Put { kind, id, if_version, bytes } => {
                let bytes = convert::with_author(bytes, author);
                changes.push(Change::Put { kind: *kind, id: *id, if_version: *if_version, bytes });
            }
            Change::Delete { kind, id, if_version } => match present(state, *kind, *id) {
                Some((version, bytes)) if [0, version].contains(if_version) && bytes.len() <= MAX_REWRITTEN => {
                    let bytes = convert::with_author(&bytes, author);
                    changes.push(Change::Put { kind: *kind, id: *id, if_version: version, bytes });
                    changes.push(Change::Delete { kind: *kind, id: *id, if_version: 0 });
                }
                _ => changes.push(change.clone()),
            },
            _ => changes.push(change.clone()),
        }
    }
    Group { request: group.request, changes }
}

/// Version and bytes of an object whose removal is an event. Services and networks are marked as removed first.
fn present(state: &State, kind: Kind, id: u128) -> Option<(u64, bytes::Bytes)> {
    fn of<T: Object>(table: &Table<T>, id: u128) -> Option<(u64, bytes::Bytes)> {
        table.by_raw_id(id).map(|object| (object.meta().version.0, object.encode()))
    }
    match kind {
        Kind::Node => of(state.nodes(), id),
        Kind::Secret => of(state.secrets(), id),
        Kind::Config => of(state.configs(), id),
        Kind::Document => match DocumentKind::of(state.documents().by_raw_id(id)?)? {
            DocumentKind::Token | DocumentKind::Webhook | DocumentKind::Follow | DocumentKind::SessionKey => {
                of(state.documents(), id)
            }
            _ => None,
        },
        Kind::Cluster | Kind::Service | Kind::Network | Kind::ClusterVolume => None,
    }
}
