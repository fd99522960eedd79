//! `skep swarm reconnect`: gives a worker the new addresses of its managers.

use skep_proto::ControlError;

use super::{NodeSwarm, addresses, internal};

impl NodeSwarm {
    /// Has the effect of a restart of the daemon, so containers continue. The earlier addresses are still tried, so a
    /// mistyped one does no harm.
    pub(super) async fn add_managers(&self, remotes: &[String]) -> Result<(), ControlError> {
        let mut managers = addresses::managers(remotes)?;
        let held = self.begin_transition().await?;
        let member = self.member.load_full().ok_or(ControlError::NotInSwarm)?;
        let mut saved = member.saved();
        if saved.raft_id.is_some() {
            return Err(ControlError::FailedPrecondition(
                "this node is a manager, and finds the others by itself while a majority keeps its addresses. If all have \
                 new ones, run `skep swarm init --force-new-cluster` on one of them"
                    .into(),
            ));
        }
        saved.managers.retain(|earlier| !managers.contains(earlier));
        managers.append(&mut saved.managers);
        saved.managers = managers;
        saved.save(&self.config.root).map_err(|error| internal("saving the managers' addresses", error))?;
        self.error.store(Some("this node reconnects to its managers".to_owned().into()));
        self.member.store(None);
        member.stop().await;
        drop(member);
        self.resume_or_record().await;
        let member = self.member.load_full();
        let member = member
            .ok_or_else(|| ControlError::CannotResume(self.error.load().as_deref().cloned().unwrap_or_default()))?;
        let session = member.wait_for_session();
        drop(member);
        drop(held);
        session.await.map_err(|error| ControlError::FailedPrecondition(format!("{error}. It keeps trying")))
    }
}
