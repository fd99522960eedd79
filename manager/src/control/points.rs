//! The manager's part in the recovery points of stacks.

use std::sync::Arc;

use async_trait::async_trait;
use skep_backend::repositories::Repositories;
use skep_control::protection::{PointWork, Protect, StateEdit};
use skep_proto::ControlError;
use skep_proto::model::ServiceId;
use skep_proto::model::backup::{RepositoryAccess, StateBackupRequest};
use skep_proto::model::stack::points::{REPOSITORY, Summary};

use super::Control;
use crate::reconcile::Env;
use crate::store::State;

#[async_trait]
impl PointWork for Control {
    fn term_led(&self) -> Option<u64> {
        self.parts.raft.term_led()
    }

    fn repositories(&self) -> &dyn Repositories {
        &*self.parts.repositories
    }

    fn whole_state(&self) -> Arc<State> {
        self.parts.store.view()
    }

    async fn commit(&self, edit: StateEdit<'_>) -> Result<(), ControlError> {
        self.change_latest_together(|state| {
            let mut env = Env { now: (self.parts.clocks.cluster)(), rng: &mut rand::rng() };
            Ok(edit(state, &mut env)?)
        })
        .await
    }

    async fn remove_service(&self, id: ServiceId) -> Result<(), ControlError> {
        self.remove_service(&id.to_string()).await
    }

    async fn back_up_managers(&self, request: StateBackupRequest) -> Result<(), ControlError> {
        self.back_up_state(request).await.map(drop)
    }
}

impl Control {
    /// Refuses to remove a backup that a recovery point needs.
    pub(super) async fn check_not_part(&self, repository: &RepositoryAccess, id: &str) -> Result<(), ControlError> {
        let points = self.repositories().list(&self.access(&repository.target, REPOSITORY)?, "").await;
        for point in points.map_err(ControlError::FailedPrecondition)?.backups {
            if let Some(Summary { stack, parts, .. }) = Summary::of(&point)
                && parts.values().any(|part| part == id)
            {
                return Err(ControlError::FailedPrecondition(format!(
                    "it is a part of a recovery point: `skep stack backups {stack} --rm {:.8}` removes that",
                    point.id
                )));
            }
        }
        Ok(())
    }
}
