//! The handover of everything to a successor, and the way back if that one fails.

use std::io;
use std::os::fd::OwnedFd;

use super::NetdServer;
use super::sandboxes::Open;
use crate::dns::server::OwnedFdRef;
use crate::netd::protocol::{DeviceState, Reply, TunnelHandoverMessage};
use crate::netd::tunnel_owner::TunnelOwner;
use crate::spec::SandboxId;

/// The state for a successor.
pub struct Frozen {
    /// The first part, sent as a message.
    pub reply: Reply,
    /// The sockets that it lists.
    pub sockets: Vec<OwnedFdRef>,
    /// The file descriptors of the WireGuard device.
    pub device: Vec<OwnedFd>,
}

impl NetdServer {
    pub(super) fn freeze(&mut self) -> io::Result<Frozen> {
        let retained = self.tunnel.hand_over()?;
        let open: Vec<(&SandboxId, &Open)> =
            self.sandboxes.iter().filter_map(|(id, entry)| Some((id, entry.open.as_ref()?))).collect();
        let zones = self.snapshot();
        let sandboxes = self.served();
        let sockets = open.iter().flat_map(|(_, open)| open.server.fds()).collect();
        let open = open.iter().map(|(id, _)| (*id).clone()).collect();
        let mut device = Vec::new();
        let tunnel = self.tunnel.hand_over()?.map(|handover| {
            let state = handover.device.map(|device_handover| {
                device = device_handover.fds;
                (u32::try_from(device.len()).unwrap_or(u32::MAX), DeviceState(device_handover.state))
            });
            TunnelHandoverMessage { wanted: handover.wanted, device: state }
        });
        self.tunnel.release();
        self.handed_over = retained;
        Ok(Frozen { reply: Reply::HandoverAll { zones, sandboxes, open, tunnel }, sockets, device })
    }

    /// Accepts changes again after the successor failed.
    pub(super) async fn thaw(&mut self) {
        self.frozen = false;
        // The successor may have replaced the journal.
        self.flush().await;
        if let Some(handover) = self.handed_over.take() {
            self.missing = Some(handover.wanted.clone());
            match TunnelOwner::adopt(handover) {
                Ok(owner) => {
                    self.tunnel = owner;
                    self.missing = None;
                }
                Err(error) => tracing::warn!(%error, "cannot take back the WireGuard link; creating it again"),
            }
        }
    }
}
