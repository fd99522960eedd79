use async_trait::async_trait;
use skep_control::RemoteError;
use skep_proto::model::{NodeId, ServiceId};

use super::*;
use crate::testing::{Cluster, Failover, STACK, SharedCluster};

#[async_trait]
impl Deletions for SharedCluster {
    async fn remove_service(&self, id: ServiceId) -> Result<(), ControlError> {
        let removed = self.write(Step::RemoveService(id));
        // Its tasks end.
        self.cluster.lock().settle();
        removed
    }

    async fn remove_volumes(&self, _: NodeId, _: Vec<String>) -> Result<(), RemoteError> {
        unreachable!("the stack has no volumes")
    }

    async fn forget_volume(&self, _: &str) -> Result<(), ControlError> {
        unreachable!("the stack has no volumes")
    }

    async fn local_networks(&self) -> Result<Vec<LocalNetwork>, ControlError> {
        Ok(Vec::new())
    }

    async fn remove_local_network(&self, _: &str) -> Result<(), ControlError> {
        unreachable!("the node has no networks")
    }
}

/// A service, a secret, a config, a revision and a network.
const WRITES: usize = 5;

#[tokio::test]
async fn a_removal_continues_under_the_next_leader() {
    for write in 1..=WRITES {
        for takes_effect in [true, false] {
            let failover = Failover { write, takes_effect };
            let mut cluster = Cluster::new();
            cluster.apply(&crate::tests::file(&["web"], "x", "on"));
            let shared = SharedCluster::with_failover(cluster, Some(failover));
            let stacks = shared.stacks();
            let answer = StackRemoval::new(&stacks, &*shared, STACK).run(&RemovalRequest::default()).await;
            assert!(answer.unwrap().is_found, "{failover:?}");
            assert!(decide::objects(&shared.state(), &[], STACK).is_empty(), "{failover:?}");
            assert!(*shared.writes.lock() >= WRITES, "{failover:?}");
        }
    }
}
