//! Announces a planned stop to the managers, and waits for what they do about it.

use std::time::Duration;

use skep_agent::managers::Managers;
use skep_backend::attachments::ClusterError;
use skep_proto::model::NodeDescription;
use skep_proto::model::node::Departure;
use skep_rpc::volumes::volumes_client::VolumesClient;
use skep_wire::volumes::DepartRequest;
use tokio::sync::watch;
use tokio::time::{Instant, sleep, timeout_at};

/// For tasks and volumes to leave a machine that shuts down. systemd's unit must allow for it.
const DRAIN: Duration = Duration::from_secs(90);
/// For the managers to record a shutdown, which may take an election.
const RECORD_SHUTDOWN: Duration = Duration::from_secs(10);
const RECORD_RESTART: Duration = Duration::from_secs(1);
const POLL: Duration = Duration::from_millis(50);

/// Returns when nothing is left to wait for, when the managers cannot do anything, or at the deadline.
pub async fn announce(departure: Departure, describe: &watch::Sender<NodeDescription>, managers: &Managers) {
    describe.send_modify(|description| description.departure = Some(departure));
    let began = Instant::now();
    let mut pending = Vec::new();
    let mut deadline = began + if departure == Departure::Shutdown { RECORD_SHUTDOWN } else { RECORD_RESTART };
    while Instant::now() < deadline {
        sleep(if pending.is_empty() { POLL } else { 5 * POLL }).await;
        let asking = managers.request(|manager| async { VolumesClient::new(manager).depart(DepartRequest {}).await });
        match timeout_at(deadline, asking).await {
            Ok(Ok(Some(answer))) if answer.get_ref().is_recorded => {
                pending = answer.into_inner().pending;
                deadline = began + DRAIN;
                if pending.is_empty() {
                    return;
                }
            }
            // The managers have removed this node.
            Ok(Ok(None) | Err(ClusterError::Refused { .. })) => return,
            Ok(Ok(Some(_)) | Err(ClusterError::Unreachable(_))) | Err(_) => {}
        }
    }
    if pending.is_empty() {
        tracing::info!("no manager has recorded that this node stops");
    } else {
        tracing::warn!(pending = pending.join(", "), "this node stops before others have taken over");
    }
}
