//! An applied container joins or leaves a network of its node, as installers do that start containers beside themselves.
//! Its other networks are its service's.

use skep_backend::EngineError;
use skep_proto::model::ContainerId;
use skep_proto::model::engine::{Container, LocalNetwork, NetworkEndpoint, NetworkMode};
use skep_runner::network::BridgeJoin;
use skep_runner::{Owner, is_live};

use super::plan::{self, BRIDGE, HOST, NONE};
use crate::{NodeEngine, errors};

impl NodeEngine {
    /// The network that `reference` names, if this container can join it beside those of its service.
    pub(super) fn joinable(&self, container: &Container, reference: &str) -> Option<LocalNetwork> {
        let config = &container.config;
        let can_join =
            config.identity.is_some() && !matches!(config.network, NetworkMode::Host | NetworkMode::Container(_));
        let is_made_by_user = |network: &LocalNetwork| ![BRIDGE, HOST, NONE].contains(&network.name.as_str());
        plan::find(&self.networks(), reference).cloned().filter(|network| can_join && is_made_by_user(network))
    }

    /// With `endpoint` the container joins the network, and without one it leaves it.
    pub(super) async fn set_joined(
        &self,
        id: ContainerId,
        network: &LocalNetwork,
        endpoint: Option<NetworkEndpoint>,
    ) -> Result<(), EngineError> {
        let owner = Owner::of(&self.inspect(id)?.config);
        let _lock = self.runner.lock(owner).await;
        let Container { mut config, state, .. } = self.inspect(id)?;
        let name = &network.name;
        let action = if endpoint.is_some() { "connect" } else { "disconnect" };
        let Some(identity) = &mut config.identity else { return Err(EngineError::NoSuchContainer(id.to_string())) };
        let known = identity.joined.iter().position(|other| other.network == *name);
        match (&endpoint, known) {
            (Some(_), Some(_)) if is_live(state.status) => {
                let text = format!("endpoint with name {} already exists in network {name}", identity.name);
                return Err(EngineError::Forbidden(text));
            }
            (None, None) => {
                return Err(EngineError::Conflict(format!("container {id} is not connected to the network {name}")));
            }
            (Some(wanted), _)
                if !(wanted.links.is_empty()
                    && wanted.driver_options.is_empty()
                    && wanted.link_local.is_empty()
                    && wanted.gateway_priority == 0) =>
            {
                let text = "a link, an option, a priority or a link-local address for the container of a service";
                return Err(EngineError::Unsupported(text.to_owned()));
            }
            _ => {}
        }
        identity.joined.retain(|other| other.network != *name);
        identity.joined.extend(endpoint.map(|endpoint| NetworkEndpoint { network: name.clone(), ..endpoint }));
        let identity = (**identity).clone();
        if self.runner.network.sandbox(owner).await.is_some() {
            let changed = self.runner.network.rejoin(owner, BridgeJoin::of_identity(&config)).await;
            changed.map_err(|error| errors::connecting(&identity.name, error))?;
            self.publish_connection(action, id, network);
        }
        self.runner.containers.set_identity(id, identity).map_err(errors::container)
    }
}
