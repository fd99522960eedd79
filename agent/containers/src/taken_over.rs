//! What Compose has left after a takeover: its containers must not start beside the tasks, and its bridges must not hide
//! the stack's networks.

use skep_backend::EngineError;
use skep_proto::labels::STACK_LABEL;
use skep_proto::model::Network;
use skep_proto::model::compose::PROJECT_LABEL;
use skep_proto::model::engine::{Container, ContainerConfig, LocalNetwork, NetworkMode};
use skep_runner::is_live;

use crate::NodeEngine;

impl NodeEngine {
    /// Replaces the name of a bridge that Compose has left by the id of the stack's network. Returns warnings.
    pub(super) async fn prefer_stack_networks(&self, config: &mut ContainerConfig) -> Vec<String> {
        let mut warnings = Vec::new();
        let NetworkMode::Networks(endpoints) = &mut config.network else { return warnings };
        if config.spec.labels.contains_key(PROJECT_LABEL) {
            return warnings;
        }
        let bridges = self.networks();
        for endpoint in endpoints {
            let Some(bridge) = bridges.iter().find(|bridge| bridge.name == endpoint.network) else { continue };
            let Some(network) = self.network_behind(bridge).await else { continue };
            if network.spec.attachable {
                endpoint.network = network.id.to_string();
            } else {
                warnings.push(format!(
                    "{} is the bridge that Compose has left, and has none of the stack's services: the stack's network \
                     of that name is not attachable",
                    bridge.name
                ));
            }
        }
        warnings
    }

    /// The network of the stack that has taken over the bridge's project.
    pub(super) async fn network_behind(&self, bridge: &LocalNetwork) -> Option<Network> {
        let project = stopped_project(bridge, || self.runner.containers.list(false))?;
        let network = self.overlay_named(&bridge.name).await;
        network.filter(|network| network.spec.annotations.labels.get(STACK_LABEL) == Some(project))
    }

    pub(super) fn check_not_taken_over(&self, plain: &Container) -> Result<(), EngineError> {
        let tasks = self.runner.containers.select(|config| {
            let stack = config.spec.labels.get(STACK_LABEL);
            config.task.is_some() && stack.is_some_and(|stack| plain.compose_service(stack).is_some())
        });
        for task in tasks.iter().filter(|task| is_live(task.state.status)) {
            if let Some((_, source)) = task.written().find(|(_, its)| plain.written().any(|(_, own)| own.overlaps(its)))
            {
                return Err(EngineError::Conflict(format!(
                    "container {} would write to {source} beside the task {}: to return to Compose, run `skep stack rm {}` \
                     first",
                    plain.config.name, task.config.name, task.config.spec.labels[STACK_LABEL]
                )));
            }
        }
        Ok(())
    }
}

/// The project for which Compose has made a bridge, unless Compose still runs it, as after a failed takeover.
fn stopped_project(bridge: &LocalNetwork, running: impl FnOnce() -> Vec<Container>) -> Option<&String> {
    let project = bridge.labels.get(PROJECT_LABEL)?;
    running().iter().all(|container| container.compose_service(project).is_none()).then_some(project)
}

#[cfg(test)]
mod tests {
    use skep_proto::model::compose::SERVICE_LABEL;
    use skep_proto::model::engine::ContainerStatus;

    use super::*;
    use crate::networks::plan::tests::{config, container};

    #[test]
    fn only_the_bridge_of_a_stopped_project_gives_way() {
        let mut bridge = LocalNetwork::default();
        assert_eq!(stopped_project(&bridge, Vec::new), None);
        bridge.labels.insert(PROJECT_LABEL.into(), "shop".into());
        let mut web = container(config(NetworkMode::Bridge), ContainerStatus::Running);
        assert_eq!(stopped_project(&bridge, || vec![web.clone()]).unwrap(), "shop");
        web.config.spec.labels.insert(PROJECT_LABEL.into(), "shop".into());
        web.config.spec.labels.insert(SERVICE_LABEL.into(), "web".into());
        assert_eq!(stopped_project(&bridge, || vec![web]), None);
    }
}
