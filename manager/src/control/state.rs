//! The versions of the store, for APIs that follow them.

use std::collections::BTreeSet;
use std::sync::Arc;

use futures_util::StreamExt;
use skep_control::state::{Changed, Followed, ObjectId, StateChange};
use skep_core::view::View;
use skep_proto::model::{ConfigId, DocumentId, NetworkId, NodeId, SecretId, ServiceId};

use crate::store::{Changes, Kind, State, Store, Touched};

pub fn follow(store: &Arc<Store>) -> Followed {
    let (state, watch) = store.view_and_watch();
    let changes = futures_util::stream::unfold((state.clone(), watch), |(seen, mut watch)| async move {
        let (state, changes) = watch.next().await?;
        let changed = match changes {
            Changes::All => Changed::All,
            Changes::Some(touched) => Changed::Some(touched.iter().flat_map(|t| objects(t, &seen, &state)).collect()),
        };
        Some((StateChange { state: Arc::new(View::new(state.clone())), changed }, (state, watch)))
    });
    Followed { state: Arc::new(View::new(state)), changes: changes.boxed() }
}

fn objects(touched: &Touched, old: &State, new: &State) -> BTreeSet<ObjectId> {
    let whole = touched.objects.iter().filter_map(|object| {
        Some(match object.kind {
            Kind::Cluster => ObjectId::Cluster,
            Kind::Node => ObjectId::Node(NodeId(object.id)),
            Kind::Service => ObjectId::Service(ServiceId(object.id)),
            Kind::Network => ObjectId::Network(NetworkId(object.id)),
            Kind::Secret => ObjectId::Secret(SecretId(object.id)),
            Kind::Config => ObjectId::Config(ConfigId(object.id)),
            Kind::Document => ObjectId::Document(DocumentId(object.id)),
            // No API watches them.
            Kind::ClusterVolume => return None,
        })
    });
    // A handle may belong to another task in the later version.
    let tasks = touched.tasks.iter().flat_map(|task| {
        [old, new].into_iter().filter_map(|state| {
            let row = state.row_at(task.handle)?;
            let service = row.service.and_then(|service| state.services().lookup(service)).map(|service| service.id);
            Some(ObjectId::Task { id: row.id, service })
        })
    });
    whole.chain(tasks).collect()
}
