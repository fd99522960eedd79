//! The commands that remove a stack. They call the manager's real [`StackRemoval`].

use async_trait::async_trait;
use skep_control::RemoteError;
use skep_core::store::Group;
use skep_core::volumes::choice;
use skep_proto::ControlError;
use skep_proto::model::engine::LocalNetwork;
use skep_proto::model::{NodeId, ServiceId};
use skep_stack::StackError;
use skep_stack::removal::{Deletions, RemovalRequest, StackRemoval};

use crate::shell::{Output, Shell};

impl Shell {
    /// `skep stack rm` and `skep down`. The user confirms the deletion of all data in the plan.
    pub async fn remove_stack(&self, volumes: bool) -> Result<Output, StackError> {
        let stack = self.stack();
        let removal = StackRemoval::new(&self.stacks, self, &stack);
        let plan = removal.plan(volumes).await?;
        let request = if volumes { RemovalRequest::with_data_of(&plan) } else { RemovalRequest::default() };
        let answer = removal.run(&request).await?;
        if !answer.is_found {
            return Err(StackError::NotFound(format!("nothing found in stack: {stack}")));
        }
        let shared = plan.shared.iter().map(|entry| format!("{} stays: another stack has it too", entry.name));
        let deleted = answer.deleted.iter().map(|name| format!("{name} is deleted"));
        Ok(shared.chain(deleted).collect())
    }
}

#[async_trait]
impl Deletions for Shell {
    async fn remove_service(&self, id: ServiceId) -> Result<(), ControlError> {
        self.cluster.remove(&id.to_string())
    }

    async fn remove_volumes(&self, node: NodeId, names: Vec<String>) -> Result<(), RemoteError> {
        let machine = self.machines.all.iter().find(|one| one.id == node && one.is_on());
        let machine = machine.ok_or_else(|| RemoteError::Broken("it does not answer".into()))?;
        names.iter().try_for_each(|name| machine.engine.remove_volume(name))
    }

    async fn forget_volume(&self, name: &str) -> Result<(), ControlError> {
        self.cluster.change(|world| {
            world.commit(|state, _| {
                let changes = choice::forget(state, name).map_err(ControlError::failed_precondition)?;
                Ok(Group::from(changes))
            })
        })
    }

    /// The nodes of a scenario have no networks.
    async fn local_networks(&self) -> Result<Vec<LocalNetwork>, ControlError> {
        Ok(Vec::new())
    }

    async fn remove_local_network(&self, _: &str) -> Result<(), ControlError> {
        Ok(())
    }
}
