//! A machine's overlay network, as the network layer plans it from the managers' views. No kernel gets the plans.

use std::net::IpAddr;
use std::sync::Arc;
use std::time::Duration;

use async_trait::async_trait;
use skep_agent::network::{Network, NetworkError};
use skep_network::plan::change::{Backends, ViewChange};
use skep_network::plan::ingress::{self, Ingress};
use skep_network::plan::names::{Sources, ZoneIndex};
use skep_network::plan::vip::{self, Vips};
use skep_proto::model::NetworkId;
use skep_proto::model::view::NetworkView;
use tokio::sync::watch;

/// How long the network layer waits for a network to appear in the view.
const NETWORK_TIMEOUT: Duration = Duration::from_secs(5);

#[derive(Default)]
pub struct Plans {
    pub view: Arc<NetworkView>,
    pub vips: Vips,
    pub ingress: Ingress,
    pub names: ZoneIndex,
    backends: Backends,
}

pub struct Routes {
    plans: watch::Sender<Plans>,
    /// How long a view takes to apply.
    slowness: Duration,
}

impl Plans {
    /// Whether new connections to a virtual address may go to this address.
    pub fn balances_to(&self, network: NetworkId, address: IpAddr) -> bool {
        self.vips.iter().any(|((on, _), backends)| *on == network && backends.tasks.contains(&address))
    }

    /// Only the changes are planned, unless networks differ.
    fn update(&mut self, view: Arc<NetworkView>) {
        let change = ViewChange::with_paths(&self.view, &view);
        self.backends.update(&change);
        if change.has_other_networks {
            self.vips = vip::vips(&view, &self.backends, &self.vips);
            self.ingress = ingress::ingress(&view, &self.backends, &self.ingress);
        } else {
            vip::update(&mut self.vips, (&self.view, &view), &self.backends, &change);
            ingress::update(&mut self.ingress, (&self.view, &view), &self.backends, &change);
        }
        self.names.update(Sources { view: Arc::clone(&view), backends: self.backends.clone(), ..Sources::default() });
        self.view = view;
    }
}

impl Routes {
    pub fn new(slowness: Duration) -> Self {
        Self { plans: watch::Sender::default(), slowness }
    }

    pub fn plans(&self) -> watch::Ref<'_, Plans> {
        self.plans.borrow()
    }

    pub fn view(&self) -> Arc<NetworkView> {
        Arc::clone(&self.plans().view)
    }

    pub fn clear(&self) {
        self.plans.send_replace(Plans::default());
    }

    /// Waits for a network as the creation of a sandbox does. False if it does not appear.
    pub async fn knows(&self, network: NetworkId) -> bool {
        let mut plans = self.plans.subscribe();
        let known = plans.wait_for(|plans| plans.view.networks.contains_key(&network));
        tokio::time::timeout(NETWORK_TIMEOUT, known).await.is_ok()
    }
}

#[async_trait]
impl Network for Routes {
    async fn apply(&self, view: Arc<NetworkView>) -> Result<(), NetworkError> {
        tokio::time::sleep(self.slowness).await;
        self.plans.send_modify(|plans| plans.update(view));
        Ok(())
    }
}
