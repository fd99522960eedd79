//! Attaches plain containers to networks of the cluster, by requests to the managers.

use async_trait::async_trait;
use ipnet::IpNet;
use skep_backend::attachments::{AttachmentRequest, ClusterError, ClusterNetworks};
use skep_proto::model::{ContainerId, Network, NetworkId};
use skep_rpc::attach::attachments_client::AttachmentsClient;
use skep_wire::attach as wire;

use super::managers::Managers;

fn malformed(what: &str) -> ClusterError {
    ClusterError::Refused { code: "Internal".into(), text: format!("a manager answered without {what}") }
}

fn to_wire(request: &AttachmentRequest) -> wire::AttachRequest {
    wire::AttachRequest {
        network: request.network.clone(),
        container: request.container.to_string(),
        name: request.name.clone(),
        aliases: request.aliases.clone(),
        address: request.address.map(|address| address.to_string()),
        address6: request.address6.map(|address| address.to_string()),
    }
}

#[async_trait]
impl ClusterNetworks for Managers {
    async fn network(&self, reference: &str) -> Result<Option<Network>, ClusterError> {
        let asked = self.request(|manager| async move {
            AttachmentsClient::new(manager).network(wire::NetworkRequest { reference: reference.to_owned() }).await
        });
        match asked.await {
            Ok(None) => Ok(None),
            Ok(Some(answer)) => {
                let network = answer.into_inner().network.ok_or_else(|| malformed("a network"))?;
                Network::try_from(network).map(Some).map_err(|_| malformed("a network that this release knows"))
            }
            Err(ClusterError::Refused { code, .. }) if code == "NotFound" => Ok(None),
            Err(error) => Err(error),
        }
    }

    fn is_mesh_removed(&self) -> bool {
        self.session().and_then(|session| session.welcome).is_some_and(|last| last.mesh_removed)
    }

    async fn attach(&self, request: &AttachmentRequest) -> Result<Vec<IpNet>, ClusterError> {
        let answer = self
            .request(|manager| async move { AttachmentsClient::new(manager).attach(to_wire(request)).await })
            .await?;
        let missing = || ClusterError::Refused { code: "NotFound".into(), text: "the node is in no cluster".into() };
        let addresses = answer.ok_or_else(missing)?.into_inner().addresses;
        let addresses = addresses.iter().map(|address| address.parse()).collect::<Result<_, _>>();
        addresses.map_err(|_| malformed("an address"))
    }

    async fn detach(&self, container: ContainerId, network: Option<NetworkId>) -> Result<(), ClusterError> {
        let wanted = wire::DetachRequest {
            container: container.to_string(),
            network: network.map(|network| network.to_string()),
        };
        self.request(|manager| {
            let wanted = wanted.clone();
            async move { AttachmentsClient::new(manager).detach(wanted).await }
        })
        .await
        .map(drop)
    }

    async fn sync_attachments(&self, attachments: &[AttachmentRequest]) -> Result<(), ClusterError> {
        self.request(|manager| async move {
            AttachmentsClient::new(manager)
                .keep(wire::KeepRequest { places: attachments.iter().map(to_wire).collect() })
                .await
        })
        .await
        .map(drop)
    }
}
