use std::collections::BTreeMap;
use std::sync::Arc;

use skep_core::admission::networks as admitted;
use skep_proto::model::{Network, NetworkId, NetworkSpec};

use super::{Control, TIMEOUT, lookup};
use skep_control::ObjectFilter;
pub use skep_core::admission::networks::find;
use skep_proto::ControlError;

impl Control {
    pub(super) async fn networks(&self, filter: &ObjectFilter) -> Result<Vec<Arc<Network>>, ControlError> {
        let state = self.read().await?;
        let visible = state.networks().values().filter(|n| !n.pending_delete);
        let matching = visible.filter(|n| lookup::matches(filter, &n.id, &n.spec.annotations));
        let sorted: BTreeMap<NetworkId, Arc<Network>> = matching.map(|n| (n.id, n.clone())).collect();
        Ok(sorted.into_values().collect())
    }

    pub(super) async fn network(&self, reference: &str) -> Result<Arc<Network>, ControlError> {
        find(&*self.read().await?, reference)
    }

    pub(super) async fn create_network(&self, spec: NetworkSpec) -> Result<NetworkId, ControlError> {
        if spec.ingress {
            return self.create_ingress(spec).await;
        }
        let id = NetworkId::random(&mut rand::rng());
        let change = admitted::create(id, spec, &*self.read().await?)?;
        self.change(change).await?;
        self.wait_for_subnets(id).await?;
        Ok(id)
    }

    /// Waits for the allocator, which allocates the subnets a moment later: the client expects to see them.
    async fn wait_for_subnets(&self, id: NetworkId) -> Result<(), ControlError> {
        let (mut state, mut watch) = self.parts.store.view_and_watch();
        let allocated = async {
            loop {
                match state.networks().get(id) {
                    Some(network) if network.vni.is_none() => {}
                    Some(_) => return Ok(()),
                    None => return Err(ControlError::NotFound { kind: "network", reference: id.to_string() }),
                }
                state = watch.next().await.ok_or(ControlError::NoLeader)?.0;
            }
        };
        match tokio::time::timeout(TIMEOUT, allocated).await {
            Ok(result) => result,
            Err(_) => Err(ControlError::FailedPrecondition(
                "the network was created, but no subnet is free for it yet: remove unused networks or name one with \
                 --subnet"
                    .into(),
            )),
        }
    }

    pub(super) async fn remove_network(&self, reference: &str) -> Result<(), ControlError> {
        // The other managers are asked first only if it may be the routing mesh, which consists of more than one
        // object.
        let is_other = find(&self.parts.store.view(), reference).is_ok_and(|network| !network.spec.ingress);
        if !is_other && self.remove_ingress(reference).await? {
            return Ok(());
        }
        self.change_latest(|state| Ok(Some(admitted::remove(&*find(state, reference)?)))).await
    }
}
