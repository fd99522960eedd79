//! Creates and removes the routing mesh.

use skep_core::admission::ingress::{creation, removal};
use skep_proto::ControlError;
use skep_proto::model::{NetworkId, NetworkSpec};

use super::Control;

impl Control {
    pub(super) async fn create_ingress(&self, spec: NetworkSpec) -> Result<NetworkId, ControlError> {
        let id = NetworkId::random(&mut rand::rng());
        self.change_latest_together(|state| creation(state, id, &spec).map(Some)).await?;
        Ok(id)
    }

    /// Removes the routing mesh, if `reference` names it; returns false if it does not.
    pub(super) async fn remove_ingress(&self, reference: &str) -> Result<bool, ControlError> {
        if removal(&*self.read().await?, reference)?.is_none() {
            return Ok(false);
        }
        let gone = || ControlError::NotFound { kind: "network", reference: reference.to_owned() };
        self.change_latest_together(|state| Ok(Some(removal(state, reference)?.ok_or_else(gone)?))).await?;
        Ok(true)
    }
}

#[cfg(test)]
mod tests {
    use std::sync::Arc;

    use async_trait::async_trait;
    use futures_util::FutureExt;
    use parking_lot::Mutex;
    use skep_core::admission::ingress::present;
    use skep_core::world::World;
    use skep_proto::model::Annotations;

    use super::super::latest;
    use super::*;
    use crate::store::{Group, INGRESS, Outcome, Propose, ProposeError, State};

    /// A log in which another client's change of the cluster's record precedes each of the first few proposals.
    struct ContendedLog {
        world: Mutex<World>,
        others: Mutex<usize>,
    }

    #[async_trait]
    impl Propose for ContendedLog {
        async fn propose(&self, group: Group) -> Result<Outcome, ProposeError> {
            let mut world = self.world.lock();
            let mut others = self.others.lock();
            if *others > 0 {
                *others -= 1;
                world.update_cluster(|cluster| cluster.subnet_size -= 1);
            }
            Ok(world.propose(vec![group]).remove(0))
        }
    }

    impl ContendedLog {
        fn new() -> Self {
            Self { world: Mutex::new(World::new()), others: Mutex::new(0) }
        }

        /// Commits a change while others change the cluster's record.
        async fn commit(
            &self,
            make: impl Fn(&State) -> Result<Option<Group>, ControlError>,
        ) -> Result<Arc<State>, ControlError> {
            *self.others.lock() = 3;
            let view = || self.world.lock().view();
            latest::commit(self, view(), || std::future::ready(Ok(view())).boxed(), make).await?;
            Ok(view())
        }
    }

    #[tokio::test]
    async fn the_mesh_is_created_and_removed_while_others_change_the_cluster() {
        let log = ContendedLog::new();
        let state = log.commit(|state| removal(state, INGRESS)).await.unwrap();
        assert_eq!((present(&state), state.cluster().unwrap().subnet_size), (None, 21));
        let annotations = Annotations { name: "front".into(), ..Annotations::default() };
        let spec = NetworkSpec { annotations, ingress: true, ..NetworkSpec::default() };
        let make = |id| creation(&log.world.lock().view(), NetworkId(id), &spec).map(Some);
        assert!(make(8).unwrap().is_some());
        let state = log.commit(|state| creation(state, NetworkId(7), &spec).map(Some)).await.unwrap();
        assert_eq!((present(&state).as_deref(), state.cluster().unwrap().subnet_size), (Some("front"), 18));
        assert!(matches!(make(8), Err(ControlError::FailedPrecondition(text)) if text.contains("front")));
        assert!(removal(&state, INGRESS).unwrap().is_none(), "it has another name now");
        let state = log.commit(|state| removal(state, "front")).await.unwrap();
        assert_eq!((present(&state), state.cluster().unwrap().subnet_size), (None, 15));
    }
}
